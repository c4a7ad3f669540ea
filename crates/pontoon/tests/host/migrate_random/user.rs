//! A user who creates and changes images, networks, volumes and containers at random.

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};

use super::inventory::{inspect, list, log, process, text};
use super::layout::Layout;
use super::{files, note};
use crate::common::random::Random;
use crate::common::wait_until;
use crate::server::Server;

/// It prints and writes nothing, so a restart changes neither logs nor files.
const IDLE: &str = "trap 'exit 3' TERM; sleep 1d & wait";
const POLICIES: [&str; 5] = ["no", "no", "unless-stopped", "always", "on-failure"];

#[derive(Clone, Copy, PartialEq)]
enum State {
    Created,
    Running,
    Paused,
    Exited,
}

#[derive(Clone)]
struct Container {
    name: String,
    state: State,
    network_mode: String,
    /// Whether another container refers to this one.
    is_needed: bool,
    /// The files as they were last written. An archive would not show their attributes.
    files: Option<BTreeMap<String, String>>,
}

pub struct User<'a> {
    server: &'a Server,
    random: Random,
    /// The containers that were created under Docker and still exist.
    containers: Vec<Container>,
}

impl<'a> User<'a> {
    pub fn new(server: &'a Server, random: Random) -> Self {
        Self {
            server,
            random,
            containers: Vec::new(),
        }
    }

    fn post(&self, path: &str, body: Value) -> Value {
        note(self.server, &format!("POST {path} {body}"));
        self.server.api("POST", path, &body)
    }

    fn act(&self, container: &str, action: &str) {
        self.post(&format!("/containers/{container}/{action}"), Value::Null);
    }

    pub fn remove(&self, container: &str) {
        note(self.server, &format!("remove {container}"));
        self.server.api(
            "DELETE",
            &format!("/containers/{container}?force=1"),
            &Value::Null,
        );
    }

    /// Runs a container without a network, and writes to it.
    pub fn run(&mut self, name: &str, image: &str, mut host_config: Value) {
        host_config["NetworkMode"] = json!("none");
        let config = json!({"Image": image, "Cmd": ["sh", "-c", IDLE], "HostConfig": host_config});
        self.post(&format!("/containers/create?name={name}"), config);
        self.act(name, "start");
        self.write(name);
    }

    /// Writes to a running container's layer, volumes and log. Returns the layer's files.
    fn write(&mut self, name: &str) -> BTreeMap<String, String> {
        let container = inspect(self.server, name);
        let process = process(self.server, &container);
        let mut folders = vec!["/data"];
        for mount in list(&container["Mounts"]) {
            if mount["RW"] == true && mount["Name"] != "scratch" {
                folders.push(text(&mount["Destination"]));
            }
        }
        folders.sort_unstable();
        for folder in folders {
            files::scribble(&process.join(format!("root{folder}")), &mut self.random);
        }
        for (stream, descriptor, count) in [("stdout", "fd/1", 120), ("stderr", "fd/2", 3)] {
            let batch = self.random.below(1_000_000);
            let lines: Vec<_> = (0..count)
                .map(|line| format!("{batch} \"{line}\"\t<ü>\n"))
                .collect();
            let lines = lines.concat();
            fs::write(process.join(descriptor), &lines).unwrap();
            wait_until(60, "the lines are in the log", || {
                log(self.server, name, stream).ends_with(&lines)
            });
        }
        files::describe(&process.join("root/data"))
    }

    /// Fills a host that has only the image `busybox`.
    pub fn populate(&mut self, layout: &mut Layout) {
        self.run("builder", "busybox", json!({}));
        self.post("/commit?container=builder&repo=app&tag=1", json!({}));
        self.remove("builder");
        self.run("builder", "app:1", json!({}));
        self.post("/commit?container=builder&repo=app&tag=2", json!({}));
        self.remove("builder");
        self.post("/images/app:2/tag?repo=team/app&tag=stable", Value::Null);

        let pool = json!({"Subnet": "172.28.0.0/24", "IPRange": "172.28.0.0/25"});
        self.post(
            "/networks/create",
            json!({"Name": "fixed", "IPAM": {"Config": [pool]}}),
        );
        self.post(
            "/networks/create",
            json!({"Name": "auto", "Labels": {"team": "a"}}),
        );

        for folder in ["/mnt/bound", "/mnt/shared"] {
            files::scribble(&self.server.path(folder), &mut self.random);
        }
        for volume in [
            json!({"Name": "scratch", "DriverOpts": {"type": "tmpfs", "device": "tmpfs", "o": "size=1m"}}),
            json!({"Name": "bound", "DriverOpts": {"type": "none", "device": "/mnt/bound", "o": "bind"}}),
        ] {
            self.post("/volumes/create", volume);
        }
        let rows = self.post("/volumes/create", json!({"Name": "rows"}));
        let labelled = self.post(
            "/volumes/create",
            json!({"Name": "labelled", "Labels": {"backup": "daily"}}),
        );
        if self.random.one_in(2) {
            layout.place_volume(self.server, &mut self.random, "rows");
        }
        for volume in [rows, labelled] {
            files::scribble(
                &self.server.path(text(&volume["Mountpoint"])),
                &mut self.random,
            );
        }

        for _ in 0..3 + self.random.below(3) {
            self.add_container();
        }
        for container in &self.containers {
            match container.state {
                State::Paused => self.act(&container.name, "pause"),
                State::Exited => self.act(&container.name, "stop"),
                State::Created | State::Running => {}
            }
        }
    }

    fn add_container(&mut self) {
        let name = format!("c{}", self.containers.len());
        let mut config = json!({
            "Image": self.random.pick(&["app:1", "app:2", "team/app:stable"]),
            "Cmd": ["sh", "-c", IDLE],
            "Env": [format!("NAME={name}")],
            "Labels": {"service": name},
            "StopTimeout": 2,
            "HostConfig": {"RestartPolicy": {"Name": self.random.pick(&POLICIES)}},
        });
        if self.random.one_in(2) {
            let compress = self.random.one_in(2).to_string();
            let options = json!({"max-size": "4k", "max-file": "50", "compress": compress});
            config["HostConfig"]["LogConfig"] = json!({"Type": "json-file", "Config": options});
        }
        self.choose_mounts(&mut config);
        self.choose_network(&mut config);
        let network_mode = text(&config["HostConfig"]["NetworkMode"]).to_owned();
        self.post(&format!("/containers/create?name={name}"), config);
        if network_mode == "fixed" && self.random.one_in(2) {
            self.post("/networks/auto/connect", json!({"Container": name}));
        }
        let mut state = State::Running;
        if !self.containers.is_empty() {
            state = self
                .random
                .pick(&[state, state, State::Paused, State::Exited, State::Created]);
        }
        let mut files = None;
        if state != State::Created {
            self.act(&name, "start");
            files = Some(self.write(&name));
        }
        self.containers.push(Container {
            name,
            state,
            network_mode,
            is_needed: false,
            files,
        });
    }

    /// Sometimes returns an earlier container that stays up, on one of these networks.
    fn depend_on(&mut self, networks: &[&str]) -> Option<String> {
        if !self.random.one_in(4) {
            return None;
        }
        let other = self.containers.iter_mut().rfind(|other| {
            matches!(other.state, State::Running | State::Paused)
                && networks.contains(&other.network_mode.as_str())
        })?;
        other.is_needed = true;
        Some(other.name.clone())
    }

    fn choose_mounts(&mut self, config: &mut Value) {
        if let Some(other) = self.depend_on(&["bridge", "fixed", "auto"]) {
            config["HostConfig"]["VolumesFrom"] = json!([other]);
            return;
        }
        let mut binds = Vec::new();
        for bind in [
            "rows:/rows",
            "labelled:/labelled:ro",
            "scratch:/scratch",
            "bound:/bound",
            "/mnt/shared:/shared",
        ] {
            if self.random.one_in(2) {
                binds.push(bind);
            }
        }
        config["HostConfig"]["Binds"] = json!(binds);
        if self.random.one_in(2) {
            config["Volumes"] = json!({"/anonymous": {}});
        }
    }

    fn choose_network(&mut self, config: &mut Value) {
        if let Some(other) = self.depend_on(&["bridge", "fixed", "auto"]) {
            config["HostConfig"]["NetworkMode"] = json!(format!("container:{other}"));
            return;
        }
        let mut network = self.random.pick(&["bridge", "fixed", "auto"]);
        if let Some(other) = self.depend_on(&["bridge"]) {
            network = "bridge";
            config["HostConfig"]["Links"] = json!([format!("{other}:linked")]);
        }
        let number = self.containers.len();
        config["HostConfig"]["NetworkMode"] = json!(network);
        if network != "bridge" {
            config["NetworkingConfig"] =
                json!({"EndpointsConfig": {network: endpoint(network, number)}});
        }
        if self.random.one_in(2) {
            let port = self.random.pick(&[String::new(), format!("808{number}")]);
            config["Cmd"][2] = json!(format!("httpd -h /etc; {IDLE}"));
            config["ExposedPorts"] = json!({"80/tcp": {}});
            config["HostConfig"]["PortBindings"] =
                json!({"80/tcp": [{"HostIp": "", "HostPort": port}]});
        }
    }

    /// Works with Pontoon. Returns the new objects that cannot go back, as `KIND:NAME`.
    pub fn change(&mut self) -> Vec<String> {
        let mut staying = Vec::new();
        for (number, mut container) in std::mem::take(&mut self.containers).into_iter().enumerate()
        {
            if container.state == State::Running {
                container.files = Some(self.write(&container.name));
            }
            if container.is_needed || !self.random.one_in(4) {
                self.change_container(&mut container, number);
                self.containers.push(container);
                continue;
            }
            let old = inspect(self.server, &container.name);
            self.remove(&container.name);
            // Compose hands the anonymous volumes of a container to its replacement.
            if let Some(mount) = list(&old["Mounts"])
                .iter()
                .find(|mount| mount["Destination"] == "/anonymous")
            {
                let mount =
                    json!({"Type": "volume", "Source": mount["Name"], "Target": "/anonymous"});
                self.run(&container.name, "app:2", json!({"Mounts": [mount]}));
                staying.push(format!("container:{}", container.name));
            }
        }
        if self.random.one_in(2) {
            let volume = self.post("/volumes/create", json!({"Name": "later"}));
            files::scribble(
                &self.server.path(text(&volume["Mountpoint"])),
                &mut self.random,
            );
        }
        if self.random.one_in(3) {
            self.post("/networks/create", json!({"Name": "later"}));
            staying.push("network:later".into());
        }
        if self.random.one_in(4) {
            self.run(
                "newcomer",
                "app:1",
                json!({"Binds": ["later:/later", "rows:/rows"]}),
            );
            self.post("/commit?container=newcomer&repo=later&tag=1", json!({}));
            staying.extend(["container:newcomer".into(), "image:later:1".into()]);
        }
        staying
    }

    fn change_container(&mut self, container: &mut Container, number: usize) {
        let name = container.name.clone();
        if container.state != State::Paused && self.random.one_in(4) {
            let policy = json!({"Name": self.random.pick(&POLICIES)});
            let update = json!({"CpuShares": 512, "Memory": 64 << 20, "MemorySwap": -1, "RestartPolicy": policy});
            self.post(&format!("/containers/{name}/update"), update);
        }
        if !container.network_mode.starts_with("container:") && self.random.one_in(3) {
            let network = if container.network_mode == "auto" {
                "fixed"
            } else {
                "auto"
            };
            if inspect(self.server, &name)["NetworkSettings"]["Networks"][network].is_null() {
                let body = json!({"Container": name, "EndpointConfig": endpoint(network, number)});
                self.post(&format!("/networks/{network}/connect"), body);
            } else {
                self.post(
                    &format!("/networks/{network}/disconnect"),
                    json!({"Container": name}),
                );
            }
        }
        if container.is_needed {
            return;
        }
        if container.state == State::Running && self.random.one_in(5) {
            self.act(&name, "stop");
            container.state = State::Exited;
        } else if matches!(container.state, State::Created | State::Exited) && self.random.one_in(3)
        {
            self.start_and_check(container);
            container.state = State::Running;
            container.files = Some(self.write(&name));
        }
        if self.random.one_in(4) {
            container.name = format!("renamed{number}");
            self.act(&name, &format!("rename?name={}", container.name));
        }
    }

    /// Checks that the stopped containers can still start, and have their files.
    pub fn start_the_rest(&self) {
        for container in &self.containers {
            if matches!(container.state, State::Created | State::Exited) {
                self.start_and_check(container);
            }
        }
    }

    fn start_and_check(&self, container: &Container) {
        self.act(&container.name, "start");
        let process = process(self.server, &inspect(self.server, &container.name));
        if let Some(written) = &container.files {
            let found = files::describe(&process.join("root/data"));
            assert_eq!(&found, written, "the files of {}", container.name);
        }
    }
}

fn endpoint(network: &str, number: usize) -> Value {
    let mut endpoint = json!({"Aliases": [format!("alias{number}")]});
    if network == "fixed" {
        endpoint["IPAMConfig"] = json!({"IPv4Address": format!("172.28.0.20{number}")});
    }
    endpoint
}
