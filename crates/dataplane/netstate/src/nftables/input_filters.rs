//! Finds the nftables rules of other programs that filter the packets for the host itself.

use super::forward_filters::{Version, dropped_versions};
use super::input_firewall::{InputFilters, InputFirewall};
use super::read;
use crate::netlink::{Nack, Socket};
use crate::row::Ns;
use crate::row::nft::{Chain, Hook};

/// Skips tables whose names begin with `own`.
pub fn read(socket: &mut Socket, own: &str) -> Result<InputFilters, Nack> {
    let mut filters = InputFilters::default();
    for table in read::tables(socket, &Ns::Host)? {
        if table.name.starts_with(own) {
            continue;
        }
        let chains = read::chains(socket, &table)?;
        let is_input = |chain: &&Chain| chain.base.as_ref().is_some_and(|b| b.hook == Hook::Input);
        for chain in chains.iter().filter(is_input) {
            let firewall = InputFirewall::of(chain, &chains);
            let drops_by_default = chain.base.as_ref().is_some_and(|base| base.drop_by_default);
            let closes_both = drops_by_default || firewall == InputFirewall::Firewalld;
            for version in dropped_versions(socket, chain)? {
                if version != Version::Six {
                    filters.add_firewall(firewall.clone(), false);
                }
                if version != Version::Four {
                    filters.add_firewall(firewall.clone(), true);
                }
                filters.has_ipv4_rules |= version == Version::Four;
                filters.has_ipv6_rules |=
                    version == Version::Six || (version == Version::Both && closes_both);
            }
        }
    }
    Ok(filters)
}
