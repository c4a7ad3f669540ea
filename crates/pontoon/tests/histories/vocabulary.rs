//! Makes random histories from the options of `docker network`, `run` and `service`.
//!
//! It assumes that its commands succeed, which only decides how many of them are refused.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::random::Random;
use crate::typos;

pub const STEPS: usize = 24;
const CONTAINERS: [&str; 5] = ["c1", "c2", "c3", "c4", "c5"];
const SERVICES: [&str; 2] = ["s1", "s2"];
const ALIASES: [&str; 2] = ["api", "db"];
const HEALTH_CHECK: &str = "--health-cmd 'test ! -e /sick' --health-interval 1s --health-retries 1";

pub fn names() -> Vec<String> {
    let all = [
        &CONTAINERS[..],
        &SERVICES,
        &ALIASES,
        &["tasks.s1", "tasks.s2", "web"],
    ]
    .concat();
    all.into_iter().map(str::to_owned).collect()
}

/// Containers publish the first four, and services the others.
pub fn ports() -> Vec<u16> {
    vec![8001, 8002, 8003, 8004, 8011, 8012, 8021, 8022]
}

/// `is_for_twin` leaves out the deliberate differences from Docker, of which `docs/limits.md` lists the main ones,
/// and what Docker needs IPVS or ESP for.
pub fn history(seed: u64, hosts: usize, is_for_twin: bool) -> Vec<String> {
    let mut writer = Writer {
        random: Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
        hosts,
        is_for_twin,
        networks: BTreeMap::new(),
        containers: BTreeMap::new(),
        services: BTreeMap::new(),
    };
    let mut steps = Vec::new();
    while steps.len() < STEPS {
        let kind = if steps.len() < 3 {
            0
        } else {
            writer.random.below(if is_for_twin { 20 } else { 22 })
        };
        let step = match kind {
            0 => writer.network(),
            1..=12 => writer.container(),
            13..=17 => writer.service(),
            18 | 19 => writer.mishap(),
            _ => writer.typo(steps.len()),
        };
        if let Some((host, mut line)) = step {
            if !is_for_twin && !line.ends_with("-daemon") && writer.random.one_in(25) {
                line += "; kill-daemon";
            }
            steps.push(format!(
                "h{host} {}",
                Vec::from_iter(line.split_whitespace()).join(" ")
            ));
        }
    }
    steps
}

/// The number of a host, and its command.
type Step = Option<(usize, String)>;

struct Writer {
    random: Random,
    hosts: usize,
    is_for_twin: bool,
    /// The host of each network; `None` for an overlay.
    networks: BTreeMap<String, Option<usize>>,
    /// The host and the networks of each container.
    containers: BTreeMap<&'static str, (usize, BTreeSet<String>)>,
    services: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Writer {
    /// The last host comes up most often, so that its containers and bridges meet.
    fn host(&mut self) -> usize {
        self.hosts.min(1 + self.random.below(self.hosts + 1))
    }

    /// Takes each option one time in `times`.
    fn some(&mut self, times: usize, options: &[&str]) -> String {
        let chosen = options.iter().filter(|_| self.random.one_in(times));
        chosen.map(|option| format!(" {option}")).collect()
    }

    /// Picks a network that containers of this host can join, or an overlay for `None`.
    fn usable_network(&mut self, host: Option<usize>) -> Option<String> {
        let usable = self
            .networks
            .iter()
            .filter(|(_, own)| own.is_none() || **own == host);
        let mut names = Vec::from_iter(usable.map(|(name, _)| name.clone()));
        names.extend(host.map(|_| "bridge".to_owned()));
        (!names.is_empty()).then(|| self.random.pick(&names))
    }

    fn network(&mut self) -> Step {
        let number = 1 + self.random.below(5);
        let name = format!("n{number}");
        if let Some(&host) = self.networks.get(&name) {
            if self.containers.is_empty() {
                return None;
            }
            let mut users = self
                .containers
                .values()
                .map(|(_, networks)| networks)
                .chain(self.services.values());
            if !users.any(|networks| networks.contains(&name)) {
                self.networks.remove(&name);
            }
            return Some((host.unwrap_or(1), format!("docker network rm {name}")));
        }
        let host = self.random.one_in(2).then(|| self.host());
        let ipv6 = format!("--ipv6 --subnet fd61:{number}::/64");
        let mut options = self.some(
            5,
            &[
                "--internal",
                "-o com.docker.network.driver.mtu=1300",
                &format!("--gateway 10.61.{number}.254"),
                &format!("--ip-range 10.61.{number}.0/25"),
            ],
        );
        if host.is_some() {
            options += &self.some(3, &[&ipv6]);
            options += &self.some(
                7,
                &[
                    "-o com.docker.network.bridge.enable_icc=false",
                    "-o com.docker.network.bridge.enable_ip_masquerade=false",
                    "-o com.docker.network.bridge.host_binding_ipv4=127.0.0.1",
                    "-o com.docker.network.bridge.gateway_mode_ipv4=routed",
                    "-o com.docker.network.container_iface_prefix=net",
                    &format!("-o com.docker.network.bridge.name=own{number}"),
                ],
            );
        } else {
            options += " -d overlay --attachable";
            if !self.is_for_twin {
                options += &self.some(4, &["-o encrypted", &ipv6]);
            }
        }
        self.networks.insert(name.clone(), host);
        Some((
            host.unwrap_or(1),
            format!("docker network create --subnet 10.61.{number}.0/24 {options} {name}"),
        ))
    }

    fn container(&mut self) -> Step {
        let name = self.random.pick(&CONTAINERS[..4]);
        let Some((host, networks)) = self.containers.get(name).cloned() else {
            return self.new_container(name);
        };
        let line = match self.random.below(18) {
            // It may share another container's network.
            0..=8 if self.is_for_twin && networks.is_empty() => return None,
            0..=8 => {
                let network = self.usable_network(Some(host))?;
                let joined = &mut self.containers.get_mut(name)?.1;
                if joined.remove(&network) {
                    format!(
                        "docker network disconnect {} {network} {name}",
                        self.some(4, &["-f"])
                    )
                } else {
                    joined.insert(network.clone());
                    format!(
                        "docker network connect {} {network} {name}",
                        self.endpoint(&network, "--alias")
                    )
                }
            }
            9 => {
                self.containers.remove(name);
                format!("docker rm -f {name}")
            }
            10 if !self.is_for_twin => {
                let new = self.random.pick(&CONTAINERS);
                if self.containers.contains_key(new) {
                    return None;
                }
                self.containers.remove(name);
                self.containers.insert(new, (host, networks));
                format!("docker rename {name} {new}")
            }
            11 => format!("crash {name}"),
            12 => format!("docker pause {name} || docker unpause {name}"),
            _ => format!(
                "docker {} {name}",
                self.random
                    .pick(&["stop", "kill", "start", "start", "restart", "restart"])
            ),
        };
        Some((host, line))
    }

    fn endpoint(&mut self, network: &str, alias_flag: &str) -> String {
        if matches!(network, "bridge" | "none") {
            return String::new();
        }
        let number = &network[1..];
        let alias = format!("{alias_flag} {}", self.random.pick(&ALIASES));
        let address = format!("--ip 10.61.{number}.{}", 100 + self.random.below(3));
        self.some(2, &[&alias]) + &self.some(5, &[&address])
    }

    fn new_container(&mut self, name: &'static str) -> Step {
        let host = self.host();
        let policy = format!(
            "--restart {}",
            self.random
                .pick(&["always", "unless-stopped", "on-failure"])
        );
        let mut options = self.some(3, &[&policy]);
        let mut networks = BTreeSet::new();
        let other = self.random.pick(&CONTAINERS);
        if self
            .containers
            .get(other)
            .is_some_and(|(at, _)| *at == host)
            && self.random.one_in(3)
        {
            options += &format!(" --network container:{other} busybox sleep 1d");
        } else {
            let first = if self.random.one_in(20) {
                "none".into()
            } else {
                self.usable_network(Some(host))?
            };
            let second = self.usable_network(Some(host))?;
            options += &format!(
                " --network {first} {}",
                self.endpoint(&first, "--network-alias")
            );
            if first != second
                && [&first, &second]
                    .iter()
                    .all(|name| self.networks.contains_key(*name))
            {
                options += &format!(" --network {second}");
                networks.insert(second);
            }
            networks.insert(first);
            let port = self.random.pick(&ports()[..4]);
            let address = self.random.pick(&["", "", "127.0.0.1:"]);
            options += &self.some(2, &[&format!("-p {address}{port}:80")]);
            options += &self.some(
                6,
                &[
                    "-p 80",
                    "-p 9000-9009:80",
                    "--expose 81 -P",
                    &format!("-p {port}:53/udp"),
                    "--hostname db",
                    "--dns-search example.test",
                    "--read-only",
                    "-v data:/data",
                ],
            );
            options += " $SERVER";
        }
        self.containers.insert(name, (host, networks));
        let verb = if self.random.one_in(8) {
            "create"
        } else {
            "run -d"
        };
        Some((
            host,
            format!("docker {verb} --name {name} --stop-timeout 0 {options}"),
        ))
    }

    fn service(&mut self) -> Step {
        let name = self.random.pick(&SERVICES);
        let port = format!("80{}{}", &name[1..], 1 + self.random.below(2));
        let network = self.usable_network(None)?;
        let Some(networks) = self.services.get_mut(name) else {
            self.services.insert(name, [network.clone()].into());
            let mode = self
                .random
                .pick(&["", "--replicas 2", "--replicas 3", "--mode global"]);
            let alias = self.random.pick(&["", "", ",alias=web"]);
            let mut options = self.some(
                3,
                &[
                    HEALTH_CHECK,
                    "--update-order start-first",
                    "--update-parallelism 0",
                    "-p mode=host,target=80",
                ],
            );
            if self.is_for_twin || self.random.one_in(4) {
                options += " --endpoint-mode dnsrr";
            } else {
                options += &self.some(2, &[&format!("-p {port}:80")]);
            }
            return Some((
                1,
                format!(
                    "docker service create $SERVICE --name {name} {mode} --network name={network}{alias} {options} $SERVER"
                ),
            ));
        };
        let change = match self.random.below(13) {
            0 | 1 if networks.remove(&network) => format!("--network-rm {network}"),
            0 | 1 => {
                networks.insert(network.clone());
                format!("--network-add {network}")
            }
            2 | 3 => format!("--replicas {}", self.random.below(4)),
            4 => format!("--publish-add {port}:80"),
            5 if !self.is_for_twin => {
                format!("--endpoint-mode {}", self.random.pick(&["vip", "dnsrr"]))
            }
            6 | 7 => self
                .random
                .pick(&[
                    "--force",
                    "--publish-rm 80",
                    "--label-add a=b",
                    HEALTH_CHECK,
                ])
                .to_owned(),
            9 => return Some((1, format!("docker service rollback -d {name}"))),
            8 => {
                self.services.remove(name);
                return Some((1, format!("docker service rm {name}")));
            }
            _ => {
                let ends = [
                    "crash",
                    "sicken",
                    "sicken",
                    "docker stop",
                    "docker rm -f",
                    "docker restart",
                ];
                let end = self
                    .random
                    .pick(&ends[..ends.len() - usize::from(self.is_for_twin)]);
                return Some((self.host(), format!("{end} $(task {name})")));
            }
        };
        Some((
            1,
            format!("docker service update -d --no-resolve-image {change} {name}"),
        ))
    }

    fn typo(&mut self, number: usize) -> Step {
        let (line, _) = self.random.pick(&typos::TYPOS);
        Some((1, line.replace("NAME", &format!("typo{number}"))))
    }

    fn mishap(&mut self) -> Step {
        if self.is_for_twin {
            return None;
        }
        let host = self.host();
        let line = match self.random.below(6) {
            0 => "restart-daemon".to_owned(),
            1 => "kill-daemon".to_owned(),
            2 if host > 1 => {
                let availability = self.random.pick(&["drain", "active"]);
                return Some((
                    1,
                    format!("docker node update --availability {availability} h{host}"),
                ));
            }
            3 => {
                let name = self.random.pick(&CONTAINERS);
                let damage = self.random.pick(&[
                    "ip route flush table main",
                    "ip link del eth0",
                    "nft flush ruleset",
                ]);
                return Some((
                    self.containers.get(name)?.0,
                    format!("inside {name} {damage}"),
                ));
            }
            _ => self
                .random
                .pick(&[
                    "nft flush ruleset",
                    "ip route flush root 10.61.0.0/16",
                    "ip link del docker_gwbridge",
                ])
                .to_owned(),
        };
        Some((host, line))
    }
}
