//! Random histories of a database on a build without a registry, while its service and its swarm change.
//!
//! After each step, **the next task on the volume reads what the last one wrote, and the build that runs is the one last deployed**.

use std::time::{Duration, Instant};

use lab::Host;

use crate::common::random::Random;
use crate::common::swarm::{node_id, swarm_join};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, wait_until};
use crate::hunt::{describe, hunt};
use crate::player::Failure;

const STEPS: usize = 8;
const RECOVERY: Duration = Duration::from_secs(120);
/// Nothing listens on this port, so each look-up fails at once.
const APP: &str = "127.0.0.1:1/app:latest";

fn history(seed: u64) -> Vec<String> {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let verbs = [
        "rename",
        "job",
        "scale-2",
        "scale-0",
        "build",
        "deploy",
        "deploy",
        "autoscale",
        "force",
        "force",
        "rollback",
        "rollback",
        "rejoin",
        "drain",
        "replace-manager",
        "move",
        "move",
        "prune",
    ];
    Vec::from_iter((0..STEPS).map(|_| random.pick(&verbs).to_owned()))
}

/// Builds are numbered by the steps that make them.
struct Site {
    /// The first one is the manager.
    hosts: [Host; 3],
    step: usize,
    service: String,
    rows: usize,
    build: usize,
    previous_build: Option<usize>,
}

impl Site {
    /// There may be no leader for a moment.
    fn ok(&self, line: &str) {
        wait_until(90, line, || self.hosts[0].sh(line).status == 0);
    }

    fn make_build(&self) {
        let step = self.step;
        self.ok(&format!("id=$(docker create -e BUILD={step} busybox sleep 1d) && docker commit $id {APP} && docker rm $id"));
    }

    fn update(&mut self, flags: &str, build: usize) {
        self.ok(&format!(
            "docker service update -d {flags} {}",
            self.service
        ));
        self.previous_build = Some(std::mem::replace(&mut self.build, build));
    }

    fn create(&mut self) {
        self.make_build();
        self.service = format!("db{}", self.step);
        self.ok(&format!(
            "docker service create -d --name {} --mount src=data,dst=/data \
             --update-order start-first --stop-grace-period 0s --restart-delay 0s {APP}",
            self.service
        ));
        (self.build, self.previous_build) = (self.step, None);
    }

    /// Lists the running containers of a service or of one slot.
    fn containers(&self, prefix: &str) -> Vec<(Host, String)> {
        let mut all = Vec::new();
        for host in &self.hosts {
            let ids = host.ok(&format!("docker ps -qf 'name=^{prefix}'"));
            all.extend(ids.lines().map(|id| (host.clone(), id.to_owned())));
        }
        all
    }

    /// Returns a fault that a job has shown.
    fn play(&mut self, verb: &str) -> Option<String> {
        let (service, step, build) = (self.service.clone(), self.step, self.build);
        let (holder, _) = self.containers(&service).remove(0);
        match verb {
            "rename" => {
                self.ok(&format!("docker service rm {service}"));
                self.create();
            }
            "job" => {
                let job =
                    format!("--name job{step} --mode replicated-job --mount src=data,dst=/data,ro");
                self.ok(&format!("docker service create -d --no-resolve-image {job} busybox sh -c 'echo rows $(cat /data/rows)'"));
                self.ok(&format!("docker service logs job{step} | grep rows"));
                let read = self.hosts[0].ok(&format!("docker service logs --raw job{step}"));
                return (read != format!("rows {}", self.rows))
                    .then(|| format!("the job has read {read}"));
            }
            "scale-0" | "scale-2" => {
                let replicas = verb.strip_prefix("scale-").unwrap();
                self.update(&format!("--replicas {replicas}"), build);
                wait_until(90, verb, || {
                    self.containers(&service).len().to_string() == replicas
                });
                // The second update keeps a rollback from scaling again.
                self.update("--replicas 1", build);
                self.update("--replicas 1", build);
            }
            "move" => {
                let mut others = self.hosts.iter().filter(|host| host.name != holder.name);
                let to = others.nth(step % 2).unwrap();
                self.ok(&format!(
                    "{} swarm move {service} --to {}",
                    binary().display(),
                    to.name
                ));
                if to.ok(&format!("docker ps -qf name=^{service}")).is_empty() {
                    return Some(format!(
                        "the move has ended, but no task runs on {}",
                        to.name
                    ));
                }
            }
            "prune" => {
                self.update("--replicas 0", build);
                wait_until(90, verb, || self.containers(&service).is_empty());
                for host in &self.hosts {
                    host.ok("docker container prune -f && docker volume prune -af");
                }
                self.update("--replicas 1", build);
                self.update("--replicas 1", build);
            }
            "build" => self.make_build(),
            "deploy" => {
                self.make_build();
                self.update(&format!("--image {APP} --env-add STEP={step}"), step);
            }
            "autoscale" => self.update("--replicas 1", build),
            "force" => self.update("--force", build),
            "rollback" => {
                if let Some(previous) = self.previous_build {
                    self.update("--rollback", previous);
                }
            }
            "rejoin" => {
                let worker = self.hosts[1..].iter().find(|host| host.name == holder.name);
                let worker = worker.unwrap_or(&self.hosts[1]);
                let id = node_id(worker);
                worker.ok("docker swarm leave");
                self.ok(&format!("docker node rm -f {id}"));
                swarm_join(worker, &self.hosts[0]);
            }
            "drain" => {
                self.ok(&format!(
                    "docker node update --availability drain {}",
                    holder.name
                ));
                self.ok(&format!(
                    "docker service ps --no-trunc {service} | grep 'waits for'"
                ));
                self.ok(&format!(
                    "docker node update --availability active {}",
                    holder.name
                ));
            }
            _ => {
                let former = self.hosts[0].clone();
                self.ok(&format!("docker node promote {}", self.hosts[1].name));
                self.hosts.rotate_left(1);
                self.ok(&format!("docker node demote {}", former.name));
                wait_until(90, "it is a worker", || {
                    former
                        .sh("docker node ls")
                        .stderr
                        .contains("not a swarm manager")
                });
            }
        }
        None
    }

    /// Waits until one task runs the spec, and lets it write.
    fn check(&mut self) -> Result<(), String> {
        let begin = Instant::now();
        let (next, expected) = (self.rows + 1, format!("build {}", self.build));
        loop {
            let mut seen = Vec::new();
            let running = self.containers(&self.service);
            for (host, id) in &running {
                let read = host.sh(&format!(
                    "docker exec {id} sh -c 'echo build $BUILD; cat /data/rows || echo 0'"
                ));
                seen.extend(read.stdout.lines().map(str::to_owned));
            }
            if let ([(host, id)], [build, rows]) = (&running[..], &seen[..])
                && *build == expected
            {
                // A task may have ended right after an earlier attempt to write.
                if ![self.rows, next].contains(&rows.parse().unwrap_or(0)) {
                    return Err(format!(
                        "the task on {} reads {rows}, not {}",
                        host.name, self.rows
                    ));
                }
                let write = format!(
                    "docker exec {id} sh -c 'echo {next} >/data/new && mv /data/new /data/rows'"
                );
                if host.sh(&write).status == 0 {
                    self.rows = next;
                    return Ok(());
                }
            }
            if begin.elapsed() > RECOVERY {
                let tasks =
                    self.hosts[0].sh(&format!("docker service ps --no-trunc {}", self.service));
                return Err(format!(
                    "{expected} should run, but the tasks say {seen:?}\n{}",
                    tasks.stdout
                ));
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    /// Waits until no task is about to be replaced.
    fn settle(&self) {
        let filter = format!(
            r#"filters={{"service":["{}"],"_up-to-date":["true"],"desired-state":["running"]}}"#,
            self.service
        );
        self.ok(&format!(
            r#"curl -sG --unix-socket {} --data-urlencode '{filter}' d/tasks | grep '"State":"running"'"#,
            self.hosts[0].socket().display()
        ));
    }
}

fn play(steps: &[String]) -> Result<(), Failure> {
    let lab = TestLab::swarm(&[3]);
    let mut site = Site {
        hosts: lab.hosts(),
        step: 0,
        service: String::new(),
        rows: 0,
        build: 0,
        previous_build: None,
    };
    site.create();
    site.check().unwrap();
    for verb in steps {
        site.step += 1;
        if let Some(fault) = site.play(verb).or_else(|| {
            site.settle();
            site.check().err()
        }) {
            return Err(Failure {
                steps: site.step,
                faults: vec![fault],
            });
        }
    }
    lab.assert_clean_except(|line| !line.contains("panicked"));
    Ok(())
}

#[test]
#[ignore = "make test-all PARTS=deploy-histories"]
fn many_seeds() {
    hunt(history, |_, steps| play(steps));
}

#[lab::test(full)]
fn a_random_history_of_deploys() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let steps = history(1);
    if let Err(failure) = play(&steps) {
        panic!(
            "{}\nmake test-all PARTS=deploy-histories FIRST=1 SEEDS=1 shrinks it",
            describe(1, &steps, &failure)
        );
    }
}
