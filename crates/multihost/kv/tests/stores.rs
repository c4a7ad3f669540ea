//! One suite for all stores, against real servers on loopback.
#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "a panic is how a test fails"
)]

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv::{Error, Event, Expected, Identity, Lease, Login, Memory, Options, Store, Tls, Watch};
use lab::StoreServer;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

/// A store that can be stopped.
enum Backend {
    Memory(Memory),
    Server(Server),
}

struct Server {
    kind: StoreServer,
    /// Runs the server.
    line: String,
    dir: TempDir,
    address: SocketAddr,
    process: Option<Child>,
}

impl Server {
    fn start(kind: StoreServer) -> Self {
        Self::start_with(kind, &|line| line)
    }

    /// `change` adds to the server's command.
    fn start_with(kind: StoreServer, change: &dyn Fn(String) -> String) -> Self {
        // Tests run at the same time: each takes ports in a range of its own process.
        let range = 20000 + u16::try_from(std::process::id() % 3000).unwrap() * 4;
        let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
        let port = (range..).step_by(4).find(is_free).unwrap();
        let dir = TempDir::new().unwrap();
        let address = ([127, 0, 0, 1], port).into();
        let mut server = Self {
            kind,
            line: change(kind.command(&dir.path().join("data"), address)),
            dir,
            address,
            process: None,
        };
        server.run();
        server
    }

    fn run(&mut self) {
        let line = &self.line;
        let log = File::options().create(true).append(true).open(self.log());
        let log = log.unwrap();
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("exec {line}")])
            .process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.process = Some(command.spawn().unwrap());
        let begin = Instant::now();
        while TcpStream::connect(self.address).is_err() {
            assert!(begin.elapsed() < Duration::from_secs(120), "{line}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn etcdctl(&self, api: &str, arguments: &str) {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", api).stdout(Stdio::null());
        command
            .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
            .env("ETCDCTL_DIAL_TIMEOUT", "60s");
        command.arg(format!("--endpoints=http://{}", self.address));
        assert!(
            command
                .args(arguments.split(' '))
                .status()
                .unwrap()
                .success()
        );
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("server.log")
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            lab::keep_log(&self.log(), &format!("{}.log", self.kind.scheme()));
        }
    }
}

impl Backend {
    fn open(&self, prefix: &str) -> Arc<dyn Store> {
        match self {
            Self::Memory(memory) => Arc::new(memory.clone()),
            Self::Server(server) => {
                let location = format!("{}://{}/{prefix}", server.kind.scheme(), server.address);
                kv::open(&location.parse().unwrap(), &Options::default()).unwrap()
            }
        }
    }

    fn set_down(&mut self, is_down: bool) {
        match self {
            Self::Memory(memory) => memory.set_down(is_down),
            Self::Server(server) if is_down => server.stop(),
            Self::Server(server) => server.run(),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn memory() {
    check(Backend::Memory(Memory::default())).await;
}

#[lab::test(quick)]
#[tokio::test(flavor = "multi_thread")]
async fn etcd() {
    check(Backend::Server(Server::start(StoreServer::Etcd))).await;
}

#[lab::test(quick)]
#[tokio::test(flavor = "multi_thread")]
async fn etcd_v2() {
    check(Backend::Server(Server::start(StoreServer::EtcdV2))).await;
}

#[lab::test(full)]
#[tokio::test(flavor = "multi_thread")]
async fn consul() {
    if let Some(reason) = lab::missing_client("consul", "consul") {
        return lab::skip(&reason);
    }
    check(Backend::Server(Server::start(StoreServer::Consul))).await;
}

#[lab::test(full)]
#[tokio::test(flavor = "multi_thread")]
async fn zookeeper() {
    check(Backend::Server(Server::start(StoreServer::ZooKeeper))).await;
}

#[tokio::test]
async fn a_lease_is_revoked_once_the_store_can_be_reached_again() {
    let store = Memory::default();
    let lease = store.lease(Duration::from_secs(600)).await.unwrap();
    put(&store, "l/key", "", Some(&lease)).await;
    store.set_down(true);
    let comes_back = async {
        sleep(Duration::from_millis(100)).await;
        store.set_down(false);
    };
    tokio::join!(lease.revoke(), comes_back);
    assert_eq!(keys(&store, "l").await, [""; 0]);
}

async fn check(mut backend: Backend) {
    let store = backend.open("docker/test");
    wait_for("a first answer", async || store.get("x").await.is_ok()).await;
    writes_are_conditional(&*store).await;
    large_values_fit(&*store).await;
    watches_see_every_change(&*store).await;
    keys_go_with_their_lease(&*store).await;
    a_stopped_store_comes_back(&mut backend, &*store).await;
}

async fn wait_for(what: &str, condition: impl AsyncFn() -> bool) {
    let all = async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(
        timeout(lab::time_limit(Duration::from_secs(40)), all)
            .await
            .is_ok(),
        "{what}"
    );
}

async fn put(store: &dyn Store, key: &str, value: &str, lease: Option<&Lease>) -> u64 {
    let put = store.put(key, value.as_bytes(), Expected::Anything, lease);
    put.await.unwrap()
}

async fn keys(store: &dyn Store, directory: &str) -> Vec<String> {
    let entries = store.list(directory).await.unwrap();
    entries.into_iter().map(|entry| entry.key).collect()
}

/// The largest config of a swarm.
async fn large_values_fit(store: &dyn Store) {
    let value = vec![b'x'; 500 << 10];
    let first = store
        .put("large", &value, Expected::Absent, None)
        .await
        .unwrap();
    assert_eq!(
        store.put("large", &value, Expected::Absent, None).await,
        Err(Error::Conflict)
    );
    assert_eq!(
        store.get("large").await.unwrap().unwrap().value.len(),
        value.len()
    );
    store
        .delete("large", Expected::Version(first))
        .await
        .unwrap();
}

#[lab::test(full)]
#[tokio::test(flavor = "multi_thread")]
async fn consul_takes_a_token_and_outlives_an_agent_without_servers() {
    if let Some(reason) = lab::missing_client("consul", "consul") {
        return lab::skip(&reason);
    }
    const TOKEN: &str = "11111111-2222-3333-4444-555555555555";
    let acl = format!(
        "-hcl 'acl {{ enabled=true default_policy=\"deny\" tokens {{ master=\"{TOKEN}\" }} }}'"
    );
    let server = Server::start_with(StoreServer::Consul, &|line| format!("{line} {acl}"));
    let lonely = Server::start_with(StoreServer::Consul, &|line| {
        line.replace("-server -bootstrap", "")
    });
    let open = |token: Option<&str>| {
        let location = format!("consul://{},{}", lonely.address, server.address);
        let token = token.map(|token| kv::Token(token.into()));
        kv::open(
            &location.parse().unwrap(),
            &Options {
                token,
                ..Options::default()
            },
        )
        .unwrap()
    };
    // A server that has just started may not enforce its ACLs yet.
    wait_for("a write without the token is refused", async || {
        let written = open(None).put("a", b"", Expected::Anything, None).await;
        matches!(written, Err(Error::Refused(_)))
    })
    .await;
    let store = open(Some(TOKEN));
    wait_for("the token is known", async || {
        store.lease(Duration::from_secs(10)).await.is_ok()
    })
    .await;
    let _lease = store.lease(Duration::from_secs(10)).await.unwrap();
    let url = format!("http://{}/v1/session/list?token={TOKEN}", server.address);
    let sessions = Command::new("curl")
        .args(["-s", "--noproxy", "*", &url])
        .output()
        .unwrap()
        .stdout;
    let sessions = String::from_utf8_lossy(&sessions);
    assert!(sessions.contains("pontoon-sessions"), "{sessions}");
}

async fn writes_are_conditional(store: &dyn Store) {
    let first = store
        .put("a/b", b"1", Expected::Absent, None)
        .await
        .unwrap();
    let again = store.put("a/b", b"2", Expected::Absent, None).await;
    assert_eq!(again, Err(Error::Conflict));
    let second = store
        .put("a/b", b"2", Expected::Version(first), None)
        .await
        .unwrap();
    let entry = store.get("a/b").await.unwrap().unwrap();
    assert_eq!((entry.value.as_slice(), entry.version), (&b"2"[..], second));
    let late = store.put("a/b", b"3", Expected::Version(first), None).await;
    assert_eq!(late, Err(Error::Conflict));
    assert_eq!(
        store.delete("a/b", Expected::Version(first)).await,
        Err(Error::Conflict)
    );

    put(store, "a/c/d", "", None).await;
    put(store, "ab", "\0\u{ff}", None).await;
    assert_eq!(keys(store, "a").await, ["a/b", "a/c/d"]);
    assert_eq!(keys(store, "").await, ["a/b", "a/c/d", "ab"]);
    assert_eq!(
        store.get("ab").await.unwrap().unwrap().value,
        "\0\u{ff}".as_bytes()
    );
    assert_eq!(keys(store, "nothing").await, [""; 0]);

    store
        .delete("a/b", Expected::Version(second))
        .await
        .unwrap();
    store.delete("a/b", Expected::Anything).await.unwrap();
    let gone = store
        .put("a/b", b"4", Expected::Version(second), None)
        .await;
    assert_eq!(gone, Err(Error::Conflict));
    // A key that was deleted and made again is another one.
    let new = store
        .put("a/b", b"1", Expected::Absent, None)
        .await
        .unwrap();
    assert_ne!(new, first);
    assert_eq!(
        store.delete("a/b", Expected::Version(first)).await,
        Err(Error::Conflict)
    );
    for key in ["a/b", "a/c/d", "ab"] {
        store.delete(key, Expected::Anything).await.unwrap();
    }
    std::assert_matches!(
        store.put("/a", b"", Expected::Anything, None).await,
        Err(Error::Refused(_))
    );
}

async fn next(watch: &mut Watch) -> Event {
    let next = timeout(lab::time_limit(Duration::from_secs(40)), watch.next()).await;
    next.unwrap()
}

/// Follows the watch until there are exactly these keys.
async fn follow_until(watch: &mut Watch, keys: &mut BTreeSet<String>, expected: &[&str]) {
    while !keys.iter().map(String::as_str).eq(expected.iter().copied()) {
        match next(watch).await {
            Event::Complete(entries) => *keys = entries.into_iter().map(|e| e.key).collect(),
            Event::Put(entry) => drop(keys.insert(entry.key)),
            Event::Deleted(key) => drop(keys.remove(&key)),
        }
    }
}

async fn watches_see_every_change(store: &dyn Store) {
    put(store, "w/a", "1", None).await;
    let mut watch = store.watch("w");
    let Event::Complete(list) = next(&mut watch).await else {
        panic!("the list comes first");
    };
    assert_eq!((list.len(), list[0].key.as_str()), (1, "w/a"));
    put(store, "wrong", "", None).await;
    put(store, "w/b/c", "2", None).await;
    std::assert_matches!(next(&mut watch).await, Event::Put(e) if e.key == "w/b/c" && e.value == b"2");
    let version = put(store, "w/a", "3", None).await;
    std::assert_matches!(next(&mut watch).await, Event::Put(e) if e.value == b"3" && e.version == version);
    store.delete("w/a", Expected::Anything).await.unwrap();
    assert_eq!(next(&mut watch).await, Event::Deleted("w/a".to_owned()));
    store.delete("w/b/c", Expected::Anything).await.unwrap();
    assert_eq!(next(&mut watch).await, Event::Deleted("w/b/c".to_owned()));
    store.delete("wrong", Expected::Anything).await.unwrap();
}

async fn keys_go_with_their_lease(store: &dyn Store) {
    // ZooKeeper's client drops a connection that is silent for two fifths of this.
    let ttl = Duration::from_secs(5);
    let [first, second, third] = [ttl; 3].map(|ttl| store.lease(ttl));
    let (first, second, third) = (
        first.await.unwrap(),
        second.await.unwrap(),
        third.await.unwrap(),
    );
    put(store, "l/first", "", Some(&first)).await;
    put(store, "l/kept", "", Some(&first)).await;
    put(store, "l/kept", "", None).await;
    put(store, "l/moved", "", Some(&first)).await;
    put(store, "l/moved", "", Some(&second)).await;
    put(store, "l/third", "", Some(&third)).await;
    let entry = store.get("l/moved").await.unwrap().unwrap();
    assert_eq!(entry.lease.as_deref(), Some(second.id()));
    if let Some(remaining) = store.remaining(&entry).await.unwrap() {
        assert!(remaining <= ttl, "{remaining:?}");
    }
    first.revoke().await;
    assert_eq!(keys(store, "l").await, ["l/kept", "l/moved", "l/third"]);
    // Renewed until now, and from now on no more.
    third.detach();
    assert!(keys(store, "l").await.contains(&"l/third".to_owned()));
    let only = |expected: &'static [&str]| async move || keys(store, "l").await == expected;
    wait_for("the detached lease expires", only(&["l/kept", "l/moved"])).await;
    drop(second);
    wait_for("the dropped lease is revoked", only(&["l/kept"])).await;
    store.delete("l/kept", Expected::Anything).await.unwrap();
}

async fn a_stopped_store_comes_back(backend: &mut Backend, store: &dyn Store) {
    let lease = store.lease(Duration::from_secs(30)).await.unwrap();
    put(store, "d/leased", "", Some(&lease)).await;
    let mut watch = store.watch("d");
    let mut seen = BTreeSet::new();
    follow_until(&mut watch, &mut seen, &["d/leased"]).await;
    backend.set_down(true);
    let begin = Instant::now();
    let refused = store.put("d/new", b"", Expected::Absent, None).await;
    std::assert_matches!(refused, Err(Error::Unavailable(_)), "{refused:?}");
    assert!(
        begin.elapsed() < lab::time_limit(Duration::from_secs(2)),
        "{:?}",
        begin.elapsed()
    );
    backend.set_down(false);
    let write = async || {
        store
            .put("d/new", b"", Expected::Anything, None)
            .await
            .is_ok()
    };
    wait_for("the store answers again", write).await;
    follow_until(&mut watch, &mut seen, &["d/leased", "d/new"]).await;
    lease.revoke().await;
    assert_eq!(keys(store, "d").await, ["d/new"]);
}

/// A certificate authority's files, and a certificate for 127.0.0.1 that it has signed.
fn write_certificates(dir: &Path) -> Tls {
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority
        .distinguished_name
        .push(DnType::CommonName, "authority");
    let key = KeyPair::generate().unwrap();
    let certificate = authority.self_signed(&key).unwrap();
    let issuer = Issuer::new(authority, key);
    let host_key = KeyPair::generate().unwrap();
    let host = CertificateParams::new(vec!["127.0.0.1".into()]).unwrap();
    let host = host.signed_by(&host_key, &issuer).unwrap();
    let write = |name: &str, text: String| {
        std::fs::write(dir.join(name), text).unwrap();
        dir.join(name)
    };
    Tls {
        ca: write("ca.pem", certificate.pem()),
        identity: Some(Identity {
            certificate: write("cert.pem", host.pem()),
            key: write("key.pem", host_key.serialize_pem()),
        }),
    }
}

#[lab::test(quick)]
#[tokio::test(flavor = "multi_thread")]
async fn servers_and_clients_show_certificates() {
    let dir = TempDir::new().unwrap();
    let tls = write_certificates(dir.path());
    let files = dir.path().display().to_string();
    let server = Server::start_with(StoreServer::Etcd, &move |line| {
        let line = line.replace("client-urls=http:", "client-urls=https:");
        format!(
            "{line} --cert-file={files}/cert.pem --key-file={files}/key.pem --client-cert-auth \
             --trusted-ca-file={files}/ca.pem"
        )
    });
    let location = format!("etcd://{}", server.address).parse().unwrap();
    let open = |tls: Tls| {
        let options = Options {
            tls: Some(tls),
            ..Options::default()
        };
        kv::open(&location, &options).unwrap()
    };
    let store = open(tls.clone());
    wait_for("a first answer", async || store.get("x").await.is_ok()).await;
    put(&*store, "a", "1", None).await;
    let anonymous = open(Tls {
        identity: None,
        ..tls
    });
    let refused = anonymous.get("a").await;
    std::assert_matches!(refused, Err(Error::Unavailable(_)), "{refused:?}");
    let other = TempDir::new().unwrap();
    let refused = open(write_certificates(other.path())).get("a").await;
    std::assert_matches!(refused, Err(Error::Unavailable(_)), "{refused:?}");
}

#[lab::test(quick)]
#[tokio::test(flavor = "multi_thread")]
async fn etcd_asks_for_a_login() {
    let server = Server::start(StoreServer::Etcd);
    let steps: [(&str, &[&str]); 2] = [
        ("3", &["user add root:secret", "auth enable"]),
        (
            "2",
            &[
                "user add root:secret",
                "auth enable",
                "-u root:secret role remove guest",
            ],
        ),
    ];
    for (api, steps) in steps {
        for step in steps {
            server.etcdctl(api, step);
        }
    }
    for kind in [StoreServer::Etcd, StoreServer::EtcdV2] {
        let location = format!("{}://{}", kind.scheme(), server.address).parse();
        let location = location.unwrap();
        let open = |password: Option<&str>| {
            let login = password.map(|password| Login {
                user: "root".to_owned(),
                password: password.to_owned(),
            });
            kv::open(
                &location,
                &Options {
                    login,
                    ..Options::default()
                },
            )
            .unwrap()
        };
        put(&*open(Some("secret")), "a", "1", None).await;
        for wrong in [None, Some("wrong")] {
            let refused = open(wrong).get("a").await;
            std::assert_matches!(&refused, Err(Error::Refused(text)) if text.contains("user"),
                "{refused:?}"
            );
        }
    }
}

fn as_root() -> Options {
    Options {
        login: Some(Login {
            user: "root".to_owned(),
            password: "secret".to_owned(),
        }),
        ..Options::default()
    }
}

#[lab::test(quick)]
#[tokio::test(flavor = "multi_thread")]
async fn etcd_login_follows_changes_of_accounts() {
    let dir = TempDir::new().unwrap();
    let key = dir.path().join("jwt.key");
    std::fs::write(&key, "the key of this test").unwrap();
    let jwt = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key.display()
    );
    let server = Server::start_with(StoreServer::Etcd, &|line| format!("{line} {jwt}"));
    let location = format!("etcd://{}", server.address).parse().unwrap();
    let store = kv::open(&location, &as_root()).unwrap();
    for change in [
        "user add root:secret",
        "auth enable",
        "--user root:secret user add other:secret",
        "--user root:secret auth disable",
    ] {
        server.etcdctl("3", change);
        let write = async || store.put("a", b"", Expected::Anything, None).await.is_ok();
        wait_for(change, write).await;
    }
}

#[lab::test(quick)]
#[tokio::test(flavor = "multi_thread")]
async fn first_request_skips_an_etcd_member_without_a_leader() {
    let healthy = Server::start(StoreServer::Etcd);
    let leaderless = Server::start(StoreServer::Etcd);
    // The second member never starts, so the first one loses its quorum.
    let port = leaderless.address.port() + 2;
    leaderless.etcdctl(
        "3",
        &format!("member add second --peer-urls=http://127.0.0.1:{port}"),
    );
    healthy.etcdctl("3", "put /a 1");
    let location = format!("etcd://{},{}", leaderless.address, healthy.address);
    let location = location.parse().unwrap();
    for options in [Options::default(), as_root()] {
        wait_for("a new client reads from the second server", async || {
            let store = kv::open(&location, &options).unwrap();
            matches!(store.get("a").await, Ok(Some(_)))
        })
        .await;
    }
}
