//! VXLAN network identifiers (VNIs), and the port of overlay networks.

use std::ops::RangeInclusive;

use crate::error::Error;

/// The UDP port that IANA assigned to VXLAN.
pub const DEFAULT_PORT: u16 = 4789;

/// The driver option with a network's VNIs, comma-separated, in the order of its subnets.
pub const IDS_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// The VNIs that networks get unless the user chooses. Windows nodes cannot use smaller ones,
/// which are VLAN ids in 802.1Q.
pub const VNIS: RangeInclusive<u32> = 4096..=(1 << 24) - 1;

/// Parses the value of [`IDS_OPTION`].
pub fn parse_ids(list: &str) -> Result<Vec<u32>, Error> {
    let ids = list.split(',').map(str::trim).filter(|id| !id.is_empty());
    ids.map(|id| match id.parse() {
        Ok(vni) if vni <= *VNIS.end() => Ok(vni),
        _ => Err(Error::InvalidVni(id.to_owned())),
    })
    .collect()
}

/// Formats the value of [`IDS_OPTION`].
pub fn format_ids(vnis: impl IntoIterator<Item = u32>) -> String {
    let ids: Vec<_> = vnis.into_iter().map(|vni| vni.to_string()).collect();
    ids.join(",")
}
