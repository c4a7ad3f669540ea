//! Writes the history of a seed. In its commands, the names of the plugins end in `$PID`.

use std::collections::BTreeSet;
use std::fmt;

use super::differences::is_comparable;
use super::recorder::Odd;
use crate::common::random::Random;

const STEPS: usize = 9;

const CREATE_NETWORK: &[&str] = &[
    "IpamDriver.GetDefaultAddressSpaces",
    "IpamDriver.RequestPool",
    "IpamDriver.RequestAddress",
    "NetworkDriver.CreateNetwork",
];
const REMOVE_NETWORK: &[&str] = &[
    "NetworkDriver.DeleteNetwork",
    "IpamDriver.ReleaseAddress",
    "IpamDriver.ReleasePool",
];
const JOIN: &[&str] = &[
    "IpamDriver.RequestAddress",
    "NetworkDriver.CreateEndpoint",
    "NetworkDriver.Join",
    "NetworkDriver.ProgramExternalConnectivity",
    "NetworkDriver.EndpointOperInfo",
];
const LEAVE: &[&str] = &[
    "NetworkDriver.RevokeExternalConnectivity",
    "NetworkDriver.Leave",
    "NetworkDriver.DeleteEndpoint",
    "IpamDriver.ReleaseAddress",
];
const START: &[&str] = &[
    "VolumeDriver.Mount",
    "LogDriver.Capabilities",
    "LogDriver.StartLogging",
];
const STOP: &[&str] = &["VolumeDriver.Unmount", "LogDriver.StopLogging"];
const LOOK: &[&str] = &[
    "AuthZPlugin.AuthZReq",
    "AuthZPlugin.AuthZRes",
    "VolumeDriver.Path",
    "VolumeDriver.List",
    "VolumeDriver.Get",
];

/// Prints a container's volumes, addresses and routes, and whether its gateway answers.
const INSIDE: &str = r#"cat /*/name; ip -o addr | awk '/global/ {print $2, $4}' | sort; ip route | awk '{print $1, $2, $3}' | sort
ip route | awk '/default/ {print $3}' | xargs -r ping -c1 -W5 | grep -o '. packets received'; true"#;

pub struct Step {
    pub command: String,
    /// Each call of this method during the command gets this answer.
    pub odd_answer: Option<(&'static str, Odd)>,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.command.replace(INSIDE, "…"))?;
        match self.odd_answer {
            Some((method, odd)) => write!(f, "   # {method} answers {odd:?}"),
            None => Ok(()),
        }
    }
}

/// What a container would be if no command failed.
#[derive(Clone, Default)]
struct Container {
    exists: bool,
    runs: bool,
    /// dockerd takes volumes and networks in a random order, so it is chance which of several meets an odd answer first.
    has_several: bool,
    networks: BTreeSet<usize>,
}

struct Writer {
    random: Random,
    seed: u64,
    steps: Vec<Step>,
    containers: [Container; 2],
}

/// Returns the steps of a history, and those that remove what it may have created.
pub fn history(seed: u64) -> (Vec<Step>, Vec<Step>) {
    let mut writer = Writer {
        random: Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
        seed,
        steps: Vec::new(),
        containers: Default::default(),
    };
    writer.create_network(0);
    writer.create_network(1);
    writer.create_volume();
    for _ in 0..STEPS {
        writer.step();
    }
    let steps = std::mem::take(&mut writer.steps);
    writer.remove_all();
    (steps, writer.steps)
}

impl Writer {
    /// Adds a step, in which one of these methods may get an odd answer.
    fn add(&mut self, command: String, methods: &[&'static str]) {
        let mut odd_answer = None;
        if !methods.is_empty() && self.random.one_in(3) {
            let method = self.random.pick(methods);
            let odd = self.random.pick(&Odd::ALL);
            odd_answer = is_comparable(method, odd).then_some((method, odd));
        }
        self.steps.push(Step {
            command,
            odd_answer,
        });
    }

    /// Like [`Self::add`]. After an odd answer, the command is repeated, because later steps need what it creates.
    fn add_creation(&mut self, command: String, methods: &[&'static str]) {
        self.add(command.clone(), methods);
        if self.steps.last().unwrap().odd_answer.is_some() {
            self.add(command, &[]);
        }
    }

    /// Returns each of these flags with a chance of one in three.
    fn some_of(&mut self, flags: &[&str]) -> String {
        let chosen = flags.iter().filter(|_| self.random.one_in(3));
        Vec::from_iter(chosen.copied()).join(" ")
    }

    fn volumes(&self) -> [String; 2] {
        [
            format!("disk{}", self.seed),
            format!("server/share{}", self.seed),
        ]
    }

    fn create_volume(&mut self) {
        let name = self.random.pick(&self.volumes());
        let flags = self.some_of(&["-o size=3", "--label tier=front"]);
        let command = format!("docker volume create -d all$PID {flags} {name}");
        self.add(command, &["VolumeDriver.Create"]);
    }

    fn create_network(&mut self, number: usize) {
        let net = format!("10.7{number}.0");
        let prefix = ["lan", "br-office-lan"][number];
        let mut style = self.random.pick(&["gateway", "gateway", "routes"]);
        let is_internal = self.random.one_in(8);
        if is_internal {
            style = "routes";
        }
        let name = format!("n{number}");
        let mut flags = format!("-o name={name} -o prefix={prefix} -o style={style} ");
        let ipam = self.random.pick(&[
            "default", "null", "all$PID", "all$PID", "macs$PID", "old$PID",
        ]);
        let subnet = self.random.pick(&[
            format!("--subnet {net}.0/24"),
            format!("--subnet {net}.0/24 --gateway {net}.9 --aux-address spare={net}.8"),
            format!("--subnet {net}.0/24 --ip-range {net}.64/26 --gateway {net}.1"),
        ]);
        if ipam == "null" {
            flags += &format!("-o lease={net}.X/24");
        } else if ipam == "default" {
            flags += &subnet;
        } else {
            flags += &format!("--ipam-opt name={name} --ipam-opt subnet={net}.0/24 ");
            let ipv6 = format!("--ipv6 --ipam-opt subnet6=fd7{number}::0/64");
            // The hosts are on the second subnet.
            flags += self
                .random
                .pick(&["", &subnet, &ipv6, "--ipam-opt first=198.18.1.0/24"]);
        }
        if is_internal {
            flags += " --internal";
        }
        let command =
            format!("docker network create -d all$PID --ipam-driver {ipam} {flags} n{number}");
        self.add_creation(command, CREATE_NETWORK);
    }

    fn create_container(&mut self, number: usize) {
        let [disk, share] = self.volumes();
        // The image has `/home`.
        let volumes = self.random.pick(&[
            String::new(),
            format!("-v {disk}:/a"),
            format!("-v {share}:/home"),
            format!("-v {disk}:/home:nocopy"),
            "-v /a".to_owned(),
            format!("-v {disk}:/a --mount src={share},dst=/b,volume-driver=all$PID"),
            format!("-v {disk}:/home -v /b"),
        ]);
        let network = self.random.below(2);
        let mut endpoint = format!("name=n{network},driver-opt=number=1{number}");
        if self.random.one_in(4) {
            endpoint += &format!(",mac-address=02:00:00:00:00:1{number}");
        }
        let flags = self.some_of(&[
            "--log-driver all$PID --log-opt url=there",
            &format!("-p 808{number}:80 -p 127.0.0.1::53/udp"),
            "--expose 90-91",
            "--dns 192.0.2.53",
            "-e A=b -l tier=front",
        ]);
        let command = format!(
            "docker create --name c{number} --stop-signal KILL --network {endpoint} --volume-driver all$PID {volumes} {flags} busybox sleep 1h"
        );
        let has_several = volumes.contains("/b");
        self.add_creation(
            command,
            if has_several {
                &[]
            } else {
                &["VolumeDriver.Create", "VolumeDriver.Mount"]
            },
        );
        self.containers[number] = Container {
            exists: true,
            runs: false,
            has_several,
            networks: [network].into(),
        };
    }

    fn start(&mut self, verb: &str, number: usize) {
        let container = &mut self.containers[number];
        container.runs = true;
        let mut methods = [JOIN, START].concat();
        if container.has_several {
            methods.clear();
        }
        self.add(format!("docker {verb} c{number}"), &methods);
    }

    fn change_network(&mut self, number: usize) {
        let network = self.random.below(2);
        let container = &mut self.containers[number];
        if container.networks.remove(&network) {
            return self.add(
                format!("docker network disconnect n{network} c{number}"),
                LEAVE,
            );
        }
        container.networks.insert(network);
        container.has_several = true;
        let command =
            format!("docker network connect --driver-opt number=1{number} n{network} c{number}");
        self.add_creation(command, JOIN);
    }

    fn step(&mut self) {
        let number = usize::from(self.random.one_in(4));
        let name = format!("c{number}");
        let container = self.containers[number].clone();
        let volume = self.random.pick(&self.volumes());
        if !container.exists {
            return self.create_container(number);
        }
        if !container.runs && !self.random.one_in(5) {
            return self.start("start", number);
        }
        match self.random.below(12) {
            0 => self.start("restart", number),
            1 | 2 => {
                self.containers[number].runs = false;
                self.add(format!("docker stop {name}"), LEAVE);
            }
            3..=5 => self.change_network(number),
            6 | 7 => {
                let pid = format!("$(docker inspect -f '{{{{.State.Pid}}}}' {name})");
                self.add(
                    format!("nsenter -t {pid} -m -n -r /bin/sh <<'END'\n{INSIDE}\nEND"),
                    &[],
                );
            }
            8 => {
                let format = "{{.Name}} {{.Scope}} {{.Status.colour}} {{.Labels.tier}}";
                self.add(
                    format!("docker volume inspect -f '{format}' {volume}"),
                    LOOK,
                );
                self.add(
                    "docker volume ls -q -f name=\\\\D".to_owned() + &format!("{}$", self.seed),
                    LOOK,
                );
            }
            9 => self.add(
                format!("docker volume rm {volume}"),
                &["VolumeDriver.Remove"],
            ),
            10 => {
                self.containers[number].runs = false;
                self.add(
                    format!("docker stop {name} && docker cp {name}:/etc/group - | tar -t"),
                    &[],
                );
            }
            _ => {
                let create = "docker create --name once --network none --log-driver all$PID busybox printf 'one\\n\\nlast\\n'";
                self.add(
                    format!("{create} && docker start once && docker wait once"),
                    &[],
                );
                self.add("docker rm once".to_owned(), &[]);
            }
        }
    }

    fn remove_all(&mut self) {
        for number in 0..2 {
            if self.containers[number].exists {
                self.add(format!("docker rm -fv c{number}"), &[LEAVE, STOP].concat());
            }
        }
        self.add("docker network rm n0 n1".to_owned(), REMOVE_NETWORK);
        self.add(
            format!("docker volume rm -f {}", self.volumes().join(" ")),
            &[],
        );
    }
}
