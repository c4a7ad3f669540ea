//! The service, dockerd and the host stop and start.

use super::{address, answer, assert_clean, lab, mesh, netns, pings, server};
use crate::common::{Shell as _, connect, eventually_eq, lasting_faults};

#[lab::test(full, busy)]
fn restarts_lose_no_packet_and_a_crash_leaves_dockers_names() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = mesh([&h1, &h2]);
    m1.ok(r#"echo '{"live-restore": true}' >/etc/docker/daemon.json && systemctl restart docker && docker network create local"#);
    h2.ok(&server("db", "--network net"));
    h1.ok(&server("neighbour", "--network local"));
    h1.ok(&server("former", "--network net --network local"));
    h1.ok("docker rename former app");
    let monitor = pings(&m1, "app", &address(&h2, "db"));
    for command in [
        "systemctl restart pontoon-mesh",
        "systemctl kill --kill-who=main -s KILL pontoon-mesh",
        "systemctl stop pontoon-mesh",
        &format!(
            "echo >>/usr/sbin/pontoon && /usr/sbin/pontoon mesh upgrade localhost {}",
            h2.addr
        ),
        "cmp /usr/sbin/pontoon /proc/$(systemctl show -P MainPID pontoon-mesh)/exe",
        "systemctl restart docker",
        // A request to its socket would start it again.
        "systemctl stop docker && sleep 5 && ! systemctl is-active docker && systemctl reset-failed && systemctl start docker",
    ] {
        m1.ok(command);
        assert_eq!(answer(&h1, "app", "db 80"), "db", "{command}");
        assert_eq!(answer(&h1, "app", "neighbour 80"), "neighbour", "{command}");
    }
    assert_eq!(monitor.lost(), Vec::<String>::new());
    assert_eq!(answer(&h2, "db", "app 80"), "former");

    h1.ok(&server("gone", "--network net"));
    m1.ok("systemctl kill -s KILL pontoon-mesh; systemctl stop pontoon-mesh.socket pontoon-mesh");
    assert_eq!(answer(&h1, "app", "neighbour 80"), "neighbour");
    // Docker gives up on the driver, which has to find that out by itself.
    m1.sh("docker kill gone; docker wait gone");
    m1.ok("systemctl start pontoon-mesh");
    eventually_eq(60, "db".to_owned(), || answer(&h1, "app", "db 80"));

    // The driver forgets a network that Docker has lacked for a while.
    m2.ok("docker stop db && systemctl stop pontoon-mesh && rm /var/lib/pontoon-mesh/docker-networks/* && systemctl start pontoon-mesh");
    eventually_eq(30, 0, || h2.sh("docker start db").status);
    eventually_eq(30, "db".to_owned(), || answer(&h1, "app", "db 80"));
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn a_restored_container_leaves_its_networks_one_by_one() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = mesh([&h1, &h2]);
    m1.ok(r#"echo '{"live-restore": true}' >/etc/docker/daemon.json && systemctl restart docker"#);
    for network in ["second", "third"] {
        m1.ok(&format!("pontoon network create {network}"));
    }
    h2.ok(&server("db", "--network net"));
    h2.ok(&server("other", "--network second"));
    h1.ok(&server(
        "app",
        "--network net --network second -l pontoon.allow.from=any",
    ));
    let connect =
        "docker network connect third app --driver-opt com.docker.network.endpoint.ifname";
    assert!(h1.sh(&format!("{connect}=db")).stderr.contains("like db0"));
    h1.ok("docker network create local && docker network connect local app --driver-opt com.docker.network.endpoint.ifname=lan0");
    assert!(
        h1.sh(&format!("{connect}=lan0"))
            .stderr
            .contains("lan0 already")
    );
    h1.ok(&format!(
        "{connect}=db0 && docker exec app ip link show db0"
    ));
    h1.ok("docker run --rm --network second busybox ip route | grep '224.0.0.0/4 dev mesh0'");
    let dockerd = m1.ok("systemctl restart docker && systemctl show -P MainPID docker");
    for _ in 0..2 {
        h1.ok("docker network disconnect second app");

        assert_eq!(answer(&h1, "app", "db 80"), "db");
        h1.ok("docker network connect second app");
        eventually_eq(30, "app".to_owned(), || answer(&h2, "other", "app 80"));
    }

    // Docker does not use the number of a lost interface again, and the policy has to follow.
    h1.ok(&format!(
        "nsenter --net={} sh -c 'ip link delete mesh0; ip link delete mesh1'",
        netns(&m1, "app")
    ));
    assert!(
        m1.sh("pontoon doctor")
            .stdout
            .contains("app has lost its interface on network net")
    );
    h1.ok("for name in net second; do docker network disconnect $name app; done; docker network connect net app");
    eventually_eq(30, "app".to_owned(), || answer(&h2, "db", "app 80"));
    h1.ok("docker exec app ip route | grep '224.0.0.0/4 dev db0'");
    h1.ok("docker rm -f app && ! ip link | grep vethm");
    assert_eq!(m1.ok("systemctl show -P MainPID docker"), dockerd);
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn a_host_boots_without_its_peers() {
    let Some(mut lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, mut m2] = mesh([&h1, &h2]);
    h1.ok(&server("db", "--network net"));
    // The addresses outside the range belong to the host that has created the network.
    m1.ok("pontoon network create ranged --subnet 172.31.0.0/24 --ip-range 172.31.0.128/25");
    h2.ok(&server(
        "app",
        "--network net --network ranged --restart always",
    ));
    h2.ok(&server(
        "fixed",
        "--network ranged --restart always --ip 172.31.0.9",
    ));
    // The address of a stopped container is not the next one that its host gives out.
    m1.ok("pontoon network create whole --subnet 172.31.1.0/24");
    h2.ok(&server("chosen", "--network whole --ip 172.31.1.9"));
    h2.ok(&format!(
        "docker stop chosen && {} && docker start chosen",
        server("any", "--network whole")
    ));
    let own = m2.ok("pontoon network expose net");

    lab.network().partition(&["h2"]).unwrap();
    m2.reboot();
    m2.use_socket("/run/docker.sock");
    eventually_eq(30, "fixed".to_owned(), || answer(&h2, "app", "fixed 80"));
    h2.ok(&format!("ip address | grep {own}/"));
    for host in [&h1, &h2] {
        host.ok(&server(&format!("new-{}", host.name), "--network net"));
    }
    lab.network().heal().unwrap();
    eventually_eq(90, "db".to_owned(), || answer(&h2, "app", "db 80"));
    assert_eq!(connect(&h2, &format!("{} 80", address(&h1, "db"))), "db");
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn the_audit_excuses_only_the_failed_connect_that_the_test_names() {
    let Some(mut lab) = lab(1) else { return };
    let [h1] = lab.hosts();
    let [m1] = mesh([&h1]);
    h1.ok("docker network create local");
    let id = h1.ok(&server("app", "--network local"));
    let connect =
        "docker network connect net app --driver-opt com.docker.network.endpoint.ifname=eth0";
    assert_ne!(h1.sh(connect).status, 0);
    let mut scope = audit::Scope::default();
    scope.failed_connects.push((id.clone(), "local".into()));
    let refusal = audit::Site::observe(lab.network(), &scope).err().unwrap();
    let text = "h1/app: dockerd has lost its endpoint on network net";
    assert!(refusal.to_string().contains(text), "{refusal}");
    scope.failed_connects.push((id, "net".into()));
    let faults = lasting_faults(|| audit::Site::observe(lab.network(), &scope)?.faults());
    assert_eq!(faults, [""; 0]);
    h1.ok("docker rm -f app");
    assert_clean(lab, &[&m1]);
}
