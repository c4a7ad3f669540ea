//! Compares the kernel's verdicts on real packets with a simple model, for random policies and containers that come and go.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use lab::Host;
use netstate::run_in_netns;
use socket2::{Domain, Socket, Type};

use crate::common::container::{address, address_v6, pid, run};
use crate::common::etcd::Etcd;
use crate::common::mesh::mesh;
use crate::common::random::Random;
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};

const SUBNETS: &str = "--subnet 10.77.0.0/24 --ipv6 --subnet fd77::/64";
const SERVICES: [&str; 3] = ["web", "app", "db"];
const PORTS: [u16; 3] = [80, 81, 9000];
const CONTAINERS: usize = 5;
const CHANGES: usize = 6;

#[derive(Debug)]
enum Who {
    Any,
    Outside,
    Service(&'static str),
    Container(usize),
    Tier(usize),
    Subnet(IpNet),
}

#[derive(Debug)]
struct Rule {
    who: Who,
    /// The first, the last, and whether they are UDP's. `None` for all.
    ports: Option<(u16, u16, bool)>,
}

/// `None` for no label.
type Rules = Option<Vec<Rule>>;

fn random_rules(random: &mut Random, one_without_in: usize) -> Rules {
    let subnets = [
        "10.77.0.0/29",
        "10.77.0.4/30",
        "10.77.0.3/32",
        "fd77::/125",
        "fd77::4/126",
        "10.77.0.0/24",
    ];
    let (has_label, count) = (random.below(one_without_in) != 0, random.below(5));
    let rules = (0..count).map(|_| Rule {
        who: match random.below(10) {
            0 => Who::Any,
            1 => Who::Outside,
            2..=4 => Who::Service(SERVICES[random.below(3)]),
            5 => Who::Container(random.below(CONTAINERS)),
            6 => Who::Tier(random.below(2)),
            _ => Who::Subnet(subnets[random.below(subnets.len())].parse().unwrap()),
        },
        ports: [(80, 80), (80, 81), (81, 9000), (9000, 9000)]
            .get(random.below(5))
            .map(|&(first, last)| (first, last, random.below(2) == 0)),
    });
    Some(rules.collect()).filter(|_| has_label)
}

fn label(key: &str, rules: &Rules) -> String {
    let text = |rule: &Rule| {
        let who = match rule.who {
            Who::Any => "any".into(),
            Who::Outside => "outside".into(),
            Who::Service(name) => format!("service {name}"),
            Who::Container(number) => format!("container c{number}"),
            Who::Tier(tier) => format!("label tier={tier}"),
            Who::Subnet(subnet) => subnet.to_string(),
        };
        match rule.ports {
            Some((first, last, is_udp)) => format!(
                "{who} on {first}-{last}{}",
                if is_udp { "/udp" } else { "" }
            ),
            None => who,
        }
    };
    match rules.as_deref() {
        None => String::new(),
        Some([]) => format!("--label {key}=none"),
        Some(rules) => format!(
            "--label '{key}={}'",
            Vec::from_iter(rules.iter().map(text)).join("; ")
        ),
    }
}

struct Container {
    number: usize,
    host: Host,
    service: &'static str,
    tier: usize,
    from: Rules,
    to: Rules,
    addresses: [IpAddr; 2],
    /// Sockets stay in the namespace that they were made in.
    netns: PathBuf,
    _tcp: [Socket; 3],
    udp: [UdpSocket; 3],
}

fn socket(domain: Domain, kind: Type) -> Socket {
    Socket::new(domain, kind.nonblocking(), None).unwrap()
}

impl Container {
    fn start(random: &mut Random, hosts: &[Host], number: usize) -> Self {
        let (host, name) = (&hosts[random.below(hosts.len())], format!("c{number}"));
        let (service, tier) = (SERVICES[random.below(3)], random.below(2));
        let (from, to) = (random_rules(random, 5), random_rules(random, 2));
        let options = format!(
            "--network net -l com.docker.compose.project=p -l com.docker.compose.service={service} -l tier={tier} {} {}",
            label("pontoon.allow.from", &from),
            label("pontoon.allow.to", &to)
        );
        run(host, &name, &options);
        let addresses = [address(host, &name, "net"), address_v6(host, &name, "net")]
            .map(|text| text.parse().unwrap());
        println!("{name} on {} has {addresses:?}: {options}", host.name);
        let netns = PathBuf::from(format!("/proc/{}/ns/net", pid(host, &name)));
        let bound = |kind, port| {
            let socket = socket(Domain::IPV6, kind);
            socket
                .bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())
                .unwrap();
            socket
        };
        let (tcp, udp) = run_in_netns(&netns, || {
            (
                PORTS.map(|port| bound(Type::STREAM, port)),
                PORTS.map(|port| bound(Type::DGRAM, port).into()),
            )
        })
        .unwrap();
        tcp.iter().for_each(|socket| socket.listen(4096).unwrap());
        Self {
            number,
            host: host.clone(),
            service,
            tier,
            from,
            to,
            addresses,
            netns,
            _tcp: tcp,
            udp,
        }
    }

    /// The model: whether these rules name this container.
    fn is_allowed_by(&self, rules: &Rules, attempt: &Attempt) -> bool {
        let allows = |rule: &Rule| {
            let is_named = match rule.who {
                Who::Any => true,
                Who::Outside => false,
                Who::Service(name) => name == self.service,
                Who::Container(number) => number == self.number,
                Who::Tier(tier) => tier == self.tier,
                Who::Subnet(subnet) => subnet.contains(&self.addresses[attempt.family]),
            };
            is_named
                && rule.ports.is_none_or(|(first, last, is_udp)| {
                    is_udp == attempt.is_udp && (first..=last).contains(&attempt.port)
                })
        };
        rules.as_ref().is_none_or(|rules| rules.iter().any(allows))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    from: usize,
    to: usize,
    /// 0 for IPv4, 1 for IPv6.
    family: usize,
    is_udp: bool,
    port: u16,
}

/// Makes each attempt once. Returns those of which something has arrived, and those that were answered.
fn send(all: &[Container], attempts: &[Attempt]) -> [BTreeSet<Attempt>; 2] {
    let start = |(index, attempt): (usize, &Attempt)| {
        let to = SocketAddr::new(all[attempt.to].addresses[attempt.family], attempt.port);
        let socket = socket(
            Domain::for_address(to),
            if attempt.is_udp {
                Type::DGRAM
            } else {
                Type::STREAM
            },
        );
        // What becomes of them is seen below.
        let _ = socket.connect(&to.into());
        if attempt.is_udp {
            let _ = socket.send(&index.to_be_bytes());
        }
        (*attempt, socket)
    };
    let of = |from: &Container| {
        let own = attempts
            .iter()
            .enumerate()
            .filter(|(_, attempt)| attempt.from == from.number);
        run_in_netns(&from.netns, || Vec::from_iter(own.map(start))).unwrap()
    };
    let sockets: Vec<_> = all.iter().flat_map(of).collect();
    std::thread::sleep(Duration::from_millis(150));
    let (mut arrived, mut index) = (BTreeSet::new(), [0; size_of::<usize>()]);
    for socket in all.iter().flat_map(|container| &container.udp) {
        while let Ok((_, from)) = socket.recv_from(&mut index) {
            arrived.insert(attempts[usize::from_be_bytes(index)]);
            let _ = socket.send_to(&index, from);
        }
    }
    std::thread::sleep(Duration::from_millis(100));
    let answered = sockets
        .into_iter()
        .filter_map(|(attempt, socket)| match attempt.is_udp {
            true => UdpSocket::from(socket)
                .recv(&mut index)
                .ok()
                .map(|_| attempt),
            false => socket.peer_addr().ok().map(|_| attempt),
        });
    [arrived, answered.collect()]
}

fn compare(hosts: &[Host]) {
    let mut random = Random::seeded();
    let mut all: Vec<_> = (0..CONTAINERS)
        .map(|number| Container::start(&mut random, hosts, number))
        .collect();
    let mut attempts = Vec::new();
    for (from, to) in (0..CONTAINERS)
        .flat_map(|from| (0..CONTAINERS).map(move |to| (from, to)))
        .filter(|(from, to)| from != to)
    {
        for (family, is_udp) in [(0, false), (0, true), (1, false), (1, true)] {
            attempts.extend(PORTS.map(|port| Attempt {
                from,
                to,
                family,
                is_udp,
                port,
            }));
        }
    }
    for change in 0..=CHANGES {
        if change > 0 {
            let old = all.remove(random.below(CONTAINERS));
            let (number, host) = (old.number, old.host.clone());
            drop(old);
            host.ok(&format!("docker rm -f c{number}"));
            all.insert(number, Container::start(&mut random, hosts, number));
        }
        let allowed = attempts.iter().copied().filter(|attempt| {
            let (client, server) = (&all[attempt.from], &all[attempt.to]);
            server.is_allowed_by(&client.to, attempt) && client.is_allowed_by(&server.from, attempt)
        });
        let allowed: BTreeSet<_> = allowed.collect();
        // What is allowed may need a moment, until the hosts know of each other's containers. Nothing else ever passes.
        let mut missing = allowed.clone();
        wait_until(15, "all that is allowed passes", || {
            let [arrived, answered] = send(&all, &attempts);
            let wrong: Vec<_> = arrived
                .union(&answered)
                .filter(|attempt| !allowed.contains(attempt))
                .collect();
            assert!(wrong.is_empty(), "passed after change {change}: {wrong:?}");
            missing.retain(|attempt| !answered.contains(attempt));
            println!(
                "{} of {} are missing, such as {:?}",
                missing.len(),
                allowed.len(),
                missing.first()
            );
            missing.is_empty()
        });
    }
}

#[test]
fn verdicts_on_a_bridge_match_the_model() {
    if skip_on_docker("Docker has no policies") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let hosts = lab.all_hosts();
    hosts[0].ok(&format!("docker network create {SUBNETS} net"));
    compare(&hosts);
    lab.assert_clean();
}

fn compare_on_overlay(lab: TestLab, options: &str) {
    let hosts = lab.all_hosts();
    let create = format!("docker network create -d overlay --attachable {options} {SUBNETS} net");
    hosts[0].ok(&create);
    let is_worker = hosts[1].ok("docker info -f '{{.Swarm.LocalNodeState}}'") == "active";
    wait_until(10, "h2 knows the network", || {
        is_worker || hosts[1].sh("docker network inspect net").status == 0
    });
    compare(&hosts);
    lab.assert_clean();
}

#[test]
fn verdicts_in_a_swarm_match_the_model() {
    if !skip_on_docker("Docker has no policies") {
        compare_on_overlay(TestLab::swarm(&[1, 1]), "");
    }
}

#[test]
fn verdicts_in_an_encrypted_mesh_match_the_model() {
    if !skip_on_docker("Docker has no policies") {
        compare_on_overlay(mesh(&[2]), "-o encrypted");
    }
}

#[test]
fn verdicts_over_etcd_without_the_fast_path_match_the_model() {
    if skip_on_docker("Docker has no policies") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let outside = lab.outside();
    let _etcd = Etcd::start(&outside);
    for host in lab.all_hosts() {
        let store = format!("--cluster-store=etcd://{}:2379/lab", outside.addr);
        start_daemon(
            &host,
            &[
                &store,
                &format!("--cluster-advertise={}:2376", host.addr),
                "--fast-path=off",
            ],
        );
        host.import_busybox().unwrap();
    }
    compare_on_overlay(lab, "");
}
