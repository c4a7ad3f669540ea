//! Outgoing rules about DNS names. The lab's second host plays the internet, as 192.0.2.0/24.

use std::path::Path;

use lab::Host;

use crate::common::background::Background;
use crate::common::container::{pid, run};
use crate::common::dns_server::{DnsServer, dig, dig_short, dig_status};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, eventually_eq, skip_on_docker, start_daemon,
    swarm_init, wait_until,
};

const NO_POLICIES: &str = "Docker has no policies";

/// Returns a lab, and the outside servers: ports 443 and 444 say hello, and port 7 echoes.
///
/// A daemon with its own `resolv.conf` has its own mounts, and cannot restart beside its containers.
fn lab_with_internet(has_resolv_conf: bool) -> (TestLab, [Background; 3]) {
    let lab = TestLab::without_daemons(&[2]);
    let [host, internet] = lab.hosts();
    add_ipv6_addresses(&[&host, &internet]);
    internet.ok("ip route add local 192.0.2.0/24 dev lo");
    host.ok(&format!("ip route add 192.0.2.0/24 via {}", internet.addr));
    if has_resolv_conf {
        let conf = format!("nameserver {}\nsearch corp.test\n", internet.addr);
        std::fs::write(host.resolv_conf(), conf).unwrap();
    }
    let servers = ["443 -e echo hello", "444 -e echo hello", "7 -e cat"].map(|server| {
        Background::start_for(600, &internet, &format!("busybox nc -ll -p {server}"))
    });
    start_daemon(&host, &[]);
    host.import_busybox().unwrap();
    (lab, servers)
}

/// Serves the lines of a hosts file.
fn name_server(internet: &Host, hosts: &str, options: &str) -> DnsServer {
    let file = internet.dir().join("records");
    std::fs::write(&file, hosts).unwrap();
    let options = format!("--local=/test/ --addn-hosts={} {options}", file.display());
    DnsServer::start(internet, "", internet.addr, &options)
}

/// A container's network namespace, which can be used without the daemon.
struct Client<'a> {
    host: &'a Host,
    pid: String,
}

impl<'a> Client<'a> {
    fn of(host: &'a Host, container: &str) -> Self {
        Self {
            host,
            pid: pid(host, container),
        }
    }

    fn hello(&self, seconds: u32, to: &str) -> String {
        let line = format!(
            "nsenter -t {} -n busybox nc -w{seconds} {to} </dev/null",
            self.pid
        );
        self.host.sh(&line).stdout
    }

    #[track_caller]
    fn reaches(&self, to: &str) {
        assert_eq!(self.hello(60, to), "hello\n", "{to}");
    }

    #[track_caller]
    fn misses(&self, to: &str) {
        assert_eq!(self.hello(1, to), "", "{to}");
    }

    fn resolves(&self, query: &str, answer: &str) {
        wait_until(60, query, || {
            dig_short(self.host, &self.pid, query).contains(answer)
        });
    }

    fn gets(&self, query: &str, status: &str) {
        eventually_eq(60, status.to_owned(), || {
            dig_status(self.host, &self.pid, query)
        });
    }

    /// Opens one connection, which echoes five lines a second.
    fn stream(&self, address: &str) -> Background {
        let talk = format!("while echo x; do sleep 0.2; done | busybox nc {address} 7");
        let line = format!("nsenter -t {} -n sh -c '{talk}'", self.pid);
        let stream = Background::start_for(600, self.host, &line);
        goes_on(&stream);
        stream
    }
}

fn goes_on(stream: &Background) {
    let before = stream.lines();
    wait_until(60, "the open connection goes on", || {
        stream.lines() > before + 3
    });
}

/// Waits until a command prints a line with all these parts.
fn prints(host: &Host, arguments: &str, parts: &[&str]) {
    wait_until(60, &format!("{arguments} prints {parts:?}"), || {
        let output = host
            .sh(&format!("{} {arguments} 2>&1", binary().display()))
            .stdout;
        println!("{output}");
        output
            .lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

#[lab::test(full)]
fn a_name_allows_only_the_outside_addresses_that_the_container_has_looked_up() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let (lab, servers) = lab_with_internet(true);
    let [host, internet] = lab.hosts();
    let records = "192.0.2.1 edge.cdn.test\nfd99::2 edge.cdn.test\n192.0.2.2 a.b.org.test\n\
                   192.0.2.3 secret.test\n10.77.0.9 inside.org.test\n\
                   192.0.2.4 ldap.cdn.test\n192.0.2.5 sip.cdn.test\n";
    let upstream = name_server(
        &internet,
        records,
        "--local-ttl=600 --cname=api.test,edge.cdn.test \
         --srv-host=_ldap._tcp.api.test,ldap.cdn.test,443 --srv-host=_sip._tcp.org.test,sip.cdn.test,443",
    );
    host.ok("docker network create --subnet 10.77.0.0/24 --ipv6 --subnet fd77::/64 net");
    host.ok(
        "docker run -d --name db --network net --ip 10.77.0.9 busybox nc -ll -p 443 -e echo hello",
    );
    let start = |name: &str, options: &str| {
        run(
            &host,
            name,
            &format!("{options} -l 'pontoon.allow.to=api.test, *.org.test on 443'"),
        );
        Client::of(&host, name)
    };
    let app = start("app", "--network net");
    app.misses("192.0.2.1 443");
    for (query, address) in [
        ("API.test", "192.0.2.1"),
        ("api.test AAAA", "fd99::2"),
        ("+tcp a.b.org.test", "192.0.2.2"),
    ] {
        app.resolves(query, address);
        app.reaches(&format!("{address} 443"));
    }
    // The targets' addresses come in the additional section.
    for (name, address) in [
        ("_ldap._tcp.api.test", "192.0.2.4"),
        ("_sip._tcp.org.test", "192.0.2.5"),
    ] {
        app.resolves(&format!("{name} SRV"), "cdn.test");
        app.reaches(&format!("{address} 443"));
    }
    app.misses("192.0.2.1 444");
    app.resolves("db", "10.77.0.9");
    app.resolves("inside.org.test", "10.77.0.9");
    app.misses("10.77.0.9 443");
    for query in [
        "secret.test",
        "+tcp secret.test TXT",
        "org.test",
        "_ldap._tcp.api.test A",
        "_ldap._secret.api.test SRV",
        "_sixteen-letters-._tcp.api.test SRV",
    ] {
        app.gets(query, "REFUSED 0");
    }
    app.gets("secret.corp.test", "NXDOMAIN 0");
    assert_eq!(upstream.queries_for("secret.test"), 0);
    assert_eq!(upstream.queries_for("secret.corp.test"), 0);
    prints(&host, "flows", &["api.test", "443/tcp"]);
    wait_until(60, "flows show the refused lookup", || {
        app.gets("secret.test", "REFUSED 0");
        host.ok(&format!("{} flows --dropped", binary().display()))
            .contains("secret.test")
    });
    for (target, text) in [
        ("api.test 443", "app allows it: \"api.test, *.org.test"),
        ("192.0.2.2 443", "app allows it"),
        ("api.test 444", "app has no rule for api.test on 444"),
        ("secret.test 443", "refuses secret.test"),
    ] {
        prints(&host, &format!("network explain app {target}"), &[text]);
    }

    // On the default bridge, with `--dns`, and from the cache.
    let plain = start("plain", &format!("--dns {}", internet.addr));
    plain.misses("192.0.2.1 443");
    let queries = upstream.queries_for("api.test");
    plain.resolves("api.test", "192.0.2.1");
    assert_eq!(upstream.queries_for("api.test"), queries);
    // A query loses its further records, here a signature, so the cache has its answer too.
    plain.resolves("-y hmac-sha256:secret:AAAA api.test", "192.0.2.1");
    assert_eq!(upstream.queries_for("api.test"), queries);
    plain.reaches("192.0.2.1 443");
    assert_eq!(
        host.ok("docker exec plain nc -w60 a.b.org.test 443"),
        "hello"
    );
    host.sh(&format!(
        "docker exec plain timeout 1 nslookup secret.test {}",
        internet.addr
    ));
    assert_eq!(upstream.queries_for("secret.test"), 0);

    let trial = start("trial", "--network net -l pontoon.policy=audit");
    trial.resolves("secret.test", "192.0.2.3");
    trial.reaches("192.0.2.3 443");
    trial.reaches("10.77.0.9 443");
    prints(
        &host,
        "flows --dropped",
        &["trial", "secret.test", "443/tcp"],
    );
    app.gets("secret.test", "REFUSED 0");
    drop((upstream, servers));
    lab.assert_clean();
}

#[lab::test(full)]
fn names_work_without_the_daemon_and_with_thousands_of_addresses() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let (lab, servers) = lab_with_internet(false);
    let [host, internet] = lab.hosts();
    // Each of these names has 100 addresses, of which one has a server.
    let mut records = String::from("192.0.2.200 quiet.test\n192.0.2.201 late.s3.test\n");
    for name in 1..=100 {
        records += &format!("192.0.2.{name} n{name}.s3.test\n");
        records.extend((1..100).map(|last| format!("10.200.{name}.{last} n{name}.s3.test\n")));
    }
    let upstream = name_server(&internet, &records, "--local-ttl=600");
    let label = "pontoon.allow.to=quiet.test, *.s3.test";
    run(
        &host,
        "app",
        &format!("--dns {} -l '{label}'", internet.addr),
    );
    let app = Client::of(&host, "app");
    host.kill_daemon().unwrap();
    app.resolves("quiet.test", "192.0.2.200");
    app.resolves("+tcp n1.s3.test", "192.0.2.1");
    let stream = app.stream("192.0.2.1");
    let names: String = (2..=100).map(|name| format!(" n{name}.s3.test")).collect();
    dig(&host, &app.pid, &format!("+tcp +short +time=60 {names}"));
    app.reaches("192.0.2.100 443");
    app.reaches("192.0.2.40 443");
    app.reaches("192.0.2.200 443");
    app.misses("192.0.2.1 443");
    goes_on(&stream);

    // A new resolver process takes over the entries of the former one.
    start_daemon(&host, &[]);
    let process = host.ok("pgrep -x pontoon-dns --ns $$ --nslist net");
    host.ok(&format!("kill -9 {process}"));
    app.resolves("late.s3.test", "192.0.2.201");
    app.reaches("192.0.2.201 443");
    app.reaches("192.0.2.200 443");
    prints(
        &host,
        "network explain app 192.0.2.200 443",
        &["app allows it"],
    );
    app.gets("secret.test", "REFUSED 0");
    goes_on(&stream);
    drop((stream, upstream, servers));
    lab.assert_clean();
}

/// Serves a Debian repository with the package `hello` on port 80.
fn debian_mirror(internet: &Host) -> Background {
    let folder = internet.dir().join("mirror");
    let folder = folder.display();
    internet.ok(&format!(
        "mkdir -p {folder} && cd {folder} && mkdir -m 755 hello hello/DEBIAN && \
         printf 'Package: hello\\nVersion: 1\\nArchitecture: all\\nMaintainer: x\\nDescription: x\\n' >Packages && \
         cp Packages hello/DEBIAN/control && dpkg-deb -b hello && \
         printf 'Filename: hello.deb\\nSize: %s\\nSHA256: %.64s\\n' $(stat -c %s hello.deb) \"$(sha256sum hello.deb)\" >>Packages"
    ));
    Background::start_for(600, internet, &format!("busybox httpd -f -h {folder}"))
}

/// Fetches the index and the package anew, with the `apt-get` that the container has from the host.
fn apt_get(host: &Host, container: &str, mirror: &str) -> bool {
    let output = host.sh(&format!(
        "docker exec {container} sh -ec 'cd $(mktemp -d); mkdir -p partial /etc/apt /var/lib/dpkg /var/cache/apt; \
         touch /var/lib/dpkg/status; echo http 80/tcp >/etc/services; \
         echo \"deb [trusted=yes] http://{mirror}/ ./\" >/etc/apt/sources.list; \
         apt=\"/usr/bin/apt-get -o Dir::State::Lists=$PWD -o Acquire::Retries=0 -o APT::Sandbox::User=root\"; \
         $apt update; $apt download hello; test -s hello_1_all.deb' 2>&1"
    ));
    println!("{}", output.stdout);
    output.status == 0
}

#[lab::test(full)]
fn apt_get_follows_a_moving_mirror_under_the_suggested_policy() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let (lab, servers) = lab_with_internet(true);
    let [host, internet] = lab.hosts();
    let mirror = debian_mirror(&internet);
    let move_to = |address: &str, options: &str| {
        let records =
            format!("{address} edge.cdn.test\n192.0.2.7 queue.test\n192.0.2.9 other.test\n");
        name_server(&internet, &records, &format!("--local-ttl=0 {options}"))
    };
    let alias = "--cname=deb.mirror.test,edge.cdn.test";
    let upstream = move_to("192.0.2.1", alias);
    swarm_init(&host);
    host.ok("docker network create -d overlay net");
    // `docker service update` sorts the mounts, and another order would replace the task.
    let folders = ["/lib", "/lib64", "/usr"]
        .into_iter()
        .filter(|folder| Path::new(folder).exists());
    let mounts: String = folders
        .map(|folder| format!(" --mount type=bind,src={folder},dst={folder},ro"))
        .collect();
    host.ok(&format!(
        "{CREATE_SERVICE} --name build --network net{mounts} busybox sleep 3600"
    ));
    host.ok(&format!("{CREATE_SERVICE} --name plain busybox sleep 3600"));
    let [task, plain] = ["build", "plain"].map(|service| {
        wait_for_replicas(60, &host, service, "1/1");
        task_on(&host, service)
    });
    let build = Client::of(&host, &task);
    // This connection is older than the recording.
    build.resolves("queue.test", "192.0.2.7");
    let stream = build.stream("192.0.2.7");
    prints(&host, "flows", &["build", "queue.test", "7/tcp"]);
    assert!(apt_get(&host, &task, "deb.mirror.test"));
    let rules = "queue.test on 7; deb.mirror.test on 80";
    prints(
        &host,
        "policy suggest --outgoing",
        &["pontoon.allow.to", rules],
    );
    assert!(apt_get(&host, &task, "other.test"));

    host.ok(&format!(
        "docker service update -d --label-add 'pontoon.allow.to={rules}' build"
    ));
    wait_until(60, "the policy holds", || {
        build.hello(1, "192.0.2.9 443").is_empty()
    });
    build.gets("other.test", "REFUSED 0");
    goes_on(&stream);
    assert!(!apt_get(&host, &task, "other.test"));
    drop(upstream);
    // Debian's own mirror names its servers in SRV records.
    let service = "--srv-host=_http._tcp.deb.mirror.test,edge.cdn.test,80";
    for (address, options) in [("192.0.2.2", alias), ("192.0.2.3", service)] {
        let _upstream = move_to(address, options);
        assert!(apt_get(&host, &task, "deb.mirror.test"), "{address}");
        prints(
            &host,
            "flows --format json",
            &["deb.mirror.test", address, "allowed"],
        );
    }

    // A task on the default bridge gets a resolver with its first rule about a name.
    let upstream = move_to("192.0.2.1", alias);
    host.ok("docker service update -d --label-add pontoon.allow.to=queue.test plain");
    let hello = |name: &str| {
        host.sh(&format!("docker exec {plain} nc -w1 {name} 443"))
            .stdout
    };
    wait_until(60, "only the allowed name is reached", || {
        hello("192.0.2.9").is_empty() && hello("queue.test") == "hello\n"
    });
    host.ok("docker service update -d --label-rm pontoon.allow.to plain");
    eventually_eq(60, "hello\n".to_owned(), || hello("other.test"));
    drop((stream, upstream, mirror, servers));
    lab.assert_clean();
}

#[lab::test(full)]
fn an_address_stays_allowed_while_its_name_has_it() {
    if skip_on_docker(NO_POLICIES) {
        return;
    }
    let (lab, servers) = lab_with_internet(true);
    let [host, internet] = lab.hosts();
    let serve = |moving: &str| {
        name_server(
            &internet,
            &format!("192.0.2.1 stays.test\n{moving} moves.test\n"),
            "--local-ttl=0",
        )
    };
    let upstream = serve("192.0.2.2");
    host.ok("docker run -d --name proxy --label 'pontoon.allow.to=stays.test, moves.test' busybox sleep 1d");
    let proxy = Client::of(&host, "proxy");
    proxy.resolves("stays.test", "192.0.2.1");
    proxy.resolves("moves.test", "192.0.2.2");
    proxy.reaches("192.0.2.2 443");
    drop(upstream);
    let upstream = serve("192.0.2.3");
    std::thread::sleep(std::time::Duration::from_secs(60));
    wait_until(60, "the former address is closed", || {
        proxy.hello(3, "192.0.2.2 443").is_empty()
    });
    proxy.reaches("192.0.2.1 443");
    proxy.misses("192.0.2.3 443");
    drop((upstream, servers));
    lab.assert_clean();
}
