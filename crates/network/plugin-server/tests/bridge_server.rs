//! Both sides of the protocol: our client calls our bridge driver, which configures the kernel in a new network namespace.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../drivers/tests/common/mod.rs"]
#[allow(dead_code, reason = "each test binary uses a part")]
mod common;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cnm::model::{Endpoint, Network, Pool, Publish, SandboxSpec};
use cnm::plugin::{NetworkPlugin, Plugins as _};
use common::{isolated, run, try_run};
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
        let kernel = NetState::start(netstate::Config {
            netns_dir: "/mnt/run/netns".into(),
            mark: MARK.into(),
            cgroup: None,
        });
        let config = Config {
            grace: GRACE,
            ..Config::new("/mnt/data".into(), "/mnt/run".into())
        };
        let server = server::Server::start(config, kernel.await.unwrap())
            .await
            .unwrap();
        let _ = std::fs::remove_file("/mnt/ours.sock");
        let listener = UnixListener::bind("/mnt/ours.sock").unwrap();
        let (stop, stopped) = oneshot::channel();
        let done = tokio::spawn(serve(listener, server, async { drop(stopped.await) }));
        Self { stop, done }
    }

    async fn restart(self) -> Self {
        self.stop.send(()).unwrap();
        self.done.await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(400)).await;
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
        let link = answer.joined.link.unwrap();
        // Move the link into a container, as an engine does.
        run("touch /mnt/c && unshare --net=/mnt/c true");
        run(&format!("ip link set {link} netns /mnt/c"));
        for command in [
            format!("link set {link} name eth0 up"),
            "addr add 10.44.0.2/24 dev eth0".into(),
        ] {
            run(&format!("nsenter --net=/mnt/c ip {command}"));
        }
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
        assert_eq!(plugin.forget(&taken).await, []);
        assert!(!is_there("vethbbbbbbb"));
        assert!(!run("nft list table ip plugin-pontoon").contains("10.44.0.2 . 80"));
        plugin.create_network(&again).await.unwrap();
        assert!(!is_there("br-aaaaaaaaaaaa") && is_there("br-dddddddddddd"));
        plugin.delete_network(&again.id).await.unwrap();
        plugin.delete_network(&again.id).await.unwrap();
        assert!(!is_there("br-dddddddddddd"));
        // Only the rules that restrict forwarding may be left.
        assert!(!try_run("nft list chain ip plugin-pontoon forward").0);
        // Only the host's id is left.
        let left = "find /mnt/data /mnt/run -name \"*.json\" -not -path \"*/host/id.json\"";
        assert_eq!(run(left), "");
        server.stop.send(()).unwrap();
        server.done.await.unwrap().unwrap();
    });
}
