//! Finds networks that would get no packet from the host, because another program's bridge has
//! their subnet.

use std::net::IpAddr;

use engine_types::{Error, Result};
use netstate::{Ns, OwnerRows, Row};

use crate::context::Context;

/// Fails if another bridge holds a subnet that these networks' rows give to a link of the host.
pub(crate) async fn check_not_held(context: &Context, networks: &[OwnerRows]) -> Result<()> {
    let mut wanted = Vec::new();
    for row in networks.iter().flat_map(|(_, rows)| rows) {
        // Every bridge has the link-local subnet.
        if let Row::Address {
            ns: Ns::Host,
            link,
            address,
        } = row
            && !matches!(address.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local())
        {
            wanted.push((link.clone(), *address));
        }
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let find = move || netstate::bridges_holding(&wanted);
    let held = context.run_in(&Ns::Host, find).await?;
    let held = held.map_err(|e| Error::system(format!("cannot read the host's addresses: {e}")))?;
    let Some((address, bridge)) = held.first() else {
        return Ok(());
    };
    Err(Error::forbidden(format!(
        "the host routes subnet {} to the bridge {bridge}: choose another subnet or, if Docker has \
         left that bridge, stop its containers and run \"ip link delete {bridge}\"",
        address.trunc()
    )))
}
