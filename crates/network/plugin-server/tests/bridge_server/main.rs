//! Both sides of the protocol: our client calls our bridge driver, which configures the kernel in a new network namespace.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../drivers/tests/common/mod.rs"]
#[allow(dead_code, reason = "each test binary uses a part")]
mod common;
mod migration;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cnm::model::{Endpoint, Network, Pool, Publish, SandboxSpec};
use cnm::plugin::{NetworkPlugin, Plugins as _};
use common::{isolated, run, try_run, wait_until};
use netstate::{Mac, NetState};
use plugin_client::Plugins;
use plugin_server::{self as server, Config, MARK, serve};
use tokio::net::UnixListener;
use tokio::sync::oneshot;

const GRACE: Duration = Duration::from_secs(3);

struct RunningServer {
    stop: oneshot::Sender<()>,
    done: tokio::task::JoinHandle<std::io::Result<()>>,
}

impl RunningServer {
    async fn start() -> Self {
        Self::try_start().await.unwrap()
    }

    async fn try_start() -> engine_types::Result<Self> {
        let kernel = NetState::start(netstate::Config {
            netns_dir: "/mnt/run/netns".into(),
            mark: MARK.into(),
            cgroup: None,
        });
        let config = Config {
            grace: GRACE,
            ..Config::new("/mnt/data".into(), "/mnt/run".into())
        };
        let server = server::Server::start(config, kernel.await.unwrap()).await?;
        let _ = std::fs::remove_file("/mnt/ours.sock");
        let listener = UnixListener::bind("/mnt/ours.sock").unwrap();
        let (stop, stopped) = oneshot::channel();
        let done = tokio::spawn(serve(listener, server, async { drop(stopped.await) }));
        Ok(Self { stop, done })
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.done.await.unwrap().unwrap();
        for name in ["networks.redb", "live.redb"] {
            let path = Path::new("/mnt/data/controller").join(name);
            let is_free = || std::fs::File::open(&path).unwrap().try_lock().is_ok();
            wait_until("the store is unlocked", is_free).await;
        }
        // Its netstate ends in the background.
        tokio::time::sleep(Duration::from_millis(400)).await;
    }

    async fn restart(self) -> Self {
        self.stop().await;
        Self::start().await
    }
}

async fn client() -> Arc<dyn NetworkPlugin> {
    let plugins = Plugins::new(vec![PathBuf::from("/mnt")]);
    plugins.network("ours").await.unwrap()
}

fn network(id: char) -> Network {
    Network {
        id: id.to_string().repeat(64),
        enable_ipv4: true,
        pools: vec![Pool {
            subnet: "10.44.0.0/24".parse().unwrap(),
            range: None,
            gateway: Some([10, 44, 0, 1].into()),
            aux: Default::default(),
            vni: None,
            id: None,
        }],
        ..Network::default()
    }
}

fn endpoint(id: char, last: u8) -> Endpoint {
    Endpoint {
        id: id.to_string().repeat(64),
        network: network('a').id,
        ifname: String::new(),
        mac: Mac([0; 6]),
        ipv4: Some(format!("10.44.0.{last}/24").parse().unwrap()),
        ipv6: None,
        settings: Default::default(),
        service: None,
        names: Vec::new(),
        is_gateway: false,
        has_conntrack_zones: false,
        is_down: false,
        attached: false,
        joined: None,
    }
}

fn publishes(port: u16) -> SandboxSpec {
    SandboxSpec {
        ports: vec![Publish {
            protocol: "tcp".into(),
            target: 80,
            count: 1,
            host_ip: String::new(),
            host: Some((port, port)),
        }],
        ..SandboxSpec::default()
    }
}

fn is_there(link: &str) -> bool {
    try_run(&format!("ip link show {link}")).0
}

/// Moves a link into the container `/mnt/c`, as an engine does.
fn take_link(link: &str) {
    run("touch /mnt/c && unshare --net=/mnt/c true");
    run(&format!("ip link set {link} netns /mnt/c"));
    for command in [
        format!("link set {link} name eth0 up"),
        "addr add 10.44.0.2/24 dev eth0".into(),
        "route add default via 10.44.0.1".into(),
    ] {
        run(&format!("nsenter --net=/mnt/c ip {command}"));
    }
}

#[lab::test(full)]
fn unused_endpoints_are_removed_after_a_restart_and_used_ones_stay() {
    isolated(async || {
        let server = RunningServer::start().await;
        let plugin = client().await;
        plugin.create_network(&network('a')).await.unwrap();
        let (taken, abandoned) = (endpoint('b', 2), endpoint('c', 3));
        let spec = publishes(8080);
        let given = plugin.create_endpoint(&taken, &spec).await.unwrap();
        assert_eq!(given.mac.unwrap().to_string(), "02:42:0a:2c:00:02");
        plugin.create_endpoint(&abandoned, &spec).await.unwrap();
        let answer = plugin.join(&taken, Path::new("/x"), &spec).await.unwrap();
        assert_eq!(answer.prefix, "eth");
        assert_eq!(
            answer.joined.gateways,
            [std::net::IpAddr::from([10, 44, 0, 1])]
        );
        take_link(&answer.joined.link.unwrap());
        run("ping -c1 -W1 10.44.0.2");
        let ports = plugin.program(&taken, &spec).await.unwrap();
        assert_eq!(ports[0].host_port, Some(8080));
        assert!(run("nft list table ip plugin-pontoon").contains("10.44.0.2 . 80"));

        let server = server.restart().await;
        let plugin = client().await;
        assert!(
            is_there("vethbbbbbbb") && is_there("vethccccccc"),
            "not before the grace period ends"
        );
        let begin = std::time::Instant::now();
        while is_there("vethccccccc") || is_there("vetcccccccc") {
            assert!(begin.elapsed() < GRACE + Duration::from_secs(5));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        run("ping -c1 -W1 10.44.0.2");

        // A new network requests the same subnet. That fails while the old one has endpoints, and removes it otherwise.
        let again = network('d');
        let error = plugin.create_network(&again).await.unwrap_err().message;
        assert!(error.ends_with("which has endpoints"), "{error}");
        plugin.leave(&taken).await.unwrap();
        plugin.delete_endpoint(&taken).await.unwrap();
        assert!(!is_there("vethbbbbbbb"));
        assert!(!run("nft list table ip plugin-pontoon").contains("10.44.0.2 . 80"));
        plugin.create_network(&again).await.unwrap();
        assert!(!is_there("br-aaaaaaaaaaaa") && is_there("br-dddddddddddd"));
        plugin.delete_network(&again.id).await.unwrap();
        plugin.delete_network(&again.id).await.unwrap();
        assert!(!is_there("br-dddddddddddd"));
        // Only the rules that restrict forwarding may be left.
        assert!(!try_run("nft list chain ip plugin-pontoon forward").0);
        server.stop().await;
        let stored = cnm::import::stored(Path::new("/mnt/data/controller"));
        assert_eq!(stored.unwrap(), []);
    });
}

#[lab::test(full)]
fn a_reboot_keeps_networks_and_frees_the_ports_of_endpoints() {
    isolated(async || {
        let server = RunningServer::start().await;
        let plugin = client().await;
        plugin.create_network(&network('a')).await.unwrap();
        let before = endpoint('b', 2);
        let after = endpoint('c', 3);
        let spec = publishes(8080);
        plugin.create_endpoint(&before, &spec).await.unwrap();
        plugin.program(&before, &spec).await.unwrap();
        // All rows are in the plugin's own table, and none needs a namespace.
        assert_eq!(run("nft list tables | grep -v plugin-pontoon; true"), "");
        assert_eq!(run("ls /mnt/run/netns 2>/dev/null; true"), "");
        server.stop().await;
        run("ip link del vethbbbbbbb && ip link del br-aaaaaaaaaaaa && nft flush ruleset");

        let server = RunningServer::start().await;
        let plugin = client().await;
        assert!(is_there("br-aaaaaaaaaaaa") && !is_there("vethbbbbbbb"));
        plugin.create_endpoint(&after, &spec).await.unwrap();
        let ports = plugin.program(&after, &spec).await.unwrap();
        assert_eq!(ports[0].host_port, Some(8080));
        // The engine cleans up after its former containers.
        plugin.leave(&before).await.unwrap();
        plugin.delete_endpoint(&before).await.unwrap();
        assert!(run("nft list table ip plugin-pontoon").contains("10.44.0.3 . 80"));
        server.stop().await;
    });
}

#[lab::test(full)]
fn a_network_with_a_policy_is_refused() {
    isolated(async || {
        let server = RunningServer::start().await;
        let mut network = network('a');
        let options = &mut network.options;
        options.insert("pontoon.allow.from".into(), "10.0.0.0/8".into());
        let error = client().await.create_network(&network).await.unwrap_err();
        assert!(error.message.contains("cannot be enforced"), "{error}");
        assert!(!is_there("br-aaaaaaaaaaaa"));
        server.stop().await;
    });
}
