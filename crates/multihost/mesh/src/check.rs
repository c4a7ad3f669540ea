//! Checks records that another host has sent. It knows the password, but may be damaged, and parts of records become names of
//! files and devices here.

use anyhow::{Result, ensure};
use ipam::vxlan::VNIS;

use crate::records::{Network, Records};

/// No host changes a record so often.
const MAX_COUNT: u64 = 1 << 48;

/// Fails if the records cannot be merged with `known`.
pub fn check(news: &Records, known: &Records) -> Result<()> {
    for (id, host) in &news.hosts {
        let is_usable = host.version < MAX_COUNT && host.number != 0 && is_name(&host.name);
        ensure!(is_usable, "unusable record of host {id}");
    }
    for (id, record) in &news.networks {
        let network = &record.network;
        let is_id = id.len() == 64 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
        ensure!(is_id && *id == network.id, "a network has an unusable id");
        let is_usable = is_name(&network.name)
            && record.rings.len() == network.subnets.len()
            && record.rings.iter().all(|ring| ring.transfers() < MAX_COUNT)
            && network.subnets.iter().all(|s| s.vni <= *VNIS.end());
        ensure!(is_usable, "unusable record of network {id}");
        let known = known.networks.get(id).filter(|known| !known.removed);
        let is_same = |known: &Network| known.network.subnets == network.subnets;
        ensure!(
            record.removed || known.is_none_or(is_same),
            "network {id} has other subnets"
        );
    }
    Ok(())
}

/// Whether the text can be shown to users.
fn is_name(name: &str) -> bool {
    name.len() <= 255 && !name.chars().any(char::is_control)
}
