//! `--swarm-discovery` and `--swarm-master`, beside the `--cluster-` settings that the first Swarm's hosts had.

use anyhow::{Context as _, Result, ensure};
use swarm_node::discovery::Discovery;

use super::options::Options;

pub fn discovery(options: &Options) -> Result<Option<Discovery>> {
    let is_master = options.bool("swarm-master", false);
    let Some(location) = options.non_empty("swarm-discovery") else {
        ensure!(!is_master, "--swarm-master needs --swarm-discovery");
        return Ok(None);
    };
    ensure!(
        options.list("mesh").is_empty(),
        "--mesh and --swarm-discovery exclude each other"
    );
    let location: kv::Location = location.parse().context("invalid --swarm-discovery")?;
    if let Some(store) = options.non_empty("cluster-store") {
        let store: kv::Location = store.parse().context("invalid --cluster-store")?;
        ensure!(
            store.servers == location.servers,
            "--cluster-store must name the same servers as --swarm-discovery, or be left out: the swarm keeps the networks"
        );
    }
    let mut advertise = String::new();
    if let Some(given) = options.non_empty("cluster-advertise") {
        // Its port is that of the Engine API, which managers do not use.
        let (host, _) =
            host_port::split(&given).context("invalid --cluster-advertise configuration")?;
        advertise = host.to_owned();
    }
    Ok(Some(Discovery {
        location,
        options: options.store_options("cluster-store-opts")?,
        advertise,
        is_master,
    }))
}
