//! Plays a history in a new swarm. A step is a host and a line of shell: `h2 docker stop c1`.

use std::collections::BTreeMap;

use audit::{Scope, Site};
use lab::{Lab, Output};

use crate::common::{Shell as _, TestLab, lasting_faults, repeat_if_overtaken};
use crate::vocabulary;

/// The words that a step can use beside `kill-daemon` and `restart-daemon`.
const PRELUDE: &str = r#"
SERVER='busybox httpd -f'
SERVICE='-d --no-resolve-image --stop-grace-period 0s --restart-delay 100ms --update-monitor 100ms --rollback-monitor 100ms'
task() { docker ps -q -f label=com.docker.swarm.service.name=$1 | head -n 1; }
pid() { docker inspect -f '{{if eq .State.Status "running"}}{{.State.Pid}}{{end}}' $1 | grep .; }
crash() { p=$(pid $1) && kill -9 $p && while [ -e /proc/$p ]; do sleep 0.1; done; }
inside() { p=$(pid $1) && shift && nsenter -t $p -n "$@"; }
post() { curl -sS --fail-with-body --unix-socket ${DOCKER_HOST#unix://} -H 'Content-Type: application/json' -d "$2" "http://docker$1"; }
create() { post "/containers/create?name=$1" '{"Image":"busybox","Cmd":["httpd","-f"],"StopTimeout":0,'"$2}"; }
network() { post /networks/create '{"Name":"'$1'","Driver":"'$2'","IPAM":{"Config":['"$3]}}"; }
service() {
    post /services/create '{"Name":"'$1'","Mode":{"Replicated":{"Replicas":0}},
        "TaskTemplate":{"ContainerSpec":{"Image":"busybox","DNSConfig":{"Nameservers":'"$2}}}}"
}
sicken() {
    docker exec $1 touch /sick &&
        while [ "$(docker inspect -f '{{.State.Health.Status}}' $1)" = healthy ]; do sleep 0.5; done
}
"#;

pub struct Failure {
    /// The number of steps that were played.
    pub steps: usize,
    pub faults: Vec<String>,
}

pub fn scope(lab: &TestLab) -> Scope {
    Scope {
        names: vocabulary::names(),
        ports: vocabulary::ports(),
        outside: Some(lab.outside()),
        ..Scope::default()
    }
}

pub fn run(lab: &Lab, step: &str) -> Output {
    let (name, line) = step.split_once(' ').unwrap();
    let host = lab.host(name).unwrap();
    // The daemon may end right after a command, while it is still at work.
    let (command, last) = line.rsplit_once("; ").unwrap_or(("true", line));
    let ends_daemon = matches!(last, "kill-daemon" | "restart-daemon");
    let command = if ends_daemon { command } else { line };
    let output = repeat_if_overtaken(command, || host.sh(&format!("{PRELUDE}{command}")));
    if last == "kill-daemon" {
        host.kill_daemon().unwrap();
    }
    if ends_daemon {
        host.restart_daemon().unwrap();
    }
    output
}

/// A command may be refused unless `must_succeed` is set, so that any part of a history is a history.
pub fn play(hosts: usize, steps: &[String], must_succeed: bool) -> Result<(), Failure> {
    let mut lab = TestLab::swarm(&[hosts]);
    let scope = scope(&lab);
    let mut pids = BTreeMap::new();
    let mut repairs = 0;
    let mut refused = 0;
    for (index, step) in steps.iter().enumerate() {
        let output = run(lab.network(), step);
        let before = pids.clone();
        let repairs_before = repairs;
        let mut faults = lasting_faults(|| {
            let site = Site::observe(lab.network(), &scope)?;
            let standalone = site
                .containers()
                .filter(|c| c.task_id().is_none() && c.runs());
            pids = standalone
                .map(|c| (c.name().to_owned(), c.state.pid))
                .collect();
            repairs = site.repairs();
            let mut faults = unsettled(&site);
            for name in before.keys().chain(pids.keys()) {
                // A new daemon starts the stopped containers that have `--restart always`.
                let may_start = step.ends_with("-daemon") && !before.contains_key(name);
                if before.get(name) != pids.get(name) && !step.contains(name) && !may_start {
                    faults.push(format!(
                        "the process of {name} has changed, which the step does not name"
                    ));
                }
            }
            if output.status == 0 {
                faults.extend(missing_effect(&site, step));
            }
            if faults.is_empty() {
                site.faults()
            } else {
                Ok(faults)
            }
        });
        // Otherwise the repair loop would hide a change that was applied wrongly.
        let does_damage = [" ip ", " nft ", "-daemon"]
            .iter()
            .any(|word| step.contains(word));
        if repairs > repairs_before && !does_damage {
            faults.push("a daemon had to repair its own change".to_owned());
        }
        // No status means that the command hung, and was killed.
        if output.status < 0 || (must_succeed && output.status != 0) {
            faults.push(format!("the command failed: {output:?}"));
        } else if output.status != 0 {
            refused += 1;
            println!(
                "refused: {step}: {}",
                output.stderr.lines().next().unwrap_or_default()
            );
        }
        if refused > vocabulary::STEPS * 3 / 4 {
            faults.push("most commands were refused".to_owned());
        }
        if !faults.is_empty() {
            for host in lab.all_hosts() {
                let log = std::fs::read_to_string(host.log()).unwrap();
                let notable = log
                    .lines()
                    .filter(|line| line.contains("healed:") || !line.contains(" INFO "));
                faults.extend(
                    notable
                        .rev()
                        .take(4)
                        .map(|line| format!("log of {}: {line}", host.name)),
                );
            }
            return Err(Failure {
                steps: index + 1,
                faults,
            });
        }
    }
    lab.assert_clean();
    Ok(())
}

/// Lists the work that the swarm has yet to do.
fn unsettled(site: &Site) -> Vec<String> {
    let mut faults = Vec::new();
    for service in &site.services {
        let name = &service.spec.name;
        let wanted = site.tasks.iter().filter(|task| {
            task.service_id == service.id && matches!(&*task.desired_state, "ready" | "running")
        });
        let states = Vec::from_iter(wanted.map(|task| &*task.status.state));
        let replicas = service
            .spec
            .mode
            .replicated
            .as_ref()
            .map_or(states.len(), |mode| mode.replicas);
        let is_updating = matches!(
            &*service.update_status.state,
            "updating" | "rollback_started"
        );
        if is_updating || states != vec!["running"; replicas] {
            faults.push(format!("service {name} has the tasks {states:?} for {replicas} replicas; updating: {is_updating}"));
        }
    }
    faults
}

/// Checks that a command which has succeeded has started or ended its container.
fn missing_effect(site: &Site, step: &str) -> Option<String> {
    let words = Vec::from_iter(step.split(';').next()?.split(' ').skip(1));
    let find = |name: &str| site.containers().find(|container| container.name() == name);
    let (name, should_run) = match words[..] {
        _ if step.contains("$(") => return None,
        ["docker", "run", "-d", "--name", name, ..] | ["docker", "start" | "restart", name] => {
            (name, true)
        }
        ["docker", "stop" | "kill" | "rm", .., name] if !step.ends_with("-daemon") => (name, false),
        ["crash", name] => {
            let container = find(name)?;
            let has_policy = container.host_config.restart_policy.name != "no";
            (name, has_policy && container.state.error.is_empty())
        }
        _ => return None,
    };
    let runs = find(name).is_some_and(|container| container.runs());
    (runs != should_run).then(|| format!("after the step, {name} runs: {runs}"))
}
