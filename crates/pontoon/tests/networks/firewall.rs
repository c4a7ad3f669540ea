//! Published ports together with the administrator's firewall rules.

use crate::common::container::{address, run, unclaimed_datagrams};
use crate::common::swarm::{CREATE_SERVICE, swarm_init};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, eventually_eq, skip_on_docker, wait_until,
};
use lab::Host;

/// Runs the container `web`, which answers on port 80 with `web` and the client's address.
fn run_web(host: &Host, options: &str) {
    run(host, "web", options);
    let line = "docker exec -d web nc -ll -p 80 -e sh -c 'echo web; netstat -tn | grep -v TIME_WAIT | grep -o \"198[.]18[0-9.]*\" | tail -1'";
    host.ok(line);
}

fn reaches(from: &Host, to: &str) -> bool {
    // Bounded in time: while the rules are deleted, connections reach the daemon's own socket, which accepts none.
    from.sh(&format!("timeout 2 busybox nc -w1 {to} </dev/null"))
        .stdout
        .starts_with("web")
}

fn load_rules(host: &Host, rules: &str) {
    let path = host.dir().join("rules.nft");
    std::fs::write(&path, rules).unwrap();
    host.ok(&format!("nft -f {}", path.display()));
}

/// Input rules that drop everything but ICMP, established connections and the `allowed` rule.
fn default_deny(allowed: &str) -> String {
    format!(
        "table inet admin
delete table inet admin
table inet admin {{
  chain input {{
    type filter hook input priority filter; policy drop;
    iifname \"lo\" accept
    ct state established,related accept
    icmp type echo-request accept
    icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert, nd-router-advert }} accept
    {allowed}
  }}
}}
"
    )
}

#[lab::test(full)]
fn input_rules_apply_to_published_ports() {
    if skip_on_docker("the firewall's settings and chains are Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    h1.ok("docker network create --ipv6 --subnet fd66::/64 net");
    run_web(&h1, "--network net -p 8080:80 -p 9000-9999:9000-9999");
    run(&h1, "other", "");
    let port = format!("{} 8080", h1.addr);
    // Without input rules the port is open.
    eventually_eq(10, true, || reaches(&h2, &port));
    eventually_eq(10, true, || reaches(&h2, "fd99::1 8080"));
    assert!(!h1.ok("nft list ruleset").contains("chain gate"));
    load_rules(&h1, &default_deny(""));
    wait_until(5, "the port closes", || !reaches(&h2, &port));
    assert!(!reaches(&h2, &port) && !reaches(&h2, "fd99::1 8080"));
    // Connections from the host itself are not filtered.
    assert!(reaches(&h1, &port) && reaches(&h1, "127.0.0.1 8080"));
    load_rules(
        &h1,
        &default_deny(&format!("ip saddr {} tcp dport 8080 accept", h2.addr)),
    );
    assert!(reaches(&h2, &port) && !reaches(&h2, "fd99::1 8080"));
    assert!(!reaches(&lab.outside(), &port), "only h2 is allowed");
    load_rules(&h1, &default_deny("tcp dport { 8080, 9000-9999 } accept"));
    assert!(reaches(&h2, &port) && reaches(&h2, "fd99::1 8080"));
    // The server sees the client's address.
    let seen = h2.sh(&format!("busybox nc -w1 {port} </dev/null")).stdout;
    assert!(seen.contains(&h2.addr.to_string()), "{seen}");
    h1.ok("docker exec -d web nc -ll -p 9500 -e echo web");
    eventually_eq(10, true, || reaches(&h2, &format!("{} 9500", h1.addr)));
    // The first UDP datagram arrives, too.
    h1.ok("docker rm -f web");
    run(&h1, "web", "--network net -p 5300:53/udp");
    load_rules(&h1, &default_deny("udp dport 5300 accept"));
    let arrived = || unclaimed_datagrams(&h1, "web");
    h2.ok(&format!("bash -c 'echo hi > /dev/udp/{}/5300'", h1.addr));
    eventually_eq(10, "1".to_string(), arrived);
    // So does one that comes in fragments.
    h2.ok(&format!(
        "bash -c 'head -c 4000 /dev/zero > /dev/udp/{}/5300'",
        h1.addr
    ));
    eventually_eq(10, "2".to_string(), arrived);

    let start = "docker run -d --name web2 -p 8181:80 -p 127.0.0.1:8182:80 busybox nc -ll -p 80 -e echo web";
    let warnings = h1.sh(start).stderr;
    assert!(
        warnings.contains("nft insert rule inet admin input tcp dport 8181 accept"),
        "{warnings}"
    );
    assert!(!warnings.contains("8182"), "{warnings}");
    let port = format!("{} 8181", h1.addr);
    // The host's own containers are exempt.
    eventually_eq(10, "web\n".to_string(), || {
        h1.sh(&format!("docker exec other nc -w1 {port} </dev/null"))
            .stdout
    });
    assert!(!reaches(&h2, &port));
    h1.ok("nft insert rule inet admin input iifname eth0 tcp dport 8181 accept");
    assert!(reaches(&h2, &port));
    assert_eq!(h1.sh("docker create -p 8181:80 busybox true").stderr, "");
    swarm_init(&h1);
    let warnings = h1
        .sh("docker service create -d -p 8183:80/udp busybox sleep 1d")
        .stderr;
    assert!(
        warnings.contains("input udp dport 8183 accept"),
        "{warnings}"
    );
    h1.ok("docker swarm leave --force");
    // Forward rules see the client's link, and the rules hold without the daemon.
    h1.kill_daemon().unwrap();
    assert!(reaches(&h2, &port));
    h1.ok("nft 'table ip own { chain forward { type filter hook forward priority -10; iifname eth0 ct state new drop; }; }'");
    assert!(!reaches(&h2, &port));
    h1.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn an_upgrade_keeps_ports_open_that_the_firewall_would_close() {
    if skip_on_docker("the firewall's settings and chains are Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    run_web(&h1, "-p 8080:80");
    let port = format!("{} 8080", h1.addr);
    let kept = h1.dir().join("data/kept-settings.json");
    // The last release has left no such file.
    h1.stop_daemon().unwrap();
    std::fs::remove_file(&kept).unwrap();
    load_rules(&h1, &default_deny(""));
    h1.start_daemon().unwrap();
    eventually_eq(10, true, || reaches(&h2, &port));
    let doctor = h1.sh(&format!("{} doctor", binary().display())).stdout;
    assert!(doctor.contains("has kept firewall-policy"), "{doctor}");
    assert!(
        doctor.contains("unknown clients reach port 8080/tcp"),
        "{doctor}"
    );
    assert!(reaches(&h2, &port));

    std::fs::write(&kept, "{}").unwrap();
    h1.restart_daemon().unwrap();
    assert!(!reaches(&h2, &port));
    lab.assert_clean();
}

#[lab::test(full)]
fn the_setting_ip_holds_for_services() {
    if skip_on_docker("Docker's routing mesh ignores it") {
        return;
    }
    let lab = TestLab::with_flags(&[2], &["--ip=127.0.0.1"]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    swarm_init(&h1);
    h1.ok(&format!(
        "{CREATE_SERVICE} -p 8080:80 -p 8081:80 -l pontoon.publish.8081.bind={} busybox nc -ll -p 80 -e echo web",
        h1.addr
    ));
    eventually_eq(60, true, || reaches(&h1, "127.0.0.1 8080"));
    eventually_eq(10, true, || reaches(&h2, &format!("{} 8081", h1.addr)));
    assert!(!reaches(&h2, &format!("{} 8080", h1.addr)));
    assert!(!reaches(&h2, "fd99::1 8080"));
    lab.assert_clean();
}

#[lab::test(full)]
fn administrators_forward_rules_run_before_ours() {
    if skip_on_docker("the firewall's settings and chains are Pontoon's") {
        return;
    }
    let lab = TestLab::with_flags(&[2], &["--bridge-accept-fwmark=0x77/0xff"]);
    let [h1, h2] = lab.hosts();
    run_web(&h1, "-p 8080:80");
    let port = format!("{} 8080", h1.addr);
    eventually_eq(10, true, || reaches(&h2, &port));
    // As in docs/firewall.md: `ct original proto-dst` is the published port, not the container's.
    let rules = |body: &str| {
        format!(
            "table inet containers
delete table inet containers
table inet containers {{
  chain forward {{
    type filter hook forward priority filter - 10; policy accept;
    {body}
  }}
}}
"
        )
    };
    load_rules(
        &h1,
        &rules(&format!(
            "ip saddr {} meta l4proto tcp ct original proto-dst 8080 drop",
            h2.addr
        )),
    );
    assert!(!reaches(&h2, &port) && reaches(&lab.outside(), &port));
    // Rules apply to outgoing packets, too.
    let ping = || {
        h1.sh(&format!("docker exec web ping -c1 -W1 {}", h2.addr))
            .status
    };
    assert_eq!(ping(), 0);
    load_rules(
        &h1,
        &rules(&format!("iifname \"docker0\" ip daddr {} drop", h2.addr)),
    );
    assert_ne!(ping(), 0);
    // Packets with the mark of `--bridge-accept-fwmark` reach containers directly.
    let inside = address(&h1, "web", "bridge");
    h2.ok(&format!("ip route add {inside}/32 via {}", h1.addr));
    let direct = format!("{inside} 80");
    load_rules(&h1, &rules(""));
    assert!(!reaches(&h2, &direct));
    load_rules(
        &h1,
        &rules(&format!("ip saddr {} meta mark set 0x77", h2.addr)),
    );
    assert!(reaches(&h2, &direct));
    // `nft flush ruleset` deletes all rules; the daemon restores its own.
    h1.ok("nft flush ruleset");
    wait_until(15, "the published port answers again", || {
        reaches(&h2, &port)
    });
    wait_until(5, "the container is not reached directly any more", || {
        !reaches(&h2, &direct)
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn allow_direct_routing_opens_published_ports_at_the_containers_address() {
    if skip_on_docker("the firewall's settings and chains are Pontoon's") {
        return;
    }
    let lab = TestLab::with_flags(&[2], &["--allow-direct-routing"]);
    let [h1, h2] = lab.hosts();
    run_web(&h1, "-p 8080:80");
    h1.ok("docker exec -d web nc -ll -p 81 -e echo web");
    let inside = address(&h1, "web", "bridge");
    h2.ok(&format!("ip route add {inside}/32 via {}", h1.addr));
    eventually_eq(10, true, || reaches(&h2, &format!("{inside} 80")));
    assert!(!reaches(&h2, &format!("{inside} 81")));
    lab.assert_clean();
}
