//! Time in which a swarm recovers from the loss of a host.

use std::time::{Duration, Instant};

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use anyhow::{Context as _, Result, bail};
use lab::Host;
use serde_json::json;

use crate::world::World;
use crate::{api, service};

/// More than Docker needs to elect a leader, and to take a node back.
const LIMIT: Duration = Duration::from_secs(120);

/// Milliseconds from the power cut of a worker until its tasks run elsewhere.
pub fn node_killed(world: &World) -> Result<f64> {
    let h3 = world.hosts.get(2).context("no third host")?;
    let took = service::start(world, 12, 1).and_then(|_| {
        let id = world.h1.docker_ok("node inspect -f {{.ID}} h3")?;
        let began = Instant::now();
        h3.power_off()?;
        let took = service::running(world, began, 12, |task| task["NodeID"] != id.as_str());
        h3.start_daemon()?;
        all_ready(&world.h1)?;
        took
    });
    service::remove(world)?;
    Ok(took?.as_secs_f64() * 1000.0)
}

/// Milliseconds in which three managers accept no change, because one of them, the leader, was killed.
pub fn leader_killed(world: &World) -> Result<f64> {
    longest_pause(world, Host::kill_daemon)
}

/// The same after the leader's daemon was stopped in an orderly way.
pub fn leader_stopped(world: &World) -> Result<f64> {
    longest_pause(world, Host::stop_daemon)
}

fn longest_pause(world: &World, end: fn(&Host) -> Result<()>) -> Result<f64> {
    let h1 = &world.h1;
    h1.docker_ok("node promote h2 h3")?;
    nodes_are(h1, &["Ready Leader", "Ready Reachable"])?;
    let of_leader = "node ls --format {{.ManagerStatus}}:{{.Hostname}}";
    let managers = h1.docker_ok(of_leader)?;
    let mut managers = managers.lines();
    let leader = managers.find_map(|line| line.strip_prefix("Leader:"));
    let is_leader = |host: &&Host| leader == Some(&host.name);
    let leader = world.hosts.iter().find(is_leader).context("no leader")?;
    let mut others = world.hosts.iter().filter(|host| !is_leader(host));
    let socket = others.next().context("no other manager")?.socket();

    let ended = AtomicBool::new(false);
    let pause = std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
            loop {
                let is_last = ended.load(Ordering::Relaxed);
                let unique = SystemTime::UNIX_EPOCH.elapsed()?.as_nanos();
                let config = json!({"Name": format!("c{unique}"), "Data": "eA=="});
                if api::post(&socket, "/v1.41/configs/create", &config).is_ok() {
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                    if is_last {
                        return Ok(longest);
                    }
                }
                if last.elapsed() > LIMIT {
                    bail!("no manager accepts a change");
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        std::thread::sleep(Duration::from_millis(500));
        let done = end(leader);
        ended.store(true, Ordering::Relaxed);
        let pause = changes.join();
        done.and_then(|()| pause.unwrap_or_else(|_| bail!("the client panicked")))
    });
    leader.start_daemon()?;
    all_ready(leader)?;
    Ok(pause?.as_secs_f64() * 1000.0)
}

/// Waits until this manager has started and every node has a session.
pub fn all_ready(manager: &Host) -> Result<()> {
    nodes_are(manager, &["Ready ", "Ready Leader", "Ready Reachable"])
}

fn nodes_are(manager: &Host, expected: &[&str]) -> Result<()> {
    let began = Instant::now();
    let format = "{{.Status}} {{.ManagerStatus}}";
    loop {
        let nodes = manager.docker(&["node", "ls", "--format", format])?;
        if nodes.status == 0 && nodes.stdout.lines().all(|node| expected.contains(&node)) {
            return Ok(());
        }
        if began.elapsed() > LIMIT {
            bail!("the nodes are not ready: {nodes:?}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}
