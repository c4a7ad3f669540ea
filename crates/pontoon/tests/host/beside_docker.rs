//! Pontoon starts on a host whose dockerd was stopped, without `pontoon migrate` or a reboot.

use crate::common::container::{address, run};
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, client_address_seen};
use crate::common::{Shell as _, TestLab, binary, dockerd, eventually_eq, skip_on_docker};

#[lab::test(full)]
fn a_subnet_of_dockers_works_or_is_refused() {
    if skip_on_docker("the test starts both engines itself") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let create = |n: u8| format!("docker network create --subnet 172.28.{n}.0/24 net{n}");
    dockerd::start(&h1, &[]);
    let unused = format!("br-{:.12}", h1.ok(&create(1)));
    let in_use = format!("br-{:.12}", h1.ok(&create(2)));
    h1.ok(&format!(
        "{} -o com.docker.network.bridge.name=shop",
        create(3)
    ));
    h1.stop_daemon().unwrap();
    // A container has stayed, as with `--live-restore`. The rule is that of Docker 28 and later.
    h1.ok(&format!("ip link add veth-left master {in_use} type veth"));
    h1.sh("iptables -N DOCKER");
    h1.ok("iptables -A DOCKER ! -i docker0 -o docker0 -j DROP");
    // The same rule in the nftables backend of Docker 29.
    let nft_drop = |family: &str| {
        h1.ok(&format!(
            "nft 'table {family} docker-bridges {{
               chain filter-forward-in__docker0 {{ ct state established,related accept; iifname docker0 accept; drop; }}
               chain filter-FORWARD {{ type filter hook forward priority filter; oifname docker0 jump filter-forward-in__docker0; }}
             }}'"
        ))
    };
    nft_drop("ip");
    // An administrator's rule has to stay, and so has a rule that none of Pontoon's replaces.
    let snat = format!("POSTROUTING -t nat -s 172.28.1.200 ! -o {unused} -j SNAT --to 192.0.2.1");
    let drop_ipv6 = "DOCKER ! -i docker0 -o docker0 -j DROP";
    h1.ok(&format!("iptables -A {snat}"));
    nft_drop("ip6");
    h1.sh("ip6tables -N DOCKER");
    h1.ok(&format!("ip6tables -A {drop_ipv6}"));

    let [data, exec] = ["p", "px"].map(|name| h1.dir().join(name).display().to_string());
    let flags = [
        "--data-root",
        &data,
        "--exec-root",
        &exec,
        "--ip6tables=false",
    ];
    h1.spawn_pontoon(&binary(), &flags).unwrap();
    h1.ok(&format!("iptables -D {snat}"));
    h1.ok(&format!("ip6tables -D {drop_ipv6}"));
    h1.ok("nft list chain ip6 docker-bridges filter-forward-in__docker0 | grep drop");
    h1.import_busybox().unwrap();
    h1.ok(&create(1));
    let outside = lab.outside();
    for (network, port) in [("net1", 8080), ("bridge", 8081)] {
        let options = format!("--name on-{network} --network {network} -p {port}:80");
        h1.ok(&format!("docker run -d {options} {CLIENT_ADDRESS_SERVER}"));
        eventually_eq(60, outside.addr.to_string(), || {
            client_address_seen(&outside, "", &h1.addr.to_string(), port)
        });
    }
    // Docker's rule for the subnet would masquerade this connection.
    run(&h1, "client", "--network net1");
    eventually_eq(60, address(&h1, "client", "net1"), || {
        client_address_seen(&h1, "docker exec client", "on-net1", 80)
    });

    for (n, bridge) in [(2, in_use.as_str()), (3, "shop")] {
        let remedy = format!("ip link delete {bridge}");
        let refusal = h1.sh(&create(n)).stderr;
        assert!(refusal.contains(&remedy), "{refusal}");
        h1.ok(&remedy);
        h1.ok(&create(n));
    }

    // Docker gets its bridge back.
    h1.ok("docker rm -f on-net1 on-bridge client && docker network prune -f");
    h1.stop_daemon().unwrap();
    dockerd::start(&h1, &[]);
    assert!(h1.ok("ip route show 172.28.1.0/24").contains(&unused));
    lab.assert_clean();
}
