use std::sync::Arc;

use engine_types::network::CreateOptions;
use engine_types::{Error, Result};
use ipnet::IpNet;
use netstate::{KernelNetwork, NetState, Ns};
use tokio::sync::mpsc;

use super::Controller;
use super::create_network::create_new;
use super::load::{load_state, store_missed};
use super::names::follow_names;
use super::policy_filter::{follow_filters, keep_filters, update_filters};
use super::remove_network::remove_local;
use super::retry::retry_refused;
use super::self_managed::follow_self_managed;
use super::tunnels::{follow_bridge_netfilter, kernel_esp, tunnel_source};
use crate::config::Config;
use crate::context::Context;
use crate::desired::network_rows;
use crate::driver::Driver;
use crate::events::{Events, NetworkEvent};
use crate::model::Pool;
use crate::network::default_bridge::{default_bridge, has_options, rule_options};
use crate::network::held_subnets::check_not_held;
use crate::plugin::{self, Plugins};
use crate::ports::Ports;
use crate::resolver_client::ResolverClient;
use crate::sandbox::input_gate::{follow_input_rules, update_gate};
use crate::sandbox::relay_filter::follow_forward_filters;
use crate::sandbox::resolver::{follow_host_resolv_conf, update_resolver};
use crate::state::Drivers;
use crate::store::Records;

impl Controller {
    /// Opens the store, adds the rows of all stored networks to the kernel, and creates the predefined networks. Call
    /// [`Self::restore`] next, for the sandboxes.
    pub async fn start(
        config: Config,
        netstate: NetState,
        drivers: Vec<Arc<dyn Driver>>,
        plugins: Option<Arc<dyn Plugins>>,
        events: mpsc::UnboundedSender<NetworkEvent>,
    ) -> Result<Self> {
        let drivers = Drivers::new(drivers, plugins);
        Self::start_with(config, Arc::new(netstate), drivers, events).await
    }

    pub(crate) async fn start_with(
        mut config: Config,
        kernel: Arc<dyn KernelNetwork>,
        drivers: Drivers,
        events: mpsc::UnboundedSender<NetworkEvent>,
    ) -> Result<Self> {
        let store = Arc::new(Records::open(&config.dir)?);
        store_missed(&store, std::mem::take(&mut config.missed_news))?;
        let resolvers = ResolverClient::new(&config)?;
        let ports = Arc::new(Ports::new(kernel.clone()));
        let mut state = load_state(&config, &store, drivers, ports, kernel.as_ref())?;
        if let Some(source) = tunnel_source(kernel.as_ref(), &store, state.host.vtep).await? {
            state.host.tunnel_source = Some(source.address);
            state.host.vpn = source.vpn;
            state.host.vtep_ns = source.netns.map(Ns::Named);
        }
        state.host.kernel_esp = kernel_esp(kernel.as_ref(), state.host.vtep).await?;
        let context = Context::new(config, resolvers, kernel, store, Events(events), state);
        let context = Arc::new(context);
        // Running resolvers that their process is not told of would stop.
        let containers = Vec::from_iter(context.state().sandboxes.keys().cloned());
        containers.iter().for_each(|c| update_resolver(&context, c));
        let names = context.changed_names.added.clone();
        let nodes = context.nodes_changed.clone();
        boxed::spawn(follow_names(Arc::downgrade(&context), names));
        boxed::spawn(plugin::follow_nodes(Arc::downgrade(&context), nodes));
        let refused = context.refused.added.clone();
        boxed::spawn(retry_refused(Arc::downgrade(&context), refused));
        // A plugin has neither resolvers, tunnels, tasks nor a port relay to poll for.
        let is_plugin = context.config.plugin_table.is_some();
        if !is_plugin {
            boxed::spawn(follow_host_resolv_conf(Arc::downgrade(&context)));
            boxed::spawn(follow_bridge_netfilter(Arc::downgrade(&context)));
        }
        if !is_plugin && !context.config.is_follower {
            let changed = context.self_managed_changed.clone();
            let watching = context.kernel.watch_outside_routes(changed.clone());
            watching.await.map_err(Error::system)?;
            boxed::spawn(follow_self_managed(Arc::downgrade(&context), changed));
            boxed::spawn(follow_forward_filters(Arc::downgrade(&context)));
        }
        // A follower needs the gate too, because it restores the published ports after a reload of the firewall.
        if !is_plugin && context.config.firewall.host_policy {
            update_gate(&context).await?;
            boxed::spawn(follow_input_rules(Arc::downgrade(&context)));
        }
        boxed::spawn(follow_filters(
            Arc::downgrade(&context),
            context.policies.needed.clone(),
        ));
        // The policy filters come first, and the daemon does not start without them: filters that
        // nobody has declared are removed as leftovers.
        let networks = Vec::from_iter(context.state().networks.keys().cloned());
        if context.kernel.has_fast_path() || context.kernel.has_socket_balancing() {
            update_filters(&context, &networks, None).await?;
        } else {
            // A host without eBPF has no filters to lose, and another host's policy must not stop it.
            keep_filters(&context, &networks, None).await;
        }
        if !context.config.is_follower {
            update_default_bridge_rules(&context).await?;
        }
        add_networks_to_kernel(&context).await;
        if !context.config.is_follower {
            create_predefined(&context).await?;
        }
        Ok(Self(context))
    }

    /// Whether running containers have kept the default bridge in a subnet that this host no longer leases.
    pub fn has_lost_leased_subnet(&self) -> bool {
        let bridge = &self.0.config.bridge;
        let leased = [&bridge.bip, &bridge.bip6].into_iter().flatten();
        let leased: Vec<IpNet> = leased.filter_map(|bip| bip.parse().ok()).collect();
        let is_leased = |pool: &Pool| leased.iter().any(|bip| bip.trunc() == pool.subnet);
        let state = self.0.state();
        let network = state.resolve("bridge");
        bridge.leased && network.is_ok_and(|network| !network.pools.iter().any(is_leased))
    }

    /// Gives the default bridge its new settings, once its containers have left it.
    pub async fn renew_default_bridge(&self) -> Result<()> {
        create_predefined(&self.0).await
    }
}

/// Continues with the other networks if one fails, for example because its parent link is missing.
async fn add_networks_to_kernel(context: &Context) {
    let rows: Vec<_> = {
        let state = context.state();
        let networks = state.all_networks().map(|n| network_rows(&state, n));
        networks.filter(|(_, rows)| !rows.is_empty()).collect()
    };
    if let Err(error) = check_not_held(context, &rows).await {
        tracing::warn!(%error, "containers on a stored network may be unreachable");
    }
    if context.set_rows(rows.clone()).await.is_ok() {
        return;
    }
    for (owner, rows) in rows {
        if let Err(error) = context.set_rows(vec![(owner.clone(), rows)]).await {
            tracing::error!(owner, %error, "cannot add a stored network to the kernel");
        }
    }
}

/// Applies `ip`, `icc` and `ip-masq` to a stored default bridge, whether or not containers use it.
async fn update_default_bridge_rules(context: &Context) -> Result<()> {
    let Ok(stored) = context.state().resolve("bridge").cloned() else {
        return Ok(());
    };
    let mut network = stored.clone();
    network.options.extend(rule_options(&context.config));
    if network.options == stored.options {
        return Ok(());
    }
    let lock = context.network_locks.exclusive(&stored.id).await;
    context.commit_network(&lock, Some(network)).await
}

/// Creates `bridge`, `host` and `none`. If the daemon's flags for the default bridge have changed, it is created again, unless
/// containers use it.
async fn create_predefined(context: &Context) -> Result<()> {
    let bridge = default_bridge(context).await?;
    let stored = context.state().resolve("bridge").ok().cloned();
    if let Some(stored) = stored {
        let is_current = bridge.as_ref().is_some_and(|b| has_options(&stored, b));
        if !is_current && let Err(error) = remove_local(context, &stored.id).await {
            tracing::warn!(%error, "the default bridge keeps its previous settings");
        }
    }
    let simple = |driver: &str| CreateOptions {
        driver: driver.into(),
        ..CreateOptions::default()
    };
    for (name, options) in [
        ("bridge", bridge),
        ("host", Some(simple("host"))),
        ("none", Some(simple("null"))),
    ] {
        let Some(options) = options else { continue };
        let is_missing = {
            let state = context.state();
            let exists = state.all_networks().any(|n| n.name == name);
            !exists && state.drivers.get(&options.driver).is_ok()
        };
        if is_missing {
            create_new(context, name, options).await?;
        }
    }
    Ok(())
}
