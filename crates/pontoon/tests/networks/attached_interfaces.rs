//! `pontoon attach`: containers on bridges and interfaces of the host, beside their networks.

use lab::Host;

use crate::common::container::{can_ping, inspect, pid, run};
use crate::common::error_table::{assert_errors, row};
use crate::common::{Shell as _, TestLab, eventually_eq, footprint, skip_on_docker, wait_until};

fn pontoon(host: &Host, arguments: &str) -> String {
    host.ok(&format!("{} {arguments}", env!("CARGO_BIN_EXE_pontoon")))
}

fn default_route(host: &Host, container: &str) -> String {
    host.ok(&format!("docker exec {container} ip route | grep default"))
}

#[lab::test(full)]
fn attached_interfaces_survive_restarts_and_repairs() {
    if skip_on_docker("Docker has no `pontoon attach`") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    run(&h1, "c1", "");
    run(&h1, "c2", "--network none");
    let before = footprint(&h1);
    let old_route = default_route(&h1, "c1");

    // A bridge that does not exist yet, and the host's own segment.
    assert_eq!(pontoon(&h1, "attach c1 br1 10.7.0.1/24"), "eth1");
    assert_eq!(
        pontoon(
            &h1,
            "attach --name lan --mac 02:00:00:00:00:07 c2 br1 10.7.0.2/24"
        ),
        "lan"
    );
    assert_eq!(
        pontoon(&h1, "attach c1 eth0 198.18.1.60/24@198.18.1.1"),
        "eth2"
    );
    let reaches_all = || {
        can_ping(&h1, "c1", "10.7.0.2")
            && h2.sh("ping -c1 -W1 198.18.1.60").status == 0
            && can_ping(&h1, "c1", &lab.outside().addr.to_string())
    };
    wait_until(5, "the containers are reached", reaches_all);
    let new_route = "default via 198.18.1.1 dev eth2";
    assert_eq!(default_route(&h1, "c1"), new_route);
    let shown = r#"[{"Address":"10.7.0.2/24","Gateway":"","HostInterface":"br1","MacAddress":"02:00:00:00:00:07","Name":"lan"}]"#;
    assert_eq!(
        inspect(&h1, "c2", "{{json .NetworkSettings.AttachedInterfaces}}"),
        shown
    );
    assert_errors(
        &h1,
        &[
            row(
                concat!(env!("CARGO_BIN_EXE_pontoon"), " attach c1 br1 10.7.0.9"),
                1,
                "pontoon: invalid address \"10.7.0.9\": want one with its prefix length, such as 192.168.1.7/24",
            ),
            row(
                concat!(
                    env!("CARGO_BIN_EXE_pontoon"),
                    " attach c1 br1 10.7.0.9/24@10.8.0.1"
                ),
                1,
                "pontoon: invalid gateway \"10.8.0.1\": want another address of the subnet 10.7.0.0/24",
            ),
            row(
                concat!(env!("CARGO_BIN_EXE_pontoon"), " attach c1 eth7 10.7.0.9/24"),
                1,
                "pontoon: the host has no interface eth7. To create a bridge, choose a name that begins with \"br\"",
            ),
            row(
                concat!(
                    env!("CARGO_BIN_EXE_pontoon"),
                    " attach c1 docker0 172.17.0.9/16"
                ),
                1,
                "pontoon: docker0 is the bridge of the network bridge: use `docker network connect bridge`",
            ),
            row(
                concat!(
                    env!("CARGO_BIN_EXE_pontoon"),
                    " attach --name eth0 c1 br1 10.7.0.9/24"
                ),
                1,
                "pontoon: the container has an interface eth0 already",
            ),
            row(
                concat!(env!("CARGO_BIN_EXE_pontoon"), " detach c1 lan"),
                1,
                "pontoon: lan was not attached to container c1",
            ),
        ],
    );

    h1.ok("ip link del br1");
    wait_until(5, "the bridge is repaired", reaches_all);
    let process = pid(&h1, "c1");
    h1.restart_daemon().unwrap();
    assert_eq!(pid(&h1, "c1"), process, "the container was not restarted");
    assert!(reaches_all());
    h1.ok("docker restart c1 c2");
    wait_until(
        5,
        "the containers are reached after their restart",
        reaches_all,
    );
    assert_eq!(
        inspect(&h1, "c2", "{{json .NetworkSettings.AttachedInterfaces}}"),
        shown
    );

    pontoon(&h1, "detach c1 eth0");
    assert_eq!(default_route(&h1, "c1"), old_route);
    pontoon(&h1, "detach c2 lan");
    // While the container is stopped, its record changes.
    h1.ok("docker stop c1");
    pontoon(&h1, "detach c1 br1");
    h1.ok("docker start c1");
    eventually_eq(5, before.len(), || footprint(&h1).len());
    assert_eq!(h1.ok("docker exec c1 ls /sys/class/net"), "eth0\nlo");
    lab.assert_clean();
}
