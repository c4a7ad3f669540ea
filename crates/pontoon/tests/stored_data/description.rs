//! Everything that `docker inspect` shows of a site, to compare it before and after an upgrade.

use std::collections::BTreeSet;

use lab::Host;
use serde_json::Value;

use crate::common::{Shell as _, eventually_eq};

/// Values that change by themselves, or with the program.
const CHANGING: &[&str] = &[
    ".Version.Index",
    ".UpdatedAt",
    ".Peers.",
    ".Description.Engine.",
    ".LowerDir",
];

/// Values that change when a host boots, or that differ between the machines that run a lab.
const CHANGING_AT_BOOT: &[&str] = &[
    ".State.",
    ".NetworkSettings.",
    ".Containers.",
    ".Description.",
    ".CgroupParent",
    ".OomKillDisable",
    ".CgroupnsMode",
    "container /site.",
    "container /shop_api.",
    "container /blog_db.",
    // A scheduled job makes up for the run that it has missed.
    ".JobStatus.",
    "network app.Created",
    "network blog_default.Created",
    "network shop_default.Created",
    "network ingress.Created",
    "network bridge.",
];

/// Returns one line for each value: `h1 container /web.Config.Image = "pages"`.
pub fn describe(hosts: &[Host]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for host in hosts {
        let mut add = |name: &str, value: &Value| {
            flatten(&format!("{} {name}", host.name), value, &mut |line| {
                lines.insert(line.replace(host.dir().to_str().unwrap(), "HOST"));
            });
        };
        let info = host.json("docker info -f '{{json .}}'");
        add("id", &info["ID"]);
        add("node", &info["Swarm"]["NodeID"]);
        let mut kinds = vec!["container", "network", "volume", "image", "plugin"];
        if info["Swarm"]["ControlAvailable"] == true {
            kinds.extend(["service", "node", "secret", "config"]);
            let tokens = "docker swarm join-token -q worker; docker swarm join-token -q manager";
            add("tokens", &host.sh(tokens).stdout.into());
            add("swarm", &info["Swarm"]["Cluster"]);
            // `docker service inspect` drops the fields that it does not know.
            let services = host
                .sh("docker inspect --type service $(docker service ls -q)")
                .stdout;
            for service in serde_json::from_str::<Vec<Value>>(&services).unwrap_or_default() {
                let id = service["ID"].as_str().unwrap();
                add(
                    &format!("service {id}.PinnedImage"),
                    &service["PinnedImage"],
                );
            }
        }
        for kind in kinds {
            // Docker 29's CLI lists images without a name only with `-a`.
            let hides_some = matches!(kind, "container" | "image");
            let all = if hides_some { "-a" } else { "" };
            let line = format!("docker {kind} inspect $(docker {kind} ls -q {all} | sort -u)");
            let objects = serde_json::from_str::<Vec<Value>>(&host.sh(&line).stdout);
            for mut object in objects.unwrap_or_default() {
                if let Some(Value::Array(mounts)) = object.get_mut("Mounts") {
                    mounts.sort_by_key(|mount| mount["Destination"].to_string());
                }
                let name = ["Name", "Id", "ID"]
                    .iter()
                    .find_map(|key| object[key].as_str());
                add(&format!("{kind} {}", name.unwrap()), &object);
            }
        }
    }
    lines
}

pub fn flatten(path: &str, value: &Value, line: &mut impl FnMut(String)) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                flatten(&format!("{path}.{name}"), value, line);
            }
        }
        Value::Array(values) => {
            for (index, value) in values.iter().enumerate() {
                flatten(&format!("{path}.{index}"), value, line);
            }
        }
        Value::Null => {}
        value => line(format!("{path} = {value}")),
    }
}

/// Waits until the hosts show every value again that a release has shown `before`.
pub fn assert_nothing_lost(mut before: BTreeSet<String>, hosts: &[Host], rebooted: bool) {
    let at_boot = if rebooted { CHANGING_AT_BOOT } else { &[] };
    // Which manager leads is not stored.
    let changing = [CHANGING, at_boot, &[".ManagerStatus.Leader"]].concat();
    before.retain(|line| !changing.iter().any(|part| line.contains(part)));
    // Up to 0.5.0, a task's secret and config were its binds, and followed its first mount. That was unsafe.
    let secrets = [".HostConfig.Binds.", ".Mounts.1.", ".Mounts.2."];
    before.retain(|line| {
        !line.contains("container /site.") || !secrets.iter().any(|part| line.contains(part))
    });
    let before = BTreeSet::from_iter(before.into_iter().map(move_pin));
    assert!(before.len() > 100, "{before:?}");

    eventually_eq(45, Vec::new(), || {
        let mut now = describe(hosts);
        // Up to 0.6.0, a spec has shown a build without its id.
        let images = now
            .iter()
            .filter(|line| line.contains(".ContainerSpec.Image = "));
        let bare = Vec::from_iter(
            images.filter_map(|line| Some(format!("{}\"", line.split_once('@')?.0))),
        );
        now.extend(bare);
        // Up to 0.6.0, a log had another name, which it loses at the container's next start.
        let logs = now
            .iter()
            .filter(|line| line.contains(".LogPath = ") && line.ends_with("-json.log\""));
        let former = Vec::from_iter(
            logs.filter_map(|line| Some(format!("{}/container.log\"", line.rsplit_once('/')?.0))),
        );
        now.extend(former);
        Vec::from_iter(before.difference(&now).cloned())
    });
    for line in describe(hosts) {
        let is_secret = line.contains(" container ") && line.contains("/run/secrets/");
        assert!(!is_secret, "{line}");
    }
}

/// Turns the label in which 0.4.0 has shown a pinned image into the field that shows it now.
fn move_pin(line: String) -> String {
    let label = ".Spec.TaskTemplate.ContainerSpec.Labels.pontoon.image = ";
    let Some((service, pin)) = line.split_once(label) else {
        return line;
    };
    let id = pin.split(' ').nth(1).unwrap();
    format!("{service}.PinnedImage = \"{id}\"")
}
