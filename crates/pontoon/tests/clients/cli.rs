//! Docker 29's CLI, and Traefik.

use lab::Host;

use crate::common::background::Background;
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, HEALTH_CHECK};
use crate::common::swarm::{create_overlay, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker};
use crate::{clients, run};

/// Reports the test as skipped if the clients are missing, and returns whether they are.
pub fn are_missing() -> bool {
    let missing = lab::missing_client("cli", "docker");
    missing.map(|reason| lab::skip(&reason)).is_some()
}

/// Gives the host's `docker` the plugins buildx and Compose.
pub fn add_plugins(host: &Host) {
    let (plugins, clients) = (host.dir().join("cli/cli-plugins"), clients());
    std::fs::create_dir_all(&plugins).unwrap();
    // conda-forge's buildx does not know its version, which Compose checks.
    let buildx = format!(
        "#!/bin/sh\nbuildx={}/cli/bin/docker-buildx\n[ $1 = docker-cli-plugin-metadata ] || exec $buildx \"$@\"\n\
         $buildx $1 | sed 's/\"Version\": .*/\"Version\": \"v0.34.1\",/'\n",
        clients.display()
    );
    std::fs::write(plugins.join("docker-buildx"), buildx).unwrap();
    host.ok(&format!(
        "cd {} && chmod +x docker-buildx && ln -s {}/compose/bin/docker-compose .",
        plugins.display(),
        clients.display()
    ));
}

/// A line of shell in which `docker` is Docker 29's.
pub fn with_cli(line: &str) -> String {
    format!("export PATH={}/cli/bin:$PATH; {line}", clients().display())
}

#[lab::test(full)]
fn docker_29_gets_the_fields_of_its_api() {
    if are_missing() || skip_on_docker("Docker 20.10 has an older API") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    let ok = |line: &str| host.ok(&with_cli(line));
    assert_eq!(
        ok("docker version -f '{{.Client.APIVersion}} {{.Server.APIVersion}}'"),
        "1.54 1.54"
    );
    assert_eq!(ok("docker info -f '{{.Plugins.Volume}}'"), "[local]");

    ok(
        "docker network create --subnet 10.9.0.0/24 --ip-range 10.9.0.128/28 --aux-address a=10.9.0.130 local",
    );
    ok("docker network create -d overlay --attachable --subnet 10.8.0.0/24 app");
    ok("docker run -d --name box --network local --network app -v data:/data busybox sleep 999");
    ok(
        "docker service create -d --name web --network app --limit-memory 64m --memory-swap 32m \
        --stop-grace-period 0s busybox sleep 999",
    );
    wait_for_replicas(30, &host, "web", "1/1");
    let used = |network: &str| {
        ok(&format!(
            "docker network inspect -f '{{{{json .Status.IPAM.Subnets}}}}' {network}"
        ))
    };
    // Both ends of the subnet, the gateway, the auxiliary address and the container.
    assert_eq!(
        used("local"),
        r#"{"10.9.0.0/24":{"IPsInUse":5,"DynamicIPsAvailable":13}}"#
    );
    // Both ends, the gateway, the container, the service, its task and the node.
    assert_eq!(
        used("app"),
        r#"{"10.8.0.0/24":{"IPsInUse":7,"DynamicIPsAvailable":249}}"#
    );
    assert!(ok("docker network inspect -v app").contains(r#""VIP": """#));
    assert_eq!(
        ok("docker inspect -f '{{.HostConfig.MemorySwap}}' $(docker ps -q -f name=web)"),
        (96 << 20).to_string()
    );

    let usage = ok("docker system df --format '{{.Type}} {{.TotalCount}} {{.Active}}'");
    assert_eq!(
        usage,
        "Images 1 1\nContainers 2 2\nLocal Volumes 1 1\nBuild Cache 0 0"
    );
    assert!(ok("docker system df -v").contains("box"));
    assert_eq!(
        ok("docker images --format '{{.Repository}} {{.Containers}}'"),
        "busybox 2"
    );
    for listing in [
        "images",
        "ps",
        "stats --no-stream",
        "node ls",
        "service ps web",
        "volume ls",
        "inspect box busybox",
    ] {
        ok(&format!("docker {listing}"));
    }
    assert!(ok("docker events --since 10m --until 0s").contains("container start"));
    ok("docker service rm web && docker rm -f box");
    lab.assert_clean();
}

#[lab::test(full)]
fn traefik_routes_to_a_service_through_an_update() {
    if skip_on_docker("--health-start-interval needs API 1.44") {
        return;
    }
    if are_missing() {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    create_overlay(&host);
    let network =
        host.ok("docker network ls --format '{{.Name}}' -f driver=overlay | grep -vx ingress");
    host.ok(&format!(
        "docker service create -d --name web --replicas 2 --network {network} --update-order start-first \
         --stop-grace-period 1s {HEALTH_CHECK} --label 'traefik.http.routers.web.rule=PathPrefix(`/`)' \
         --label traefik.http.services.web.loadbalancer.server.port=80 --label traefik.swarm.lbswarm=true \
         {CLIENT_ADDRESS_SERVER}"
    ));
    // The program needs this machine's libraries.
    let mounts = ["/lib", "/lib64", "/usr"]
        .map(|dir| format!("-v {dir}:{dir}:ro"))
        .join(" ");
    host.ok(&format!(
        "docker run -d --name traefik --network {network} -p 8080:80 {mounts} -v {}/cli:/traefik:ro \
         -v {}:/var/run/docker.sock busybox /traefik/bin/traefik --entrypoints.web.address=:80 \
         --providers.swarm.refreshSeconds=1 --global.checknewversion=false",
        clients().display(),
        host.socket().display()
    ));
    let request = format!("curl -sf -m 10 http://{}:8080/cgi-bin/who", host.addr);
    wait_for_replicas(60, &host, "web", "2/2");
    eventually_eq(60, 0, || host.sh(&request).status);

    let client =
        format!("sh -c 'for i in $(seq 3000); do {request} || echo FAILED; sleep 0.05; done'");
    let client = Background::start(&host, &client);
    run(&host, "docker service update -d --env-add VERSION=2 web");
    eventually_eq(90, "completed".to_owned(), || {
        crate::common::swarm::update_state(&host, "web")
    });
    let tasks = host.ok("docker ps -q -f name=web");
    eventually_eq(30, true, || {
        tasks.lines().any(|task| {
            client
                .output()
                .lines()
                .last()
                .is_some_and(|last| last.ends_with(task))
        })
    });
    let answers = crate::common::http_service::Answers::read(&client.output());
    assert!(
        answers.failed == 0 && answers.servers.len() >= 3,
        "{answers:?}"
    );
    drop(client);
    host.ok("docker rm -f traefik && docker service rm web");
    lab.assert_clean();
}
