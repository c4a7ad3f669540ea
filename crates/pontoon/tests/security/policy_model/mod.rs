//! Compares the kernel's verdicts on real packets with a simple model, for random policies and containers that come and go.

mod attempts;
mod open_connections;
mod packets;

use ipnet::IpNet;
use lab::Host;

use self::attempts::{Attempt, Kind, Sockets};
use crate::common::container::{address, address_v6, pid, run};
use crate::common::etcd::Etcd;
use crate::common::mesh::mesh;
use crate::common::random::Random;
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};

const SUBNETS: &str = "--subnet 10.77.0.0/24 --ipv6 --subnet fd77::/64";
const SERVICES: [&str; 3] = ["web", "app", "db"];
/// Ranges of clients' ports: the default, and one below the high ports of servers.
const CLIENT_PORTS: [&str; 2] = ["32768 60999", "2000 8000"];
const CONTAINERS: usize = 5;
const CHANGES: u8 = 6;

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
        ports: [
            (80, 80),
            (80, 81),
            (81, 9000),
            (9000, 50051),
            (50051, 50051),
        ]
        .get(random.below(6))
        .map(|&(first, last)| (first, last, random.below(2) == 0)),
    });
    has_label.then(|| rules.collect())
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
    sockets: Sockets,
}

impl Container {
    fn start(random: &mut Random, hosts: &[Host], number: usize) -> Self {
        let (host, name) = (&hosts[random.below(hosts.len())], format!("c{number}"));
        let (service, tier) = (SERVICES[random.below(3)], random.below(2));
        let (from, to) = (random_rules(random, 5), random_rules(random, 2));
        let options = format!(
            "--network net -l com.docker.compose.project=p -l com.docker.compose.service={service} -l tier={tier} \
             --sysctl 'net.ipv4.ip_local_port_range={}' {} {}",
            random.pick(&CLIENT_PORTS),
            label("pontoon.allow.from", &from),
            label("pontoon.allow.to", &to)
        );
        run(host, &name, &options);
        let addresses = [address(host, &name, "net"), address_v6(host, &name, "net")]
            .map(|text| text.parse().unwrap());
        println!("{name} on {} has {addresses:?}: {options}", host.name);
        let netns = format!("/proc/{}/ns/net", pid(host, &name));
        Self {
            number,
            host: host.clone(),
            service,
            tier,
            from,
            to,
            sockets: Sockets::open(netns.into(), addresses),
        }
    }

    /// Whether these rules name this container.
    fn is_allowed_by(&self, rules: &Rules, attempt: &Attempt) -> bool {
        let allows = |rule: &Rule| {
            let is_named = match rule.who {
                Who::Any => true,
                Who::Outside => false,
                Who::Service(name) => name == self.service,
                Who::Container(number) => number == self.number,
                Who::Tier(tier) => tier == self.tier,
                Who::Subnet(subnet) => subnet.contains(&self.sockets.addresses[attempt.family]),
            };
            is_named
                && rule.ports.is_none_or(|(first, last, is_udp)| {
                    let has_protocol = match attempt.kind {
                        Kind::Tcp | Kind::StraySegment => !is_udp,
                        Kind::StrayError => false,
                        _ => is_udp,
                    };
                    has_protocol && (first..=last).contains(&attempt.port)
                })
        };
        rules.as_ref().is_none_or(|rules| rules.iter().any(allows))
    }
}

/// The model: whether the policies let an attempt pass.
fn is_allowed(all: &[Container], attempt: &Attempt) -> bool {
    let client = &all[attempt.from];
    let server = &all[attempt.to];
    if attempt.from == attempt.to {
        return true;
    }
    server.is_allowed_by(&client.to, attempt) && client.is_allowed_by(&server.from, attempt)
}

fn compare(hosts: &[Host]) {
    let mut random = Random::seeded();
    let mut all: Vec<_> = (0..CONTAINERS)
        .map(|number| Container::start(&mut random, hosts, number))
        .collect();
    // Packets of a container to itself meet no filter. They show that each kind can be detected.
    let mut attempts = attempts::between(0, 0);
    for from in 0..CONTAINERS {
        let others = (0..CONTAINERS).filter(|to| *to != from);
        attempts.extend(others.flat_map(|to| attempts::between(from, to)));
    }
    for change in 0..=CHANGES {
        if change > 0 {
            let old = all.remove(random.below(CONTAINERS));
            let (number, host) = (old.number, old.host.clone());
            drop(old);
            host.ok(&format!("docker rm -f c{number}"));
            all.insert(number, Container::start(&mut random, hosts, number));
        }
        let sockets = Vec::from_iter(all.iter().map(|container| &container.sockets));
        let mut missing = attempts.clone();
        missing.retain(|attempt| is_allowed(&all, attempt));
        // Nothing promises that stray packets reach another container.
        missing.retain(|attempt| !attempt.kind.is_stray() || attempt.from == attempt.to);
        // What is allowed may need a moment, until the hosts know of each other's containers. Nothing else ever passes.
        wait_until(60, "all that is allowed passes", || {
            let outcome = attempts::send(&sockets, &attempts, change);
            let mut wrong = outcome.arrived;
            wrong.retain(|attempt| !is_allowed(&all, attempt));
            assert!(wrong.is_empty(), "passed after change {change}: {wrong:?}");
            missing.retain(|attempt| !outcome.succeeded.contains(attempt));
            println!(
                "{} are missing, such as {:?}",
                missing.len(),
                missing.first()
            );
            missing.is_empty()
        });
    }
}

#[lab::test(full)]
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
    wait_until(60, "h2 knows the network", || {
        is_worker || hosts[1].sh("docker network inspect net").status == 0
    });
    compare(&hosts);
    lab.assert_clean();
}

#[lab::test(full)]
fn verdicts_in_a_swarm_match_the_model() {
    if !skip_on_docker("Docker has no policies") {
        compare_on_overlay(TestLab::swarm(&[1, 1]), "");
    }
}

#[lab::test(full)]
fn verdicts_in_an_encrypted_mesh_match_the_model() {
    if !skip_on_docker("Docker has no policies") {
        compare_on_overlay(mesh(&[2]), "-o encrypted");
    }
}

#[lab::test(full)]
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
