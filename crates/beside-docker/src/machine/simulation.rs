//! The machine beside a model of dockerd, from a seed. Jobs take random times and fail, calls are repeated, the service and
//! dockerd crash, and dockerd forgets its data. In the end, both have to agree, and nothing may be left over.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use cnm::model::{Knowledge, Role, SearchOrder};
use engine_types::network::{EndpointSettings, Inspect};
use engine_types::{Error, Result};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, from_value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::{Call, Command, Event, Input, Job, Machine, MeshNews, Outcome, Survey, Ticket};
use crate::container::Container;
use crate::records::{Binding, Endpoint, NAME};

const NETWORKS: [&str; 2] = ["net", "shop"];
/// `always` has a restart policy, `limited` has `pontoon.allow.to`, and `app` is also on the network `local`.
const CONTAINERS: [&str; 4] = ["always", "app", "limited", "plain"];

/// The host's files, addresses and links, which the jobs change.
#[derive(Default)]
struct Host {
    bindings: BTreeMap<String, Binding>,
    records: BTreeMap<String, Endpoint>,
    /// By network and holder.
    held: BTreeMap<(String, String), IpAddr>,
    /// The endpoints' ids, by network and sandbox.
    links: BTreeMap<(String, String), String>,
    sandboxes: BTreeMap<String, (Knowledge, BTreeMap<String, Vec<String>>)>,
    anchors: BTreeSet<String>,
    /// The sandboxes that have a job.
    changing: BTreeSet<String>,
}

#[derive(Default)]
struct Dockerd {
    is_answering: bool,
    networks: BTreeMap<String, Inspect>,
    containers: BTreeMap<String, Container>,
    /// The containers' namespaces.
    sandboxes: BTreeMap<String, String>,
    /// The network and the container of each endpoint.
    endpoints: BTreeMap<String, (String, String)>,
    /// The containers that have a command.
    locked: BTreeSet<String>,
    events: Option<mpsc::UnboundedSender<Event>>,
}

struct World {
    random: StdRng,
    began: Instant,
    has_faults: bool,
    ids: u64,
    machine: Option<Machine>,
    /// Counts the starts of the service.
    run: u64,
    callers: BTreeMap<Ticket, oneshot::Sender<Result<Value>>>,
    mesh: MeshNews,
    host: Host,
    docker: Dockerd,
    /// The number of containers that the machine has started.
    started: usize,
}

#[derive(Clone)]
struct Sim(Rc<RefCell<World>>);

fn container(name: &str) -> Container {
    let mut container = Container {
        id: name.into(),
        name: format!("/{name}"),
        image_labels: Some(BTreeMap::new()),
        ..Container::default()
    };
    container.state.status = "exited".into();
    let networks = &mut container.network_settings.networks;
    if ["app", "own-db"].contains(&name) {
        let local = json!({"NetworkID": "local", "EndpointID": name, "Gateway": "10.9.0.1", "DNSNames": [name, name.trim_start_matches("own-")]});
        networks.insert("local".into(), from_value(local).unwrap());
    }
    if name != "own-db" {
        networks.insert("net".into(), EndpointSettings::default());
    }
    if name == "always" {
        container.host_config.restart_policy.name = "always".into();
    }
    if name == "limited" {
        let labels = &mut container.config.labels;
        labels.insert(policy::TO.into(), "none".into());
    }
    container
}

fn netns(sandbox: &str) -> PathBuf {
    format!("/netns/{sandbox}").into()
}

impl World {
    fn id(&mut self) -> String {
        self.ids += 1;
        format!("id{}", self.ids)
    }

    fn mishap(&mut self, one_in: u32) -> bool {
        self.has_faults && self.random.random_ratio(1, one_in)
    }

    fn emit(&self, event: Event) {
        if let Some(events) = &self.docker.events {
            let _ = events.send(event);
        }
    }

    fn add_mesh_network(&mut self, name: &str) {
        let id = self.id();
        let config = json!({"Subnet": format!("10.{}.0.0/24", self.ids % 250), "Gateway": format!("10.{}.0.1", self.ids % 250)});
        let network =
            json!({"Id": id, "Name": name, "EnableIPv4": true, "IPAM": {"Config": [config]}});
        self.mesh.networks.push(from_value(network).unwrap());
    }

    /// The sandbox of `app` must never lack its own `db`, and that of `limited` must never be open.
    fn check_sandbox(&self, sandbox: &str, known: &Knowledge, order: Option<&SearchOrder>) {
        let is = |name: &str| {
            self.docker
                .sandboxes
                .get(name)
                .is_some_and(|own| own == sandbox)
        };
        assert!(!is("limited") || *known == Knowledge::Refused);
        if let (true, Some([(_, names), ..])) = (is("app"), order.map(Vec::as_slice)) {
            assert!(*known == Knowledge::Refused || names.contains_key("db"));
        }
    }

    fn disconnect(&mut self, mut endpoint: Endpoint, is_kept: bool) {
        let host = &mut self.host;
        if let Some(sandbox) = endpoint.sandbox() {
            let key = (endpoint.binding.network.clone(), sandbox.clone());
            host.held.remove(&key);
            if let Some(id) = host.links.remove(&key) {
                let mut running = self
                    .docker
                    .containers
                    .values()
                    .flat_map(Container::endpoints);
                assert!(
                    running.all(|own| own.endpoint_id != id),
                    "a container has lost {id}"
                );
            }
            if host.links.keys().all(|(_, other)| *other != sandbox) {
                host.sandboxes.remove(&sandbox);
            }
        }
        endpoint.netns = None;
        host.records.remove(&endpoint.id);
        if is_kept {
            host.records.insert(endpoint.id.clone(), endpoint);
        }
    }

    /// Carries out a job that needs no call of Docker's.
    fn apply(&mut self, job: Job) -> Result<Outcome> {
        let fails = self.mishap(25).then(|| Error::system("no space left"));
        let host = &mut self.host;
        match (job, fails) {
            (Job::RemoveBinding(id), _) => drop(host.bindings.remove(&id)),
            (Job::Release { network, holder }, _) => drop(host.held.remove(&(network, holder))),
            (Job::Disconnect { endpoint, is_kept }, _) => self.disconnect(*endpoint, is_kept),
            (Job::Connect(connect), fails) => {
                let endpoint = connect.endpoint;
                let (network, sandbox) = (
                    endpoint.binding.network.clone(),
                    endpoint.sandbox().unwrap(),
                );
                for holder in connect.holders {
                    host.held.remove(&(network.clone(), holder));
                }
                let is_taken = host
                    .held
                    .values()
                    .any(|held| *held == endpoint.addresses[0]);
                if let Some(error) = fails.or(is_taken.then(|| Error::system("address in use"))) {
                    self.disconnect(endpoint, true);
                    return Err(error);
                }
                let key = (network, sandbox.clone());
                assert_eq!(
                    connect.sandbox.is_none(),
                    host.sandboxes.contains_key(&sandbox)
                );
                assert_eq!(host.links.insert(key.clone(), endpoint.id.clone()), None);
                host.held.insert(key, endpoint.addresses[0]);
                host.records.insert(endpoint.id.clone(), endpoint);
                if let Some(Role::Borrowed {
                    known,
                    search_order,
                    ..
                }) = connect.sandbox.map(|spec| spec.role)
                {
                    self.check_sandbox(&sandbox, &known, Some(&search_order));
                    self.host
                        .sandboxes
                        .insert(sandbox, (known, BTreeMap::new()));
                }
                return Ok(Outcome::Joined(json!({})));
            }
            (_, Some(error)) => return Err(error),
            (Job::SaveBinding(binding), _) => {
                drop(host.bindings.insert(binding.id.clone(), binding))
            }
            (Job::SaveEndpoint(endpoint), _) => {
                drop(host.records.insert(endpoint.id.clone(), *endpoint))
            }
            (Job::SetAnchors(networks), _) => host.anchors = networks,
            (
                Job::Allocate {
                    network, holder, ..
                },
                _,
            ) => {
                let mut all = (2..=250).map(|last| IpAddr::from([10, 0, 0, last]));
                let free = all
                    .find(|ip| host.held.values().all(|held| held != ip))
                    .unwrap();
                host.held.insert((network, holder), free);
                return Ok(Outcome::Addresses(vec![free.into()]));
            }
            (Job::Describe(sandbox, new), _) => {
                self.check_sandbox(&sandbox, &new.known, new.search_order.as_ref());
                *self.host.sandboxes.get_mut(&sandbox).unwrap() = (new.known, new.names);
            }
            (Job::ReadFiles, _) => {
                return Ok(Outcome::Containers(
                    self.docker.containers.values().cloned().collect(),
                ));
            }
            (Job::Identify { endpoint, .. }, _) => {
                let owner = self.docker.endpoints.get(&endpoint.id);
                let owner = owner.filter(|_| self.docker.is_answering);
                let found = owner.map(|(_, name)| self.docker.containers[name].clone());
                return Ok(Outcome::Containers(Vec::from_iter(found)));
            }
            _ if !self.docker.is_answering => return Err(Error::unavailable("no answer")),
            (Job::Inspect(id), _) => {
                let found = self.docker.containers.get(&id).cloned();
                return Ok(Outcome::Containers(Vec::from_iter(found)));
            }
            (
                Job::GiveBack {
                    container, network, ..
                },
                _,
            ) => {
                let own = self
                    .docker
                    .networks
                    .values()
                    .find(|own| own.name == network);
                let network_id = own
                    .ok_or_else(|| Error::not_found("no such network"))?
                    .id
                    .clone();
                let networks = &mut self
                    .docker
                    .containers
                    .get_mut(&container)
                    .unwrap()
                    .network_settings
                    .networks;
                if networks
                    .get(&network)
                    .is_none_or(|own| own.endpoint_id.is_empty())
                {
                    networks.insert(
                        network,
                        EndpointSettings {
                            network_id,
                            ..EndpointSettings::default()
                        },
                    );
                }
            }
            (Job::Survey { .. }, _) => {
                return Ok(Outcome::Survey(Survey {
                    networks: self.docker.networks.values().cloned().collect(),
                    endpoints: self.docker.endpoints.keys().cloned().collect(),
                    containers: self.docker.containers.keys().cloned().collect(),
                    pools: vec!["10.0.0.0/8".parse().unwrap()],
                }));
            }
            _ => return Err(Error::not_found("the mesh has no such network")),
        }
        Ok(Outcome::Done)
    }
}

impl Sim {
    fn with<T>(&self, work: impl FnOnce(&mut World) -> T) -> T {
        work(&mut self.0.borrow_mut())
    }

    /// Now and then, a step takes longer than Docker may have to wait.
    async fn pause(&self) {
        let millis = self.with(|world| {
            let limit = if world.mishap(150) { 40_000 } else { 50 };
            world.random.random_range(1..limit)
        });
        sleep(Duration::from_millis(millis)).await;
    }

    fn change(&self, change: impl FnOnce(&mut Machine, std::time::Instant)) {
        let world = &mut *self.0.borrow_mut();
        let (Some(machine), now) = (&mut world.machine, Instant::now().into_std()) else {
            return;
        };
        let was_answering = machine.is_docker_answering();
        machine.handle_input(now, Input::Mesh(world.mesh.clone()));
        change(machine, now);
        while let Some(command) = machine.poll_command() {
            match command {
                Command::Answer(call, answer) => {
                    drop(world.callers.remove(&call).unwrap().send(answer))
                }
                Command::Run(ticket, job) => {
                    let asks_docker =
                        matches!(job, Job::Survey { .. } | Job::Inspect(_) | Job::Start(_));
                    assert!(!asks_docker || was_answering || machine.is_docker_answering());
                    let sandbox = match &job {
                        Job::Connect(connect) => connect.endpoint.sandbox(),
                        Job::Disconnect { endpoint, .. } => endpoint.sandbox(),
                        Job::Describe(sandbox, _) => Some(sandbox.clone()),
                        _ => None,
                    };
                    assert!(
                        sandbox
                            .iter()
                            .all(|id| world.host.changing.insert(id.clone()))
                    );
                    spawn_local(self.clone().job(world.run, ticket, job, sandbox));
                }
            }
        }
    }

    fn feed(&self, input: Input) {
        self.change(|machine, now| machine.handle_input(now, input));
    }

    async fn job(self, run: u64, ticket: Ticket, job: Job, sandbox: Option<String>) {
        let has_crashed = || self.with(|world| world.run != run);
        self.pause().await;
        if let Job::Inspect(id) = &job {
            while self.with(|world| world.docker.locked.contains(id)) {
                self.pause().await;
            }
        }
        if has_crashed() {
            return;
        }
        let outcome = match job {
            Job::CreateNetwork(request) => {
                self.create_network(request).await.map(|()| Outcome::Done)
            }
            Job::RemoveNetwork(id) => self.remove_network(&id).await.map(|()| Outcome::Done),
            Job::Start(name) => {
                assert_eq!(name, "always");
                self.with(|world| world.started += 1);
                self.command(&name, Self::start).await;
                Ok(Outcome::Done)
            }
            job => self.with(|world| world.apply(job)),
        };
        self.pause().await;
        if !has_crashed() {
            self.with(|world| sandbox.map(|id| world.host.changing.remove(&id)));
            self.feed(Input::Done(ticket, outcome));
        }
    }

    fn send(&self, call: Call) -> oneshot::Receiver<Result<Value>> {
        let (caller, answer) = oneshot::channel();
        let ticket = self.with(|world| {
            let ticket = world.machine.as_mut()?.new_ticket();
            world.callers.insert(ticket, caller);
            Some(ticket)
        });
        if let Some(ticket) = ticket {
            self.feed(Input::Call(ticket, call));
        }
        answer
    }

    /// A call may come twice. While the service is away, it is lost.
    async fn call(&self, call: impl Fn() -> Call) -> Result<Value> {
        self.pause().await;
        if self.with(|world| world.mishap(8)) {
            self.send(call());
            self.pause().await;
        }
        let answer = timeout(Duration::from_secs(32), self.send(call())).await;
        let absent = || Err(Error::unavailable(format!("{NAME} is not running")));
        answer
            .expect("Docker has got no answer")
            .unwrap_or_else(|_| absent())
    }

    async fn create_network(&self, mut network: Value) -> Result<()> {
        let id = self.with(World::id);
        network["Id"] = json!(id);
        if network["Options"].is_object() {
            let request = json!({"NetworkID": id, "Options": {"com.docker.network.generic": network["Options"]}});
            self.call(|| Call::CreateNetwork(from_value(request.clone()).unwrap()))
                .await?;
            self.with(|world| {
                world
                    .docker
                    .networks
                    .insert(id, from_value(network).unwrap());
                world.emit(Event::NetworksChanged);
            });
            return Ok(());
        }
        let options = json!({"Options": network["IPAM"]["Options"]});
        let pool = self
            .call(|| Call::RequestPool(from_value(options.clone()).unwrap()))
            .await?;
        let data = json!({"AddressSpace": NAME, "Pool": pool["Pool"], "Gateway": pool["Data"]["com.docker.network.gateway"]});
        let request = json!({"NetworkID": id, "IPv4Data": [data]});
        self.call(|| Call::CreateNetwork(from_value(request.clone()).unwrap()))
            .await?;
        self.pause().await;
        let network: Inspect = from_value(network).unwrap();
        self.with(|world| {
            let networks = &mut world.docker.networks;
            if networks.values().all(|other| other.name != network.name) {
                networks.insert(id, network);
                world.emit(Event::NetworksChanged);
                return Ok(());
            }
            Err(Error::conflict("the name is in use"))
        })
    }

    async fn remove_network(&self, id: &str) -> Result<()> {
        self.with(|world| {
            if !world.docker.locked.is_empty()
                || world.docker.endpoints.values().any(|(on, _)| on == id)
            {
                return Err(Error::conflict("it has active endpoints"));
            }
            world.docker.networks.remove(id);
            Ok(())
        })?;
        let _ = self.call(|| Call::DeleteNetwork(id.into())).await;
        self.with(|world| world.emit(Event::NetworksChanged));
        Ok(())
    }

    /// Docker runs one command of a container at a time.
    async fn command(&self, name: &str, command: impl AsyncFn(&Self, &str)) {
        while !self.with(|world| world.docker.locked.insert(name.into())) {
            self.pause().await;
        }
        command(self, name).await;
        self.with(|world| world.docker.locked.remove(name));
    }

    async fn start(&self, name: &str) {
        if self.with(|world| world.docker.sandboxes.contains_key(name)) {
            return;
        }
        self.with(|world| {
            let sandbox = world.id();
            world.docker.sandboxes.insert(name.into(), sandbox);
        });
        let joined = self.connect(name, "net").await;
        if joined.is_err() {
            self.stop(name).await;
        }
        self.with(|world| {
            let state = &mut world.docker.containers.get_mut(name).unwrap().state;
            state.status = if joined.is_ok() { "running" } else { "exited" }.into();
            state.error = joined.err().map_or_default(|error| error.message);
        });
    }

    async fn connect(&self, name: &str, network: &str) -> Result<()> {
        let found = self.with(|world| {
            let own = world
                .docker
                .networks
                .values()
                .find(|own| own.name == network)?
                .clone();
            let mut endpoints = world.docker.endpoints.values();
            let is_free = endpoints.all(|(on, owner)| (on, owner.as_str()) != (&own.id, name));
            let sandbox = world
                .docker
                .sandboxes
                .get(name)
                .filter(|_| is_free)?
                .clone();
            Some((own, sandbox, world.id()))
        });
        let (own, sandbox, id) = found.ok_or_else(|| Error::invalid("it cannot connect"))?;
        let pool = json!({"PoolID": format!("{} 10.0.0.0/24", own.ipam.options.unwrap()["mesh"])});
        let address = self
            .call(|| Call::RequestAddress(from_value(pool.clone()).unwrap()))
            .await?;
        let request = json!({"NetworkID": own.id, "EndpointID": id, "Interface": address, "SandboxKey": netns(&sandbox)});
        self.call(|| Call::CreateEndpoint(from_value(request.clone()).unwrap()))
            .await?;
        self.with(|world| {
            world
                .docker
                .endpoints
                .insert(id.clone(), (own.id.clone(), name.into()))
        });
        if let Err(error) = self
            .call(|| Call::Join(from_value(request.clone()).unwrap()))
            .await
        {
            self.with(|world| world.docker.endpoints.remove(&id));
            let _ = self.call(|| Call::DeleteEndpoint(id.clone())).await;
            return Err(error);
        }
        let endpoint = json!({"NetworkID": own.id, "EndpointID": id, "IPAddress": "10.0.0.2", "IPPrefixLen": 24, "DNSNames": [name]});
        self.with(|world| {
            let networks = &mut world
                .docker
                .containers
                .get_mut(name)
                .unwrap()
                .network_settings
                .networks;
            networks.insert(network.into(), from_value(endpoint).unwrap());
            world.emit(Event::Changed(name.into()));
        });
        Ok(())
    }

    async fn disconnect(&self, name: &str, network: &str, is_lost: bool) {
        let left = self.with(|world| {
            let networks = &mut world
                .docker
                .containers
                .get_mut(name)?
                .network_settings
                .networks;
            let own = networks.get_mut(network)?;
            let id = std::mem::take(&mut own.endpoint_id);
            Some((world.docker.endpoints.remove(&id)?.0, id))
        });
        let Some((network, id)) = left else { return };
        if !is_lost {
            let _ = self.call(|| Call::DeleteEndpoint(id.clone())).await;
        }
        let container = name.into();
        self.with(|world| world.emit(Event::Disconnected { container, network }));
    }

    async fn stop(&self, name: &str) {
        for network in NETWORKS {
            let is_lost = self.with(|world| world.mishap(4));
            self.disconnect(name, network, is_lost).await;
        }
        self.with(|world| {
            world.docker.sandboxes.remove(name);
            let state = &mut world.docker.containers.get_mut(name).unwrap().state;
            *state = container(name).state;
        });
    }

    /// Ends Docker's events, and begins them again if both programs run.
    fn subscribe(&self) {
        let (events, mut received) = mpsc::unbounded_channel();
        let (run, is_answering) = self.with(|world| {
            world.docker.events = world.docker.is_answering.then_some(events);
            (world.run, world.docker.is_answering)
        });
        self.feed(Input::DockerAnswers(is_answering));
        let sim = self.clone();
        spawn_local(async move {
            while let Some(event) = received.recv().await {
                sim.pause().await;
                if sim.with(|world| world.run == run) {
                    sim.feed(Input::Event(event));
                }
            }
        });
    }

    fn crash_service(&self) {
        self.with(|world| {
            world.run += 1;
            world.machine = None;
            world.callers.clear();
            world.host.changing.clear();
        });
    }

    fn start_service(&self) {
        let is_new = self.with(|world| {
            if world.machine.is_some() {
                return false;
            }
            let host = &mut world.host;
            let runs = |sandbox: &String| world.docker.sandboxes.values().any(|own| own == sandbox);
            host.sandboxes.retain(|sandbox, _| runs(sandbox));
            host.links.retain(|(_, sandbox), _| runs(sandbox));
            host.held.retain(|key, _| host.links.contains_key(key));
            let known = host
                .sandboxes
                .iter()
                .map(|(id, (known, _))| (id.clone(), known.clone()));
            let start = (
                Instant::now().into_std(),
                UNIX_EPOCH + Duration::from_secs(1 << 30) + world.began.elapsed(),
            );
            let (bindings, records) = (
                host.bindings.values().cloned(),
                host.records.values().cloned(),
            );
            world.machine = Some(Machine::new(
                start,
                bindings.collect(),
                records.collect(),
                known.collect(),
            ));
            true
        });
        if is_new {
            self.subscribe();
        }
    }

    async fn keep_time(self) {
        loop {
            sleep(Duration::from_secs(1)).await;
            let alive = self
                .with(|world| Vec::from_iter(world.docker.sandboxes.values().map(|id| netns(id))));
            self.change(|machine, now| {
                let all = machine.endpoints().filter_map(|one| one.netns.clone());
                let gone = all.filter(|netns| !alive.contains(netns)).collect();
                machine.handle_input(now, Input::Ended(gone));
                machine.handle_timeout(now);
            });
        }
    }

    /// dockerd is killed with its containers, and starts some of them before it answers.
    async fn restart_dockerd(&self, forgets: bool) {
        while self.with(|world| !world.docker.locked.is_empty()) {
            self.pause().await;
        }
        self.with(|world| {
            let docker = &mut world.docker;
            docker.is_answering = false;
            docker.sandboxes.clear();
            docker.endpoints.clear();
            docker
                .containers
                .extend(CONTAINERS.map(|name| (name.into(), container(name))));
            if forgets {
                docker.networks.clear();
            }
        });
        self.subscribe();
        for name in CONTAINERS {
            self.command(name, Self::start).await;
        }
        self.with(|world| world.docker.is_answering = true);
        self.subscribe();
    }

    async fn step(&self) {
        let (kind, name, network) = self.with(|world| {
            let random = &mut world.random;
            (
                random.random_range(0..24),
                CONTAINERS[random.random_range(0..4)],
                NETWORKS[random.random_range(0..2)],
            )
        });
        let sim = self.clone();
        match kind {
            0..6 => drop(spawn_local(
                async move { sim.command(name, Self::start).await },
            )),
            6..9 => drop(spawn_local(
                async move { sim.command(name, Self::stop).await },
            )),
            9..12 => drop(spawn_local(async move {
                sim.command(name, async |sim, name| {
                    drop(sim.connect(name, "shop").await)
                })
                .await;
            })),
            12..14 => drop(spawn_local(async move {
                sim.command(name, async |sim, name| {
                    sim.disconnect(name, "shop", false).await
                })
                .await;
            })),
            14..16 => self.crash_service(),
            16..20 => self.start_service(),
            20 => {
                self.restart_dockerd(network == "net" && name == "app")
                    .await
            }
            21 => {
                let id = self.with(|world| {
                    Some(
                        world
                            .docker
                            .networks
                            .values()
                            .find(|own| own.name == network)?
                            .id
                            .clone(),
                    )
                });
                spawn_local(async move { sim.remove_network(&id?).await.ok() });
            }
            22 => self.with(|world| {
                let old = world.mesh.networks.remove(1);
                world.mesh.removed.insert(old.id);
                world.add_mesh_network("shop");
            }),
            23 if name == "app" => {
                self.with(|world| world.mesh.is_member = false);
                sleep(Duration::from_secs(5)).await;
                self.with(|world| world.mesh.is_member = true);
            }
            _ => sleep(Duration::from_secs(70)).await,
        }
        self.pause().await;
    }

    fn check_agreement(&self) {
        let world = &*self.0.borrow();
        let (host, docker, machine) = (&world.host, &world.docker, world.machine.as_ref().unwrap());
        let endpoints = BTreeSet::from_iter(docker.endpoints.keys());
        assert_eq!(BTreeSet::from_iter(host.links.values()), endpoints);
        assert_eq!(BTreeSet::from_iter(host.records.keys()), endpoints);
        assert!(host.held.keys().eq(host.links.keys()), "{:?}", host.held);
        let (reserving, bound): (Vec<_>, Vec<_>) = docker
            .networks
            .values()
            .partition(|own| own.options.is_some());
        for own in bound {
            // Without a record, the driver leaves a removed network to the user.
            let is_removed = world
                .mesh
                .removed
                .contains(&own.ipam.options.as_ref().unwrap()["mesh"]);
            assert!(is_removed || machine.networks.bindings.contains_key(&own.id));
        }
        assert!(
            machine
                .bindings()
                .all(|own| docker.networks.contains_key(&own.id))
        );
        let reserved = reserving
            .iter()
            .flat_map(|own| own.options.iter().flat_map(BTreeMap::values));
        let live = world.mesh.networks.iter().map(|network| &network.id);
        assert_eq!(BTreeSet::from_iter(reserved), live.collect());
        assert!(
            host.bindings
                .keys()
                .all(|id| docker.networks.contains_key(id))
        );
        assert!(machine.is_idle() && machine.jobs.is_empty() && machine.reservations.is_empty());
        assert!(machine.sandboxes.keys().eq(host.sandboxes.keys()));
        for network in &world.mesh.networks {
            // A network that the mesh has removed may still have that name.
            let is_named =
                |problem: &String| problem.contains(&format!("network {}:", network.name));
            assert!(host.anchors.contains(&network.id) || machine.problems().iter().any(is_named));
        }
        for (name, sandbox) in &docker.sandboxes {
            let (known, names) = &host.sandboxes[sandbox];
            assert_eq!(matches!(known, Knowledge::All { .. }), name != "limited");
            assert!(name == "limited" || names[&world.mesh.networks[0].id] == [name.clone()]);
        }
        let error = &docker.containers["always"].state.error;
        assert!(!error.contains(NAME), "{error}");
    }
}

/// Returns how many ids were drawn, and how many containers the machine has started.
async fn play(seed: u64) -> (u64, usize) {
    let mut world = World {
        random: StdRng::seed_from_u64(seed),
        began: Instant::now(),
        has_faults: true,
        ids: 0,
        machine: None,
        run: 0,
        callers: BTreeMap::new(),
        mesh: MeshNews::default(),
        host: Host::default(),
        docker: Dockerd::default(),
        started: 0,
    };
    world.mesh.is_member = true;
    world.docker.is_answering = true;
    for name in NETWORKS {
        world.add_mesh_network(name);
    }
    let names = CONTAINERS.into_iter().chain(["own-db"]);
    world.docker.containers = names.map(|name| (name.into(), container(name))).collect();
    let sim = Sim(Rc::new(world.into()));
    spawn_local(sim.clone().keep_time());
    sim.start_service();
    for _ in 0..80 {
        sim.step().await;
    }
    sim.with(|world| world.has_faults = false);
    sim.start_service();
    sleep(Duration::from_secs(600)).await;
    sim.check_agreement();
    sim.with(|world| (world.ids, world.started))
}

fn simulate(seed: u64) -> (u64, usize) {
    println!("SEED={seed}");
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    // A task that panics ends alone, so the hook has to note it.
    thread_local!(static HAS_PANICKED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let former = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            former(panic);
        }));
    });
    let result = LocalSet::new().block_on(&runtime, play(seed));
    assert!(!HAS_PANICKED.get(), "repeat it with SEED={seed}");
    result
}

#[test]
fn the_driver_and_dockerd_agree_after_any_history() {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    if let Some(seed) = number("SEED") {
        simulate(seed);
        return;
    }
    let seeds = 0..number("SEEDS").unwrap_or(150);
    let started: usize = seeds.map(|seed| simulate(seed).1).sum();
    assert!(started > 0, "no history has kept a container from starting");
}

#[test]
fn a_seed_repeats_its_history() {
    assert_eq!(simulate(7), simulate(7));
}
