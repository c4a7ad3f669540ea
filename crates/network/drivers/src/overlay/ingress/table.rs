//! The nftables table of the routing mesh, in ingress sandboxes and in tasks' namespaces.

use netstate::Ns;

use crate::nftables::IpTable;

pub const NAME: &str = "pontoon-mesh";

pub fn ingress_table(ns: &Ns, v6: bool) -> IpTable {
    IpTable::new(ns.clone(), NAME, v6)
}
