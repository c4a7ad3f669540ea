//! Hosts that form a mesh (`--mesh`).

use lab::Host;

use super::{Shell as _, TestLab, binary, start_daemon};

pub const PASSWORD: &str = "correct horse";

/// Writes the password file. Returns the flags of a daemon that joins the mesh through `first`.
pub fn mesh_flags(host: &Host, first: &Host, password: &str) -> [String; 2] {
    let file = host.dir().join("password");
    std::fs::write(&file, password).unwrap();
    let file = file.display().to_string();
    host.ok(&format!("chmod 600 {file}"));
    [
        format!("--mesh={}", first.addr),
        format!("--mesh-password-file={file}"),
    ]
}

/// Starts a daemon that joins the mesh through `first`.
pub fn join_mesh(host: &Host, first: &Host, password: &str) {
    let [mesh, password] = mesh_flags(host, first, password);
    start_daemon(host, &[&mesh, &password]);
    host.import_busybox().unwrap();
}

/// Starts daemons on all hosts, which form a mesh through the first one.
pub fn start_mesh(hosts: &[Host]) {
    std::thread::scope(|scope| {
        for host in hosts {
            scope.spawn(|| join_mesh(host, &hosts[0], PASSWORD));
        }
    });
}

/// A lab whose hosts form a mesh through h1.
pub fn mesh(hosts_per_segment: &[usize]) -> TestLab {
    let lab = TestLab::without_daemons(hosts_per_segment);
    start_mesh(&lab.all_hosts());
    lab
}

/// The rows of `pontoon mesh ls`.
pub fn mesh_hosts(host: &Host) -> Vec<serde_json::Value> {
    let hosts = host.json(&format!("{} mesh ls --format json", binary().display()));
    hosts.as_array().unwrap().clone()
}

/// State of each host as this one sees it: `h1:own h2:direct`.
pub fn host_states(host: &Host) -> String {
    let mut states: Vec<String> = mesh_hosts(host)
        .iter()
        .map(|host| format!("{}:{}", host["Name"], host["State"]).replace('"', ""))
        .collect();
    states.sort();
    states.join(" ")
}
