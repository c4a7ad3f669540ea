//! Time in which a service's tasks run: after its creation, and after an update.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use crate::api;
use crate::world::World;

/// Docker takes minutes for two hundred tasks.
const LIMIT: Duration = Duration::from_secs(900);

/// Milliseconds until a new service has all its replicas.
pub fn create(world: &World, replicas: usize) -> Result<f64> {
    let took = start(world, replicas, 1);
    remove(world)?;
    Ok(took?.as_secs_f64() * 1000.0)
}

/// Milliseconds until all of twenty replicas are new.
pub fn update(world: &World, parallelism: usize) -> Result<f64> {
    let took = start(world, 20, parallelism).and_then(|_| {
        let socket = world.h1.socket();
        let service = api::get(&socket, "/v1.41/services/bench")?;
        let version = &service["Version"]["Index"];
        let spec = spec(world, 20, parallelism, "36001")?;
        let began = Instant::now();
        let path = format!("/v1.41/services/bench/update?version={version}");
        api::post(&socket, &path, &spec)?;
        running(world, began, 20, |task| {
            task["Spec"]["ContainerSpec"]["Args"][1] == "36001"
        })
    });
    remove(world)?;
    Ok(took?.as_secs_f64() * 1000.0)
}

/// Creates the service `bench` and waits for its tasks. [`remove`] it afterwards.
pub fn start(world: &World, replicas: usize, parallelism: usize) -> Result<Duration> {
    let spec = spec(world, replicas, parallelism, "36000")?;
    let began = Instant::now();
    api::post(&world.h1.socket(), "/v1.41/services/create", &spec)?;
    running(world, began, replicas, |_| true)
}

fn spec(world: &World, replicas: usize, parallelism: usize, seconds: &str) -> Result<Value> {
    Ok(json!({
        "Name": "bench",
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox:latest", "Args": ["sleep", seconds], "StopSignal": "SIGKILL"},
            "Networks": [{"Target": world.network_id()?}],
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
        "UpdateConfig": {"Parallelism": parallelism},
    }))
}

/// Waits until that many of the service's tasks run that meet the condition, and returns the time since `began`.
pub fn running(
    world: &World,
    began: Instant,
    replicas: usize,
    counts: impl Fn(&Value) -> bool,
) -> Result<Duration> {
    loop {
        let tasks = api::get(
            &world.h1.socket(),
            "/v1.41/tasks?filters=%7B%22service%22%3A%5B%22bench%22%5D%7D",
        )?;
        let tasks = tasks.as_array().context("no list of tasks")?;
        let runs = |task: &&Value| task["Status"]["State"] == "running" && counts(task);
        let now = tasks.iter().filter(runs).count();
        let took = began.elapsed();
        if now == replicas {
            return Ok(took);
        }
        if took > LIMIT {
            bail!("{now} of {replicas} tasks run after {} s", LIMIT.as_secs());
        }
        // Precise to a percent. A long list takes the managers some time.
        std::thread::sleep((took / 100).max(Duration::from_millis(3)));
    }
}

pub fn remove(world: &World) -> Result<()> {
    world.h1.docker_ok("service rm bench")?;
    gone(world)
}

/// Waits until a removed service has left no container.
pub fn gone(world: &World) -> Result<()> {
    let removed = Instant::now();
    while containers(world)? > 0 {
        if removed.elapsed() > LIMIT {
            bail!("tasks of a removed service still run");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn containers(world: &World) -> Result<usize> {
    let filter = "/v1.41/containers/json?all=1&filters=%7B%22label%22%3A%5B%22com.docker.swarm.service.name%3Dbench%22%5D%7D";
    let mut all = 0;
    for host in &world.hosts {
        all += api::get(&host.socket(), filter)?
            .as_array()
            .map_or(0, Vec::len);
    }
    Ok(all)
}
