//! Random histories of Compose on the swarm's endpoint, with absent nodes and a manager that restarts. What a service wrote, it reads again.

use std::collections::{BTreeMap, BTreeSet};

use lab::Host;

use crate::common::random::Random;
use crate::common::{
    Shell as _, TestLab, skip_on_docker, start_daemon, swarm_init, swarm_join_all, wait_until,
};
use crate::hunt::hunt;
use crate::player::Failure;

const STEPS: usize = 10;
const SERVICES: [&str; 3] = ["named", "anonymous", "other"];
const PROJECT: &str = r#"
x-common: &common {image: busybox, pull_policy: never, stop_grace_period: 0s, command: sleep 1d, network_mode: bridge}
services:
  named: {<<: *common, volumes: ["first:/data"]}
  anonymous: {<<: *common, volumes: ["/data"]}
  other: {<<: *common, volumes: ["second:/data"]}
volumes: {first: , second: }
"#;

fn history(seed: u64) -> Vec<String> {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut steps = vec!["compose up -d".to_owned()];
    for _ in 0..STEPS {
        let worker = random.pick(&["h2", "h3"]);
        let service = random.pick(&SERVICES);
        steps.push(match random.below(10) {
            0 | 1 => "compose up -d".to_owned(),
            2 => "compose down".to_owned(),
            3 | 4 => format!(
                "compose {} {service}",
                random.pick(&["stop", "restart", "rm -sf", "up -d --force-recreate"])
            ),
            5 | 6 => format!("cut {worker}"),
            7 => "heal all".to_owned(),
            8 => "restart h1".to_owned(),
            _ => format!("docker create --pull never -e constraint:node=={worker} busybox true"),
        });
    }
    steps.extend(["compose up -d", "heal all", "compose up -d"].map(str::to_owned));
    steps
}

/// Asks the nodes themselves. `written` has what each service has written.
fn faults(hosts: &[Host], written: &mut BTreeMap<&str, String>) -> Vec<String> {
    let mut faults = Vec::new();
    for service in SERVICES {
        let mut copies = 0;
        for host in hosts {
            for id in host
                .ok(&format!(
                    "docker ps -qf label=com.docker.compose.service={service}"
                ))
                .lines()
            {
                copies += 1;
                let read = host.ok(&format!("docker exec {id} sh -c 'test -e /data/mark || hostname >/data/mark; cat /data/mark'"));
                if *written.entry(service).or_insert(read.clone()) != read {
                    faults.push(format!("{service} has lost its data, on {}", host.name));
                }
            }
        }
        if copies > 1 {
            faults.push(format!("{service} runs {copies} times"));
        }
    }
    faults
}

fn play(steps: &[String]) -> Result<(), Failure> {
    let mut lab = TestLab::without_daemons(&[3]);
    let hosts = lab.hosts();
    let [h1, h2, h3] = &hosts;
    let all = h1.with_socket(h1.dir().join("all.sock"));
    start_daemon(
        h1,
        &[&format!(
            "--swarm-endpoint=unix://{}",
            all.socket().display()
        )],
    );
    start_daemon(h2, &[]);
    start_daemon(h3, &[]);
    h1.import_busybox().unwrap();
    swarm_init(h1);
    swarm_join_all(&hosts[1..], h1);
    let file = h1.dir().join("compose.yaml");
    std::fs::write(&file, PROJECT).unwrap();
    let compose = format!(
        "{}/../../target/clients/compose/bin/docker-compose -f {}",
        env!("CARGO_MANIFEST_DIR"),
        file.display()
    );
    let mut absent = BTreeSet::new();
    let mut written = BTreeMap::new();
    let wait_for_nodes = || {
        wait_until(90, "the nodes are back", || {
            all.sh("docker info")
                .stdout
                .matches("Status: ready")
                .count()
                == hosts.len()
        })
    };
    for (index, step) in steps.iter().enumerate() {
        if absent.is_empty() {
            wait_for_nodes();
        }
        let mut found = Vec::new();
        match step.split_once(' ').unwrap() {
            ("cut", name) => {
                absent.insert(name);
                lab.network().heal().unwrap();
                lab.network()
                    .partition(&Vec::from_iter(absent.iter().copied()))
                    .unwrap();
            }
            ("heal", _) => {
                absent.clear();
                lab.network().heal().unwrap();
            }
            ("restart", _) => h1.restart_daemon().unwrap(),
            _ => {
                let output = all.sh(&step.replace("compose", &compose));
                if output.status != 0 && absent.is_empty() {
                    found.push(format!("the command failed: {output:?}"));
                }
                let running = || {
                    hosts
                        .iter()
                        .map(|host| host.ok("docker ps -q").lines().count())
                        .sum::<usize>()
                };
                if step == "compose up -d" && output.status == 0 && running() != SERVICES.len() {
                    found.push(format!("{} containers run", running()));
                }
                if matches!(step.as_str(), "compose down" | "compose rm -sf anonymous")
                    && hosts
                        .iter()
                        .all(|host| host.ok("docker ps -aqf name=anonymous").is_empty())
                {
                    written.remove("anonymous");
                }
            }
        }
        found.extend(faults(&hosts, &mut written));
        if !found.is_empty() {
            return Err(Failure {
                steps: index + 1,
                faults: found,
            });
        }
    }
    lab.network().heal().unwrap();
    wait_for_nodes();
    lab.assert_clean();
    Ok(())
}

#[test]
#[ignore = "make test-all PARTS=compose-histories"]
fn many_seeds() {
    hunt(history, |_, steps| play(steps));
}

#[lab::test(full)]
fn compose_keeps_its_data_through_a_power_cut() {
    if skip_on_docker("Docker has no endpoint for the whole swarm") {
        return;
    }
    if let Some(reason) = lab::missing_client("compose", "docker-compose") {
        return lab::skip(&reason);
    }
    let mut steps = Vec::from(
        [
            "compose up -d",
            "cut h2",
            "cut h3",
            "restart h1",
            "compose up -d",
            "heal all",
        ]
        .map(str::to_owned),
    );
    steps.extend(history(1));
    if let Err(failure) = play(&steps) {
        panic!("{:?} after {:#?}", failure.faults, &steps[..failure.steps]);
    }
}
