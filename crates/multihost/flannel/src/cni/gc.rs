//! `GC`: releases the addresses of containers that the runtime no longer has.
//!
//! `bridge` and `host-local` do nothing on `GC`, so each such container gets the `DEL` that it missed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

use super::delegate::{Config, call, delegated, hand_over_if_known};
use super::request::{Code, Network, Result, is_name, subnet_env};

/// The second key is that of libcni 1.2.0.
const KEYS: [&str; 2] = ["cni.dev/valid-attachments", "cni.dev/attachments"];
const USUAL_INTERFACE: &str = "eth0";

#[derive(Deserialize)]
struct Attachment {
    #[serde(rename = "containerID")]
    container: String,
}

pub(super) fn run(network: &Network) -> Result<bool> {
    // Without the list, any container may be alive. Go writes an empty list as `null`.
    let Some(list) = KEYS.iter().find_map(|key| network.rest.get(*key)) else {
        return Ok(true);
    };
    let valid = Option::<Vec<Attachment>>::deserialize(list)
        .map_err(|error| (Code::Decoding, format!("invalid {}: {error}", KEYS[0])))?;
    let valid = BTreeSet::from_iter(
        valid
            .into_iter()
            .flatten()
            .map(|attachment| attachment.container),
    );
    if !is_name(&network.name) {
        return Err((
            Code::Configuration,
            format!("invalid name {:?}", network.name),
        ));
    }
    let current = subnet_env(network).and_then(|text| delegated(network, &text));

    let mut attachments = reservations(network);
    for container in file_names(network.data_dir()) {
        if saved(network, &container).is_some()
            && !attachments.iter().any(|(known, _)| *known == container)
        {
            attachments.insert((container, USUAL_INTERFACE.into()));
        }
    }
    attachments.retain(|(container, _)| is_name(container) && !valid.contains(container));
    let mut result = Ok(());
    for (container, interface) in &attachments {
        result = result.and(release(network, container, interface, &current));
    }
    result?;
    // At boot, the runtime may ask before the agent has written its file.
    let Ok(mut config) = current else {
        return Ok(true);
    };
    config.insert(KEYS[0].into(), list.clone());
    hand_over_if_known(config)
}

/// Returns the containers and interfaces for which `host-local` holds an address.
fn reservations(network: &Network) -> BTreeSet<(String, String)> {
    let root = network
        .ipam
        .as_ref()
        .and_then(|ipam| ipam.get("dataDir")?.as_str());
    let dir = Path::new(root.unwrap_or("/var/lib/cni/networks")).join(&network.name);
    let read = |name: String| {
        name.parse::<IpAddr>().ok()?;
        let text = disk::read_text(dir.join(name)).ok()?;
        let mut words = text.split_whitespace();
        Some((
            words.next()?.into(),
            words.next().unwrap_or(USUAL_INTERFACE).into(),
        ))
    };
    file_names(&dir).filter_map(read).collect()
}

fn file_names(dir: &Path) -> impl Iterator<Item = String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// Returns a container's configuration, unless it is of another network with the same directory.
fn saved(network: &Network, container: &str) -> Option<Config> {
    let config: Config =
        serde_json::from_slice(&std::fs::read(network.data_dir().join(container)).ok()?).ok()?;
    (*config.get("name")? == network.name).then_some(config)
}

fn release(
    network: &Network,
    container: &str,
    interface: &str,
    current: &Result<Config>,
) -> Result<()> {
    let failed = |why: &str| {
        (
            Code::Io,
            format!("cannot release the address of container {container}: {why}"),
        )
    };
    let saved = saved(network, container);
    let mut config = saved.clone().map_or(current.clone(), Ok)?;
    // The delegate may be older than `GC`.
    if saved.is_none() {
        config.insert("cniVersion".into(), "0.3.1".into());
    }
    let variables = [
        ("CNI_COMMAND", "DEL"),
        ("CNI_CONTAINERID", container),
        ("CNI_IFNAME", interface),
        ("CNI_NETNS", ""),
    ];
    let output = call(&config, &variables)?;
    if !output.status.success() {
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        return Err(failed(
            answer["msg"].as_str().unwrap_or("the delegate has failed"),
        ));
    }
    if saved.is_some() {
        disk::remove_file(&network.data_dir().join(container), disk::Survives::Crash)
            .map_err(|error| failed(&error.to_string()))?;
    }
    Ok(())
}
