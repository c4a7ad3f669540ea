//! Three agents with real sockets, on loopback addresses in a fresh network namespace.

use std::{
    future::Future,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    process::Command,
    time::{Duration, Instant},
};

use bytes::Bytes;
use gossip::{Config, Event, Gossip};
use tokio::{sync::mpsc, time::timeout};

const NET: &str = "net";
const TABLE: &str = "overlay_peer_table";

fn key(byte: u8) -> Vec<u8> {
    vec![byte; 16]
}

fn addr(node: u8) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, node)), 7946)
}

/// Runs the test on a thread in a new network namespace with only a loopback device. The namespace is deleted with the
/// thread.
fn in_fresh_netns<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let thread = std::thread::spawn(move || {
        // SAFETY: the thread is new and unshares nothing but its own network namespace.
        unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) }.unwrap();
        let up = Command::new("ip")
            .args(["link", "set", "lo", "up"])
            .status()
            .unwrap();
        assert!(up.success());
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(test());
    });
    thread.join().unwrap();
}

struct Node {
    gossip: Gossip,
    events: mpsc::Receiver<Event>,
}

impl Node {
    async fn start(node: u8, name: &str, keys: &[Vec<u8>]) -> Self {
        let config = Config {
            node_name: name.into(),
            bind: addr(node),
            advertise: addr(node),
            keys: keys.to_vec(),
        };
        let (gossip, events) = Gossip::start(config).await.unwrap();
        gossip.set_bootstrap(vec![addr(1)]);
        gossip.join_network(NET).await;
        Self { gossip, events }
    }

    async fn set(&self, key: &str, value: &str) {
        self.gossip
            .set_entry(NET, TABLE, key, Bytes::copy_from_slice(value.as_bytes()))
            .await;
    }

    /// Waits for an event that `wanted` accepts.
    async fn wait_for(&mut self, what: &str, wanted: impl Fn(&Event) -> bool) {
        let result = timeout(lab::time_limit(Duration::from_secs(10)), async {
            while let Some(event) = self.events.recv().await {
                if wanted(&event) {
                    return;
                }
            }
            panic!("{what}: the agent stopped");
        });
        assert!(
            result.await.is_ok(),
            "{what}: no such event, {:?}",
            self.gossip.stats()
        );
    }

    async fn wait_for_set(&mut self, key: &str, value: &str) {
        let is_set = |event: &Event| matches!(event, Event::EntrySet { key: k, value: v, .. } if k == key && v == value.as_bytes());
        self.wait_for(&format!("{key} = {value}"), is_set).await;
    }

    async fn wait_for_delete(&mut self, key: &str) {
        let is_gone =
            |event: &Event| matches!(event, Event::EntryDelete { key: k, .. } if k == key);
        self.wait_for(&format!("{key} gone"), is_gone).await;
    }
}

async fn eventually(what: &str, mut check: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !check().await {
        assert!(
            start.elapsed() < lab::time_limit(Duration::from_secs(10)),
            "{what}: not in time"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[lab::test(quick)]
fn three_agents_share_entries() {
    in_fresh_netns(|| async {
        let keys = [key(1), key(2)];
        let mut a = Node::start(1, "aaaaaaaaaaaa", &keys).await;
        let mut b = Node::start(2, "bbbbbbbbbbbb", &keys).await;
        let mut c = Node::start(3, "cccccccccccc", &keys).await;
        eventually("all nodes are in the network", async || {
            a.gossip.network_peers(NET).await.len() == 3
                && b.gossip.network_peers(NET).await.len() == 3
                && c.gossip.network_peers(NET).await.len() == 3
        })
        .await;

        let start = Instant::now();
        a.set("ep1", "10.0.0.1").await;
        b.wait_for_set("ep1", "10.0.0.1").await;
        c.wait_for_set("ep1", "10.0.0.1").await;
        println!("an entry took {:?}", start.elapsed());
        a.set("ep1", "10.0.0.2").await;
        b.wait_for_set("ep1", "10.0.0.2").await;
        // Too long for a datagram.
        let long = "x".repeat(5000);
        a.set("long", &long).await;
        c.wait_for_set("long", &long).await;

        rotate_under_traffic(&mut a, &mut b, &mut c).await;

        // After `kill -9` and a restart, the old agent's entries are replaced without waiting for the failure detector.
        c.set("ep3", "old").await;
        a.wait_for_set("ep3", "old").await;
        drop(c);
        eventually("the sockets are closed", async || {
            UdpSocket::bind(addr(3)).is_ok() && TcpListener::bind(addr(3)).is_ok()
        })
        .await;
        let start = Instant::now();
        let mut c = Node::start(3, "dddddddddddd", &[key(3)]).await;
        c.set("ep4", "new").await;
        a.wait_for_delete("ep3").await;
        a.wait_for_set("ep4", "new").await;
        c.wait_for_set("long", &long).await;
        assert!(
            start.elapsed() < lab::time_limit(Duration::from_secs(3)),
            "took {:?}",
            start.elapsed()
        );

        // The others learn at once that a node leaves.
        let start = Instant::now();
        c.gossip.leave().await;
        a.wait_for_delete("ep4").await;
        eventually("two nodes are left", async || {
            b.gossip.cluster_peers().await.len() == 2
        })
        .await;
        assert!(
            start.elapsed() < lab::time_limit(Duration::from_secs(2)),
            "took {:?}",
            start.elapsed()
        );

        // The sockets are free again.
        let mut c = Node::start(3, "eeeeeeeeeeee", &[key(3)]).await;
        c.wait_for_set("ep1", "10.0.0.2").await;

        a.gossip.leave_network(NET).await;
        b.wait_for_delete("ep1").await;
        for node in [a, b, c] {
            assert_eq!(node.gossip.stats().rejected_events, 0);
            node.gossip.leave().await;
        }
    });
}

/// Rotates the keys while entries are written. No entry may be lost and no packet rejected.
async fn rotate_under_traffic(a: &mut Node, b: &mut Node, c: &mut Node) {
    let rings = [
        vec![key(1), key(2), key(3)],
        vec![key(2), key(1), key(3)],
        vec![key(2), key(3)],
        vec![key(3), key(2)],
        vec![key(3)],
    ];
    let before = b.gossip.stats().rejected_packets;
    for (round, ring) in rings.iter().enumerate() {
        // The nodes get the keys one after the other.
        for node in [&*a, &*b, &*c] {
            node.gossip.set_keys(ring.clone());
            a.set("rotating", &format!("{round}")).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        b.wait_for_set("rotating", &format!("{round}")).await;
        c.wait_for_set("rotating", &format!("{round}")).await;
        // `b` has to read the packets with the former key before the next round removes that key.
        c.set("rotated", &format!("{round}")).await;
        b.wait_for_set("rotated", &format!("{round}")).await;
    }
    assert_eq!(b.gossip.stats().rejected_packets, before);
    assert_eq!(b.gossip.cluster_peers().await.len(), 3);
}

#[lab::test(quick)]
fn peers_confirm_an_entry_to_its_owner() {
    in_fresh_netns(|| async {
        let a = Node::start(1, "aaaaaaaaaaaa", &[key(1)]).await;
        let mut b = Node::start(2, "bbbbbbbbbbbb", &[key(1)]).await;
        let c = Node::start(3, "cccccccccccc", &[key(1)]).await;
        eventually("all nodes are in the network", async || {
            a.gossip.network_peers(NET).await.len() == 3
        })
        .await;
        let pending = || a.gossip.confirmations(NET, TABLE, "ep1").map(|p| p.pending);
        assert_eq!(pending(), None);
        a.set("ep1", "old").await;
        b.wait_for_set("ep1", "old").await;
        a.set("ep1", "new").await;
        // Confirmations of an outdated value do not count.
        let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
        b.gossip.confirm(NET, TABLE, "ep1", &old);
        b.wait_for_set("ep1", "new").await;
        b.gossip.confirm(NET, TABLE, "ep1", &old);
        assert_eq!(pending(), Some(2));
        b.gossip.confirm(NET, TABLE, "ep1", &new);
        eventually("one peer has confirmed", async || pending() == Some(1)).await;
        // Nodes that left do not have to confirm.
        c.gossip.leave().await;
        eventually("all peers have confirmed", async || pending() == Some(0)).await;
        a.set("ep1", "newest").await;
        assert_eq!(pending(), Some(1));
        assert_eq!(
            b.gossip.confirmations(NET, TABLE, "ep1"),
            None,
            "the entry belongs to another node"
        );
    });
}

#[lab::test(quick)]
fn nodes_with_other_keys_cannot_join() {
    in_fresh_netns(|| async {
        let a = Node::start(1, "aaaaaaaaaaaa", &[key(1)]).await;
        let b = Node::start(2, "bbbbbbbbbbbb", &[key(9)]).await;
        eventually("the stream is rejected", async || {
            a.gossip.stats().rejected_streams > 0
        })
        .await;
        assert_eq!(a.gossip.cluster_peers().await.len(), 1);
        assert_eq!(b.gossip.cluster_peers().await.len(), 1);

        let config = Config {
            node_name: "cccccccccccc".into(),
            bind: addr(1),
            advertise: addr(1),
            keys: vec![key(1)],
        };
        let error = Gossip::start(config.clone())
            .await
            .err()
            .expect("the address is taken");
        assert!(
            error
                .to_string()
                .starts_with("cannot listen for gossip on 127.0.0.1:7946: "),
            "{error}"
        );
        let config = Config {
            bind: addr(3),
            keys: vec![vec![1; 15]],
            ..config
        };
        let error = Gossip::start(config).await.err().expect("a bad key");
        assert_eq!(
            error.to_string(),
            "gossip keys: malformed key: it must have 16, 24 or 32 bytes"
        );
    });
}
