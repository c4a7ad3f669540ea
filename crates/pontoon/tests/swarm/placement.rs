//! `docker run` and Compose on the endpoint of the whole swarm: which node gets a container.

use lab::Host;

use crate::common::background::Background;
use crate::common::swarm::{CREATE_SERVICE, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, eventually_eq, skip_on_docker, start_daemon, swarm_init, swarm_join_all,
    wait_until,
};

/// A client of h1's endpoint, in a swarm of three nodes.
struct Client([Host; 3]);

impl Client {
    /// Only h1 gets the image `busybox`.
    fn start() -> (TestLab, Self) {
        let lab = TestLab::without_daemons(&[3]);
        let client = Self(lab.hosts());
        let [h1, h2, h3] = &client.0;
        start_daemon(h1, &["--swarm-endpoint", &client.address()]);
        start_daemon(h2, &["--label", "disk=ssd"]);
        start_daemon(h3, &[]);
        h1.import_busybox().unwrap();
        swarm_init(h1);
        swarm_join_all(&client.0[1..], h1);
        wait_until(60, "all nodes answer", || {
            client.ok("docker network ls").matches("/bridge").count() == 3
        });
        (lab, client)
    }

    fn address(&self) -> String {
        format!("unix://{}/all.sock", self.0[0].dir().display())
    }

    fn line(&self, line: &str) -> String {
        format!("export DOCKER_HOST={}; {line}", self.address())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.0[0].ok(&self.line(line))
    }

    /// Asks the nodes themselves, and returns the node of each container that passes the filter.
    fn nodes(&self, filter: &str) -> String {
        let mut nodes = Vec::new();
        for host in &self.0 {
            let ids = host.ok(&format!("docker ps -aq --filter {filter}"));
            nodes.extend(ids.lines().map(|_| host.name.as_str()));
        }
        nodes.join(" ")
    }

    #[track_caller]
    fn places(&self, options: &str, node: &str) {
        let id = self.ok(&format!(
            "docker create --pull never {options} busybox true"
        ));
        let host = self.0.iter().find(|host| host.name == node).unwrap();
        let found = host.sh(&format!("docker container inspect {id}"));
        assert_eq!(found.status, 0, "{options}: not on {node}");
    }

    #[track_caller]
    fn refuses(&self, options: &str, reason: &str) {
        let line = self.line(&format!(
            "docker create --pull never {options} busybox true"
        ));
        let output = self.0[0].sh(&line);
        assert!(
            output.status != 0 && output.stderr.contains(reason),
            "{options}: {}",
            output.stderr
        );
    }

    /// Creates three containers at once, and returns the nodes of those that exist then.
    fn race(&self, label: &str, options: &str) -> String {
        self.ok(&format!("for n in 1 2 3; do docker create --pull never -l {label} {options} busybox true & done; wait"));
        self.nodes(&format!("label={label}"))
    }
}

#[lab::test(full)]
fn containers_go_where_they_fit() {
    if skip_on_docker("Docker has no endpoint for the whole swarm") {
        return;
    }
    let (lab, client) = Client::start();
    assert_eq!(client.race("spread", ""), "h1 h2 h3");
    assert_eq!(client.race("name", "--name once"), "h1");
    assert_eq!(client.race("volume", "-v fresh:/v"), "h2 h2 h2");
    check_rules(&client);
    check_resources(&client);
    check_dependencies(&client);
    check_images(&client);
    check_unavailable_nodes(&client);
    lab.assert_clean();
}

#[lab::test(full)]
fn scripts_find_volumes_on_the_manager() {
    if skip_on_docker("Docker has no endpoint for the whole swarm") {
        return;
    }
    let (lab, client) = Client::start();
    let h1 = &client.0[0];
    // Without its volume, the database would go to an emptier node.
    client.places("--name h1/other", "h1");
    let folder = client.ok(
        "docker volume create data >/dev/null && docker volume inspect -f '{{.Mountpoint}}' data",
    );
    client.ok("docker run --name db -v data:/data busybox sh -c 'echo orders >/data/table'");
    assert_eq!(client.nodes("name=db"), "h1");
    assert_eq!(h1.ok(&format!("cat {folder}/table")), "orders");

    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --constraint node.hostname==h2 busybox sleep 600"
    ));
    wait_for_replicas(60, h1, "web", "1/1");
    let task = client.0[1].ok("docker ps -f name=web --format '{{.Names}}'");
    for (field, expected) in [("Status.State", "running"), ("Node.Name", "h2")] {
        assert_eq!(
            client.ok(&format!("docker inspect -f '{{{{.{field}}}}}' {task}")),
            expected
        );
    }
    lab.assert_clean();
}

fn check_rules(client: &Client) {
    let endpoint = client.address();
    for node in ["h1", "h3"] {
        client.0[0].ok(&format!(
            "docker -H {endpoint} node update --label-add zone=a {node}"
        ));
    }
    // h2 has the most containers, so only a rule leads there.
    client.places("--name db -l tier=data -e constraint:node==h2 -e A=b", "h2");
    let env = client.0[1].ok("docker inspect -f '{{.Config.Env}}' db");
    assert!(env.contains("A=b") && !env.contains("constraint"), "{env}");
    for options in [
        "--name h2/named",
        "-e constraint:zone!=a",
        "-e 'constraint:disk==s*'",
        "-e 'constraint:node!=/(?i)H[13]/'",
        "-e constraint:node.role==worker -e constraint:node!=h3",
        "-e constraint:zone==~none -e constraint:disk==~ssd",
        "-e affinity:container==db",
        r#"-l 'com.docker.swarm.affinities=["tier==data"]'"#,
    ] {
        client.places(options, "h2");
    }
    client.refuses(
        "-e constraint:zone==a -e affinity:container==db",
        "no suitable node (constraint:zone==a rules out h2; affinity:container==db rules out h1, h3)",
    );
    client.refuses("-e constraint:node=h2", "expected KEY==VALUE");
    client.refuses("-e 'constraint:node==/(/'", "invalid constraint:node");
    client.refuses("--name h3/db", "is already in use");
    client.refuses("--name h9/x", "the swarm has no node h9");
    for options in [
        "--name h3//db",
        "-v h2//tmp:/v",
        "--network h2/container:db",
    ] {
        client.refuses(options, "expected NODE/NAME");
    }
    client.refuses("--network h2/host", "use --network host");
    client.refuses("--name 'a&b'", "Invalid container name");
}

fn check_resources(client: &Client) {
    let h1 = &client.0[0];
    let memory: u64 = h1.ok("docker info -f '{{.MemTotal}}'").parse().unwrap();
    let most = memory / 3 * 2;
    h1.ok(&format!(
        "{CREATE_SERVICE} --name task --constraint node.hostname==h1 --reserve-memory {most} \
         --reserve-cpu 0.25 -p 7000:80 -p mode=host,published=7002,target=80 busybox sleep 600"
    ));
    wait_for_replicas(60, h1, "task", "1/1");
    assert_eq!(
        client.race("memory", &format!("--memory-reservation {most}")),
        "h2 h3"
    );
    client.refuses(
        &format!("--memory-reservation {most}"),
        "insufficient resources on 3 nodes",
    );
    client.places(
        &format!("--cpus 0.5 -m {most} --memory-reservation 64m -e constraint:node==h1"),
        "h1",
    );
    let mib = most >> 20;
    eventually_eq(60, format!("0.25 {} 0 {mib} 0 {mib}", mib + 64), || {
        client.ok("docker info | awk '/Reserved/ { print $4 }' | xargs")
    });
    client.refuses("--cpus 9999", "insufficient resources on 3 nodes");
    assert_eq!(client.race("port", "-p 7001-7003:81-83"), "h2 h3");
    client.refuses("-p 7002:80", "port already in use on 3 nodes");
    client.refuses("-p 7000:80", "service task publishes it");
    client.places(&format!("-p {}:7002:80/udp", client.0[1].addr), "h2");
}

fn check_dependencies(client: &Client) {
    let [h1, h2, h3] = &client.0;
    h2.ok("docker network create lan");
    for options in [
        "--mount src=fresh,dst=/v",
        "-v h2/twice:/v",
        "--volumes-from h2/db:ro",
        "--link h2/db:alias",
        "--network container:db",
        "--pid container:h2/db",
        "--network lan",
        "--network h2/lan",
    ] {
        client.places(options, "h2");
    }
    h3.ok("docker volume create twice");
    client.refuses("-v twice:/v", "volume twice exists on h2, h3");
    client.refuses("-v fresh:/v --name h3/x", "volume fresh rules out h3");
    client.refuses("--ipc container:nobody", "No such container");

    // A new volume follows its first container, unless something has been written to it.
    client.ok("docker volume create --label a=b blank && docker volume create filled && touch $(docker volume inspect -f '{{.Mountpoint}}' filled)/file");
    client.places("-v blank:/v -e constraint:node==h3", "h3");
    assert_eq!(
        client.ok("docker volume inspect -f '{{.Labels}}' h3/blank"),
        "map[a:b]"
    );
    assert_eq!(h1.ok("docker volume ls -q"), "filled");
    client.refuses("-v filled:/v --name h3/x", "volume filled rules out h3");
    client.places("-p 127.0.0.1:7100:80", "h1");

    // The hosts share their files, except for those of their network namespaces.
    h1.ok("ip link add on-h1 type bridge");
    h2.ok("ip link add on-h2 type bridge");
    let links = "/proc/sys/net/ipv4/conf";
    assert_eq!(client.race("bind", &format!("-v {links}:/v")), "h1 h1 h1");
    client.places(&format!("-v {links}/on-h2:/v"), "h2");
    client.places(&format!("-v {links}:/v -e constraint:node==h2"), "h2");
    client.refuses(
        &format!("-v {links}/on-h1:/v -e constraint:node.role==worker"),
        "missing source",
    );

    let id = client.ok("docker network create --subnet 10.65.0.0/24 wide");
    client.ok(&format!(
        "docker run -d --name h3/far --network {id} busybox sleep 600"
    ));
    assert!(h3.json("docker inspect far")[0]["NetworkSettings"]["Networks"]["wide"].is_object());
    client.ok(
        "docker run --rm --name h2/near --network wide --ip 10.65.0.3 busybox \
         sh -c 'for n in $(seq 60); do ping -c1 -W1 far && exit; sleep 0.5; done; false'",
    );
    client.ok("docker rm -f far");
}

fn check_images(client: &Client) {
    let [h1, h2, _] = &client.0;
    for version in ["1", "2"] {
        h1.ok(&format!("docker commit -c 'ENV V={version}' once app"));
        let run = "docker run --pull never --rm -e constraint:node==h3 app sh -c 'echo $V'";
        assert_eq!(client.ok(run), version);
    }
    client.places("--name h3/user app", "h3");
    client.ok("docker image prune -af && ! docker rmi app");
    h1.ok("docker image inspect app");
    h2.ok("docker tag busybox only-h2");
    // The image comes first, so `busybox true` is the command.
    client.places("only-h2", "h2");
    client.places("-e affinity:image==only-h2", "h2");
    client.refuses("--name h3/x only-h2", "No such image: only-h2");
    client.refuses("nowhere", "No such image: nowhere");
    h1.ok("tar c -T /dev/null | docker import --platform linux/s390x - foreign");
    client.refuses("foreign", "unsupported platform on 3 nodes");
    client.places("--platform linux/s390x foreign", "h1");
}

fn check_unavailable_nodes(client: &Client) {
    let [h1, h2, h3] = &client.0;
    for availability in ["pause", "drain"] {
        h1.ok(&format!(
            "docker node update --availability {availability} h3"
        ));
        client.refuses("--name h3/x", "1 node not available");
    }
    h3.stop_daemon().unwrap();
    start_daemon(h3, &["--manager-access=false"]);
    wait_until(60, "the refusal of h3", || {
        let line = client.line("docker create --pull never --name h3/x busybox true");
        h1.sh(&line).stderr.contains("node h3 refuses")
    });
    h1.ok("docker node update --availability active h3");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name hidden --constraint node.hostname==h3 busybox sleep 600"
    ));
    wait_until(60, "the reason why a task is out of reach", || {
        let line = client.line("docker top hidden.1");
        h1.sh(&line).stderr.contains("node h3 refuses")
    });
    client.places("-v another:/v -e constraint:node!=h1", "h2");

    let pid = h2.daemon_pid().unwrap();
    h2.ok(&format!("kill -STOP {pid}"));
    std::thread::scope(|scope| {
        scope.spawn(|| client.refuses("-v fresh:/v", "may have the volume fresh"));
        client.places("-v new:/v", "h1");
    });
    h2.ok(&format!("kill -CONT {pid}"));
}

const PROJECT: &str = r#"
x-common: &common
  image: busybox
  pull_policy: never
  stop_grace_period: 0s
  command: sh -c 'echo started $VERSION; exec sleep 600'
services:
  db:
    <<: *common
    ports: ["8080:80"]
    volumes: ["data:/data", "logs:/logs", "./conf:/conf"]
  cache:
    <<: *common
    environment: ["constraint:node==h3"]
    volumes: ["cache:/data"]
  web:
    <<: *common
    scale: 3
    links: ["db:database"]
    ports: ["8081:80"]
    volumes: ["/data"]
volumes:
  data:
  logs:
  cache:
    name: h3/shop_cache
"#;

#[lab::test(full)]
fn compose_spreads_a_project() {
    if skip_on_docker("Docker has no endpoint for the whole swarm") {
        return;
    }
    if let Some(reason) = lab::missing_client("compose", "docker-compose") {
        return lab::skip(&reason);
    }
    let (lab, client) = Client::start();
    let h1 = &client.0[0];
    let folder = h1.dir().join("shop");
    std::fs::create_dir_all(folder.join("conf")).unwrap();
    std::fs::write(folder.join("compose.yaml"), PROJECT).unwrap();
    std::fs::write(folder.join(".env"), "VERSION=1").unwrap();
    let program = format!(
        "{}/../../target/clients/compose/bin/docker-compose --project-directory {}",
        env!("CARGO_MANIFEST_DIR"),
        folder.display()
    );
    let compose = |arguments: &str| client.ok(&format!("{program} {arguments}"));
    let nodes =
        |service: &str| client.nodes(&format!("label=com.docker.compose.service={service}"));

    compose("up -d");
    assert_eq!(["db", "cache", "web"].map(nodes), ["h1", "h3", "h1 h2 h3"]);
    let ids = compose("ps -q | sort");
    assert_eq!(ids.lines().count(), 5);
    let containers = ["db", "cache", "--index 1 web", "--index 2 web"];
    for container in containers {
        compose(&format!("exec -T {container} touch /data/kept"));
    }
    let logs = Background::start(
        h1,
        &format!("env DOCKER_HOST={} {program} logs -f", client.address()),
    );
    wait_until(60, "logs of all nodes", || {
        logs.output().matches("started 1").count() == 5
    });
    compose("exec -T cache sh -c 'echo later >/proc/1/fd/1'");
    wait_until(60, "a later line", || logs.output().contains("later"));
    drop(logs);

    compose("up -d");
    assert_eq!(compose("ps -q | sort"), ids);
    std::fs::write(folder.join(".env"), "VERSION=2").unwrap();
    compose("up -d");
    wait_until(60, "new containers", || {
        compose("logs").matches("started 2").count() == 5
    });
    assert_eq!(["db", "cache", "web"].map(nodes), ["h1", "h3", "h1 h2 h3"]);
    for container in containers {
        compose(&format!("exec -T {container} cat /data/kept"));
    }
    wait_until(60, "a link across nodes", || {
        let ping = "docker exec $(docker ps -qf name=web) ping -c1 -W1 database";
        client.0[1].sh(ping).status == 0
    });

    compose("down -v");
    assert_eq!(client.nodes("name=shop"), "");
    assert!(
        !client
            .ok("docker volume ls; docker network ls")
            .contains("shop")
    );
    lab.assert_clean();
}
