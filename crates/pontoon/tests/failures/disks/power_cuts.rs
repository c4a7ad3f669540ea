//! After a power cut, a start derives what was lost, and a restart policy goes on until it succeeds.

use super::NOT_DOCKER;
use crate::common::background::Background;
use crate::common::container::{inspect, resolve, run};
use crate::common::small_server::{cut_power, small_servers, with_roots};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};

#[lab::test(quick)]
fn containers_return_with_their_binds_and_names() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(1);
    let [h1] = lab.hosts();
    let ok = |line: &str| h1.ok(&with_roots(&h1, line));
    let run_dir = h1.dir().join("exec");
    let run_dir = run_dir.display();
    ok("docker network create app && touch $RUN/socket");
    for name in ["unwanted", "client"] {
        run(
            &h1,
            name,
            &format!("--restart always -v {run_dir}/socket:/socket"),
        );
    }
    run(&h1, "edited", "--restart always");
    ok("docker exec edited sh -c ': >/etc/resolv.conf; sync'");
    run(
        &h1,
        "web",
        &format!("--restart unless-stopped --network app -v {run_dir}/web:/web -v /bin"),
    );
    ok("docker create --name unstarted busybox true");
    cut_power(&h1);

    let state = |name| inspect(&h1, name, "{{.State.Status}}");
    eventually_eq(60, "running".to_owned(), || state("web"));
    assert_eq!(resolve(&h1, "web", "web").len(), 1);
    ok("docker start -a unstarted");
    eventually_eq(60, "running".to_owned(), || state("edited"));
    assert_eq!(ok("docker exec edited cat /etc/resolv.conf"), "");

    // A folder in the socket's place would keep its server from starting.
    wait_until(60, "the start has failed", || {
        inspect(&h1, "client", "{{.State.Error}}").contains("socket")
    });
    assert_eq!(inspect(&h1, "client", "{{.State.Running}}"), "false");
    ok("docker stop unwanted && test ! -e $RUN/socket && touch $RUN/socket");
    eventually_eq(90, "running".to_owned(), || state("client"));
    assert_eq!(state("unwanted"), "exited");
    lab.assert_clean();
}

#[lab::test(quick)]
fn a_restart_policy_keeps_trying_until_it_is_ended() {
    if skip_on_docker("Docker gives up after one failed restart") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let source = h1.dir().join("source");
    let names = ["patient", "stopped", "updated"];
    std::fs::create_dir(&source).unwrap();
    for name in names {
        let mount = format!("--mount type=bind,src={},dst=/source", source.display());
        run(&h1, name, &format!("--restart always {mount}"));
    }
    std::fs::remove_dir(&source).unwrap();
    for name in names {
        h1.ok(&format!("kill -9 {}", inspect(&h1, name, "{{.State.Pid}}")));
        wait_until(60, "inspect shows the error", || {
            let state = inspect(&h1, name, "{{.State.Status}} {{.State.Error}}");
            state.starts_with("restarting") && state.contains("source")
        });
    }
    h1.ok("! docker start patient && docker stop stopped && docker update --restart no updated");
    std::fs::create_dir(&source).unwrap();
    eventually_eq(
        90,
        ["running", "exited", "exited"].map(str::to_owned),
        || names.map(|name| inspect(&h1, name, "{{.State.Status}}")),
    );
    assert_eq!(inspect(&h1, "patient", "{{.State.Error}}"), "");
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn a_build_cache_is_trusted_only_if_it_was_synced() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = small_servers(1);
    let [h1] = lab.hosts();
    let context = h1.dir().join("context");
    std::fs::create_dir(&context).unwrap();
    std::fs::write(
        context.join("Dockerfile"),
        "FROM busybox\nRUN cat /proc/sys/kernel/random/uuid >/id\n",
    )
    .unwrap();
    let build = || {
        h1.ok(&format!("docker build -qt built {}", context.display()));
        h1.ok("docker run --rm built cat /id")
    };
    let first = build();
    cut_power(&h1);
    assert_eq!(build(), first);

    std::fs::write(context.join("Slow"), "FROM busybox\nRUN sleep 600\n").unwrap();
    let slow = format!("docker build -f {0}/Slow {0}", context.display());
    let slow = Background::start(&h1, &slow);
    wait_until(60, "the step runs", || slow.output().contains("sleep 600"));
    cut_power(&h1);
    assert_eq!(build(), first);
    lab.assert_clean();
}
