//! `/metrics`: the names that `docs/reference.md` promises, with values that follow from what happens.

use std::collections::BTreeSet;

use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, swarm_init, wait_until};

const PAGE: &str = include_str!("../../src/reference/metrics.md");

#[lab::test(full)]
fn metrics_are_documented_and_follow_the_engine() {
    if skip_on_docker("Docker has other metrics") {
        return;
    }
    let lab = TestLab::with_flags(&[1], &["--metrics-addr", "127.0.0.1:9323"]);
    let [h1] = lab.hosts();
    swarm_init(&h1);
    h1.ok("docker network create -d overlay --attachable app");
    h1.ok("docker run -d --name web --network app --health-cmd false --health-interval 200ms busybox sleep 1d");
    h1.ok("docker service create --detach --name db --network app --no-resolve-image busybox sleep 1d");
    h1.ok("docker run --rm --network app busybox ping -c1 -W2 web");

    let page = || h1.ok("curl -sf http://127.0.0.1:9323/metrics");
    let value = |series: &str| {
        let page = page();
        let line = page
            .lines()
            .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.map_or(-1.0, |value| value.parse::<f64>().unwrap())
    };
    let documented = PAGE
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let documented: BTreeSet<String> = documented.map(str::to_owned).collect();
    eventually_eq(10, documented, || {
        let page = page();
        let names = page
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        names.map(str::to_owned).collect()
    });
    for (series, expected) in [
        (
            r#"engine_daemon_container_states_containers{state="running"}"#,
            2.0,
        ),
        (
            r#"engine_daemon_container_actions_seconds_count{action="delete"}"#,
            1.0,
        ),
        (
            r#"engine_daemon_network_actions_seconds_bucket{action="connect",le="+Inf"}"#,
            3.0,
        ),
        (r#"swarm_manager_nodes{state="ready"}"#, 1.0),
        (
            r#"pontoon_service_backends{network="app",service="db"}"#,
            1.0,
        ),
        ("pontoon_gossip_members", 1.0),
    ] {
        eventually_eq(10, expected, || value(series));
    }
    for series in [
        "engine_daemon_health_checks_failed_total",
        "pontoon_resolver_queries_total",
        r#"pontoon_network_receive_packets_total{container="web",network="app"}"#,
    ] {
        wait_until(10, series, || value(series) > 0.0);
    }
    let repairs = value("pontoon_kernel_repairs_total");
    h1.ok("nft delete table ip pontoon");
    wait_until(10, "the repair is counted", || {
        value("pontoon_kernel_repairs_total") > repairs
    });
    lab.assert_clean();
}
