//! nginx behind a container's published port, under load from a host without an engine.
//!
//! Client and server share one core, because rates vary by a third with the scheduler's choices otherwise.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::meter::Cost;
use crate::process::Running;
use crate::world::World;
use crate::{meter, sharing};

const PORT: u16 = 5303;
const CLIENTS: u32 = 50;

const CONFIG: &str = "daemon off; master_process off; pid nginx.pid; events {}
    http { access_log off; keepalive_requests 1000000000; server { listen 80; return 200 ok; } }";

/// Returns the requests in a second, each on a connection of its own.
pub fn connections(world: &World) -> Result<f64> {
    const TURNS: u32 = 6;
    rate(world, TURNS, |server| {
        for _ in 0..TURNS {
            let clients = connect(server)?;
            ask(&clients, b"GET / HTTP/1.0\r\n\r\n")?;
            for mut client in clients {
                ensure!(client.read(&mut [0])? == 0, "nginx keeps a connection");
            }
        }
        Ok(())
    })
}

/// Like [`connections`], on a host with an input rule. Pontoon's ports stay behind such rules until the daemon restarts.
pub fn connections_behind_firewall(world: &World) -> Result<f64> {
    if world.web_server.get().is_none() {
        let rules = "table ip host { chain input { type filter hook input priority 0; tcp dport 1 drop; }; }";
        change_firewall(world, rules)?;
    }
    connections(world)
}

pub fn requests(world: &World) -> Result<f64> {
    const TURNS: u32 = 60;
    rate(world, TURNS, |server| {
        let clients = connect(server)?;
        (0..TURNS).try_for_each(|_| ask(&clients, b"GET / HTTP/1.1\r\nHost: web\r\n\r\n"))
    })
}

/// Like [`requests`], with a flowtable on all links of the host. Pontoon has none: this shows what one would gain.
pub fn requests_with_flowtable(world: &World) -> Result<f64> {
    // This starts the container, whose link is to be among them. Its CPU time does not count.
    Cost::default().add(|| requests(world))?;
    let links = world.h1.exec(&["ip", "-j", "link"])?.ok()?;
    let links: Vec<serde_json::Value> = serde_json::from_str(&links)?;
    let names = Vec::from_iter(links.iter().map(|link| link["ifname"].to_string()));
    let rules = format!(
        "table ip bench {{ flowtable flows {{ hook ingress priority 0; devices = {{ {} }}; }}; \
         chain forward {{ type filter hook forward priority -1; ct status dnat flow add @flows; }}; }}",
        names.join(", ")
    );
    change_firewall(world, &rules)?;
    let rate = requests(world);
    change_firewall(world, "delete table ip bench")?;
    rate
}

fn change_firewall(world: &World, command: &str) -> Result<()> {
    world.h1.exec(&["nft", command])?.ok()?;
    // The daemon now checks its own rules, which is not to be measured.
    std::thread::sleep(Duration::from_secs(3));
    Ok(())
}

fn connect(server: SocketAddr) -> Result<Vec<TcpStream>> {
    let one = |_| {
        let client = TcpStream::connect(server)?;
        client.set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(client)
    };
    (0..CLIENTS).map(one).collect()
}

fn ask(clients: &[TcpStream], request: &[u8]) -> Result<()> {
    for mut client in clients {
        client.write_all(request)?;
    }
    let mut answer = [0; 512];
    for mut client in clients {
        let length = client.read(&mut answer)?;
        ensure!(
            answer[..length].ends_with(b"\r\n\r\nok"),
            "nginx has failed"
        );
    }
    Ok(())
}

fn rate(world: &World, turns: u32, batch: fn(SocketAddr) -> Result<()>) -> Result<f64> {
    let server = SocketAddr::from((world.h1.addr, PORT));
    let allowed = sched_getaffinity(None)?;
    let core = (0..CpuSet::MAX_CPU)
        .rfind(|core| allowed.is_set(*core))
        .context("there is no core")?;
    let mut cores = CpuSet::new();
    cores.set(core);
    let outside = world.outside()?.netns();
    let load = || {
        lab::in_netns(&outside, || {
            sched_setaffinity(None, &cores)?;
            Ok(batch(server))
        })?
    };
    if world.web_server.get().is_none() {
        let _ = world.web_server.set(start_nginx(world, core)?);
        sharing::wait(20, "nginx answers", || Ok(load().is_ok()))?;
    }
    Ok(1000.0 / meter::time(turns * CLIENTS, load)?)
}

/// As a batch process, nginx lets the client finish its turn.
fn start_nginx(world: &World, core: usize) -> Result<Running> {
    world.run("web", &format!("-p {PORT}:80"))?;
    let dir = world.h1.dir();
    std::fs::write(dir.join("nginx.conf"), CONFIG)?;
    let mut nginx = world.inside(&world.h1, "web")?;
    nginx.args(["taskset", "-c", &core.to_string(), "chrt", "--batch", "0"]);
    nginx.args(["nginx", "-e", "stderr", "-c", "nginx.conf", "-p"]);
    Running::start(nginx.arg(dir))
}
