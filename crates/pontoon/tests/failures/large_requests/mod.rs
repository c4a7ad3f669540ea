//! Requests that are generated from the API's types, with each field at ten times its usual size, at its limit and past it.
//! None may end a process, use up its memory, disturb a bystander or hold up `docker ps`.
//!
//! `FIELD=Mounts` tries only the fields with that text in their path.

mod entries;
mod fields;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use engine_types::limits::{MAX_ENTRIES, max_entries, max_length};
use lab::Host;
use serde_json::{Value, json};

use self::entries::Objects;
use self::fields::{Field, Kind, fields};
use crate::common::many_containers::request;
use crate::common::swarm::{CREATE_SERVICE, create_overlay, node_id, wait_for_replicas};
use crate::common::{Shell as _, TestLab, skip_on_docker};

const USUAL_ENTRIES: usize = 10;
const USUAL_LENGTH: usize = 50;
/// For an object's whole life. It tells a linear cost from a quadratic one.
const MAX_TIME: Duration = Duration::from_secs(45);
const MAX_MEMORY_KIB: u64 = 1 << 20;
/// For an optimised program on an idle machine, which `PONTOON_E2E_BINARY` names. The tests' own gets ten times that.
const MAX_LISTING_TIME: Duration = Duration::from_secs(1);

struct Site {
    manager: Host,
    worker: Host,
    objects: Objects,
}

/// The status and the body of the answer to the generated request.
type Answer = (u16, Value);
/// The status of a request, or of an object's use or removal, that has made the test panic.
const NO_ANSWER: u16 = 0;

impl Site {
    fn post(&self, path: &str, body: &Value) -> Answer {
        request(&self.manager, "POST", path, &body.to_string())
    }

    fn get(&self, path: &str) -> Value {
        let (status, body) = request(&self.manager, "GET", path, "");
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// Creates an object, and if that succeeds, lets `act` use it and removes it.
    fn create(&self, kind: &str, body: &Value, act: impl Fn(&str)) -> Answer {
        let answer = self.post(&format!("/{kind}/create"), body);
        if answer.0 != 201 {
            return answer;
        }
        let id = ["Id", "ID", "Name"].map(|key| answer.1[key].as_str());
        let id = id.into_iter().flatten().next().unwrap();
        let path = format!("/{kind}/{}", encodings::percent::encode(id));
        act(&path);
        let (status, body) = request(&self.manager, "DELETE", &format!("{path}?force=1&v=1"), "");
        assert!(status < 300, "cannot remove {path}: {body}");
        answer
    }

    /// The start may fail, as when the kernel refuses a value.
    fn run_container(&self, body: &Value) -> Answer {
        self.create("containers", body, |path| {
            self.post(&format!("{path}/start"), &Value::Null);
            self.get(&format!("{path}/json"));
        })
    }

    fn run_service(&self, body: &Value) -> Answer {
        self.create("services", body, |path| {
            let filter = json!({"service": [self.get(path)["ID"]]}).to_string();
            let tasks = format!("/tasks?filters={}", encodings::percent::encode(&filter));
            let has_result = || {
                let status = &self.get(&tasks)[0]["Status"];
                status["Err"].is_string() || status["ContainerStatus"]["ContainerID"].is_string()
            };
            let begin = Instant::now();
            while !has_result() && begin.elapsed() < Duration::from_secs(3) {
                std::thread::sleep(Duration::from_millis(30));
            }
        })
    }

    /// Updates a node or the swarm, and puts its spec back.
    fn update(&self, path: &str, spec: &Value) -> Answer {
        let former = self.get(path)["Spec"].clone();
        let send = |spec| {
            let version = &self.get(path)["Version"]["Index"];
            self.post(&format!("{path}/update?version={version}"), spec)
        };
        let answer = send(spec);
        let restored = (0..5).any(|_| send(&former).0 == 200);
        assert!(restored, "{path} cannot be corrected");
        answer
    }

    /// Returns the values to try, each with its description, and whether it is past the limit.
    fn values(&self, field: &Field) -> Vec<(String, Value, bool)> {
        let name = field.names().next_back().unwrap();
        let sizes = |usual: usize, limit| [(10 * usual, false), (limit, false), (limit + 1, true)];
        match field.kind {
            Kind::Number(largest) => vec![(largest.to_string(), json!(largest), false)],
            Kind::Text => Vec::from(sizes(USUAL_LENGTH, max_length(name)).map(
                |(size, is_past)| (format!("{size} bytes"), json!("a".repeat(size)), is_past),
            )),
            kind => Vec::from(
                sizes(USUAL_ENTRIES, max_entries(name)).map(|(size, is_past)| {
                    let value = self.objects.many(name, kind, size);
                    (format!("{size} entries"), value, is_past)
                }),
            ),
        }
    }

    /// Sends `base` with each value of each field of the type `root`. Returns the faults.
    fn try_all(&self, root: &str, base: &Value, send: impl Fn(&Value) -> Answer) -> Vec<String> {
        let (status, answer) = send(base);
        assert!(status < 300, "{root} is refused as it is: {answer}");
        let wanted = std::env::var("FIELD").unwrap_or_default();
        let is_optimised = std::env::var_os("PONTOON_E2E_BINARY").is_some();
        let max_listing = MAX_LISTING_TIME * if is_optimised { 1 } else { 10 };
        let mut faults = Vec::new();
        for field in fields(root) {
            let path = format!("{root}.{}", Vec::from_iter(field.names()).join("."));
            if !path.contains(&wanted) {
                continue;
            }
            for (size, value, is_past) in self.values(&field) {
                let body = self.objects.with(base.clone(), &field, value);
                let case = format!("{path} with {size}");
                print!("{case}: ");
                let begin = Instant::now();
                let (status, answer, listing) = self.beside_listings(|| send(&body));
                let took = begin.elapsed();
                let message = answer["message"].as_str().unwrap_or_default();
                println!("{status} in {took:.1?}, listing {listing:.1?} {message:.100}");
                if is_past && (status != 400 || !message.contains("the limit is")) {
                    faults.push(format!("{case} is not refused for its size"));
                }
                assert_ne!(status, NO_ANSWER, "{case} has hung");
                if took > MAX_TIME || listing > max_listing {
                    faults.push(format!("{case} took {took:?}, and a listing {listing:?}"));
                }
            }
        }
        faults
    }

    /// Also returns the longest time that a listing of the bystanders has taken meanwhile.
    fn beside_listings(&self, act: impl Fn() -> Answer) -> (u16, Value, Duration) {
        let is_done = AtomicBool::new(false);
        let list = |host: &Host| {
            let begin = Instant::now();
            let path = "/containers/json?filters=%7B%22name%22%3A%5B%22bystander%22%5D%7D";
            let (_, listed) = request(host, "GET", path, "");
            assert_eq!(listed[0]["State"], "running", "{}", host.name);
            begin.elapsed()
        };
        std::thread::scope(|scope| {
            let lister = scope.spawn(|| {
                let mut longest = Duration::ZERO;
                while !is_done.load(Ordering::SeqCst) {
                    longest = longest.max(list(&self.manager)).max(list(&self.worker));
                    std::thread::park_timeout(Duration::from_millis(200));
                }
                longest
            });
            let answer = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
            is_done.store(true, Ordering::SeqCst);
            lister.thread().unpark();
            let (status, body) = answer.unwrap_or((NO_ANSWER, Value::Null));
            (status, body, lister.join().unwrap())
        })
    }
}

fn peak_memory_kib(host: &Host) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", host.daemon_pid().unwrap()));
    let status = status.unwrap();
    let (_, rest) = status.split_once("VmHWM:").unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Runs `act` on a swarm of two with a bystander on each node.
fn harms_nobody(act: impl Fn(&Site) -> Vec<String>) {
    if skip_on_docker("Docker states no limits") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [manager, worker] = lab.hosts();
    create_overlay(&manager);
    manager.ok(&format!(
        "{CREATE_SERVICE} --name bystander --mode global --network att busybox sleep 1d"
    ));
    manager.ok("docker run -d --name peer --stop-timeout 0 busybox sleep 1d");
    wait_for_replicas(30, &manager, "bystander", "2/2");
    let objects = Objects {
        secret: manager.ok("echo 1 | docker secret create key -"),
        config: manager.ok("echo 1 | docker config create page -"),
    };
    let site = Site {
        manager,
        worker,
        objects,
    };
    let tasks = || site.manager.ok("docker service ps -q bystander | sort");
    let before = tasks();
    let faults = act(&site);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(tasks(), before);
    for host in [&site.manager, &site.worker] {
        let peak = peak_memory_kib(host);
        println!("{} has needed {peak} KiB", host.name);
        assert!(peak < MAX_MEMORY_KIB);
    }
    site.manager.ok("docker exec $(docker ps -qf name=bystander) nslookup -type=a tasks.bystander. | grep -c 10.99.7 | grep -x 2");
    // The kernel and the runtime refuse many of these values.
    lab.assert_clean_except(|error| !error.contains("panic"));
}

#[lab::test(full, busy)]
fn of_containers() {
    harms_nobody(|site| {
        let base = json!({
            "Image": "busybox", "Cmd": ["sleep", "1d"],
            "NetworkingConfig": {"EndpointsConfig": {"att": {}}},
        });
        let scattered = json!({"HostConfig": {"PublishAllPorts": true}, "Image": "busybox", "Cmd": ["sleep", "1d"]});
        for (count, expected) in [(MAX_ENTRIES, 201), (MAX_ENTRIES + 1, 400)] {
            let mut body = scattered.clone();
            body["ExposedPorts"] = site.objects.many("ExposedPorts", Kind::Map, count);
            assert_eq!(site.run_container(&body).0, expected);
        }
        site.try_all("container::CreateRequest", &base, |body| {
            site.run_container(body)
        })
    });
}

#[lab::test(full, busy)]
fn of_services() {
    harms_nobody(|site| {
        let base = json!({"TaskTemplate": {
            "ContainerSpec": {"Image": "busybox", "Args": ["sleep", "1d"], "StopGracePeriod": 0, "StopSignal": "KILL"},
            "Placement": {"Constraints": ["node.role==worker"]},
            "RestartPolicy": {"Condition": "none"},
        }});
        site.try_all("swarm::ServiceSpec", &base, |body| site.run_service(body))
    });
}

#[lab::test(full, busy)]
fn of_all_other_objects() {
    harms_nobody(|site| {
        let mut faults = Vec::new();
        let secret = json!({"Name": "large", "Data": "MQ=="});
        for (root, kind, base) in [
            ("volume::CreateRequest", "volumes", json!({})),
            ("swarm::SecretSpec", "secrets", secret.clone()),
            ("swarm::ConfigSpec", "configs", secret),
        ] {
            let send = |body: &Value| site.create(kind, body, |path| _ = site.get(path));
            faults.extend(site.try_all(root, &base, send));
        }
        for driver in ["bridge", "overlay"] {
            let base = json!({"Name": "large", "Driver": driver});
            let send = |body: &Value| site.create("networks", body, |path| _ = site.get(path));
            faults.extend(site.try_all("network::CreateRequest", &base, send));
        }
        let peer = json!({"Container": "peer"});
        faults.extend(site.try_all("network::ConnectOptions", &peer, |body| {
            let answer = site.post("/networks/att/connect", body);
            site.post("/networks/att/disconnect", &peer);
            answer
        }));
        let exec = json!({"Cmd": ["true"]});
        faults.extend(site.try_all("container::ExecOptions", &exec, |body| {
            let answer = site.post("/containers/peer/exec", body);
            if let Some(id) = answer.1["Id"].as_str() {
                site.post(&format!("/exec/{id}/start"), &json!({"Detach": true}));
            }
            answer
        }));
        faults.extend(
            site.try_all("container::ContainerUpdate", &json!({}), |body| {
                site.post("/containers/peer/update", body)
            }),
        );
        let node = format!("/nodes/{}", node_id(&site.worker));
        for (root, path) in [("swarm::NodeSpec", &*node), ("swarm::Spec", "/swarm")] {
            let base = site.get(path)["Spec"].clone();
            faults.extend(site.try_all(root, &base, |body| site.update(path, body)));
        }
        faults
    });
}
