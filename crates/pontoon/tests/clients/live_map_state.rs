//! The live map in Chromium follows a real swarm through changes and faults.

use std::path::PathBuf;
use std::time::Instant;

use lab::Host;
use serde::Deserialize;
use serde_json::Value;

use crate::clients;
use crate::common::background::Background;
use crate::common::container::pid;
use crate::common::random::Random;
use crate::common::swarm::{CREATE_SERVICE, node_states, task_on, virtual_ips, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

const SERVER: &str = "busybox nc -ll -p 80 -e echo hello";

/// The contents of the page, as `live_map_viewer.js` reports them.
#[derive(Debug, Default, Deserialize)]
struct Page {
    boxes: Vec<String>,
    edges: Vec<String>,
    nodes: Vec<String>,
    flagged: Vec<String>,
    summary: Vec<String>,
    panel: String,
}

impl Page {
    fn has_box(&self, label: &str) -> bool {
        self.boxes.iter().any(|own| own == label)
    }

    /// The edges without their bytes: `web to db, 80: allowed`.
    fn links(&self) -> Vec<&str> {
        // A call may go to the address of a task that has just ended.
        let labels = self
            .edges
            .iter()
            .filter(|edge| !edge.contains("unknown, 80: unanswered"));
        labels
            .map(|edge| edge.rsplit_once(", ").unwrap().0)
            .collect()
    }

    fn connections(&self) -> u64 {
        let figure = self.summary.iter().find(|text| text.contains("connection"));
        figure.map_or(0, |text| text.split(' ').next().unwrap().parse().unwrap())
    }
}

struct Browser {
    folder: PathBuf,
    viewer: Background,
    _ui: Background,
}

impl Browser {
    fn open(host: &Host) -> Self {
        let ui = Background::start_for(900, host, &format!("{} ui", binary().display()));
        wait_until(60, "the map has an address", || {
            ui.output().contains("http")
        });
        let url = ui.output().lines().next().unwrap().to_owned();
        let folder = host.dir();
        std::fs::write(folder.join("view"), "").unwrap();
        let line = format!(
            "env HOME={0} NODE_PATH={1}/browser/node_modules node {2}/tests/clients/live_map_viewer.js {url} {0}",
            folder.display(),
            clients().display(),
            env!("CARGO_MANIFEST_DIR"),
        );
        let viewer = Background::start_for(900, host, &line);
        Self {
            folder,
            viewer,
            _ui: ui,
        }
    }

    /// Chooses filters or a selection, as in the page's address.
    fn view(&self, view: &str) {
        std::fs::write(self.folder.join("view"), view).unwrap();
    }

    fn page(&self) -> Page {
        assert_eq!(self.viewer.output(), "");
        let text = std::fs::read(self.folder.join("page.json"));
        text.map_or_default(|text| serde_json::from_slice(&text).unwrap())
    }

    #[track_caller]
    fn wait(&self, seconds: u64, is_right: impl Fn(&Page) -> bool) {
        eventually_eq(seconds, None, || {
            let page = self.page();
            (!is_right(&page)).then(|| format!("{page:?}"))
        });
    }
}

/// A swarm whose nodes are down after three seconds, with the overlay network `net`.
fn swarm() -> (TestLab, Host, Host) {
    let lab = TestLab::swarm(&[1, 1]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker swarm update --dispatcher-heartbeat 1s && docker network create -d overlay net");
    (lab, h1, h2)
}

fn create(manager: &Host, name: &str, node: &str, rest: &str) {
    manager.ok(&format!(
        "{CREATE_SERVICE} --name {name} --network net --constraint node.hostname=={node} {rest}"
    ));
}

fn calling(server: &str) -> String {
    format!("busybox sh -c 'while sleep 0.5; do nc -w1 {server} 80 & done'")
}

#[lab::test(full)]
fn services_are_drawn_with_what_ails_them() {
    if skip_on_docker("Docker has no live map") {
        return;
    }
    let (mut lab, h1, h2) = swarm();
    let browser = Browser::open(&h1);
    create(&h1, "crashes", "h1", "busybox sh -c 'exit 7'");
    create(&h1, "homeless", "nowhere", SERVER);
    create(
        &h1,
        "data",
        "h2",
        &format!("--mount src=data,dst=/data {SERVER}"),
    );
    create(
        &h1,
        "app",
        "h1",
        &format!("--update-failure-action rollback {SERVER}"),
    );
    let nightly = "--mode replicated-job --restart-condition none -l 'pontoon.schedule=0 3 1 1 *'";
    h1.ok(&format!(
        "docker service create -d --no-resolve-image --name backup {nightly} busybox false"
    ));
    wait_for_replicas(60, &h1, "app", "1/1");
    h1.ok("docker service update -d --force backup && docker service update -d --entrypoint /missing app");
    browser.wait(60, |page| {
        let boxes = [
            "crashes, 0/1, failing",
            "homeless, 0/1, waiting",
            "data, 1/1",
            "app, 1/1, failed deploy",
            "backup, job, failed job",
        ];
        let causes = [
            "non-zero exit (7)",
            "no suitable node",
            "is rolled back",
            "not encrypted on",
        ];
        boxes.iter().all(|label| page.has_box(label))
            && causes.iter().all(|text| page.panel.contains(text))
    });

    h1.ok("docker service rm crashes homeless backup app && docker service update -d --constraint-rm node.hostname==h2 data");
    browser.wait(20, |page| page.boxes == ["data, 1/1"]);
    lab.network().partition(&["h2"]).unwrap();
    wait_until(60, "h2 is down", || node_states(&h1).contains("Down"));
    browser.wait(5, |page| {
        page.flagged == ["h2: down"] && page.nodes == ["h1", "h2"]
    });
    browser.wait(20, |page| {
        page.has_box("data, 0/1, waiting") && page.panel.contains("waits for its volumes")
    });
    lab.network().heal().unwrap();
    browser.wait(90, |page| {
        page.flagged.is_empty() && page.boxes == ["data, 1/1"]
    });
    h2.ok(&format!("docker exec {} true", task_on(&h2, "data")));
    drop(browser);
    lab.assert_clean();
}

#[lab::test(full)]
fn edges_show_what_holds_now() {
    if skip_on_docker("Docker has no live map") {
        return;
    }
    let (mut lab, h1, h2) = swarm();
    let browser = Browser::open(&h1);
    create(
        &h1,
        "db",
        "h2",
        &format!("-l 'pontoon.allow.from=service other' {SERVER}"),
    );
    create(&h1, "web", "h1", &calling("db"));
    browser.wait(60, |page| page.links() == ["web to db, 80: dropped"]);

    browser.view("from=service web&to=service db");
    browser.wait(60, |page| page.panel.contains("web does not reach db"));
    h1.ok("docker service update -d --label-add 'pontoon.allow.from=service web on 80' db");
    browser.wait(60, |page| page.panel.contains("web reaches db"));
    browser.view("");
    let is_allowed = |page: &Page| page.links() == ["web to db, 80: allowed"];
    browser.wait(30, |page| {
        is_allowed(page) && page.panel.contains("Earlier")
    });

    // An explanation's probes and lookups are dropped, or fail.
    let web = task_on(&h1, "web");
    for target in ["db 81", "nobody"] {
        h1.sh(&format!(
            "{} network explain {web} {target}",
            binary().display()
        ));
    }
    wait_until(20, "the probes are recorded", || {
        let flows = h1.ok(&format!("{} flows", binary().display()));
        ["81/tcp", "nobody"].iter().all(|text| {
            flows
                .lines()
                .any(|line| line.contains(text) && line.ends_with("probe"))
        })
    });
    let before = browser.page().connections();
    browser.wait(20, |page| page.connections() > before + 10);
    browser.wait(1, |page| {
        is_allowed(page)
            && !page.panel.contains("Failed lookups")
            && page.panel.contains("own probes")
    });

    // The server's port is open, but its node gets nothing of the overlay.
    let table = "table ip cut { chain in { type filter hook prerouting priority -400; udp dport 4789 drop; }; }";
    h2.ok(&format!("nft '{table}'"));
    browser.wait(30, |page| page.links() == ["web to db, 80: unanswered"]);
    h2.ok("nft delete table ip cut");
    browser.wait(30, is_allowed);

    let never_blames = |page: &Page| {
        assert!(
            !page.edges.iter().any(|edge| edge.contains("dropped")),
            "{page:?}"
        );
        true
    };
    // This client goes on calling the address when its node has forgotten the service.
    h1.ok("docker service update -d --label-add 'pontoon.allow.to=service db on 80' web");
    let address = &virtual_ips(&h1, "db")[0];
    let address = address.split('/').next().unwrap();
    // Nobody answers ARP for that address then, so the client sends packets only if it remembers a MAC.
    let pid = pid(&h1, &web);
    h1.ok(&format!(
        "nsenter -t {pid} -n ip neighbour replace {address} lladdr 02:00:00:00:00:01 dev eth0"
    ));
    h1.ok(&format!(
        "docker exec -d {web} sh -c 'while sleep 0.5; do nc -w1 {address} 80 & done'"
    ));
    h2.restart_daemon().unwrap();
    lab.network().partition(&["h2"]).unwrap();
    browser.wait(60, |page| {
        never_blames(page) && page.flagged == ["h2: down"]
    });
    browser.wait(60, |page| {
        never_blames(page) && page.panel.contains("the peer is not known")
    });
    lab.network().heal().unwrap();
    browser.wait(90, |page| {
        never_blames(page) && is_allowed(page) && page.has_box("db, 1/1")
    });

    h1.ok("docker service rm db");
    browser.wait(10, |page| {
        page.boxes == ["web, 1/1"] && page.edges.is_empty()
    });
    drop(browser);
    lab.assert_clean();
}

#[lab::test(full, idle)]
fn the_last_minute_has_its_own_counts() {
    if skip_on_docker("Docker has no live map") {
        return;
    }
    let (lab, h1, _) = swarm();
    let browser = Browser::open(&h1);
    create(&h1, "db", "h1", SERVER);
    create(&h1, "web", "h1", "busybox sleep 1d");
    browser.wait(60, |page| page.boxes == ["db, 1/1", "web, 1/1"]);
    browser.wait(60, |page| page.panel.contains("No traffic in this period"));
    let call = format!("docker exec {} nc -w5 db 80", task_on(&h1, "web"));
    h1.ok(&format!("{call} && {call} && {call}"));
    browser.view("period=minute");
    browser.wait(20, |page| page.connections() == 3);
    browser.wait(90, |page| page.edges.is_empty());
    h1.ok(&call);
    browser.wait(20, |page| page.connections() == 1);
    let listed = h1.ok(&format!(
        "{} flows --since 1m --to db --format json",
        binary().display()
    ));
    assert_eq!(
        serde_json::from_str::<Value>(&listed).unwrap()["Connections"],
        1
    );
    browser.view("");
    browser.wait(20, |page| page.connections() == 4);
    drop(browser);
    lab.assert_clean();
}

/// Returns how the page differs from `service ls`, `node ls` and `pontoon flows`.
fn differences(manager: &Host, page: &Page) -> Vec<String> {
    let mut found = Vec::new();
    let mut compare = |what: &str, mut shown: Vec<String>, mut listed: Vec<String>| {
        shown.sort();
        listed.sort();
        listed.dedup();
        if shown != listed {
            found.push(format!(
                "{what}: the page has {shown:?}, and the listing {listed:?}"
            ));
        }
    };
    let lines = |command: &str| Vec::from_iter(manager.ok(command).lines().map(str::to_owned));
    let counts = page
        .boxes
        .iter()
        .map(|label| Vec::from_iter(label.split(", ").take(2)).join(", "));
    compare(
        "services",
        counts.collect(),
        lines("docker service ls --format '{{.Name}}, {{.Replicas}}'"),
    );
    compare(
        "nodes",
        page.nodes.clone(),
        lines("docker node ls --format '{{.Hostname}}'"),
    );
    let down = page
        .flagged
        .iter()
        .filter(|text| text.ends_with(": down"))
        .cloned();
    compare(
        "nodes that are down",
        down.collect(),
        lines("docker node ls --format '{{.Hostname}}: {{.Status}}' | sed -n s/Down/down/p"),
    );

    // The client calls each service twice a second, so the last seconds have all verdicts that hold.
    let services = lines("docker service ls --format '{{.Name}}'");
    let mut listed = Vec::new();
    for line in lines(&format!(
        "{} flows --since 2s --port 80 --format json 2>/dev/null",
        binary().display()
    )) {
        let flow: Value = serde_json::from_str(&line).unwrap();
        let server = flow["To"]["Service"].as_str().unwrap().to_owned();
        let verdict = flow["Verdict"].as_str().unwrap();
        if services.contains(&server) && (verdict == "dropped" || flow["Reply"] == "answered") {
            listed.push(format!("client to {server}, 80: {verdict}"));
        }
    }
    // A service without tasks gets no calls, and keeps its last edges.
    let is_idle = |link: &String| {
        let name = link.trim_prefix("client to ").split(',').next().unwrap();
        page.boxes
            .iter()
            .any(|label| label.starts_with(&format!("{name}, 0/")))
    };
    let mut shown = Vec::from_iter(page.links().into_iter().map(str::to_owned));
    shown.retain(|link| !is_idle(link));
    compare("edges", shown, listed);
    found
}

#[lab::test(full)]
fn the_page_agrees_with_the_listings_after_random_changes() {
    if skip_on_docker("Docker has no live map") {
        return;
    }
    let (mut lab, h1, h2) = swarm();
    let browser = Browser::open(&h1);
    let calls =
        "busybox sh -c 'while sleep 0.5; do for to in aa bb cc; do nc -w1 $to 80 & done; done'";
    create(&h1, "client", "h1", calls);
    let mut random = Random::seeded();
    for _ in 0..15 {
        let name = random.pick(&["aa", "bb", "cc"]);
        let update = format!("docker service update -d {name}");
        let step = random.below(7);
        println!("step {step} with {name}");
        if h1.sh(&format!("docker service inspect {name}")).status != 0 {
            create(&h1, name, random.pick(&["h1", "h2"]), SERVER);
        } else if step == 0 {
            h1.ok(&format!("docker service rm {name}"));
        } else if step == 1 {
            h1.ok(&format!("{update} --replicas {}", random.below(3)));
        } else if step <= 3 {
            let allowed = random.pick(&["client", "other"]);
            h1.ok(&format!(
                "{update} --label-add 'pontoon.allow.from=service {allowed}'"
            ));
        } else if step == 4 {
            h2.restart_daemon().unwrap();
        } else if lab.network().is_cut_off("h2") {
            lab.network().heal().unwrap();
            eventually_eq(90, "Ready Ready".to_owned(), || node_states(&h1));
        } else {
            lab.network().partition(&["h2"]).unwrap();
            wait_until(60, "h2 is down", || node_states(&h1).contains("Down"));
        }
        // Otherwise page and listings might agree on the time before the step.
        std::thread::sleep(std::time::Duration::from_secs(3));
        eventually_eq(60, Vec::<String>::new(), || {
            differences(&h1, &browser.page())
        });
    }
    lab.network().heal().unwrap();
    eventually_eq(90, "Ready Ready".to_owned(), || node_states(&h1));
    drop(browser);
    lab.assert_clean();
}

#[test]
#[ignore = "a benchmark: make bench"]
fn speed_of_a_change_among_400_services() {
    let (lab, h1, _) = swarm();
    for stack in 0..40 {
        let label = format!("-l com.docker.stack.namespace=stack{stack}");
        h1.ok(&format!(
            "for n in $(seq 10); do {CREATE_SERVICE} --name stack{stack}_$n {label} --network net --replicas $((n == 1)) {SERVER}; done"
        ));
    }
    let browser = Browser::open(&h1);
    browser.wait(120, |page| {
        page.summary
            .first()
            .is_some_and(|text| text == "400 services")
    });
    let mut seconds = Vec::new();
    for round in 1..=20 {
        create(&h1, &format!("new{round}"), "nowhere", SERVER);
        let began = Instant::now();
        while !browser.page().panel.contains(&format!("new{round} · 0/1")) {
            assert!(began.elapsed().as_secs() < 60, "{:?}", browser.page());
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        seconds.push(began.elapsed().as_secs_f64());
    }
    seconds.sort_by(f64::total_cmp);
    println!(
        "a change shows after {:.2} s, and after {:.2} s at most",
        seconds[10], seconds[19]
    );
    drop(browser);
    lab.assert_clean();
}
