//! Bridge networks: connectivity, names, published ports, isolation, `docker network ls` and `inspect`.

use std::collections::BTreeSet;

use crate::common::container::{address, can_ping, inspect, resolve, run, unclaimed_datagrams};
use crate::common::http_service::{client_address_seen, start_client_address_server};
use crate::common::{
    Differences, Shell as _, TestLab, eventually_eq, footprint, is_docker, skip_part_on_docker,
};

fn set(addresses: &[&str]) -> BTreeSet<String> {
    addresses.iter().map(ToString::to_string).collect()
}

#[lab::test(quick)]
fn container_reaches_other_hosts_through_docker0() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    run(&h1, "c1", "");
    for there in [h2.addr, lab.outside().addr, h1.addr] {
        assert!(can_ping(&h1, "c1", &there.to_string()), "{there}");
    }
    // Packets leave the host with the host's address as source.
    let _server = start_client_address_server(&h2);
    eventually_eq(5, h1.addr.to_string(), || {
        client_address_seen(&h1, "docker exec c1", &h2.addr.to_string(), 7000)
    });
    assert!(
        h1.ok("ip -4 -o addr show docker0")
            .contains("172.17.0.1/16")
    );
    // From outside, only published ports are reached.
    let inside = address(&h1, "c1", "bridge");
    h2.ok(&format!("ip route add {inside}/32 via {}", h1.addr));
    assert_ne!(h2.sh(&format!("ping -c1 -W1 {inside}")).status, 0);
    lab.assert_clean();
}

#[lab::test(quick)]
fn containers_on_a_user_defined_bridge_resolve_each_other() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create net");
    let id = run(&h1, "c1", "--network net --network-alias web");
    run(
        &h1,
        "c2",
        "--network net --network-alias web --network-alias other -h host2",
    );
    let (a1, a2) = (address(&h1, "c1", "net"), address(&h1, "c2", "net"));
    for (name, expected) in [
        ("c1", set(&[&a1])),
        ("c1.net", set(&[&a1])),
        (&id[..12], set(&[&a1])),
        ("C2", set(&[&a2])),
        ("other", set(&[&a2])),
        ("web", set(&[&a1, &a2])),
        ("nobody", set(&[])),
    ] {
        assert_eq!(resolve(&h1, "c2", name), expected, "{name}");
    }
    // A container's own hostname resolves only since Docker 25.
    if !skip_part_on_docker() {
        assert_eq!(resolve(&h1, "c1", "host2"), set(&[&a2]));
    }
    assert!(can_ping(&h1, "c1", "c2") && can_ping(&h1, "c2", "web"));
    let reverse = h1.sh(&format!("docker exec c1 nslookup {a2}")).stdout;
    assert!(reverse.contains("name = c2.net"), "{reverse}");
    let resolver = h1.ok("docker exec c1 cat /etc/resolv.conf");
    assert!(
        resolver.contains("nameserver 127.0.0.11") && resolver.contains("options ndots:0"),
        "{resolver}"
    );
    // Names follow their containers when these stop, start and are renamed.
    h1.ok("docker stop c1");
    assert_eq!(resolve(&h1, "c2", "web"), set(&[&a2]));
    assert_eq!(resolve(&h1, "c2", "c1"), set(&[]));
    h1.ok("docker start c1 && docker rename c1 renamed");
    let a1 = address(&h1, "renamed", "net");
    assert_eq!(resolve(&h1, "c2", "renamed"), set(&[&a1]));
    assert_eq!(resolve(&h1, "c2", "c1"), set(&[]));
    // On the default bridge names do not resolve.
    run(&h1, "c3", "");
    assert_eq!(resolve(&h1, "c3", "c2"), set(&[]));
    lab.assert_clean();
}

#[lab::test(full)]
fn published_port_is_reachable_from_other_hosts_and_containers() {
    let lab = TestLab::new(&[1, 1]);
    let [h1, h2] = lab.hosts();
    let web = "--entrypoint sh busybox -c 'mkdir /www; hostname > /www/index.html; exec httpd -f -p 80 -h /www'";
    h1.ok(&format!(
        "docker run -d --name web -h web -p 8080:80 -p 127.0.0.1:8081:80 {web}"
    ));
    let get = |host: &lab::Host, url: &str| {
        host.sh(&format!("curl -s -m 2 http://{url}"))
            .stdout
            .trim()
            .to_string()
    };
    eventually_eq(5, "web".to_string(), || {
        get(&h2, &format!("{}:8080", h1.addr))
    });
    assert_eq!(get(&lab.outside(), &format!("{}:8080", h1.addr)), "web");
    assert_eq!(get(&h1, "127.0.0.1:8080"), "web");
    assert_eq!(get(&h1, "127.0.0.1:8081"), "web");
    assert_eq!(get(&h1, &format!("{}:8080", h1.addr)), "web");
    assert_eq!(get(&h2, &format!("{}:8081", h1.addr)), "");
    // Containers reach the published port through the host's address, too, even the server itself.
    run(&h1, "c1", "");
    for container in ["c1", "web"] {
        let request = "printf 'GET / HTTP/1.0\\r\\n\\r\\n'";
        let line = format!(
            "{request} | docker exec -i {container} nc -w2 {} 8080 | tail -1",
            h1.addr
        );
        assert_eq!(h1.ok(&line), "web", "{container}");
    }
    let ports = "80/tcp -> 0.0.0.0:8080\n80/tcp -> 127.0.0.1:8081\n80/tcp -> [::]:8080";
    assert_eq!(h1.ok("docker port web | sort"), ports);
    // A UDP port and one that the engine chooses. Both are closed when the container is removed.
    run(&h1, "udp", "-p 5000:5000/udp -p 9000");
    let port = h1
        .ok("docker port udp 9000 | head -1")
        .rsplit(':')
        .next()
        .unwrap()
        .to_string();
    assert!(port.parse::<u16>().unwrap() >= 32768, "{port}");
    let arrived = || unclaimed_datagrams(&h1, "udp");
    assert_eq!(arrived(), "0");
    h2.ok(&format!("bash -c 'echo hi > /dev/udp/{}/5000'", h1.addr));
    eventually_eq(10, "1".to_string(), arrived);
    h1.ok("docker rm -f web udp");
    assert_eq!(get(&h2, &format!("{}:8080", h1.addr)), "");
    h1.ok(&format!(
        "docker run -d --name again -h again -p 8080:80 {web}"
    ));
    eventually_eq(5, "again".to_string(), || {
        get(&h2, &format!("{}:8080", h1.addr))
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn network_create_inspect_ls_and_rm() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let before = footprint(&h1);
    let id = h1.ok("docker network create --subnet 10.88.0.0/16 --ip-range 10.88.5.0/24 --gateway 10.88.0.9 --label a=b \
                    -o com.docker.network.driver.mtu=1400 -o com.docker.network.bridge.name=br-mine net");
    assert_eq!(id.len(), 64);
    let n = h1.json("docker network inspect -f '{{json .}}' net");
    let mut rows = Differences::default();
    rows.compare_json(&n, [
        ("/Name", r#""net""#),
        ("/Scope", r#""local""#),
        ("/Driver", r#""bridge""#),
        ("/EnableIPv6", "false"),
        ("/IPAM/Driver", r#""default""#),
        (
            "/IPAM/Config",
            r#"[{"Gateway":"10.88.0.9","IPRange":"10.88.5.0/24","Subnet":"10.88.0.0/16"}]"#,
        ),
        ("/Internal", "false"),
        ("/Attachable", "false"),
        ("/Ingress", "false"),
        ("/ConfigOnly", "false"),
        ("/Containers", "{}"),
        ("/Labels", r#"{"a":"b"}"#),
        (
            "/Options",
            r#"{"com.docker.network.bridge.name":"br-mine","com.docker.network.driver.mtu":"1400"}"#,
        ),
    ]);
    rows.assert_none();
    run(&h1, "c1", "--network net");
    // The CLI sends the MAC address in a field that 20.10 does not know.
    let mac = "02:42:0a:58:07:07";
    let option = if is_docker() {
        String::new()
    } else {
        format!("--mac-address {mac}")
    };
    run(&h1, "c2", &format!("--network net --ip 10.88.7.7 {option}"));
    assert_eq!(address(&h1, "c1", "net"), "10.88.5.0");
    assert_eq!(address(&h1, "c2", "net"), "10.88.7.7");
    assert_eq!(
        h1.ok("docker exec c2 cat /sys/class/net/eth0/address /sys/class/net/eth0/mtu"),
        format!("{mac}\n1400")
    );
    assert!(h1.ok("ip -4 -o addr show br-mine").contains("10.88.0.9/16"));
    assert!(
        h1.ok("docker exec c1 ip route")
            .starts_with("default via 10.88.0.9 ")
    );
    for (filter, expected) in [
        ("-f driver=bridge", "bridge net"),
        ("-f name=ne", "net none"),
        ("-f label=a=b", "net"),
        ("-f type=custom", "net"),
        ("-f type=builtin", "bridge host none"),
        ("-f scope=swarm", ""),
        (&format!("-f id={}", &id[..8]), "net"),
    ] {
        let names = h1.ok(&format!(
            "docker network ls {filter} --format '{{{{.Name}}}}' | sort"
        ));
        assert_eq!(names.replace('\n', " "), expected, "{filter}");
    }
    let short = h1.ok("docker network ls -q -f name=net");
    assert_eq!(
        h1.ok(&format!(
            "docker network inspect -f '{{{{.Name}}}}' {short}"
        )),
        "net"
    );
    h1.ok("docker rm -f c1 c2");
    assert_eq!(h1.ok("docker network rm net"), "net");
    // Networks without a subnet get the first free one of the default pools.
    let subnet = |name: &str| {
        h1.ok(&format!(
            "docker network inspect -f '{{{{(index .IPAM.Config 0).Subnet}}}}' {name}"
        ))
    };
    h1.ok("docker network create n1 && docker network create n2");
    assert_eq!(
        (subnet("n1").as_str(), subnet("n2").as_str()),
        ("172.18.0.0/16", "172.19.0.0/16")
    );
    h1.ok("docker network rm n1 n2");
    assert_eq!(footprint(&h1), before);
    lab.assert_clean();
}

#[lab::test(full)]
fn networks_are_isolated_and_containers_connect_and_disconnect() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create red && docker network create blue && docker network create --internal inner");
    run(&h1, "r1", "--network red");
    run(&h1, "b1", "--network blue");
    run(&h1, "i1", "--network inner");
    let (red, blue) = (address(&h1, "r1", "red"), address(&h1, "b1", "blue"));
    assert!(!can_ping(&h1, "r1", &blue) && !can_ping(&h1, "b1", &red));
    assert_eq!(resolve(&h1, "r1", "b1"), set(&[]));
    assert!(
        can_ping(&h1, "r1", &h1.addr.to_string())
            && !can_ping(&h1, "i1", &lab.outside().addr.to_string())
    );

    h1.ok("docker network connect --alias both blue r1");
    assert_eq!(
        h1.ok("docker exec r1 ls /sys/class/net").replace('\n', " "),
        "eth0 eth1 lo"
    );
    assert!(can_ping(&h1, "r1", &blue) && can_ping(&h1, "b1", "r1") && can_ping(&h1, "b1", "both"));
    assert_eq!(inspect(&h1, "r1", "{{len .NetworkSettings.Networks}}"), "2");
    h1.ok("docker network disconnect blue r1");
    assert_eq!(
        h1.ok("docker exec r1 ls /sys/class/net").replace('\n', " "),
        "eth0 lo"
    );
    assert!(!can_ping(&h1, "r1", &blue));
    // When the network with the default route is disconnected, the other network takes over.
    h1.ok("docker network connect blue r1 && docker network disconnect red r1");
    assert!(can_ping(&h1, "r1", &lab.outside().addr.to_string()));
    // A network that is connected to a stopped container is there when it starts.
    h1.ok("docker stop r1 && docker network connect red r1");
    h1.ok("docker start r1");
    assert_eq!(
        inspect(
            &h1,
            "r1",
            "{{range $k, $v := .NetworkSettings.Networks}}{{$k}} {{end}}"
        ),
        "blue red"
    );
    // Two containers share a network namespace.
    h1.ok("docker run -d --name beside --network container:b1 busybox sleep 60");
    assert_eq!(
        h1.ok("docker exec beside ip -4 -o addr show eth0"),
        h1.ok("docker exec b1 ip -4 -o addr show eth0")
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn network_ls_formats_prune_and_events() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let from = h1.ok("date +%s");
    h1.ok("docker network create --label keep=1 kept && docker network create --label old=1 gone && docker network create --internal used");
    run(&h1, "c1", "--network used");
    h1.ok("docker network connect kept c1 && docker network disconnect kept c1");
    let list = |options: &str| h1.ok(&format!("docker network ls {options}"));
    let row = list(
        "-f name=used --format '{{.Name}}|{{.Driver}}|{{.Scope}}|{{.IPv6}}|{{.Internal}}|{{.Labels}}'",
    );
    assert_eq!(row, "used|bridge|local|false|true|");
    assert_eq!(list("-f label=keep --format '{{.Label \"keep\"}}'"), "1");
    assert_eq!(
        list("-f dangling=true --format '{{.Name}}' | sort | tr '\\n' ' '"),
        // 20.10 ignores containers here.
        if is_docker() {
            "gone kept used"
        } else {
            "gone kept"
        }
    );
    assert_eq!(list("-f name=gone --no-trunc -q").len(), 64);
    assert!(
        list("-f name=gone --format json").contains("\"Name\":\"gone\"") || skip_part_on_docker()
    );
    // Prune keeps networks that are in use, too young, or excluded by their label.
    let prune = |filter: &str| h1.ok(&format!("docker network prune -f {filter} | tail -n +2"));
    assert_eq!(prune("--filter until=1h"), "");
    assert_eq!(prune("--filter label!=old --filter label=nope"), "");
    assert_eq!(prune("--filter label!=keep"), "gone");
    assert_eq!(prune(""), "kept");
    h1.ok("docker rm -f c1 && docker network rm used");
    let events = h1.ok(&format!(
        "docker events --since {from} --until $(($(date +%s) + 1)) --filter type=network \
         --format '{{{{.Action}}}} {{{{.Actor.Attributes.name}}}}' | sort | uniq -c | tr -s ' ' | tr '\\n' ','"
    ));
    for event in [
        "1 create kept",
        "1 create gone",
        "1 create used",
        "1 connect used",
        "1 connect kept",
        "1 disconnect used",
        // 20.10 repeats the event when the container is removed.
        if is_docker() {
            "2 disconnect kept"
        } else {
            "1 disconnect kept"
        },
        "1 destroy used",
        "1 destroy gone",
    ] {
        assert!(events.contains(event), "{event} in {events}");
    }
    lab.assert_clean();
}
