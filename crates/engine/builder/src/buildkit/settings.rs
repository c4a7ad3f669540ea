//! Writes `buildkitd.toml` from the engine's settings.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use serde_json::json;

/// `runtime` is the OCI runtime of steps, `cgroup` their parent, and `gateway` the address of
/// `host-gateway`.
pub(super) fn text(
    registries: &registry::Settings,
    runtime: &Path,
    cgroup: &str,
    gateway: Option<IpAddr>,
) -> String {
    // TOML takes JSON's strings and lists.
    let mut text = format!(
        "insecure-entitlements = [\"network.host\"]\n\
         [cdi]\ndisabled = true\n\
         [worker.containerd]\nenabled = false\n\
         [worker.oci]\nenabled = true\nnetworkMode = \"host\"\nbinary = {}\ndefaultCgroupParent = {}\n\
         [worker.oci.labels]\n\"org.mobyproject.buildkit.worker.moby.host-gateway-ip\" = {}\n",
        json!(runtime.to_string_lossy()),
        json!(cgroup),
        json!(gateway.map_or_default(|ip| ip.to_string())),
    );
    for (host, settings) in by_registry(registries) {
        text += &format!("[registry.{}]\n", json!(host));
        for (key, value) in settings {
            text += &format!("{key} = {value}\n");
        }
    }
    text
}

fn by_registry(
    registries: &registry::Settings,
) -> BTreeMap<String, BTreeMap<&'static str, serde_json::Value>> {
    let mut all = BTreeMap::<String, BTreeMap<_, _>>::new();
    let mut set = |host: &str, key, value| {
        all.entry(host.to_owned()).or_default().insert(key, value);
    };
    for entry in std::fs::read_dir(&registries.certificates)
        .into_iter()
        .flatten()
        .flatten()
    {
        let dirs = json!([entry.path().to_string_lossy()]);
        set(&entry.file_name().to_string_lossy(), "tlsconfigdir", dirs);
    }
    // BuildKit takes no subnets as insecure registries.
    for host in registries
        .insecure
        .iter()
        .filter(|host| !host.contains('/'))
    {
        set(host, "insecure", json!(true));
        set(host, "http", json!(true));
    }
    let mut mirrors = Vec::new();
    // BuildKit takes no passwords for mirrors.
    for url in registries.mirrors.iter().filter(|url| !url.contains('@')) {
        let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
        mirrors.push(rest.trim_end_matches('/'));
        if scheme == "http" {
            set(
                rest.split('/').next().unwrap_or_default(),
                "http",
                json!(true),
            );
        }
    }
    set("docker.io", "mirrors", json!(mirrors));
    all
}
