//! Records what a user can see of a host, in a form that is the same for both engines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::files;
use crate::common::Shell as _;
use crate::server::Server;

/// The prefix of facts that change when a container is restarted.
pub const PROCESS: &str = "process";
/// The prefix of addresses and ports that the engine has chosen.
pub const DYNAMIC: &str = "dynamic";
pub const IMAGE_ID: &str = "image id";

const CONTAINER_FIELDS: &str = "Id Created State/Status Config/Image Config/Cmd Config/Env \
    Config/Labels Config/Hostname Config/StopTimeout HostConfig/RestartPolicy/Name \
    HostConfig/CpuShares HostConfig/Memory HostConfig/VolumesFrom HostConfig/LogConfig/Config \
    HostConfig/PortBindings HostConfig/Links";

/// Facts by their object, such as `volume:rows`, and their name.
#[derive(Clone, Default)]
pub struct Inventory(BTreeMap<(String, String), String>);

impl Inventory {
    pub fn take(server: &Server) -> Self {
        let mut inventory = Self::default();
        for container in list(&server.get("/containers/json?all=1")) {
            let container = inspect(server, text(&container["Id"]));
            let mut facts = inventory.of("container", &text(&container["Name"])[1..]);
            facts.container(server, &container);
            facts.endpoints(server, &container);
            facts.container_files(server, &container);
        }
        for image in list(&server.get("/images/json")) {
            let image = server.get(&format!("/images/{}/json", text(&image["Id"])));
            for tag in list(&image["RepoTags"]) {
                let mut facts = inventory.of("image", text(tag));
                facts.add(IMAGE_ID, &image["Id"]);
                facts.fields("", &image, "RootFS/Layers Config/Cmd");
                for digest in list(&image["RepoDigests"]) {
                    facts.add("digest ".to_owned() + text(digest), "listed");
                }
            }
        }
        for volume in list(&server.get("/volumes")["Volumes"]) {
            inventory
                .of("volume", text(&volume["Name"]))
                .volume(server, volume);
        }
        for network in list(&server.get("/networks")) {
            let name = text(&network["Name"]);
            if !["bridge", "host", "none"].contains(&name) {
                let fields = "Id Driver Labels IPAM/Config/0/Subnet IPAM/Config/0/IPRange";
                inventory.of("network", name).fields("", network, fields);
            }
        }
        inventory
    }

    fn of(&mut self, kind: &str, name: &str) -> Facts<'_> {
        Facts {
            object: format!("{kind}:{name}"),
            inventory: self,
        }
    }

    /// Counts the images' tags, the containers and the volumes.
    pub fn objects(&self) -> usize {
        let objects: BTreeSet<_> = self.0.keys().map(|(object, _)| object).collect();
        objects
            .iter()
            .filter(|object| !object.starts_with("network:"))
            .count()
    }

    pub fn without(&self, objects: &[String]) -> Self {
        let mut rest = self.clone();
        rest.0.retain(|(object, _), _| !objects.contains(object));
        rest
    }

    /// Returns a line for each fact that differs, unless its name has one of the prefixes.
    pub fn differences(&self, found: &Self, ignored: &[&str]) -> Vec<String> {
        let keys: BTreeSet<_> = self.0.keys().chain(found.0.keys()).collect();
        let mut lines = Vec::new();
        for key @ (object, name) in keys {
            // A container in another state differs in most facts.
            let status = (object.clone(), "State/Status".to_owned());
            if *key != status && self.0.get(&status) != found.0.get(&status) {
                continue;
            }
            let expected = self.0.get(key).map_or("nothing", String::as_str);
            let found = found.0.get(key).map_or("nothing", String::as_str);
            if expected != found && !ignored.iter().any(|prefix| name.starts_with(prefix)) {
                lines.push(format!(
                    "{object}, {name}: expected {expected}, found {found}"
                ));
            }
        }
        lines
    }
}

/// Adds the facts of one object.
struct Facts<'a> {
    object: String,
    inventory: &'a mut Inventory,
}

impl Facts<'_> {
    fn add(&mut self, name: impl Into<String>, value: impl ToString) {
        let key = (self.object.clone(), name.into());
        self.inventory.0.insert(key, value.to_string());
    }

    /// Empty fields count as missing ones: Docker's versions differ in that.
    fn fields(&mut self, prefix: &str, object: &Value, fields: &str) {
        for field in fields.split_whitespace() {
            let value = object
                .pointer(&format!("/{field}"))
                .unwrap_or(&Value::Null)
                .to_string();
            if !["null", "{}", "[]", "\"\""].contains(&value.as_str()) {
                self.add(format!("{prefix}{field}"), value);
            }
        }
    }

    fn tree(&mut self, name: &str, root: &Path) {
        for (path, description) in files::describe(root) {
            self.add(format!("file {name}/{path}"), description);
        }
    }

    fn container(&mut self, server: &Server, container: &Value) {
        self.fields("", container, CONTAINER_FIELDS);
        self.add(IMAGE_ID, &container["Image"]);
        self.add(PROCESS, &container["State"]["Pid"]);
        // With another policy, dockerd may run a stopped container for a moment when it starts.
        if container["HostConfig"]["RestartPolicy"]["Name"] == "no" {
            self.fields("", container, "State/ExitCode");
        }
        for mount in list(&container["Mounts"]) {
            let prefix = format!("mount {} ", text(&mount["Destination"]));
            self.fields(&prefix, mount, "Type Name RW");
        }
        for stream in ["stdout", "stderr"] {
            let log = log(server, text(&container["Id"]), stream);
            let lines = log.lines().count();
            self.add(
                stream,
                format!("{lines} lines, {}", files::checksum(log.as_bytes())),
            );
        }
    }

    fn endpoints(&mut self, server: &Server, container: &Value) {
        let settings = &container["NetworkSettings"];
        let is_up = container["State"]["Running"] == true;
        for (network, endpoint) in settings["Networks"].as_object().into_iter().flatten() {
            let fixed = text(&endpoint["IPAMConfig"]["IPv4Address"]);
            // Some versions list the container's short id, too.
            let alias = list(&endpoint["Aliases"])
                .iter()
                .map(text)
                .find(|alias| alias.starts_with("alias"));
            self.add(
                format!("network {network}"),
                format!("fixed {fixed:?}, alias {alias:?}"),
            );
            if is_up {
                let kind = if fixed.is_empty() { DYNAMIC } else { "fixed" };
                self.add(
                    format!("{kind} address in {network}"),
                    &endpoint["IPAddress"],
                );
            }
        }
        let bindings = list(&settings["Ports"]["80/tcp"]);
        let Some(binding) = bindings
            .iter()
            .find(|binding| is_up && binding["HostIp"] == "0.0.0.0")
        else {
            return;
        };
        let port = text(&binding["HostPort"]);
        let fixed = text(&container["HostConfig"]["PortBindings"]["80/tcp"][0]["HostPort"]);
        let kind = if fixed.is_empty() { DYNAMIC } else { "fixed" };
        self.add(format!("{kind} port"), port);
        if container["State"]["Status"] == "running" {
            let curl = "curl -s --noproxy '*' -m 5 --retry 4 --retry-all-errors";
            let page = server.sh(&format!("{curl} {}:{port}/hostname", server.host.addr));
            self.add("answer on the port", page.stdout.trim());
        }
    }

    fn container_files(&mut self, server: &Server, container: &Value) {
        if container["State"]["Running"] != true {
            let path = format!("/containers/{}/archive?path=/data", text(&container["Id"]));
            let archive = match server.request("GET", &path, &Value::Null) {
                Ok(archive) => archive,
                Err(error) => return self.add("archive", error),
            };
            let folder = tempfile::tempdir_in(server.host.dir()).unwrap();
            let tar = [
                "tar",
                "-x",
                "--numeric-owner",
                "-C",
                folder.path().to_str().unwrap(),
            ];
            server.host.exec_with(&tar, &archive).unwrap().ok().unwrap();
            return self.tree("/data", &folder.path().join("data"));
        }
        let root = process(server, container).join("root");
        self.tree("/data", &root.join("data"));
        let hosts = fs::read_to_string(root.join("etc/hosts")).unwrap_or_default();
        self.add("resolves its link", hosts.contains("linked"));
        let interfaces = fs::read_to_string(root.with_file_name("net/dev")).unwrap();
        self.add("interfaces", interfaces.matches(" eth").count());
        for mount in list(&container["Mounts"]) {
            let destination = text(&mount["Destination"]);
            let folder = root.join(&destination[1..]);
            let kind = rustix::fs::statfs(&folder).map(|found| found.f_type);
            self.add(
                format!("file system of {destination}"),
                format!("{kind:x?}"),
            );
            if mount["Name"] != "scratch" {
                self.tree(destination, &folder);
            }
        }
    }

    fn volume(&mut self, server: &Server, volume: &Value) {
        self.fields("", volume, "Driver Labels Options");
        if volume["Options"]["type"] == "tmpfs" {
            return;
        }
        let device = volume["Options"]["device"].as_str();
        let folder = server.path(device.unwrap_or(text(&volume["Mountpoint"])));
        self.tree("", &folder);
        // A volume that Docker never had may go to the disk of Docker's other volumes.
        if volume["Name"] != "later" {
            self.add("disk", folder.metadata().map_or(0, |folder| folder.dev()));
        }
    }
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn inspect(server: &Server, container: &str) -> Value {
    server.get(&format!("/containers/{container}/json"))
}

/// Returns the folder in `/proc` of a running container.
pub fn process(server: &Server, container: &Value) -> PathBuf {
    let process = PathBuf::from(format!("/proc/{}", container["State"]["Pid"]));
    let cgroups = fs::read_to_string(process.join("cgroup")).unwrap_or_default();
    let name = &container["Name"];
    assert!(
        cgroups.contains(&server.host.cgroup()),
        "{name} has no process"
    );
    process
}

/// Returns one stream of a container's log.
pub fn log(server: &Server, container: &str, stream: &str) -> String {
    let path = format!("/containers/{container}/logs?{stream}=1");
    let frames = match server.request("GET", &path, &Value::Null) {
        Ok(frames) => frames,
        Err(error) => return error.to_string(),
    };
    let mut frames = frames.as_slice();
    let mut log = Vec::new();
    while let Some((header, rest)) = frames.split_first_chunk::<8>() {
        let length = u32::from_be_bytes(header[4..].try_into().unwrap());
        let (frame, rest) = rest.split_at(rest.len().min(length as usize));
        log.extend(frame);
        frames = rest;
    }
    String::from_utf8_lossy_owned(log)
}
