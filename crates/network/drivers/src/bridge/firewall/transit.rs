//! Keeps a host whose forwarding Pontoon enabled from routing between its neighbours.
//!
//! ```text
//!   transit           translated and established                accept
//!                     from or to one of our bridges             accept (chain `forward` decides)
//!                     marked                                    accept (--bridge-accept-fwmark)
//!                     from or to a plugin's subnet on a bridge  accept
//!                     between other bridges                     mark and accept
//!                     all else                                  drop
//!   transit_bridges   marked, and routed                        drop
//! ```
//! With `br_netfilter`, frames that a bridge merely passes on reach the forward hook too. They did
//! pass before forwarding was enabled, and must go on doing so. Only the postrouting hook can tell
//! them from routed packets: there they have no incoming interface.

use cnm::driver::Firewall;
use cnm::model::Network;
use netstate::Row;
use netstate::nft::{BaseKind, Field, Hook, Statement, Value, Verdict};

use super::chains::accept_probes;
use super::sets::{self, BRIDGES, host_table};
use crate::nftables::{ACCEPT, DROP, base, equals, in_set, in_subnet, priority};

const PLUGIN_NETWORKS: &str = "plugin_networks";
/// Is on a packet between the two hooks only.
const BETWEEN_BRIDGES: u32 = 0x706f_6272;

/// The engine that runs the host's containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Pontoon,
    /// Its bridges are unknown, so packets from and to any bridge pass.
    Other,
}

/// Returns the rows for [`netstate::NetState::restrict_forwarding`].
pub fn forwarding_restrictions(firewall: &Firewall, engine: Engine) -> [Vec<Row>; 2] {
    [false, true].map(|v6| {
        if is_restricted(firewall, v6) {
            restriction(firewall, engine, v6)
        } else {
            Vec::new()
        }
    })
}

fn is_restricted(firewall: &Firewall, v6: bool) -> bool {
    firewall.is_on(v6) && !firewall.forward_no_drop
}

fn is_bridge(kind: Field) -> Statement {
    equals(kind, Value::Ifname("bridge".into()))
}

fn restriction(firewall: &Firewall, engine: Engine, v6: bool) -> Vec<Row> {
    let table = host_table(v6);
    let mut rows = vec![Row::NftTable(table.table.clone())];
    let (from_bridge, to_bridge) = (|| is_bridge(Field::IifKind), || is_bridge(Field::OifKind));
    let mut rules = match engine {
        Engine::Other => vec![vec![from_bridge(), ACCEPT], vec![to_bridge(), ACCEPT]],
        Engine::Pontoon => {
            let has_mark = |value| equals(Field::MetaMark, Value::Mark(value));
            let (marked, unmark) = (|| has_mark(BETWEEN_BRIDGES), Statement::SetMetaMark(0));
            let drop_routed = vec![vec![marked(), from_bridge(), DROP], vec![marked(), unmark]];
            let leaving = base(BaseKind::Filter, Hook::Postrouting, priority::MANGLE);
            rows.extend(table.base_chain("transit_bridges", leaving, drop_routed));
            rows.extend(table.chain(PLUGIN_NETWORKS, Vec::new()));
            rows.push(sets::bridges(&table));
            let mark = Statement::SetMetaMark(BETWEEN_BRIDGES);
            vec![
                // Most packets of published ports need no lookup.
                vec![
                    Statement::CtStatusDnat,
                    Statement::CtEstablishedRelated,
                    ACCEPT,
                ],
                vec![in_set(&[Field::IifName], BRIDGES), ACCEPT],
                vec![in_set(&[Field::OifName], BRIDGES), ACCEPT],
                vec![Statement::Verdict(Verdict::Jump(PLUGIN_NETWORKS.into()))],
                // An administrator's mark is kept.
                vec![from_bridge(), to_bridge(), has_mark(0), mark],
                vec![from_bridge(), to_bridge(), ACCEPT],
            ]
        }
    };
    if let Some((value, mask)) = firewall.accept_mark {
        rules.insert(0, vec![Statement::MatchMark { value, mask }, ACCEPT]);
    }
    if v6 && engine == Engine::Pontoon {
        rules.push(accept_probes());
    }
    rules.push(vec![DROP]);
    // After the chains of administrators, which may set that mark or count packets.
    let forwarded = base(BaseKind::Filter, Hook::Forward, priority::FILTER + 20);
    rows.extend(table.base_chain("transit", forwarded, rules));
    rows
}

/// Lets packets of a plugin's network pass, if the plugin has put it on a bridge.
pub(crate) fn plugin_network_rows(network: &Network, firewall: &Firewall) -> Vec<Row> {
    let mut rows = Vec::new();
    for subnet in network.pools.iter().map(|pool| pool.subnet) {
        let table = host_table(subnet.addr().is_ipv6());
        // IPAM drivers that leave addresses to the network's driver answer with 0.0.0.0/0.
        if is_restricted(firewall, table.v6) && subnet.prefix_len() > 0 {
            let ends = [(Field::IifKind, table.saddr), (Field::OifKind, table.daddr)];
            let rules = ends.map(|(kind, ip)| vec![is_bridge(kind), in_subnet(ip, subnet), ACCEPT]);
            rows.push(Row::NftTable(table.table.clone()));
            rows.extend(table.chain(PLUGIN_NETWORKS, rules.into()));
        }
    }
    rows
}

/// Leaves the host's own link to an overlay to its guard, which `cnm` makes.
pub(crate) fn host_link_rows(name: &str, v6: bool) -> Vec<Row> {
    let table = host_table(v6);
    let rules = [Field::IifName, Field::OifName]
        .map(|end| vec![equals(end, Value::Ifname(name.into())), ACCEPT]);
    let mut rows = vec![Row::NftTable(table.table.clone())];
    rows.extend(table.chain(PLUGIN_NETWORKS, rules.into()));
    rows
}
