//! A swarm of a real manager, two real workers, and played nodes that run all services.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::{Host, Lab, Router, StoreServer};
use rand::seq::IteratorRandom as _;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;

use super::agents::{self, Stage};
use super::crowd::Crowd;
use super::endpoint::{self, Endpoint, spare_address};
use super::host::{self, Observer};
use super::sockets::Running;
use super::tunnels::Tunnels;
use crate::api;
use crate::engine::Engine;
use crate::sharing::wait;
use crate::statistics::percentile;
use crate::versions;

const PARTITION: Duration = Duration::from_secs(30);
/// The time in which a tenth of all endpoints is replaced.
const CHURN: Duration = Duration::from_secs(20);
/// In the tunnel, a daemon probes another one every three seconds.
const SLOWDOWN_IN_TUNNEL: u32 = 3;

#[derive(clap::Args)]
pub struct Options {
    /// Pontoon's program
    pontoon: PathBuf,
    /// Played nodes
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(2..))]
    nodes: u16,
    /// Services, all on one network
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    services: u32,
    /// Tasks of each service
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    replicas: u32,
    /// Seconds to measure the idle daemons, after as many for gossip about the members to die down
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    idle: u64,
    /// Keep the manager's objects in etcd
    #[arg(long, conflicts_with = "docker")]
    etcd: bool,
    /// The real daemons are dockerd
    #[arg(long)]
    docker: bool,
    /// Only compare the costs before and after `pontoon flows`
    #[arg(long, conflicts_with = "docker")]
    only_flows: bool,
    /// Only measure an idle worker behind a NAT, after `pontoon swarm anywhere on`
    #[arg(long, conflicts_with_all = ["docker", "only_flows"])]
    anywhere: bool,
    /// The lab in whose host h4 this program runs
    #[arg(long, hide = true)]
    lab: Option<String>,
}

/// Starts a lab, and this program in it.
pub fn run(options: &Options, args: &[String]) -> Result<()> {
    if let Some(name) = &options.lab {
        return play(options, Lab::open(name)?);
    }
    println!("{}", versions::describe(&options.pontoon));
    let lab = Lab::in_memory(&[4])?;
    let mut inside = lab
        .host("h4")?
        .command(&std::env::current_exe()?.to_string_lossy());
    let status = inside.args(args).args(["--lab", lab.name()]).status()?;
    let left = lab.down();
    ensure!(left.is_empty(), "left behind: {}", left.join(", "));
    ensure!(status.success(), "not all figures were taken");
    Ok(())
}

fn play(options: &Options, mut lab: Lab) -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let nodes = usize::from(options.nodes);
    // Each agent has a thread that writes its tasks to a file.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .max_blocking_threads(nodes + 512)
        .enable_all()
        .build()?;
    let played = (|| {
        let [manager, first, second, own] = ["h1", "h2", "h3", "h4"].map(|name| lab.host(name));
        let (manager, first, second, own) = (manager?, first?, second?, own?);
        let swarm = Swarm::start(options, manager, &own, [&first, &second])?;

        let (stage, began) = (Arc::new(Stage::default()), Instant::now());
        let dir = own.dir().join("nodes");
        // Only members have a tunnel, and the mirror needs one.
        let first_node = if options.anywhere { 0 } else { 1 };
        let agents = runtime.block_on(agents::join(
            first_node..=nodes,
            &dir,
            &swarm.address(),
            &swarm.token,
            &stage,
        ))?;
        println!("{nodes} nodes have joined after {:.1?}", began.elapsed());
        let mut tunnels = None;
        if options.anywhere {
            lab.put_behind(Router::Forgetful, &[&first.name])?;
            route_to_played(&lab.router_of(&first.name)?, &own)?;
            let binary = options.pontoon.canonicalize()?;
            tunnels = Some(Tunnels::start(&binary, &swarm.manager, &own, &agents)?);
        }
        let bootstrap = tunnels
            .as_ref()
            .map_or(swarm.manager.addr, |all| all.manager);
        let keys = stage.gossip_keys.get().context("no gossip keys")?.clone();
        let mut crowd = Crowd::new(Instant::now(), nodes, &swarm.network, keys, options.docker)?;
        crowd
            .mirror
            .set_bootstrap(Instant::now(), vec![(bootstrap, 7946).into()]);
        if options.anywhere {
            crowd.set_slowdown(SLOWDOWN_IN_TUNNEL);
        }
        let crowd = runtime.block_on(Running::start(crowd, nodes))?;
        stage.crowd.get_or_init(|| crowd.clone());

        swarm.fill(options, &crowd)?;
        let began = Instant::now();
        let worker = swarm.add_worker(&first, tunnels.as_mut())?;
        println!(
            "a node that joins has everything after {:.1?}",
            worker.wait_for_all(&all(&crowd), began)?
        );
        let time = Duration::from_secs(options.idle);
        std::thread::sleep(time);
        let idle = host::idle(&[&worker.host, &swarm.manager], time)?;
        println!("idle worker: {}\nidle manager: {}", idle[0], idle[1]);
        if options.anywhere {
            // A worker that has lost the others would be quiet too.
            worker.compare(&all(&crowd), true)?;
            print_idle_traffic(nodes, &idle[0]);
            return Ok(());
        }
        let mut spare = (0..).map(spare_address);
        changes(&worker, &crowd, &mut spare)?;
        if options.only_flows {
            println!("worker's memory: {}", host::memory(&worker.host)?);
            return flows(&worker, &crowd, &mut spare, time);
        }
        partition(&mut lab, &worker, &crowd)?;
        println!("worker's memory: {}", host::memory(&worker.host)?);
        let began = Instant::now();
        let newcomer = swarm.add_worker(&second, None)?;
        println!(
            "a second node that joins has everything after {:.1?}",
            newcomer.wait_for_all(&all(&crowd), began)?
        );
        swarm.requests(options)?;
        println!("manager's memory: {}", host::memory(&swarm.manager)?);
        if !options.docker {
            flows(&worker, &crowd, &mut spare, time)?;
        }
        Ok(())
    })();
    // The agents' threads end only with their files.
    runtime.shutdown_background();
    played
}

fn route_to_played(host: &Host, own: &Host) -> Result<()> {
    let via = own.addr.to_string();
    host.exec(&["ip", "route", "add", endpoint::NODES, "via", &via])?
        .ok()?;
    Ok(())
}

fn print_idle_traffic(nodes: usize, worker: &host::Costs) {
    println!(
        "The worker and the manager are daemons, and all bytes on the worker's link count.\n\
         The other nodes have real agents and tunnel processes. Their gossip is played:\n\
         they answer everything and probe the worker every {SLOWDOWN_IN_TUNNEL} s, but start no periodic sync."
    );
    let both = (worker.sent + worker.received) / 1000.0;
    println!("an idle worker among {nodes} sends and receives {both:.2} kB/s; the aim is under 3");
}

struct Swarm {
    manager: Host,
    token: String,
    /// Its id.
    network: String,
    is_docker: bool,
}

impl Swarm {
    fn start(options: &Options, manager: Host, own: &Host, workers: [&Host; 2]) -> Result<Self> {
        own.exec(&["ip", "route", "add", "local", endpoint::NODES, "dev", "lo"])?
            .ok()?;
        let mut flags = vec!["--log-level=warn".to_owned()];
        if options.etcd {
            let line =
                StoreServer::Etcd.command(&manager.dir().join("etcd"), (manager.addr, 2379).into());
            // It ends with the lab.
            manager
                .command("sh")
                .args(["-c", &format!("{line} &")])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()?;
            flags.push(format!("--swarm-store=etcd://{}:2379/scale", manager.addr));
        }
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let engine = if options.docker {
            Engine::Docker
        } else {
            Engine::Pontoon
        };
        for host in workers.into_iter().chain([&manager]) {
            route_to_played(host, own)?;
            engine.start(host, &options.pontoon.canonicalize()?, &flags)?;
            host.import_busybox()?;
        }
        let init = format!(
            "swarm init --availability pause --advertise-addr {}",
            manager.addr
        );
        wait(30, "swarm init", || Ok(manager.docker_ok(&init).is_ok()))?;
        let network = manager.docker_ok(&format!(
            "network create -d overlay --attachable --subnet {} big",
            endpoint::SUBNET
        ))?;
        Ok(Self {
            token: manager.docker_ok("swarm join-token -q worker")?,
            network,
            manager,
            is_docker: options.docker,
        })
    }

    fn address(&self) -> String {
        format!("{}:2377", self.manager.addr)
    }

    fn add_worker(&self, host: &Host, tunnels: Option<&mut Tunnels>) -> Result<Observer> {
        host.docker_ok(&format!(
            "swarm join --token {} {}",
            self.token,
            self.address()
        ))?;
        if let Some(tunnels) = tunnels {
            tunnels.add_worker()?;
        }
        // Docker attaches no container on a paused node, and may lose the request of one that is not quite there yet.
        wait(120, "the node has the ingress network", || {
            Ok(!self.is_docker || host.docker_ok("network inspect ingress").is_ok())
        })?;
        let observer = Observer::start(host, &self.network)?;
        self.manager
            .docker_ok(&format!("node update --availability pause {}", host.name))?;
        Ok(observer)
    }

    fn create_service(&self, number: u32, replicas: u32) -> Result<()> {
        let spec = json!({
            "Name": format!("service{number}"),
            "TaskTemplate": {"ContainerSpec": {"Image": "busybox:latest"}, "Networks": [{"Target": self.network}]},
            "Mode": {"Replicated": {"Replicas": replicas}},
        });
        api::post(&self.manager.socket(), "/v1.41/services/create", &spec).map(drop)
    }

    fn fill(&self, options: &Options, crowd: &Running) -> Result<()> {
        const CLIENTS: u32 = 32;
        let began = Instant::now();
        let tasks = options.services as usize * options.replicas as usize;
        let running = || crowd.with(|crowd, _| crowd.endpoints.len());
        std::thread::scope(|scope| {
            let client = |first| {
                let mut own = (first..options.services).step_by(CLIENTS as usize);
                scope.spawn(move || {
                    own.try_for_each(|number| self.create_service(number, options.replicas))
                })
            };
            let clients: Vec<_> = (0..CLIENTS).map(client).collect();
            while !clients.iter().all(|client| client.is_finished()) {
                eprint!("{} of {tasks} tasks run\r", running());
                std::thread::sleep(Duration::from_millis(500));
            }
            clients
                .into_iter()
                .try_for_each(|client| client.join().ok().context("a client has panicked")?)
        })?;
        wait(900, "all tasks run", || Ok(running() == tasks))?;
        println!(
            "{} services with {tasks} tasks run after {:.1?}",
            options.services,
            began.elapsed()
        );
        // The manager has yet to store their states, and shares the CPUs with the workers.
        wait(300, "the manager is idle", || {
            Ok(host::idle(&[&self.manager], Duration::from_secs(2))?[0].cpu < 200.0)
        })
    }

    /// Times the requests that the CLI makes for `service create` and `service ps`.
    fn requests(&self, options: &Options) -> Result<()> {
        let (mut create, mut ps) = (Vec::new(), Vec::new());
        let get = |path: &str, filter: &str, value: &str| {
            let path = format!("/v1.41/{path}?filters=%7B%22{filter}%22%3A%5B%22{value}%22%5D%7D");
            api::get(&self.manager.socket(), &path)
        };
        for number in options.services..options.services + 21 {
            let began = Instant::now();
            self.create_service(number, options.replicas)?;
            create.push(began.elapsed());
            std::thread::sleep(Duration::from_millis(200));
            let (name, began) = (format!("service{number}"), Instant::now());
            get("services", "id", &name)?;
            let found = get("services", "name", &name)?;
            get(
                "tasks",
                "service",
                found[0]["ID"].as_str().context("no such service")?,
            )?;
            ps.push(began.elapsed());
        }
        for (command, took) in [("create", create), ("ps", ps)] {
            println!(
                "service {command}: {:.0} ms, at most {:.0}",
                percentile(took.clone(), 50),
                percentile(took, 100)
            );
        }
        Ok(())
    }
}

fn all(crowd: &Running) -> Vec<Endpoint> {
    crowd.with(|crowd, _| crowd.endpoints.values().cloned().collect())
}

/// Replaces a tenth of the endpoints within [`CHURN`], each by one on another node with the same address. Returns how many.
fn churn(crowd: &Running) -> usize {
    let addresses: Vec<Ipv4Addr> = crowd.with(|crowd, _| {
        // Those in the other half are being waited for.
        let of_tasks = crowd
            .endpoints
            .range(..spare_address(0))
            .map(|(address, _)| *address);
        let count = of_tasks.clone().count().div_ceil(10);
        of_tasks.sample(&mut rand::rng(), count)
    });
    let began = Instant::now();
    for (done, address) in (0..).zip(&addresses) {
        std::thread::sleep((CHURN * done / addresses.len() as u32).saturating_sub(began.elapsed()));
        crowd.with(|crowd, now| crowd.replace(now, *address));
    }
    addresses.len()
}

/// Times new endpoints: in a quiet network, and while others are replaced.
fn changes(
    worker: &Observer,
    crowd: &Running,
    spare: &mut impl Iterator<Item = Ipv4Addr>,
) -> Result<()> {
    let cpu_before = host::cpu_time(&worker.host)?;
    let mut add_while = |more: &dyn Fn(usize) -> bool| {
        let mut took = Vec::new();
        while more(took.len()) {
            let (address, began) = (spare.next(), Instant::now());
            let new = crowd.with(|crowd, now| {
                let new = crowd
                    .endpoints
                    .values()
                    .next()?
                    .sibling(crowd.random_node(), address?);
                crowd.add(now, new.clone());
                Some(new)
            });
            took.push(worker.wait_for(&[new.context("no endpoints")?], began)?);
            std::thread::sleep(Duration::from_millis(300));
        }
        anyhow::Ok(format!(
            "{:.0} ms, at most {:.0}",
            percentile(took.clone(), 50),
            percentile(took, 100)
        ))
    };
    println!(
        "a new endpoint is in the kernel and in DNS after {}",
        add_while(&|count| count < 11)?
    );
    let (took, replaced) = std::thread::scope(|scope| {
        let churn = scope.spawn(|| churn(crowd));
        let took = add_while(&|count| count == 0 || !churn.is_finished());
        (took, churn.join().unwrap_or_default())
    });
    let ended = Instant::now();
    println!(
        "the same while {replaced} others are replaced in {CHURN:?}: {}",
        took?
    );
    println!(
        "all is right {:.1?} after the last of them",
        worker.wait_for_all(&all(crowd), ended)?
    );
    println!(
        "these changes took {:.0} ms of the worker's CPU time",
        host::cpu_time(&worker.host)? - cpu_before
    );
    Ok(())
}

/// Asks a worker for its flows once, as a manager does for `pontoon flows`, and measures it again.
fn flows(
    worker: &Observer,
    crowd: &Running,
    spare: &mut impl Iterator<Item = Ipv4Addr>,
    idle: Duration,
) -> Result<()> {
    let cpu_before = host::cpu_time(&worker.host)?;
    let began = Instant::now();
    api::get(&worker.host.socket(), "/pontoon/traffic")?;
    println!(
        "the first `pontoon flows` takes {:.1?}, and {:.0} ms of the worker's CPU time. After it:",
        began.elapsed(),
        host::cpu_time(&worker.host)? - cpu_before
    );
    println!("idle worker: {}", host::idle(&[&worker.host], idle)?[0]);
    changes(worker, crowd, spare)?;
    println!("worker's memory: {}", host::memory(&worker.host)?);
    Ok(())
}

fn partition(lab: &mut Lab, worker: &Observer, crowd: &Running) -> Result<()> {
    lab.loss(&worker.host.name, 100)?;
    let began = Instant::now();
    let replaced = churn(crowd);
    let endpoints = all(crowd);
    std::thread::sleep(PARTITION.saturating_sub(began.elapsed()));
    lab.heal()?;
    let took = worker.wait_for_all(&endpoints, Instant::now())?;
    println!(
        "cut off for {PARTITION:?}, while {replaced} endpoints were replaced: all is right after {took:.1?}"
    );
    Ok(())
}
