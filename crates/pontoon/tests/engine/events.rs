//! `docker events`.

use crate::common::background::Background;
use crate::common::{Shell as _, TestLab, eventually_eq, wait_until};

#[lab::test(full)]
fn events_report_the_life_of_containers_networks_and_images() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let events = Background::start(
        &h1,
        "docker events --format '{{.Type}} {{.Action}} {{index .Actor.Attributes \"name\"}}'",
    );
    // Make events until the stream shows one: then it is open.
    wait_until(5, "the stream is open", || {
        h1.ok("docker network create probe && docker network rm probe");
        events.output().contains("probe")
    });
    h1.ok("docker network create net");
    h1.ok("docker run --name c1 --network net busybox true");
    h1.ok("docker rename c1 c2 && docker tag busybox other && docker rm c2 && docker network rm net && docker rmi other");
    let expected = "network create net\ncontainer create c1\ncontainer attach c1\nnetwork connect net\ncontainer start c1\n\
                    container die c1\nnetwork disconnect net\ncontainer rename c2\nimage tag other:latest\n\
                    container destroy c2\nnetwork destroy net\nimage untag ";
    let reported = || {
        let output = events.output();
        // The CLI writes a line in pieces.
        let (complete, _) = output.rsplit_once('\n').unwrap_or_default();
        let lines = complete.lines().filter(|line| !line.ends_with("probe"));
        lines
            .map(|line| line.replace("sha256:", "").to_string())
            .collect::<Vec<_>>()
    };
    eventually_eq(5, expected.lines().count(), || reported().len());
    // Network connect and disconnect may come before or after the container's start and end; all other events have this order.
    let connection = |line: &str| line.contains("connect net");
    let (connections, others): (Vec<_>, Vec<_>) =
        reported().into_iter().partition(|l| connection(l));
    assert_eq!(
        connections,
        ["network connect net", "network disconnect net"]
    );
    let expected = expected.lines().filter(|line| !connection(line));
    for (actual, expected) in others.iter().zip(expected) {
        assert!(
            actual.starts_with(expected),
            "{actual:?} instead of {expected:?}"
        );
    }
    // Past events are kept and can be filtered.
    let past = h1.ok("docker events --since 10m --until $(($(date +%s) + 1)) --filter type=container --filter event=die --format '{{json .}}'");
    let die: serde_json::Value = serde_json::from_str(&past).unwrap();
    assert_eq!(die["Actor"]["Attributes"]["exitCode"], "0");
    assert_eq!(die["Actor"]["Attributes"]["image"], "busybox");
    assert_eq!(
        (die["scope"].as_str(), die["Type"].as_str()),
        (Some("local"), Some("container"))
    );
    lab.assert_clean();
}
