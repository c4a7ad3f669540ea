//! Clients that others wrote do real jobs: Docker 29's CLI with buildx, Compose, Traefik, the SDKs for Python and Node.js, testcontainers and Ansible. `scripts/setup full`
//! installs them. Each job is a script of the kind that their users write, and fails if anything is not as with Docker.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../common/mod.rs"]
mod common;

mod buildx;
mod cli;
mod live_map;
mod live_map_state;

use std::path::{Path, PathBuf};

use lab::Host;

use crate::common::engine_lab::EngineLab;
use crate::common::{Shell as _, TestLab};

/// `target/clients`.
fn clients() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let clients = root.join("../../target/clients").canonicalize();
    clients.expect("the clients are missing: run scripts/setup full")
}

/// Runs a command on a host, in this folder and with the programs of `target/clients`, and returns its output.
fn run(host: &Host, command: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    host.ok(&format!(
        "cd {root}/tests/clients && export HOME={home} DOCKER_BUILDKIT=0 NODE_PATH={clients}/node/node_modules \
         PATH={clients}/python/bin:{clients}/compose/bin:{clients}/cli/bin:$PATH && {command} 2>&1",
        root = root.display(),
        home = host.dir().display(),
        clients = clients().display(),
    ))
}

#[lab::test(full, swarm_endpoint)]
fn docker_py() {
    let (lab, host) = EngineLab::start();
    assert_eq!(run(&host, "python docker_py.py"), "done");
    lab.assert_clean();
}

#[lab::test(full)]
fn testcontainers() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    assert_eq!(run(&host, "python -W ignore testcontainers_job.py"), "done");
    lab.assert_clean();
}

#[lab::test(full)]
fn dockerode() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    assert_eq!(run(&host, "node dockerode.js"), "done");
    lab.assert_clean();
}

/// The shape of a common web application: a built image, a front and a back network, a volume, and services that wait for healthy ones.
#[lab::test(full, swarm_endpoint)]
fn compose() {
    if let Some(reason) = lab::missing_client("compose", "docker-compose") {
        return lab::skip(&reason);
    }
    let (lab, host) = EngineLab::start();
    let compose = |arguments: &str| {
        run(
            &host,
            &format!("docker-compose --project-directory shop --progress quiet {arguments}"),
        )
    };
    compose("up --build --detach --wait --scale web=2");
    let page = "busybox wget -qO- http://127.0.0.1:8080";
    assert_eq!(host.ok(page), "stock: 3");
    assert_eq!(
        host.ok("docker ps -q --filter label=com.docker.compose.service=web | wc -l"),
        "2"
    );
    // The database is not in the network of the proxy.
    assert_ne!(host.sh("docker exec shop-proxy-1 nslookup db").status, 0);
    // Without a change, nothing is created again.
    let before = host.ok("docker ps -q --no-trunc | sort");
    compose("up --detach --wait --scale web=2");
    assert_eq!(host.ok("docker ps -q --no-trunc | sort"), before);
    assert!(compose("logs --no-color db").contains("ready"));
    assert_eq!(compose("exec -T db cat /data/stock"), "3");
    compose("down --volumes --rmi local --timeout 1");
    assert_eq!(host.ok("docker ps -aq; docker volume ls -q"), "");
    // A swarm has networks of its own.
    let networks = host.ok("docker network ls --format '{{.Name}}'");
    assert!(!networks.contains("shop"), "{networks}");
    lab.assert_clean();
}

/// The second run of a playbook finds everything as it should be.
#[lab::test(full, busy)]
fn ansible() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let play = || run(&host, "ansible-playbook -i localhost, ansible.yml");
    let first = play();
    assert!(
        first.contains("changed=4 ") && first.contains("failed=0 "),
        "{first}"
    );
    let second = play();
    assert!(
        second.contains("changed=0 ") && second.contains("failed=0 "),
        "{second}"
    );
    assert_eq!(host.ok("docker exec app cat /data/greeting"), "hello");
    lab.assert_clean();
}
