//! Finds the new defaults that could cut a working site off, and keeps the former behaviour in their place.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::Value;
use tracing::info;

use crate::identity::KERNEL_MARK;
use crate::settings::{Settings, kept};

/// Writes the [kept settings](kept) at the first start on a data root.
pub fn record(settings: &Settings) -> Result<()> {
    let path = kept::path(&settings.data_root);
    let exists = |path: &std::path::Path| {
        disk::exists(path).with_context(|| format!("cannot read {}", path.display()))
    };
    if exists(&path)? {
        return Ok(());
    }
    let mut kept = BTreeMap::new();
    if exists(&engine::offline::database(&settings.data_root))? {
        kept = former_settings(settings)?;
        kept.retain(|key, _| !settings.given_keys.contains(key));
    }
    if !kept.is_empty() {
        info!("keeping previous settings in {}", path.display());
    }
    kept::write(&path, kept)
}

fn former_settings(settings: &Settings) -> Result<BTreeMap<&'static str, Value>> {
    let mut kept = BTreeMap::new();
    if netstate::has_input_firewall(KERNEL_MARK).context("cannot read the host's firewall")? {
        kept.insert("firewall-policy", "always".into());
    }
    let is_node = swarm_node::state_file::path(&settings.data_root.join("swarm")).exists();
    if is_node && !settings.ingress_address.is_unspecified() {
        kept.insert("ingress-ip", "0.0.0.0".into());
    }
    if cnm::lacks_nameserver() {
        kept.insert("dns", ["8.8.8.8", "8.8.4.4"].as_slice().into());
    }
    if engine::has_apparmor() && engine::apparmor_parser().is_none() {
        kept.insert("apparmor-profile", "unconfined".into());
    }
    let runtime = settings.runtimes.get(&settings.default_runtime);
    let program = runtime.and_then(|name| engine::find_program(name));
    if settings.refuses_escapes
        && program.is_some_and(|path| !engine::runc_escapes(&path).is_empty())
    {
        kept.insert("default-runtime", settings.default_runtime.as_str().into());
    }
    Ok(kept)
}
