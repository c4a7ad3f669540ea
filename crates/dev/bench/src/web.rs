//! nginx behind a container's published port, under load by wrk from a host without an engine.

use anyhow::{Context as _, Result, ensure};

use crate::process::Running;
use crate::sharing;
use crate::world::World;

const PORT: u16 = 5303;
const CONFIG: &str = "daemon off; master_process off; pid nginx.pid; events {}
    http { access_log off; keepalive_requests 1000000000; server { listen 80; return 200 ok; } }";

/// Returns the requests in a second, each on a connection of its own.
pub fn connections(world: &World) -> Result<f64> {
    rate(world, "Connection: close")
}

pub fn requests(world: &World) -> Result<f64> {
    rate(world, "Connection: keep-alive")
}

fn rate(world: &World, header: &str) -> Result<f64> {
    world.run("web", &format!("-p {PORT}:80"))?;
    let figure = load(world, header);
    world.engine(&world.h1, "rm -f web")?;
    figure
}

fn load(world: &World, header: &str) -> Result<f64> {
    let dir = world.h1.dir();
    std::fs::write(dir.join("nginx.conf"), CONFIG)?;
    let mut nginx = world.inside(&world.h1, "web")?;
    nginx.args(["nginx", "-e", "stderr", "-c", "nginx.conf", "-p"]);
    let _server = Running::start(nginx.arg(dir))?;
    let url = format!("http://{}:{PORT}/", world.h1.addr);
    let client = world.outside()?;
    sharing::wait(20, "nginx answers", || {
        Ok(client
            .exec(&["curl", "-fsm1", "--noproxy", "*", &url])?
            .status
            == 0)
    })?;
    let wrk = ["wrk", "-t1", "-c50", "-d2s", "-H", header, &url];
    let output = client.exec(&wrk)?.ok()?;
    ensure!(
        !output.contains("Non-2xx") && !output.contains("Socket errors"),
        "nginx has failed: {output}"
    );
    let rate = output
        .lines()
        .find_map(|line| line.strip_prefix("Requests/sec:"));
    Ok(rate.context("wrk gave no figure")?.trim().parse()?)
}
