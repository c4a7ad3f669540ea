//! A lab for tests that need one engine: a host, or with `PONTOON_E2E_API=swarm-endpoint` a swarm.
//!
//! ```text
//!   client on h1 ──► endpoint of h2, a drained manager ──► h1, a worker with all containers
//! ```
//!
//! Files, loopback ports and the daemon of the containers are on h1 in both cases. Tests with the
//! tag `swarm_endpoint` run in both ways.

use lab::Host;

use super::{
    Shell as _, TestLab, share_busybox, start_pontoon, swarm_init, swarm_join, wait_until,
};

/// Whether the clients of an [`EngineLab`] talk to the endpoint of a whole swarm.
pub fn is_swarm_endpoint() -> bool {
    std::env::var("PONTOON_E2E_API").is_ok_and(|api| api == "swarm-endpoint")
}

/// Returns the name under which `docker ps` lists a container.
pub fn listed_name(container: &str) -> String {
    let node = if is_swarm_endpoint() { "h1/" } else { "" };
    format!("{node}{container}")
}

pub struct EngineLab(TestLab);

impl EngineLab {
    /// Returns the lab and h1.
    pub fn start() -> (Self, Host) {
        if !is_swarm_endpoint() {
            let lab = TestLab::new(&[1]);
            let [h1] = lab.hosts();
            return (Self(lab), h1);
        }
        let lab = TestLab::without_daemons(&[2]);
        let [worker, manager] = lab.hosts();
        let endpoint = manager.dir().join("swarm.sock");
        let flag = format!("--swarm-endpoint=unix://{}", endpoint.display());
        start_pontoon(&manager, &[&flag]);
        start_pontoon(&worker, &[]);
        share_busybox(&lab.all_hosts());
        swarm_init(&manager);
        swarm_join(&worker, &manager);
        manager.ok("docker node update --availability drain h2");
        let client = worker.with_socket(endpoint);
        let bridge = worker.ok("docker network inspect -f '{{.Id}}' bridge");
        wait_until(60, "the endpoint reaches the worker", || {
            let networks = client.sh("docker network ls -q --no-trunc").stdout;
            networks.contains(&bridge)
        });
        (Self(lab), client)
    }

    /// [`TestLab::assert_clean`]. In a swarm, the manager has also had the worker create
    /// containers, and has created none itself, except for the steps of builds.
    pub fn assert_clean(self) {
        if let [worker, manager] = &self.0.all_hosts()[..] {
            let log = std::fs::read_to_string(worker.log()).unwrap();
            let was_asked = log.lines().any(|line| {
                line.contains("request from a manager") && line.contains("/containers/create")
            });
            assert!(was_asked, "the manager created no container on the worker");
            let created = "docker events --since 1h --until 0s -f type=container -f event=create";
            let created = manager.ok(created);
            let is_build_step = |line: &str| line.contains("org.pontoon.build-step");
            assert!(
                created.lines().all(is_build_step),
                "containers on the manager: {created}"
            );
        }
        self.0.assert_clean();
    }
}
