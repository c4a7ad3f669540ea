//! `make test-all PARTS=site-events`: the site of the tutorial lives through deploys, power cuts, shortages and changes of its nodes, while a client
//! writes. **After each event, the site answers again and has every entry that it has acknowledged.**

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use lab::Host;

use super::machine::{import_site_images, missing_site_program, write_programs};
use super::{Reader, SITE, parse};
use crate::common::markdown::Part;
use crate::common::small_server::{Shortage, cut_power};
use crate::common::swarm::{change_address, node_id, swarm_join_by_route};
use crate::common::{
    Shell as _, TestLab, skip_on_docker, start_pontoon, swarm_init, swarm_join_all, wait_until,
};

const RECOVERY: Duration = Duration::from_secs(180);
/// How long a node is cut off, frozen or short of something.
const OUTAGE: Duration = Duration::from_secs(10);
/// The site counts as steady after this many writes in a row.
const STEADY: usize = 25;
/// The last byte of the address that the database's node moves to.
const NEW_ADDRESS: u8 = 77;
const DEPLOY: &str = "docker stack deploy --detach=true --prune -c site.yaml site";

/// A write's number, and whether the site has acknowledged it.
type Write = (u64, bool);

/// A client outside the swarm. Like a browser with several addresses from DNS, it keeps to one until it cannot connect there.
#[derive(Clone)]
struct Client {
    host: Host,
    certificate: PathBuf,
    addresses: Vec<Ipv4Addr>,
}

impl Client {
    fn new(lab: &TestLab) -> Self {
        let hosts = lab.all_hosts();
        let mut addresses = Vec::from_iter(hosts.iter().map(|host| host.addr));
        let [a, b, c, _] = hosts[0].addr.octets();
        addresses.push(Ipv4Addr::new(a, b, c, NEW_ADDRESS));
        Self {
            host: lab.outside(),
            certificate: hosts[0].dir().join("site.crt"),
            addresses,
        }
    }

    fn request(&mut self, flags: &str) -> Option<String> {
        for _ in 0..self.addresses.len() {
            let output = self.host.sh(&format!(
                "curl -fs --connect-timeout 2 -m 5 -w '%{{stderr}}%{{time_connect}}' --cacert {} \
                 --resolve site.example:443:{} https://site.example {flags}",
                self.certificate.display(),
                self.addresses[0]
            ));
            if output.stderr.trim() != "0.000000" {
                return (output.status == 0).then_some(output.stdout);
            }
            self.addresses.rotate_left(1);
        }
        None
    }
}

fn write_steadily(mut client: Client, writes: &Sender<Write>) {
    for number in 0.. {
        let answer = client.request(&format!("-d {number}"));
        if writes.send((number, answer.is_some())).is_err() {
            return;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Follows the page until its backup, on hosts whose disks lose in a power cut what was not synced.
fn set_up() -> TestLab {
    let lab = TestLab::without_daemons(&[3]);
    let hosts = lab.all_hosts();
    for host in &hosts {
        host.add_disk_of(2 << 30).unwrap();
        host.add_run().unwrap();
        write_programs(host);
        start_pontoon(host, &[]);
    }
    import_site_images(&hosts[0]);
    swarm_init(&hosts[0]);
    swarm_join_all(&hosts[1..], &hosts[0]);
    let mut reader = Reader {
        path: SITE.into(),
        lab: Some(lab),
        ..Reader::default()
    };
    for part in parse(SITE) {
        match part {
            Part::Lab(_) => {}
            // Lab hosts have their sockets at different paths.
            Part::File { path, text } => {
                let socket = hosts[0].socket().display().to_string();
                let socket = socket.replace("/h1/", "/{{.Node.Hostname}}/");
                let text = text.replace("/var/run/docker.sock:", &format!("{socket}:"));
                reader.write_file(&path, &text);
            }
            Part::Command(command) if command.text.contains("pg_dump") => break,
            Part::Command(command) => reader.run(&command),
        }
    }
    // Unlike the official image, this one does not sync a new database.
    hosts[0].ok("sync");
    reader.lab.take().unwrap()
}

#[lab::test(full, busy)]
fn the_first_year_loses_no_write_and_fails_no_request_while_the_database_runs() {
    if let Some(reason) = missing_site_program() {
        return lab::skip(&reason);
    }
    if skip_on_docker("the chores are Pontoon's") {
        return;
    }
    let lab = set_up();
    let manager = lab.all_hosts().remove(0);
    let mut client = Client::new(&lab);
    let (sender, writes) = channel();
    let writer = client.clone();
    let writer = std::thread::spawn(move || write_steadily(writer, &sender));
    let mut reader = Reader {
        path: SITE.into(),
        lab: Some(lab),
        ..Reader::default()
    };
    let database = || manager.ok("docker service ps -q -f desired-state=running site_db");
    let is_first = |part: &Part| matches!(part, Part::Command(command) if command.text.contains("Be the first"));
    let mut acknowledged = BTreeSet::new();
    for part in parse(SITE).into_iter().skip_while(|part| !is_first(part)) {
        let command = match part {
            Part::Command(command) => command,
            Part::File { path, text } => {
                reader.write_file(&path, &text);
                continue;
            }
            Part::Lab(_) => continue,
        };
        let before = database();
        reader.run(&command);
        let mut seen = Vec::from_iter(writes.try_iter());
        wait_until(RECOVERY.as_secs(), "the site answers", || {
            let latest = Vec::from_iter(writes.iter().take(3));
            seen.extend(&latest);
            latest.iter().all(|(_, is_acknowledged)| *is_acknowledged)
        });
        let (done, failed): (Vec<Write>, Vec<Write>) = seen.iter().partition(|write| write.1);
        assert!(
            failed.is_empty() || database() != before,
            "{}: these requests have failed: {failed:?}",
            command.text
        );
        acknowledged.extend(done.iter().map(|(number, _)| number.to_string()));
    }
    drop(writes);
    writer.join().unwrap();
    let page = client.request("").unwrap();
    let entries = BTreeSet::from_iter(page.lines().map(str::to_owned));
    assert!(acknowledged.len() > 50, "{acknowledged:?}");
    assert_eq!(acknowledged.difference(&entries).next(), None);
}

struct Site {
    lab: TestLab,
    hosts: [Host; 3],
    /// The host whose daemon gets the commands.
    manager: Host,
    client: Client,
    writes: Receiver<Write>,
    acknowledged: BTreeSet<String>,
}

impl Site {
    /// Runs a line in the folder with the site's files. There may be no leader for a moment.
    fn ok(&self, line: &str) {
        let line = format!("cd {} && {line}", self.hosts[0].dir().display());
        wait_until(90, &line, || self.manager.sh(&line).status == 0);
    }

    fn is_complete(&self) -> bool {
        let list = "docker stack services site --format '{{.Replicas}}' | sort | xargs";
        let updates = "docker service inspect -f '{{json .UpdateStatus}}' $(docker service ls -q)";
        let updates = self.manager.sh(updates).stdout;
        let is_updating = updates.contains("updating") || updates.contains("rollback_started");
        !is_updating && self.manager.sh(list).stdout.trim() == "1/1 1/1 2/2"
    }

    /// Lets an event happen, waits for the site, and prints a row of the table.
    fn survive(&mut self, name: &str, event: impl FnOnce(&mut Self)) {
        let begin = Instant::now();
        event(self);
        let mut writes = Vec::new();
        loop {
            let is_complete = self.is_complete();
            writes.extend(self.writes.try_iter());
            let latest = Vec::from_iter(self.writes.iter().take(STEADY));
            let is_steady = latest.iter().all(|(_, is_acknowledged)| *is_acknowledged);
            writes.extend(latest);
            if is_complete && is_steady {
                break;
            }
            assert!(
                begin.elapsed() < RECOVERY,
                "{name}: the site does not recover (steady: {is_steady})\n{}",
                self.manager.sh("docker stack ps --no-trunc site").stdout
            );
        }
        let requests = writes.len();
        writes.retain(|(_, is_acknowledged)| *is_acknowledged);
        let numbers = writes.iter().map(|(number, _)| number.to_string());
        self.acknowledged.extend(numbers);
        let page = self.client.request("").unwrap();
        let entries = BTreeSet::from_iter(page.lines().map(str::to_owned));
        let lost = Vec::from_iter(self.acknowledged.difference(&entries));
        assert!(lost.is_empty(), "{name}: these entries are lost: {lost:?}");
        let failed = requests - writes.len();
        println!("event: {failed:3} of {requests:3} requests failed: {name}");
    }

    fn deploys(&mut self) {
        for (name, line) in [
            (
                "a new build is deployed",
                "echo '# 2' >>app.py && tar -c Dockerfile app.py | docker build -t guestbook - && DEPLOY",
            ),
            ("it is rolled back", "docker service rollback -d site_app"),
            (
                "an autoscaler repeats an update",
                "for i in 1 2 3; do docker service update -d --replicas 2 site_app; done",
            ),
            (
                "the application is forced",
                "docker service update -d --force site_app",
            ),
            (
                "the database is forced",
                "docker service update -d --force site_db",
            ),
            (
                "the database is scaled to 0 and back",
                "docker service scale site_db=0 && docker service scale -d site_db=1",
            ),
            (
                "a job reads the database's volume",
                "docker service create -q --name job --mode replicated-job --mount src=site_data,dst=/data,ro postgres:17 \
                 busybox test -s /data/PG_VERSION && docker service rm job",
            ),
            (
                "the database moves to the other worker and back",
                "from=$(docker service ps -f desired-state=running --format '{{.Node}}' site_db) && \
                 bin/pontoon swarm move site_db --to h$((5 - ${from#h})) && bin/pontoon swarm move site_db --to $from",
            ),
            (
                "the certificate is rotated",
                "cat site.crt site.key | docker secret create site2.pem - && \
                 sed -i 's/site.pem: {external: true/&, name: site2.pem/' site.yaml && DEPLOY",
            ),
            ("the old one is removed", "docker secret rm site.pem"),
            (
                "the stack is removed and deployed again",
                "docker stack rm --detach=false site; sleep 5; DEPLOY",
            ),
            (
                "the database is renamed",
                "sed -i 's/^  db:/  postgres:/; s/networks: .back./networks: {back: {aliases: [db]}}/' site.yaml && DEPLOY",
            ),
        ] {
            self.survive(name, |site| site.ok(&line.replace("DEPLOY", DEPLOY)));
        }
        self.survive(
            "all nodes are pruned while the database is scaled to 0",
            |site| {
                site.ok("docker service scale site_postgres=0");
                for host in &site.hosts {
                    host.ok("docker container prune -f && docker volume prune -af");
                }
                site.ok("docker service scale -d site_postgres=1");
            },
        );
    }

    fn mishaps(&mut self, role: &str, host: &Host) {
        let name = |event: &str| format!("{role}: {event}");
        self.survive(&name("a power cut"), |_| cut_power(host));
        self.survive(&name("the daemon is killed"), |_| {
            host.kill_daemon().unwrap();
            host.start_daemon().unwrap();
        });
        self.survive(&name("the daemon is frozen"), |_| {
            let pid = host.daemon_pid().unwrap();
            let seconds = OUTAGE.as_secs();
            host.ok(&format!(
                "kill -STOP {pid}; sleep {seconds}; kill -CONT {pid}"
            ));
        });
        self.survive(&name("it is cut off"), |site| {
            site.lab.network().partition(&[&host.name]).unwrap();
            std::thread::sleep(OUTAGE);
            site.lab.network().heal().unwrap();
        });
        for shortage in [
            Shortage::FullDisk,
            Shortage::StalledDisk,
            Shortage::ReadOnlyDisk,
            Shortage::CoveredDisk,
            Shortage::FullRun,
            Shortage::NoPids,
            Shortage::NoDescriptors,
        ] {
            self.survive(&name(&format!("{shortage:?}")), |_| {
                let _ongoing = shortage.begin(host);
                std::thread::sleep(OUTAGE);
            });
        }
    }

    fn changes_of_nodes(&mut self, database: &Host) {
        let first = self.manager.clone();
        self.survive("all nodes lose their power", |site| {
            for host in &site.hosts {
                host.power_off().unwrap();
            }
            for host in site.hosts.iter().rev() {
                host.start_daemon().unwrap();
            }
        });
        self.survive("the database's node leaves and joins again", |site| {
            let former = node_id(database);
            database.ok("docker swarm leave");
            site.ok(&format!("docker node rm -f {former}"));
            swarm_join_by_route(database, &first);
        });
        self.survive("it gets another address", |_| {
            change_address(database, NEW_ADDRESS);
        });
        self.survive("the workers become managers", |site| {
            site.ok("docker node promote h2 h3");
            site.ok("[ $(docker node ls | grep -c Reachable) = 2 ]");
            site.ok("! bin/pontoon doctor | grep 'could not take over'");
        });
        self.survive("the first manager dies for good", |site| {
            first.power_off().unwrap();
            site.manager = database.clone();
            site.ok("docker node ls | grep 'h1 .*Down'");
        });
    }
}

#[test]
#[ignore = "make test-all PARTS=site-events"]
fn no_write_is_lost() {
    let lab = set_up();
    let hosts = lab.hosts();
    let manager = hosts[0].clone();
    let node =
        manager.ok("docker service ps -f desired-state=running --format '{{.Node}}' site_db");
    let database = hosts.iter().find(|host| host.name == node).unwrap().clone();
    let (sender, writes) = channel();
    let client = Client::new(&lab);
    let writing = client.clone();
    let writer = std::thread::spawn(move || write_steadily(writing, &sender));
    let mut site = Site {
        lab,
        hosts,
        manager: manager.clone(),
        client,
        writes,
        acknowledged: BTreeSet::new(),
    };
    site.deploys();
    site.mishaps("the database's node", &database);
    site.mishaps("the manager", &manager);
    site.changes_of_nodes(&database);
    println!("all {} entries are there", site.acknowledged.len());
    drop(site.writes);
    writer.join().unwrap();
    site.lab
        .without(&manager)
        .assert_clean_except(|line| !line.contains("panicked"));
}
