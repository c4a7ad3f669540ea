//! Runs the resolver on loopback in a network namespace of its own, with `dig` as the client and fake upstreams.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use dns::{Dial, Listing, NetworkView, Resolver, SharedZone, Upstream, View, Zone};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Runs the test's body in a child process with a new network namespace and a loopback device. The namespace is deleted with
/// the process.
pub fn in_namespace(body: impl Future<Output = ()>) {
    if std::env::var_os("DNS_TEST_NAMESPACE").is_some() {
        assert!(
            Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
                .unwrap()
                .success()
        );
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        return runtime.block_on(async {
            tokio::time::timeout(lab::time_limit(Duration::from_secs(30)), body)
                .await
                .unwrap()
        });
    }
    let status = Command::new("unshare")
        .arg("--net")
        .arg(std::env::current_exe().unwrap())
        .args(std::env::args_os().skip(1))
        .env("DNS_TEST_NAMESPACE", "1")
        .status()
        .unwrap();
    assert!(status.success());
}

struct CurrentNamespace;

impl Dial for CurrentNamespace {
    fn udp(&self, upstream: Upstream) -> std::io::Result<UdpSocket> {
        dns::connect(upstream.addr, socket2::Type::DGRAM, None)
    }
    fn tcp(&self, upstream: Upstream) -> std::io::Result<TcpStream> {
        dns::connect(upstream.addr, socket2::Type::STREAM, None)
    }
}

/// Starts an upstream at `address:53` that answers with `reply(query, is_tcp)`. Also returns the number of UDP queries
/// received.
async fn upstream(
    address: &str,
    reply: fn(&[u8], bool) -> Option<Vec<u8>>,
) -> (Upstream, Arc<AtomicUsize>) {
    let addr: SocketAddr = format!("{address}:53").parse().unwrap();
    let udp = tokio::net::UdpSocket::bind(addr).await.unwrap();
    let tcp = tokio::net::TcpListener::bind(addr).await.unwrap();
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        loop {
            let (n, from) = udp.recv_from(&mut buffer).await.unwrap();
            count.fetch_add(1, Ordering::Relaxed);
            if let Some(reply) = reply(&buffer[..n], false) {
                udp.send_to(&reply, from).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        loop {
            let (stream, _) = tcp.accept().await.unwrap();
            // The client may close the connection before it gets the answer.
            let _ = serve_tcp(stream, reply).await;
        }
    });
    (
        Upstream {
            addr,
            from_host: true,
            interface: None,
        },
        asked,
    )
}

async fn serve_tcp(
    mut stream: tokio::net::TcpStream,
    reply: fn(&[u8], bool) -> Option<Vec<u8>>,
) -> std::io::Result<()> {
    let mut query = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut query).await?;
    if let Some(reply) = reply(&query, true) {
        stream.write_u16(reply.len() as u16).await?;
        stream.write_all(&reply).await?;
    }
    Ok(())
}

/// Answers every query with `192.0.2.1`. Over UDP, answers for names that begin with `big` are truncated.
fn answering(query: &[u8], tcp: bool) -> Option<Vec<u8>> {
    let mut reply = query.to_vec();
    reply[2] |= 0x80;
    if query[12..].starts_with(b"\x03big") && !tcp {
        reply[2] |= 0x02;
        return Some(reply);
    }
    let question = 12 + query[12..].iter().position(|b| *b == 0).unwrap() + 5;
    let record = b"\xc0\x0c\0\x01\0\x01\0\0\x0e\x10\0\x04\xc0\0\x02\x01";
    reply.splice(question..question, record.iter().copied());
    reply[7] = 1;
    Some(reply)
}

fn refusing(query: &[u8], _: bool) -> Option<Vec<u8>> {
    let mut reply = query.to_vec();
    reply[2] |= 0x80;
    reply[3] = 5;
    Some(reply)
}

fn unresponsive(_: &[u8], _: bool) -> Option<Vec<u8>> {
    None
}

pub struct Sandbox {
    pub view: Arc<ArcSwap<View>>,
    zone: SharedZone,
    pub addr: SocketAddr,
    resolver: Resolver,
}

pub fn sandbox(upstreams: Vec<Upstream>) -> Sandbox {
    let address = "10.1.0.2".parse().unwrap();
    let c1 = Listing {
        names: vec![("c1".into(), address)],
        pointers: vec![(address, "c1".into())],
    };
    let zone = SharedZone::from(Zone::new("net", [c1]));
    let view = Arc::new(ArcSwap::from_pointee(View {
        networks: vec![NetworkView {
            zone: zone.clone(),
            links: BTreeMap::new(),
            dockers_names: BTreeMap::new(),
        }],
        upstreams,
        ..View::default()
    }));
    let tcp = TcpListener::bind("127.0.0.11:0").unwrap();
    let addr = tcp.local_addr().unwrap();
    let udp = UdpSocket::bind(addr).unwrap();
    let resolver = Resolver::serve(udp, tcp, view.clone(), Arc::new(CurrentNamespace)).unwrap();
    Sandbox {
        view,
        zone,
        addr,
        resolver,
    }
}

impl Sandbox {
    async fn dig(&self, args: &str) -> String {
        let output = tokio::process::Command::new("dig")
            .arg(format!("@{}", self.addr.ip()))
            .args(["-p", &self.addr.port().to_string(), "+tries=1", "+time=60"])
            .args(args.split_whitespace())
            .output()
            .await
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

#[lab::test(quick)]
fn dig_resolves_local_and_forwarded_names() {
    in_namespace(async {
        let (up, asked) = upstream("127.0.0.2", answering).await;
        let sandbox = sandbox(vec![up]);
        assert_eq!(sandbox.dig("+short c1").await, "10.1.0.2\n");
        assert_eq!(sandbox.dig("+short +tcp C1.NET").await, "10.1.0.2\n");
        assert_eq!(sandbox.dig("+short -x 10.1.0.2").await, "c1.net.\n");
        let empty = sandbox.dig("c1 AAAA").await;
        assert!(
            empty.contains("status: NOERROR") && empty.contains("ANSWER: 0"),
            "{empty}"
        );
        assert_eq!(asked.load(Ordering::Relaxed), 0);
        assert_eq!(sandbox.dig("+short example.org").await, "192.0.2.1\n");
        assert_eq!(sandbox.dig("+short +tcp example.org").await, "192.0.2.1\n");
        // dig gets a truncated answer and asks again over TCP.
        assert_eq!(sandbox.dig("+short big.example").await, "192.0.2.1\n");
        *sandbox.zone.write() = Zone::new("net", []);
        assert_eq!(sandbox.dig("+short c1").await, "192.0.2.1\n");
    });
}

#[lab::test(quick)]
fn upstreams_that_refuse_or_do_not_answer_are_skipped() {
    in_namespace(async {
        let (refuses, _) = upstream("127.0.0.2", refusing).await;
        let (silent, _) = upstream("127.0.0.3", unresponsive).await;
        let (answers, _) = upstream("127.0.0.4", answering).await;
        let unreachable = Upstream {
            addr: "127.0.0.5:53".parse().unwrap(),
            from_host: true,
            interface: None,
        };
        let sandbox = sandbox(vec![refuses, silent, answers]);
        for transport in ["+notcp", "+tcp"] {
            assert_eq!(
                sandbox
                    .dig(&format!("+short {transport} example.org"))
                    .await,
                "192.0.2.1\n"
            );
            sandbox.view.rcu(|view| View {
                upstreams: vec![unreachable, refuses, answers],
                ..View::clone(view)
            });
            assert_eq!(
                sandbox
                    .dig(&format!("+short {transport} example.com"))
                    .await,
                "192.0.2.1\n"
            );
            for upstreams in [vec![refuses], vec![]] {
                sandbox.view.rcu(|view| View {
                    upstreams: upstreams.clone(),
                    ..View::clone(view)
                });
                let failed = sandbox.dig(&format!("{transport} example.net")).await;
                assert!(failed.contains("status: SERVFAIL"), "{failed}");
            }
            sandbox.view.rcu(|view| View {
                upstreams: vec![refuses, silent, answers],
                ..View::clone(view)
            });
        }
    });
}

#[lab::test(quick)]
fn replies_of_systemds_stub_are_not_cached() {
    in_namespace(async {
        for (address, expected) in [("127.0.0.2", 1), ("127.0.0.53", 2)] {
            let (up, asked) = upstream(address, answering).await;
            let sandbox = sandbox(vec![up]);
            for _ in 0..2 {
                assert_eq!(sandbox.dig("+short example.org").await, "192.0.2.1\n");
            }
            assert_eq!(asked.load(Ordering::Relaxed), expected, "{address}");
        }
    });
}

#[lab::test(quick)]
fn a_loop_with_an_upstream_ends() {
    in_namespace(async {
        let addr: SocketAddr = "127.0.0.2:53".parse().unwrap();
        let relay = tokio::net::UdpSocket::bind(addr).await.unwrap();
        let own = Upstream {
            addr: "127.0.0.11:53".parse().unwrap(),
            from_host: false,
            interface: None,
        };
        let sandbox = sandbox(vec![
            own,
            Upstream {
                addr,
                from_host: true,
                interface: None,
            },
        ]);
        let target = sandbox.addr;
        let relayed = Arc::new(AtomicUsize::new(0));
        let count = relayed.clone();
        tokio::spawn(async move {
            let mut buffer = [0; 4096];
            loop {
                let (n, from) = relay.recv_from(&mut buffer).await.unwrap();
                if from != target {
                    count.fetch_add(1, Ordering::Relaxed);
                    relay.send_to(&buffer[..n], target).await.unwrap();
                }
            }
        });
        let failed = sandbox.dig("loop.example").await;
        assert!(failed.contains("status: SERVFAIL"), "{failed}");
        assert!(
            relayed.load(Ordering::Relaxed) <= 4,
            "{}",
            relayed.load(Ordering::Relaxed)
        );
    });
}

#[lab::test(quick)]
fn tcp_connections_carry_several_queries_and_time_out() {
    in_namespace(async {
        let sandbox = sandbox(vec![]);
        let mut stream = tokio::net::TcpStream::connect(sandbox.addr).await.unwrap();
        let query = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x02c1\0\0\x01\0\x01";
        let start = tokio::time::Instant::now();
        for _ in 0..3 {
            let two = [
                &[0, query.len() as u8],
                &query[..],
                &[0, query.len() as u8],
                &query[..],
            ]
            .concat();
            stream.write_all(&two).await.unwrap();
            for _ in 0..2 {
                let mut reply = vec![0; usize::from(stream.read_u16().await.unwrap())];
                stream.read_exact(&mut reply).await.unwrap();
                assert_eq!(reply[reply.len() - 4..], [10, 1, 0, 2]);
            }
        }
        // When nothing else is left to do, Tokio's paused clock jumps to the next timer: the idle timeout.
        tokio::time::pause();
        assert_eq!(stream.read(&mut [0; 1]).await.unwrap_or(0), 0);
        assert!(start.elapsed().as_secs_f32() > 9.0);
    });
}

#[lab::test(quick)]
fn dropping_the_resolver_closes_its_sockets() {
    in_namespace(async {
        let Sandbox { addr, resolver, .. } = sandbox(vec![]);
        let mut open = tokio::net::TcpStream::connect(addr).await.unwrap();
        drop(resolver);
        assert_eq!(open.read(&mut [0; 1]).await.unwrap_or(0), 0);
        for _ in 0..3000 {
            if UdpSocket::bind(addr).is_ok() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("socket is still open");
    });
}

#[lab::test(quick)]
fn every_query_of_a_burst_is_answered() {
    in_namespace(async {
        let (up, _) = upstream("127.0.0.2", answering).await;
        let sandbox = sandbox(vec![up]);
        let client = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut open = std::collections::BTreeSet::new();
        for id in 0..200u16 {
            let name: &[u8] = if id % 2 == 0 { b"\x02c1" } else { b"\x02xx" };
            let query = [
                &id.to_be_bytes(),
                &b"\x01\0\0\x01\0\0\0\0\0\0"[..],
                name,
                b"\0\0\x01\0\x01",
            ]
            .concat();
            client.send_to(&query, sandbox.addr).await.unwrap();
            open.insert(id);
        }
        let mut buffer = [0; 512];
        while !open.is_empty() {
            let n = client.recv(&mut buffer).await.unwrap();
            let id = u16::from_be_bytes([buffer[0], buffer[1]]);
            let last: [u8; 4] = buffer[n - 4..n].try_into().unwrap();
            assert_eq!(
                last,
                if id % 2 == 0 {
                    [10, 1, 0, 2]
                } else {
                    [192, 0, 2, 1]
                }
            );
            assert!(open.remove(&id));
        }
    });
}
