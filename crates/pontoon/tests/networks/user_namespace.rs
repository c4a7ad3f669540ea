//! Hosts whose root is root only in a user namespace, as in an unprivileged LXC container.

use std::collections::BTreeSet;
use std::path::PathBuf;

use lab::Host;

use crate::common::container::{can_ping, inspect, run};
use crate::common::http_service::{HOSTNAME_SERVER, responders};
use crate::common::swarm::{swarm_init, swarm_join, task_on, virtual_ips, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, connect, eventually_eq, skip_on_docker, start_pontoon, wait_until,
};

/// The guest sees this folder whether or not the machine's CPUs have it.
const THROTTLE: &str = "/sys/devices/system/cpu/cpu0/thermal_throttle";

/// Returns a lab whose first host runs its daemon in a user namespace, or `None` to skip the test.
fn lab_with_guest(hosts: usize) -> Option<TestLab> {
    if skip_on_docker("it covers Pontoon's fallbacks") {
        return None;
    }
    let lab = TestLab::without_daemons(&[hosts]);
    let guest = &lab.all_hosts()[0];
    if guest.sh("unshare -Urnpf --mount-proc true").status != 0 {
        lab::skip("this machine forbids containers in user namespaces");
        return None;
    }
    // Before Linux 6.6, tmpfs has no `user.` attributes.
    guest.add_disk().unwrap();
    guest.ok(&format!(
        r#"set -e
        unshare --user --net --mount --propagation slave sleep 1800 >/dev/null 2>&1 &
        until grep -qx sleep /proc/$!/comm; do kill -0 $!; sleep 0.1; done
        for map in uid_map gid_map; do echo '0 0 65536' >/proc/$!/$map; done
        route=$(ip route show default)
        ip link set eth0 netns $!
        nsenter -t $! -U -n -m sh -ec "ip link set lo up; ip link set eth0 up
            ip addr add {address}/24 dev eth0; ip route add $route
            mount -t tmpfs none $(dirname {THROTTLE}); mkdir {THROTTLE}"
        umount -l {netns}
        mount --bind /proc/$!/ns/net {netns}
        printf '#!/bin/sh\nexec nsenter -t %s -U -m {binary} "$@"' $! >{program}
        chmod +x {program}"#,
        address = guest.addr,
        netns = guest.netns().display(),
        binary = binary().display(),
        program = program(guest).display(),
    ));
    guest.spawn_pontoon(&program(guest), &[]).unwrap();
    guest.import_busybox().unwrap();
    Some(lab)
}

/// Returns a script that runs Pontoon in the guest's namespaces.
fn program(guest: &Host) -> PathBuf {
    guest.dir().join("pontoon")
}

#[lab::test(full)]
fn containers_images_and_bridges_work() {
    let Some(lab) = lab_with_guest(1) else { return };
    let [h1] = lab.hosts();
    h1.ok("docker network create --ipv6 net");
    h1.ok(&format!(
        "docker run -d --name web -h web --network net -p 8080:80 {HOSTNAME_SERVER}"
    ));
    let published = format!("{} 8080", h1.addr);
    eventually_eq(30, "web".into(), || connect(&lab.outside(), &published));
    eventually_eq(30, "web".into(), || connect(&h1, "127.0.0.1 8080"));
    run(&h1, "c1", "--network net");
    wait_until(30, "c1 reaches web by name", || can_ping(&h1, "c1", "web"));
    assert!(inspect(&h1, "c1", "{{.HostConfig.MaskedPaths}}").contains(THROTTLE));

    // The last layer has an opaque folder and a whiteout.
    h1.ok(
        "docker exec c1 sh -c 'mkdir -p /x/dir; touch /x/dir/old /x/gone' && docker commit c1 one",
    );
    h1.ok("docker run --name c2 one sh -ec 'rm -r /x/*; mkdir /x/dir; touch /x/dir/new'");
    h1.ok("docker commit c2 two");
    assert_eq!(
        h1.ok("docker run --rm two sh -c 'echo /x/* /x/*/*'"),
        "/x/dir /x/dir/new"
    );
    h1.ok("tar -cC / dev/null | docker import - device");
    let unmapped = h1.sh("tar -cC / --owner 70000 etc/passwd | docker import -");
    assert!(unmapped.stderr.contains("does not map"), "{unmapped:?}");

    let policy =
        h1.sh("docker run --network net -l 'pontoon.allow.from=outside on 80' busybox true");
    assert!(policy.stderr.contains("need eBPF"), "{policy:?}");
    run(&h1, "without-policy", "--network net");
    let doctor = h1.sh(&format!("{} doctor --format json", program(&h1).display()));
    let mut found: Vec<serde_json::Value> = serde_json::from_str(&doctor.stdout).unwrap();
    found.retain(|finding| finding["Check"] == "kernel");
    assert!(found.iter().all(|f| f["State"] == "warning"), "{found:?}");
    for text in ["user namespace", "policies are refused"] {
        assert!(doctor.stdout.contains(text), "{found:?}");
    }
    lab.assert_clean_except(|error| error.contains("need eBPF") || error.contains("does not map"));
}

#[lab::test(full)]
fn services_work_in_a_swarm_with_an_ordinary_host() {
    let Some(lab) = lab_with_guest(2) else { return };
    let [h1, h2] = lab.hosts();
    start_pontoon(&h2, &[]);
    h2.import_busybox().unwrap();
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    h1.ok("docker network create -d overlay --subnet 10.99.1.0/24 plain");
    h1.ok("docker network create -d overlay --subnet 10.99.2.0/24 -o encrypted secret");
    h1.ok(&format!(
        "docker service create -d --name web --mode global --hostname '{{{{.Node.Hostname}}}}' \
         --network plain --network secret -p 80:80 {HOSTNAME_SERVER}"
    ));
    wait_for_replicas(60, &h1, "web", "2/2");
    let mut addresses = virtual_ips(&h1, "web");
    addresses.retain(|address| address.starts_with("10.99."));
    assert_eq!(addresses.len(), 2);
    addresses.push("web".into());
    let both = || BTreeSet::from([h1.name.clone(), h2.name.clone()]);
    for host in [&h1, &h2] {
        let in_task = format!("docker exec {}", task_on(host, "web"));
        for address in &addresses {
            eventually_eq(60, both(), || {
                responders(host, &in_task, address.trim_end_matches("/24"), 8)
            });
        }
        let node = host.addr.to_string();
        eventually_eq(60, both(), || responders(&lab.outside(), "", &node, 8));
    }

    // The guest cannot enforce a policy. It says so, and its daemon still starts.
    h1.ok(
        "docker service create -d --name guarded --network plain --constraint node.role==worker \
         -l 'pontoon.allow.from=outside on 80' busybox sleep 600",
    );
    wait_until(60, "the guest reports the policy", || {
        std::fs::read_to_string(h1.log())
            .unwrap()
            .contains("need eBPF")
    });
    h1.restart_daemon().unwrap();
    h1.ok("docker service update -d --label-add 'pontoon.allow.from=outside on 80' web");
    eventually_eq(90, String::new(), || h1.ok("docker ps -q"));
    wait_until(60, "the next task fails, and says why", || {
        h1.ok("docker service ps --no-trunc web")
            .contains("cannot enforce the policies")
    });
    // The swarm tries again every five seconds, and the audit needs a host that is at rest.
    h1.ok("docker service rm web");
    lab.assert_clean_except(|error| error.contains("need eBPF"));
}
