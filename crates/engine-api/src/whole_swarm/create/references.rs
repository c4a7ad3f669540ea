//! Finds the other containers that a new one has to be beside.

use engine_types::container::HostConfig;
use engine_types::{Error, ErrorKind, Result};
use placement::index::Kind;
use placement::{Needs, link_without_nodes};

use crate::backend::Api;
use crate::remote::Nodes;
use crate::whole_swarm::find::{self, Found, Need};

pub async fn pin_to_containers(
    needs: &mut Needs,
    api: &Api,
    nodes: &Nodes,
    host: &mut HostConfig,
) -> Result<()> {
    for mode in [
        &mut host.network_mode,
        &mut host.pid_mode,
        &mut host.ipc_mode,
    ] {
        if let Some(reference) = mode.strip_prefix("container:") {
            *mode = format!(
                "container:{}",
                container(needs, api, nodes, reference).await?.id
            );
        }
    }
    for from in host.volumes_from.iter_mut().flatten() {
        let (reference, mode) = from.split_at(from.find(':').unwrap_or(from.len()));
        let found = container(needs, api, nodes, reference).await?;
        // Clients compare this with what they have sent.
        if found.name != reference {
            *from = found.id + mode;
        }
    }
    // On other networks a link is an alias in the DNS, which works across nodes.
    let is_legacy = matches!(host.network_mode.as_str(), "" | "default" | "bridge");
    for link in host.links.iter_mut().flatten() {
        if is_legacy {
            let reference = link.split(':').next().unwrap_or_default();
            container(needs, api, nodes, reference.trim_start_matches('/')).await?;
        }
        *link = link_without_nodes(link);
    }
    Ok(())
}

/// Pins the container to the node of another one.
async fn container(needs: &mut Needs, api: &Api, nodes: &Nodes, reference: &str) -> Result<Found> {
    let found = match find::search(api, nodes, Kind::Container, reference, Need::KnownHolders)
        .await?
        .one()
    {
        // Clients take a 404 for a missing image.
        Err(error) if error.kind == ErrorKind::NotFound => return Err(Error::invalid(error)),
        found => found?,
    };
    needs.pins.push((
        found.node.id.clone(),
        format!("container {} on {}", found.name, found.node.name),
    ));
    Ok(found)
}
