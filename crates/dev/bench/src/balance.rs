//! Cost of a service's own address and of the routing mesh, compared with direct connections to the same task, and
//! with Docker's services if the kernel has IPVS.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde_json::json;

use crate::process::Running;
use crate::sharing::NETWORK;
use crate::world::World;
use crate::{api, filtered, traffic};

/// Port of the tasks, and published port.
const PORT: u16 = 5201;
const INGRESS: u16 = 5301;
/// Published port of the container. Other figures need `PORT` on the host itself.
const PUBLISHED: u16 = 5302;
const LONG: Duration = Duration::from_secs(2);

/// Number of other services. Each publishes a port.
const OTHERS: u16 = 99;
const OTHER_PORTS: u16 = 6001;
const PATIENCE: Duration = Duration::from_secs(900);

/// How the client reaches the server on h2.
#[derive(Clone, Copy)]
pub enum Route {
    /// From the container c1 to c2.
    Overlay,
    /// The same between two containers with policies.
    Filtered,
    /// From the container c1: by the task's address on the overlay, or by the service's.
    Task,
    Service,
    /// From the host h1 to a published port of h2: that of a container, or that of the service.
    Published,
    Ingress,
    /// From the host h2 to the service's port on h1, which has no task.
    IngressElsewhere,
}

/// One TCP stream, Gbit/s.
pub fn throughput(world: &World, route: Route) -> Result<f64> {
    behind(world, route, |server, client, to, port| {
        let port = port.to_string();
        traffic::iperf(server, client, &["-c", to, "-p", &port])
    })
}

/// Round trip of one byte on a TCP connection, in microseconds.
pub fn round_trip(world: &World, route: Route) -> Result<f64> {
    Ok(1e6 / requests(world, route, 1)?)
}

/// Requests and responses of one byte per second, on one TCP connection for each client.
pub fn requests(world: &World, route: Route, clients: usize) -> Result<f64> {
    load(world, route, "echo", "tcp-load", clients)
}

/// New TCP connections per second. The server closes each of them, so that the client can reuse its port at once.
pub fn connections(world: &World, route: Route, clients: usize) -> Result<f64> {
    load(world, route, "hang-up", "tcp-connects", clients)
}

fn load(world: &World, route: Route, serve: &str, ask: &str, clients: usize) -> Result<f64> {
    let this = std::env::current_exe()?;
    behind(world, route, |mut server, client, to, port| {
        let serve = ["tcp-serve", serve, &PORT.to_string()].map(str::to_owned);
        let _server = Running::start(server.arg(&this).args(serve))?;
        let mut asked = client()?;
        let output = asked
            .arg(&this)
            .args([ask, &format!("{to}:{port}"), &clients.to_string()])
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let failed = || String::from_utf8_lossy(&output.stderr).into_owned();
        text.trim().parse().with_context(failed)
    })
}

/// Creates the server's container on h2 if it does not exist. `take` gets commands that run in its namespace and at the client,
/// and the address to connect to.
fn behind(
    world: &World,
    route: Route,
    take: impl FnOnce(Command, &dyn Fn() -> Result<Command>, &str, u16) -> Result<f64>,
) -> Result<f64> {
    let server = match route {
        Route::Overlay => "c2".to_owned(),
        Route::Filtered => filtered::SERVER.to_owned(),
        Route::Published => publisher(world)?,
        _ => task(world)?,
    };
    let (to, port) = match route {
        Route::Overlay | Route::Task => (world.address(&world.h2, &server)?, PORT),
        Route::Filtered => (filtered::address(world)?, PORT),
        Route::Service => (virtual_ip(world)?, PORT),
        Route::Published => (world.h2.addr.to_string(), PUBLISHED),
        Route::Ingress => (world.h2.addr.to_string(), INGRESS),
        Route::IngressElsewhere => (world.h1.addr.to_string(), INGRESS),
    };
    let client = || match route {
        Route::Overlay => world.inside(&world.h1, "c1"),
        Route::Filtered => world.inside(&world.h1, filtered::CLIENT),
        Route::Task | Route::Service => world.among(&world.h1, "c1"),
        Route::Published | Route::Ingress => Ok(world.h1.command("env")),
        Route::IngressElsewhere => Ok(world.h2.command("env")),
    };
    take(world.inside(&world.h2, &server)?, &client, &to, port)
}

fn publisher(world: &World) -> Result<String> {
    let run = format!(
        "run -d --name beside --network {NETWORK} -p {PUBLISHED}:{PORT} busybox sleep 36000"
    );
    match world.engine(&world.h2, "ps -q --filter name=beside")? {
        none if none.is_empty() => world.engine(&world.h2, &run),
        found => Ok(found),
    }
}

fn task(world: &World) -> Result<String> {
    let of_service = "ps -q --filter label=com.docker.swarm.service.name=kept";
    let task = world.engine(&world.h2, of_service)?;
    if !task.is_empty() {
        return Ok(task);
    }
    create(world, "kept", INGRESS, Some("node.hostname==h2"))?;
    running(world, 1)?;
    world.engine(&world.h2, of_service)
}

/// Takes the same figure with a hundred services on the network. They are kept for other figures.
pub fn among_many(world: &World, take: impl FnOnce(&World) -> Result<f64>) -> Result<f64> {
    let name = |n| format!("other{n}");
    let last = format!("service inspect {}", name(OTHERS - 1));
    if world.engine(&world.h1, &last).is_err() {
        // The measured service comes first in all lists, as it does alone.
        task(world)?;
        for n in 0..OTHERS {
            create(world, &name(n), OTHER_PORTS + n, None)?;
        }
        running(world, usize::from(OTHERS) + 1)?;
    }
    take(world)
}

fn create(world: &World, name: &str, port: u16, constraint: Option<&str>) -> Result<()> {
    let network = world.network_id()?;
    let constraints: Vec<&str> = constraint.into_iter().collect();
    let spec = json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox:latest", "Args": ["sleep", "36000"], "StopGracePeriod": 100_000_000},
            "Networks": [{"Target": network}],
            "Placement": {"Constraints": constraints},
        },
        "Mode": {"Replicated": {"Replicas": 1}},
        "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": PORT, "PublishedPort": port}]},
    });
    api::post(&world.h1.socket(), "/v1.41/services/create", &spec).map(drop)
}

fn running(world: &World, tasks: usize) -> Result<()> {
    let began = Instant::now();
    loop {
        let all = api::get(&world.h1.socket(), "/v1.41/tasks")?;
        let all = all.as_array().into_iter().flatten();
        // Only tasks with a slot: a node's task that only keeps the network up has none.
        let ours = all.filter(|t| t["Slot"].as_u64() > Some(0));
        let now = ours.filter(|t| t["Status"]["State"] == "running").count();
        if now >= tasks {
            return Ok(());
        }
        if began.elapsed() > PATIENCE {
            bail!("{now} of {tasks} tasks run");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn virtual_ip(world: &World) -> Result<String> {
    let network = world.network_id()?;
    let service = api::get(&world.h1.socket(), "/v1.41/services/kept")?;
    let all = service["Endpoint"]["VirtualIPs"].as_array();
    let mut all = all.into_iter().flatten();
    let of_it = all.find(|each| each["NetworkID"] == network.as_str());
    let address = of_it.and_then(|each| each["Addr"].as_str()?.split('/').next());
    Ok(address.context("no virtual address")?.to_owned())
}

/// The server, which runs in the task's namespace: echoes everything, or closes each connection at once.
pub fn serve(how: &str, port: &str) -> Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", port.parse()?))?;
    for connection in listener.incoming() {
        let connection = connection?;
        if how == "echo" {
            std::thread::spawn(move || -> io::Result<u64> {
                connection.set_nodelay(true)?;
                io::copy(&mut &connection, &mut &connection)
            });
        }
    }
    Ok(())
}

/// Clients of the echo server.
pub fn ask(to: &str, clients: &str) -> Result<f64> {
    rate(to, clients, || {
        let mut connection = TcpStream::connect(to)?;
        connection.set_nodelay(true)?;
        Ok(move || {
            connection.write_all(&[0])?;
            connection.read_exact(&mut [0])
        })
    })
}

/// Clients that open one connection after another.
pub fn connect_again_and_again(to: &str, clients: &str) -> Result<f64> {
    rate(to, clients, || {
        Ok(|| {
            TcpStream::connect(to)?
                .read_to_end(&mut Vec::new())
                .map(drop)
        })
    })
}

/// Returns how many steps the clients take together in a second.
fn rate<Step: FnMut() -> io::Result<()>>(
    to: &str,
    clients: &str,
    prepare: impl Fn() -> io::Result<Step> + Sync,
) -> Result<f64> {
    let clients: usize = clients.parse()?;
    connect(to)?;
    let began = Instant::now();
    let client = || -> Result<u32> {
        let (mut step, mut done) = (prepare()?, 0);
        while began.elapsed() < LONG {
            step()?;
            done += 1;
        }
        Ok(done)
    };
    let done: Result<u32> = std::thread::scope(|scope| {
        let all: Vec<_> = (0..clients).map(|_| scope.spawn(client)).collect();
        all.into_iter()
            .map(|one| one.join().ok().context("a client panicked")?)
            .sum()
    });
    Ok(f64::from(done?) / began.elapsed().as_secs_f64())
}

/// Tries the first connection several times, until the server listens.
fn connect(to: &str) -> Result<TcpStream> {
    let began = Instant::now();
    loop {
        match TcpStream::connect(to) {
            Ok(first) => return Ok(first),
            Err(error) if began.elapsed() > Duration::from_secs(20) => return Err(error.into()),
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}
