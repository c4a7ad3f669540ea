//! Hosts made of network namespaces. The first is the test's own thread. They end with the test.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cnm::model::SandboxSpec;
use cnm::resolvers::{Names, Resolvers, Served};
use cnm::{Config, ConnectRequest, Controller};
use engine_types::PortMap;
use engine_types::container::PortBinding;
use engine_types::network::{CreateOptions, IPAM, IPAMConfig};
use netstate::NetState;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::thread::UnshareFlags;

/// Runs the test on this thread after moving it into fresh namespaces.
pub fn isolated(test: impl AsyncFnOnce()) {
    // SAFETY: no file descriptor table is unshared.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS) }.unwrap();
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change("/", private).unwrap();
    lab::hide_named_namespaces().unwrap();
    mount("tmpfs", "/mnt", "tmpfs", MountFlags::empty(), None).unwrap();
    run("ip link set lo up");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(test());
}

/// A host with its network controller.
pub struct Node {
    pub netstate: NetState,
    pub controller: Controller,
    dir: PathBuf,
}

impl Node {
    /// The host that the test runs on.
    pub async fn local() -> Self {
        let dir = PathBuf::from("/mnt/local");
        Self::with(start_netstate(&dir).await, dir).await
    }

    /// Another host. `commands` connect it to the first one; `TID` in them stands for a thread there. Enter it with
    /// `nsenter --net=/mnt/<name>.net`.
    pub async fn remote(name: &str, commands: &str) -> Self {
        let dir = PathBuf::from(format!("/mnt/{name}"));
        let (send, receive) = mpsc::channel();
        let (done, connected) = mpsc::channel::<()>();
        let (at, bind) = (dir.clone(), format!("/mnt/{name}.net"));
        let thread = std::thread::spawn(move || {
            // SAFETY: no file descriptor table is unshared.
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.unwrap();
            std::fs::write(&bind, "").unwrap();
            run(&format!(
                "mount --bind /proc/self/ns/net {bind}; ip link set lo up"
            ));
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let netstate = runtime.unwrap().block_on(start_netstate(&at));
            send.send((netstate, rustix::thread::gettid())).unwrap();
            // `commands` name the namespace by this thread, so it has to live until they are done.
            connected.recv().unwrap();
        });
        let (netstate, tid) = receive.recv().unwrap();
        run(&commands.replace("TID", &tid.as_raw_nonzero().to_string()));
        done.send(()).unwrap();
        thread.join().unwrap();
        Self::with(netstate, dir).await
    }

    async fn with(netstate: NetState, dir: PathBuf) -> Self {
        let controller = start_controller(&netstate, &dir).await;
        Self {
            netstate,
            controller,
            dir,
        }
    }

    /// Ends the controller without notice and starts it again. `alive`: the containers that still run.
    pub async fn restart(self, alive: &[String]) -> Self {
        let Self {
            netstate,
            controller,
            dir,
        } = self;
        drop((controller, netstate));
        // The store stays locked until the last task of the old controller has ended.
        for name in ["networks.redb", "live.redb"] {
            let path = dir.join("network").join(name);
            let is_free = || std::fs::File::open(&path).unwrap().try_lock().is_ok();
            wait_until("the store is unlocked", is_free).await;
        }
        // Its resolvers and its netstate end in the background.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let node = Self::with(start_netstate(&dir).await, dir).await;
        node.controller.restore(alive).await.unwrap();
        node
    }

    /// Connects a container that publishes `ports` (`8080:80/tcp`), and returns its id.
    pub async fn run(&self, name: &str, networks: &[ConnectRequest], ports: &[&str]) -> String {
        let spec = self.spec(name, ports);
        let id = spec.container_id.clone();
        self.controller.sandbox_create(spec).await.unwrap();
        for network in networks {
            self.controller.connect(&id, network.clone()).await.unwrap();
        }
        self.controller.activate(&id).await.unwrap();
        id
    }

    pub fn spec(&self, name: &str, ports: &[&str]) -> SandboxSpec {
        let mut published = PortMap::default();
        for port in ports {
            let (host, container) = port.rsplit_once(':').unwrap();
            let (ip, host_port) = host.rsplit_once(':').unwrap_or(("", host));
            let mut bindings = published.get(container).flatten().unwrap_or_default();
            bindings.push(PortBinding {
                host_ip: ip.into(),
                host_port: host_port.into(),
            });
            published.insert(container, Some(bindings));
        }
        SandboxSpec {
            container_id: format!("{name:0<64}"),
            container_name: format!("/{name}"),
            hostname: name.into(),
            dir: self.dir.join("containers").join(name),
            ports: cnm::ports::published(&published).unwrap(),
            ..SandboxSpec::default()
        }
    }

    pub fn ip(&self, container: &str, network: &str) -> String {
        self.controller.endpoints(container)[network]
            .ip_address
            .to_string()
    }

    /// Returns a command line that runs `command` inside a container.
    pub fn inside(&self, container: &str, command: &str) -> String {
        let sandbox = self.controller.sandbox(container).unwrap();
        format!(
            "nsenter --net={} {command}",
            sandbox.netns.unwrap().display()
        )
    }

    pub fn pings(&self, container: &str, target: &str) -> bool {
        let command = self.inside(container, &format!("busybox ping -c 1 -W 1 {target}"));
        try_run(&command).0
    }
}

async fn start_netstate(dir: &Path) -> NetState {
    let config = netstate::Config {
        netns_dir: dir.join("netns"),
        mark: "pontoon".into(),
        cgroup: None,
    };
    NetState::start(config).await.unwrap()
}

/// Runs the resolvers in the test's process.
#[derive(Default)]
struct OwnResolvers(Mutex<resolver_process::Running>);

impl std::fmt::Debug for OwnResolvers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OwnResolvers")
    }
}

#[async_trait::async_trait]
impl Resolvers for OwnResolvers {
    async fn serve(&self, names: Names) -> engine_types::Result<Served> {
        Ok(self
            .0
            .lock()
            .unwrap()
            .set(resolver_process::Parts::new(&names, None)))
    }
}

async fn start_controller(netstate: &NetState, dir: &Path) -> Controller {
    let config = Config {
        dir: dir.join("network"),
        resolvers: Some(Arc::new(OwnResolvers::default())),
        ..Config::default()
    };
    let (events, _) = tokio::sync::mpsc::unbounded_channel();
    Controller::start(config, netstate.clone(), drivers::all(), None, events)
        .await
        .unwrap()
}

pub fn to(network: &str) -> ConnectRequest {
    ConnectRequest {
        network: network.into(),
        ..ConnectRequest::default()
    }
}

pub fn with_subnet(subnet: &str) -> CreateOptions {
    let config = IPAMConfig {
        subnet: subnet.into(),
        ..IPAMConfig::default()
    };
    CreateOptions {
        ipam: Some(IPAM {
            config: Some(vec![config]),
            ..IPAM::default()
        }),
        ..CreateOptions::default()
    }
}

/// Runs a command in this thread's namespaces and returns its output. Panics if it fails.
pub fn run(command: &str) -> String {
    let (ok, out) = try_run(command);
    assert!(ok, "{command}: {out}");
    out
}

pub fn try_run(command: &str) -> (bool, String) {
    let command = format!("timeout 60 sh -c '{command}'");
    let out = Command::new("sh").args(["-c", &command]).output().unwrap();
    let text = [out.stdout, out.stderr].concat();
    (out.status.success(), String::from_utf8_lossy_owned(text))
}

/// A process that is killed at the end of the test.
pub struct Background(Child);

impl Background {
    pub fn start(command: &str) -> Self {
        let mut words = command.split(' ');
        let mut child = Command::new(words.next().unwrap());
        let child = child
            .args(words)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Self(child.spawn().unwrap())
    }
    /// Waits for the process to end and returns its output.
    pub fn finish(mut self) -> String {
        let mut text = String::new();
        if let Some(mut out) = self.0.stdout.take() {
            std::io::Read::read_to_string(&mut out, &mut text).unwrap();
        }
        self.0.wait().unwrap();
        text
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits for a condition that is due within five seconds.
pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(
            start.elapsed() < lab::time_limit(Duration::from_secs(5)),
            "timed out: {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Lists the host's links, addresses, nftables tables and namespaces, to compare before and after.
pub fn host_state() -> String {
    run(
        "ip -o link | cut -d: -f2; ip -4 -o addr | cut -c1-60; nft list tables; ls /mnt/local/netns",
    )
}
