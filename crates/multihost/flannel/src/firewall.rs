//! Sets up masquerading and forwarding: with iptables where flanneld uses it, otherwise with nftables.

use std::io::{self, ErrorKind};
use std::time::Duration;

use netstate::Row;
use netstate::nft::Table;
use tokio::task::spawn_blocking;
use tracing::{debug, info, warn};

use crate::config::NetworkConfig;
use crate::error::Error;
use crate::identity::MARK;
use crate::iptables::{self, Chain, FORWARD, NAT};
use crate::lease::Subnets;
use crate::rows::table;
use crate::settings::{IptablesSettings, Settings};
use crate::state::AgentState;

const RETRY: Duration = Duration::from_secs(1);

/// Returns the chains as they should be.
pub fn chains(settings: &Settings, config: &NetworkConfig, own: Subnets, mark: &str) -> Vec<Chain> {
    let mut chains = Vec::new();
    let Some(wanted) = settings.iptables else {
        return chains;
    };
    for (network, own) in config.networks().zip(own.iter()) {
        chains.push(if settings.firewall.masquerade && !config.nftables {
            Chain::masquerade(mark, network, own, &settings.firewall)
        } else {
            Chain::empty(NAT, mark, network)
        });
        if wanted.forward {
            chains.push(Chain::forward(mark, network, config.nftables));
        }
        if mark == MARK {
            chains.extend(
                [NAT, FORWARD]
                    .map(|kind| Chain::empty(kind, &settings.identity.further_mark, network)),
            );
        }
    }
    chains
}

/// Returns the tables that flanneld has made with `EnableNFTables`.
pub fn tables_of_flanneld(config: &NetworkConfig) -> Vec<Table> {
    let present = netstate::host_tables().unwrap_or_default();
    let tables = config.networks().map(|network| {
        table(
            network,
            if network.addr().is_ipv6() {
                "flannel-ipv6"
            } else {
                "flannel-ipv4"
            },
        )
    });
    tables.filter(|table| present.contains(table)).collect()
}

/// Adds the new rules before it removes former ones, so that no connection begins without NAT.
pub async fn set_up(
    settings: &Settings,
    state: &AgentState,
    config: &NetworkConfig,
    own: Subnets,
    mark: &str,
) -> Result<(), Error> {
    let chains = chains(settings, config, own, mark).into_iter();
    let (unwanted, wanted): (Vec<_>, Vec<_>) = chains.partition(|chain| chain.rules.is_empty());
    let mut kept = Vec::new();
    for chain in wanted {
        match apply(&chain, state).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                info!(table = chain.kind.table, "{error}: using only nftables")
            }
            Err(error) if chain.kind == NAT => {
                warn!(%error, "cannot masquerade with iptables: using nftables, where exceptions need --ip-masq-exclude");
            }
            // `keep` tries again, and logs the error.
            _ => kept.push(chain),
        }
    }
    let in_iptables = Vec::from_iter(
        kept.iter()
            .filter(|chain| chain.kind == NAT)
            .map(|chain| chain.network),
    );
    let rows = settings.firewall.rows(config, own, mark, &in_iptables);
    state.kernel.set("firewall", rows).await?;
    for chain in unwanted {
        if let Err(error) = apply(&chain, state).await {
            debug!(%error, "cannot remove previous iptables rules");
        }
    }
    if mark == MARK {
        let tables = tables_of_flanneld(config).into_iter().map(Row::NftTable);
        state.kernel.remove_foreign(tables.collect()).await?;
    }
    if let Some(IptablesSettings { resync, .. }) = settings.iptables {
        // The runtime would wait for a blocking task when the agent stops.
        let keeper = std::thread::Builder::new().spawn(move || iptables::keep(&kept, resync));
        keeper.map_err(Error::Thread)?;
    }
    Ok(())
}

async fn apply(chain: &Chain, state: &AgentState) -> io::Result<bool> {
    loop {
        let chain = chain.clone();
        match spawn_blocking(move || chain.apply(true)).await? {
            Err(error) if iptables::is_busy(&error) => state.set_waiting(Some(error.to_string())),
            result => return result,
        }
        tokio::time::sleep(RETRY).await;
    }
}
