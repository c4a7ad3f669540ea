//! The resolver at 127.0.0.11 with real upstream servers; containers' `resolv.conf` and `hosts` files.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::common::background::Background;
use crate::common::container::{address, pid, resolve, run};
use crate::common::dns_server::{
    DnsServer, dig, dig_short, dig_status, query_time_ms, wait_for_resolver,
};
use crate::common::{
    Differences, Shell as _, TestLab, binary, eventually_eq, is_docker, skip_on_docker,
    skip_part_on_docker, start_daemon, wait_until,
};
use lab::Host;

/// A lab of one host whose daemon starts with this `/etc/resolv.conf`.
fn lab_with_resolv_conf(
    resolv_conf: impl FnOnce(&TestLab, &Host) -> String,
    flags: &[&str],
) -> (TestLab, Host) {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    std::fs::write(h1.resolv_conf(), resolv_conf(&lab, &h1)).unwrap();
    start_daemon(&h1, flags);
    h1.import_busybox().unwrap();
    (lab, h1)
}

/// `resolv.conf` that names the host outside.
fn outside_nameserver(lab: &TestLab, _: &Host) -> String {
    format!("nameserver {}\nsearch lab.test\n", lab.outside().addr)
}

#[lab::test(full)]
fn answers_of_upstream_servers_are_cached() {
    let (lab, h1) = lab_with_resolv_conf(outside_nameserver, &[]);
    let upstream = DnsServer::with_test_zone(&lab.outside());
    h1.ok("docker network create net");
    run(&h1, "c1", "--network net");
    run(&h1, "c2", "--network net");
    let (p1, p2) = (pid(&h1, "c1"), pid(&h1, "c2"));
    wait_for_resolver(&h1, &p1);
    let before = upstream.queries_for("www.world.test");
    for args in [
        "www.world.test",
        "WWW.World.Test",
        "+tcp www.world.test",
        "+noedns www.world.test",
    ] {
        assert_eq!(dig_short(&h1, &p1, args), "192.0.2.80", "{args}");
        assert_eq!(dig_short(&h1, &p2, args), "192.0.2.80", "{args}");
    }
    assert_eq!(dig_short(&h1, &p1, "www.world.test AAAA"), "2001:db8::80");
    assert_eq!(dig_status(&h1, &p1, "nobody.world.test"), "NXDOMAIN 0");
    assert_eq!(dig_status(&h1, &p1, "www.world.test MX"), "NOERROR 0");
    // An answer that is too long for a datagram is truncated, and complete over TCP.
    let cut = dig(&h1, &p1, "+ignore big.world.test TXT");
    assert!(cut.contains(" tc "), "{cut}");
    assert_eq!(dig_status(&h1, &p1, "big.world.test TXT"), "NOERROR 1");
    if !skip_part_on_docker() {
        // Containers share the cache, regardless of upper and lower case. Queries without EDNS have entries of their own.
        assert_eq!(
            (before, upstream.queries_for("www.world.test") - before),
            (1, 3)
        );
        let ttl = |output: &str| {
            let answer = output.lines().find(|l| l.starts_with("www.world.test."));
            answer
                .unwrap()
                .split_whitespace()
                .nth(1)
                .unwrap()
                .parse::<u32>()
                .unwrap()
        };
        wait_until(5, "the cached answer's TTL decreases", || {
            ttl(&dig(&h1, &p2, "www.world.test")) < 60
        });
        for _ in 0..3 {
            assert_eq!(dig_status(&h1, &p2, "nobody.world.test"), "NXDOMAIN 0");
            assert_eq!(dig_status(&h1, &p2, "+tcp big.world.test TXT"), "NOERROR 1");
        }
        assert_eq!(upstream.queries_for("nobody.world.test"), 1);
        assert_eq!(upstream.queries_for("big.world.test"), 3);
    }
    // Queries for names of containers are never forwarded, whatever record type they ask for.
    let a2 = address(&h1, "c2", "net");
    assert_eq!(dig_short(&h1, &p1, "c2"), a2);
    assert_eq!(dig_short(&h1, &p1, &format!("-x {a2}")), "c2.net.");
    for kind in ["AAAA", "MX"] {
        assert_eq!(
            dig_status(&h1, &p1, &format!("c2 {kind}")),
            "NOERROR 0",
            "{kind}"
        );
    }
    if !skip_part_on_docker() {
        for args in ["c2 TXT", "_http._tcp.c2 SRV", "+tcp c2 HTTPS"] {
            assert_eq!(dig_status(&h1, &p1, args), "NOERROR 0", "{args}");
        }
    }
    assert_eq!(
        upstream.queries_for("c2") + upstream.queries_for("c2.net"),
        0
    );
    // A new container's alias takes precedence over a cached upstream answer at once.
    run(&h1, "c3", "--network net --network-alias www.world.test");
    assert_eq!(
        dig_short(&h1, &p1, "www.world.test"),
        address(&h1, "c3", "net")
    );
    h1.ok("docker rm -f c3");
    assert_eq!(dig_short(&h1, &p1, "www.world.test"), "192.0.2.80");
    lab.assert_clean();
}

/// Docker keeps using the servers that were configured when the container started.
#[lab::test(full)]
fn changes_of_the_hosts_resolv_conf_are_followed() {
    if skip_on_docker("Docker does not follow changes of resolv.conf") {
        return;
    }
    let (lab, h1) = lab_with_resolv_conf(outside_nameserver, &[]);
    let record = "--host-record=www.world.test,192.0.2.81";
    let next = DnsServer::start(&h1, "", h1.addr, record);
    let _upstream = DnsServer::with_test_zone(&lab.outside());
    h1.ok("docker network create net");
    run(&h1, "c1", "--network net");
    let p = pid(&h1, "c1");
    wait_for_resolver(&h1, &p);
    // With a byte order mark, CRLF, and a comment in Latin-1.
    let conf = format!("\u{feff}nameserver {}\r\n", h1.addr);
    std::fs::write(
        h1.resolv_conf(),
        [conf.as_bytes(), b"# B\xfcro\r\n"].concat(),
    )
    .unwrap();
    wait_until(5, "the new server is queried", || {
        dig_short(&h1, &p, "www.world.test") == "192.0.2.81"
    });
    assert!(next.queries_for("www.world.test") > 0);
    lab.assert_clean();
}

#[lab::test(full)]
fn lookups_obey_a_containers_kill_switch() {
    if skip_on_docker("Docker asks from the host") {
        return;
    }
    for is_on_loopback in [false, true] {
        let on_loopback = |_: &TestLab, _: &Host| "nameserver 127.0.0.1\n".to_owned();
        let choose = if is_on_loopback {
            on_loopback
        } else {
            outside_nameserver
        };
        let (lab, h1) = lab_with_resolv_conf(choose, &[]);
        let zone = "--address=/world.test/192.0.2.80";
        let upstream = if is_on_loopback {
            DnsServer::start(&h1, "", "127.0.0.1", zone)
        } else {
            DnsServer::start(&lab.outside(), "", lab.outside().addr, zone)
        };
        h1.ok("docker network create net");
        for (name, label, kill_switch, leaks) in [
            ("route", "", "ip route del default", false),
            (
                "bare-vpn",
                "",
                "sh -c 'ip tuntap add tun0 mode tun && ip link set tun0 up && ip route add 128.0.0.0/1 dev tun0'",
                false,
            ),
            ("wall", "", "iptables -A OUTPUT -o eth0 -j DROP", false),
            (
                "exempt",
                "-l pontoon.dns=host",
                "ip route del default",
                true,
            ),
        ] {
            run(
                &h1,
                name,
                &format!("--network net --cap-add NET_ADMIN {label}"),
            );
            let pid = pid(&h1, name);
            wait_for_resolver(&h1, &pid);
            h1.ok(&format!("nsenter -t {pid} -n {kill_switch}"));
            // A socket that is open on the host serves for two seconds.
            std::thread::sleep(std::time::Duration::from_secs(2));
            let secret = format!("{name}.world.test");
            dig(&h1, &pid, &secret);
            wait_until(5, &format!("{secret} leaks: {leaks}"), || {
                (upstream.queries_for(&secret) > 0) == leaks
            });
        }
        lab.assert_clean();
    }
}

#[lab::test(full)]
fn failing_nameservers_are_skipped() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    let upstream = DnsServer::with_test_zone(&lab.outside());
    let refuses = DnsServer::start(&h2, "", h2.addr, "");
    h1.ok("docker network create net");
    let good = lab.outside().addr.to_string();
    // A server address that drops all packets.
    h2.ok("ip addr add 198.18.1.200/24 dev eth0; nft add table ip mute; \
           nft add chain ip mute in '{ type filter hook input priority 0; }'; nft add rule ip mute in ip daddr 198.18.1.200 drop");
    for (name, first) in [
        ("refused", h2.addr.to_string()),
        ("silent", "198.18.1.200".to_string()),
        ("deaf", h1.addr.to_string()),
        ("nowhere", "2001:db8::53".to_string()),
    ] {
        run(
            &h1,
            name,
            &format!("--network net --dns {first} --dns {good}"),
        );
        let p = pid(&h1, name);
        for (n, transport) in ["+notcp", "+tcp"].iter().enumerate() {
            let output = dig(&h1, &p, &format!("{transport} n{n}.world.test"));
            assert!(
                output.contains(&format!("\t192.0.2.{n}\n")),
                "{name}: {output}"
            );
            let limit = if name == "silent" || is_docker() {
                5000
            } else {
                1000
            };
            assert!(query_time_ms(&output) < limit, "{name}: {output}");
        }
    }
    assert!(refuses.queries_for("n0.world.test") > 0 && upstream.queries_for("n0.world.test") > 0);
    // No server is left to try. 20.10 passes on the last server's answer.
    run(&h1, "alone", &format!("--network net --dns {}", h2.addr));
    let output = dig_status(&h1, &pid(&h1, "alone"), "n5.world.test");
    assert_eq!(
        output,
        if is_docker() {
            "REFUSED 0"
        } else {
            "SERVFAIL 0"
        }
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn containers_on_internal_networks_do_not_use_the_hosts_nameservers() {
    let (lab, h1) = lab_with_resolv_conf(outside_nameserver, &[]);
    let upstream = DnsServer::with_test_zone(&lab.outside());
    h1.ok("docker network create --internal inside && docker network create net");
    run(&h1, "server", "--network inside");
    let at = address(&h1, "server", "inside");
    let within = format!("nsenter -t {} -n", pid(&h1, "server"));
    let _own = DnsServer::start(
        &h1,
        &within,
        &at,
        "--host-record=own.inside.test,192.0.2.99",
    );
    run(&h1, "c1", "--network inside");
    run(&h1, "c2", &format!("--network inside --dns {at}"));
    let (p1, p2) = (pid(&h1, "c1"), pid(&h1, "c2"));
    // 20.10 does not answer before the client gives up.
    let output = dig_status(&h1, &p1, "www.world.test");
    assert!(output == "SERVFAIL 0" || skip_part_on_docker(), "{output}");
    assert_eq!(upstream.queries_for("www.world.test"), 0);
    assert_eq!(dig_short(&h1, &p1, "server"), at);
    // With Debian's patch for CVE-2024-29018, 20.10 does not ask a server inside the network either.
    let answer = dig_short(&h1, &p2, "own.inside.test");
    assert!(
        answer == "192.0.2.99" || (answer.is_empty() && skip_part_on_docker()),
        "{answer}"
    );
    // The host's servers, and their cached answers, are used only while the container has a network that is not internal.
    h1.ok("docker network connect net c1");
    wait_for_resolver(&h1, &p1);
    h1.ok("docker network disconnect net c1");
    // 20.10 continues to use them.
    assert!(skip_part_on_docker() || dig_status(&h1, &p1, "www.world.test") == "SERVFAIL 0");
    lab.assert_clean();
}

#[lab::test(full)]
fn fifty_containers_send_queries_concurrently() {
    let (lab, h1) = lab_with_resolv_conf(outside_nameserver, &[]);
    let upstream = DnsServer::with_test_zone(&lab.outside());
    h1.ok("docker network create net");
    std::thread::scope(|scope| {
        for part in 0..5 {
            let h1 = &h1;
            scope.spawn(move || {
                for n in (part..50).step_by(5) {
                    run(h1, &format!("c{n}"), "--network net");
                }
            });
        }
    });
    let pids = h1.ok("docker inspect -f '{{.State.Pid}}' $(seq -f c%g 0 49)");
    let pids: Vec<&str> = pids.lines().collect();
    wait_for_resolver(&h1, pids[0]);
    let start = Instant::now();
    std::thread::scope(|scope| {
        for (n, p) in pids.iter().enumerate() {
            let h1 = &h1;
            scope.spawn(move || {
                // Each asks four times for a name that all ask for, and once each for a name of its own and another container.
                let all = "www.world.test ".repeat(4);
                let other = (n + 1) % 50;
                let output = dig_short(h1, p, &format!("{all} n{n}.world.test c{other}"));
                let lines: Vec<&str> = output.lines().collect();
                assert_eq!(lines.len(), 6, "{output}");
                assert_eq!(lines[..4], ["192.0.2.80"; 4]);
                assert_eq!(lines[4], format!("192.0.2.{n}"));
                assert!(lines[5].starts_with("172."), "{output}");
            });
        }
    });
    println!("300 answers in {:?}", start.elapsed());
    if !skip_part_on_docker() {
        assert_eq!(upstream.queries_for("www.world.test"), 1);
    }
    lab.assert_clean();
}

/// The host's server forwards to a container, which forwards to its own resolver, which forwards to the host's server.
#[lab::test(full)]
fn forwarding_loop_ends() {
    let (lab, h1) = lab_with_resolv_conf(|_, host| format!("nameserver {}\n", host.addr), &[]);
    h1.ok("docker network create --subnet 10.77.0.0/24 net");
    run(&h1, "proxy", "--network net --ip 10.77.0.2");
    let p = pid(&h1, "proxy");
    let within = format!("nsenter -t {p} -n");
    let inner = DnsServer::start(&h1, &within, "10.77.0.2", "--server=127.0.0.11");
    let outer = DnsServer::start(&h1, "", h1.addr, "--server=10.77.0.2");
    let output = dig_status(&h1, &p, "+time=8 loop.test");
    // In 20.10 the loop ends when the client gives up.
    if !skip_part_on_docker() {
        assert_eq!(output, "SERVFAIL 0");
        let queries = (
            inner.queries_for("loop.test"),
            outer.queries_for("loop.test"),
        );
        assert!(queries.0 <= 8 && queries.1 <= 8, "{queries:?}");
    }
    assert_eq!(dig_short(&h1, &p, "proxy"), "10.77.0.2");
    lab.assert_clean();
}

#[lab::test(full)]
fn nameserver_with_an_ipv6_address() {
    let flags: &[&str] = &[];
    let (lab, h1) = lab_with_resolv_conf(|_, _| "nameserver fd00:53::1\n".into(), flags);
    h1.ok("ip addr add fd00:53::1/128 dev lo nodad");
    let record = "--host-record=six.test,192.0.2.6";
    let upstream = DnsServer::start(&h1, "", "fd00:53::1", record);
    h1.ok("docker network create net");
    run(&h1, "c1", "--network net");
    // 20.10 sends queries from the container's namespace, which has no IPv6.
    if !skip_part_on_docker() {
        assert_eq!(dig_short(&h1, &pid(&h1, "c1"), "six.test"), "192.0.2.6");
        assert_eq!(
            dig_short(&h1, &pid(&h1, "c1"), "+tcp +noedns six.test"),
            "192.0.2.6"
        );
        assert_eq!(upstream.queries_for("six.test"), 2);

        // A link-local address needs its zone, here an interface that comes later.
        std::fs::write(h1.resolv_conf(), "nameserver fe80::53%lan\n").unwrap();
        run(&h1, "c2", "--network net");
        h1.ok(
            "ip link add lan up type veth peer name lan-peer && ip link set lan-peer up && \
               ip addr add fe80::53/64 dev lan nodad",
        );
        let _router = DnsServer::start(&h1, "", "fe80::53", "--host-record=lan.test,192.0.2.7");
        for query in ["lan.test", "+tcp +noedns lan.test"] {
            wait_until(60, query, || {
                dig_short(&h1, &pid(&h1, "c2"), query) == "192.0.2.7"
            });
        }
        h1.ok("ip link del lan");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn contents_of_resolv_conf_and_hosts_files() {
    let (lab, h1) = lab_with_resolv_conf(
        |_, _| {
            "nameserver 127.0.0.1\nnameserver 192.0.2.53\nsearch lab.test two.test\noptions timeout:3\n".into()
        },
        &["--host-gateway-ip", "192.0.2.254"],
    );
    h1.ok("docker network create --subnet 10.78.0.0/24 net");
    let mut rows = Differences::default();
    let conf = "grep -v '^#' /etc/resolv.conf | grep . | sort | tr '\\n' ';'";
    for (options, expected) in [
        (
            "",
            if is_docker() {
                "nameserver 192.0.2.53;options timeout:3;search lab.test two.test;"
            } else {
                "nameserver 127.0.0.11;options timeout:3 ndots:0;search lab.test two.test;"
            },
        ),
        (
            "--network net",
            "nameserver 127.0.0.11;options timeout:3 ndots:0;search lab.test two.test;",
        ),
        (
            "--dns 192.0.2.9 --dns-search . --dns-option use-vc",
            "nameserver 192.0.2.9;options use-vc;",
        ),
        (
            "--network net --dns 192.0.2.9 --dns-search . --dns-option ndots:2",
            "nameserver 127.0.0.11;options ndots:2;",
        ),
        (
            "--network net --dns-search a.test --dns-search b.test",
            "nameserver 127.0.0.11;options timeout:3 ndots:0;search a.test b.test;",
        ),
        (
            "--network host",
            "nameserver 127.0.0.1;nameserver 192.0.2.53;options timeout:3;search lab.test two.test;",
        ),
        (
            "--network none",
            "nameserver 192.0.2.53;options timeout:3;search lab.test two.test;",
        ),
    ] {
        let output = h1.sh(&format!(
            "docker run --rm {options} busybox sh -c \"{conf}\""
        ));
        // 20.10 copies the host's servers unchanged for a container without a network.
        if !(options.ends_with("none") && skip_part_on_docker()) {
            rows.compare(options, expected, &output.stdout);
        }
    }
    let six = "::1\tlocalhost ip6-localhost ip6-loopback;fe00::\tip6-localnet;ff00::\tip6-mcastprefix;\
               ff02::1\tip6-allnodes;ff02::2\tip6-allrouters;";
    // 20.10 writes `fe00::0` and `ff00::0`, and the IPv6 lines even if IPv6 is disabled.
    let normalize = "tr '\\n' ';' < /etc/hosts | sed 's/00::0/00::/g'";
    let no_ipv6 = "--sysctl net.ipv6.conf.all.disable_ipv6=1";
    for (options, expected) in [
        ("", format!("127.0.0.1\tlocalhost;{six}10.78.0.2\tme;")),
        (
            "--domainname lab.test",
            format!("127.0.0.1\tlocalhost;{six}10.78.0.2\tme.lab.test me;"),
        ),
        (
            "--add-host db:192.0.2.5 --add-host up:host-gateway --add-host six:2001:db8::6",
            format!(
                "127.0.0.1\tlocalhost;{six}192.0.2.5\tdb;192.0.2.254\tup;2001:db8::6\tsix;10.78.0.2\tme;"
            ),
        ),
        (
            &format!("{no_ipv6} --add-host six:2001:db8::6 --add-host db:192.0.2.5"),
            "127.0.0.1\tlocalhost;192.0.2.5\tdb;10.78.0.2\tme;".into(),
        ),
    ] {
        if !(options.starts_with(no_ipv6) && skip_part_on_docker()) {
            let line = format!(
                "docker run --rm --network net --ip 10.78.0.2 -h me {options} busybox sh -c \"{normalize}\""
            );
            rows.compare(options, &expected, &h1.sh(&line).stdout);
        }
    }
    rows.assert_none();
    // Changes that the user made in the container are kept.
    run(&h1, "c1", "");
    h1.ok("docker exec c1 sh -c 'echo nameserver 192.0.2.77 > /etc/resolv.conf'");
    h1.ok("docker network connect net c1 && docker restart -t 0 c1");
    // 20.10 overwrites the file.
    let conf = h1.ok("docker exec c1 cat /etc/resolv.conf");
    assert!(
        conf == "nameserver 192.0.2.77" || skip_part_on_docker(),
        "{conf}"
    );
    lab.assert_clean();
}

/// Asks for a container's name and for new outside names in turn, each once, and prints the status of each answer.
const ASK: &str = r#"import socket, time
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.connect(('127.0.0.11', 53))
s.settimeout(4)
for n in range(60000):
    name = ['c1', f'x{n}.world.test'][n % 2]
    labels = b''.join(bytes([len(l)]) + l.encode() for l in name.split('.'))
    try: s.send(n.to_bytes(2, 'big') + b'\1\0\0\1\0\0\0\0\0\0' + labels + b'\0\0\1\0\1'); print(n % 2, s.recv(999)[3] & 15, flush=True)
    except OSError as e: print(repr(e), flush=True)
    time.sleep(0.001)"#;

#[lab::test(full)]
fn no_lookup_fails_while_the_daemon_is_killed_stopped_or_upgraded() {
    if skip_on_docker("Docker's daemon answers the queries itself") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let upstream = DnsServer::with_test_zone(&lab.outside());
    h1.ok("docker network create net");
    run(
        &h1,
        "c1",
        &format!("--network net --dns {}", lab.outside().addr),
    );
    let (p1, script) = (pid(&h1, "c1"), h1.dir().join("ask.py"));
    wait_for_resolver(&h1, &p1);
    std::fs::write(&script, ASK).unwrap();
    let asking = Background::start(
        &h1,
        &format!("nsenter -t {p1} -n python3 {}", script.display()),
    );
    let goes_on = || {
        let before = asking.lines();
        wait_until(10, "more queries are answered", || {
            asking.lines() > before + 50
        });
    };
    let processes = || -> Vec<String> {
        let found = h1.sh("pgrep -x pontoon-dns --ns $$ --nslist net").stdout;
        found.lines().map(str::to_owned).collect()
    };
    goes_on();
    let first = processes();
    h1.kill_daemon().unwrap();
    goes_on();
    assert_eq!(dig_short(&h1, &p1, "+tcp n7.world.test"), "192.0.2.7");
    start_daemon(&h1, &[]);
    goes_on();
    assert_eq!((first.len(), processes()), (1, first.clone()));
    h1.stop_daemon().unwrap();
    goes_on();
    let upgraded = h1.dir().join("upgraded");
    std::fs::copy(binary(), &upgraded).unwrap();
    h1.spawn_pontoon(&upgraded, &[]).unwrap();
    wait_until(15, "the former process has ended", || {
        !processes().contains(&first[0])
    });
    goes_on();
    let output = asking.output();
    let answers: BTreeSet<&str> = output.rsplit_once('\n').unwrap().0.lines().collect();
    assert_eq!(answers, ["0 0", "1 3"].into());
    drop(asking);

    // A process that is killed is replaced, and the new one gets all names.
    run(&h1, "c2", "--network net");
    h1.ok(&format!("kill -9 {}", processes()[0]));
    eventually_eq(10, address(&h1, "c2", "net"), || dig_short(&h1, &p1, "c2"));
    // So is one that hangs.
    h1.ok(&format!("kill -STOP {}", processes()[0]));
    eventually_eq(60, address(&h1, "c2", "net"), || dig_short(&h1, &p1, "c2"));
    h1.ok("docker rm -f c1 c2");
    wait_until(15, "the process ends with the last resolver", || {
        processes().is_empty()
    });
    drop(upstream);
    lab.assert_clean();
}

#[lab::test(full)]
fn the_default_bridge_asks_a_name_server_on_the_hosts_loopback() {
    if skip_on_docker("Docker gives such containers Google's servers") {
        return;
    }
    let (lab, h1) = lab_with_resolv_conf(|_, _| "nameserver 127.0.0.1\n".into(), &[]);
    let record = "--host-record=nas.home.test,192.0.2.7";
    let server = DnsServer::start(&h1, "", "127.0.0.1", record);
    run(&h1, "c1", "");
    run(&h1, "c2", "");
    let found = BTreeSet::from(["192.0.2.7".to_owned()]);
    assert_eq!(resolve(&h1, "c1", "nas.home.test"), found);
    assert_eq!(server.queries_for("nas.home.test"), 1);
    assert_eq!(resolve(&h1, "c1", "c2"), BTreeSet::new());
    let servers = "docker run --rm --network none busybox grep -c ^nameserver /etc/resolv.conf";
    assert_eq!(h1.sh(servers).stdout.trim(), "0");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_compose_projects_own_service_comes_before_a_strangers() {
    if skip_on_docker("Docker answers from the first network") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create proxy && docker network create shop_default");
    let start = |project: &str, service: &str, networks: &[&str]| {
        let networks = networks
            .iter()
            .map(|name| format!("--network name={name},alias={service}"));
        let networks = Vec::from_iter(networks).join(" ");
        let options = format!("-l com.docker.compose.project={project} {networks}");
        run(&h1, &format!("{project}-{service}"), &options);
    };
    start("shop", "app", &["proxy", "shop_default"]);
    start("shop", "db", &["shop_default"]);
    start("blog", "app", &["proxy"]);
    start("blog", "db", &["proxy"]);
    start("blog", "mail", &["proxy"]);
    for (client, name, server, network) in [
        ("shop-app", "db", "shop-db", "shop_default"),
        ("shop-app", "db.proxy", "blog-db", "proxy"),
        ("shop-app", "mail", "blog-mail", "proxy"),
        ("blog-db", "app", "blog-app", "proxy"),
    ] {
        let expected = BTreeSet::from([address(&h1, server, network)]);
        assert_eq!(resolve(&h1, client, name), expected, "{client}: {name}");
    }
    lab.assert_clean();
}
