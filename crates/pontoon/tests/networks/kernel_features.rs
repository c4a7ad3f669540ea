//! Features that a kernel may lack. Each test covers both cases; `scripts/test/vm/kernel all` runs them
//! without some modules, and on Linux 5.10.

use crate::common::http_service::HOSTNAME_SERVER;
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, connect, eventually_eq, skip_on_docker,
};

#[lab::test(full)]
fn doctor_names_what_other_programs_cannot_use() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let found = h1.sh(&format!("{} doctor", binary().display())).stdout;
    let nft = |family, chain| format!("nft 'table {family} t {{ chain c {{ {chain}; }}; }}'");
    for (name, line) in [
        ("nft_fib_ipv4", nft("ip", "fib daddr type local")),
        ("nft_fib_ipv6", nft("ip6", "fib daddr type local")),
        ("nft_numgen", nft("ip", "numgen random mod 2 0")),
        ("nft_hash", nft("ip", "jhash ip saddr mod 2 0")),
        (
            "egress hook",
            nft("netdev", "type filter hook egress device lo priority 0"),
        ),
        (
            "tcp_migrate_req",
            "cat /proc/sys/net/ipv4/tcp_migrate_req".into(),
        ),
        (
            "resilient",
            "ip nexthop add id 1 dev eth0 && ip nexthop add id 2 group 1 type resilient buckets 8"
                .into(),
        ),
    ] {
        let is_missing = h1.sh(&line).status != 0;
        assert_eq!(found.contains(name), is_missing, "{name}:\n{found}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn ports_are_published_with_or_without_nft_fib() {
    if skip_on_docker("Docker does not use nft_fib") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    crate::common::start_pontoon(&h1, &[]);
    h1.import_busybox().unwrap();
    h1.ok("docker network create --ipv6 six");
    h1.ok(&format!(
        "docker run -d -h web --network six -p 8080:80 {HOSTNAME_SERVER}"
    ));
    for (own, other) in [
        (h1.addr.to_string(), h2.addr.to_string()),
        ("fd99::1".into(), "fd99::2".into()),
    ] {
        for client in [&h1, &h2] {
            eventually_eq(30, "web".into(), || connect(client, &format!("{own} 8080")));
        }
        // The same port of another host is not translated.
        assert_eq!(connect(&h1, &format!("{other} 8080")), "");
    }
    lab.assert_clean();
}
