//! Builders for nftables rows, shared by the drivers that filter and translate packets.

mod port_maps;
mod port_ranges;
mod statements;
mod table;

pub(crate) use port_maps::{PortMap, port_entries, port_entries_at};
pub(crate) use port_ranges::merge_ranges;
pub(crate) use statements::{
    ACCEPT, DROP, RETURN, differs, equals, goto, in_set, in_subnet, not_in_set, not_in_subnet,
    port_key, protocol_number, set_address,
};
pub(crate) use table::{IpTable, base, chain_rows, priority};
