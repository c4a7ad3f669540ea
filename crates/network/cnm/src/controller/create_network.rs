use engine_types::network::{CreateOptions, CreateResponse};
use engine_types::{Error, ErrorKind, Result, id};
use ipnet::IpNet;

use super::Controller;
use crate::context::Context;
use crate::locks::NetworkLock;
use crate::model::{Network, Scope, is_predefined};
use crate::network::host_subnets::reserved_subnets;
use crate::network::install::install;
use crate::network::ipam_check;
use crate::network::settings::{
    add_defaults, check_name, check_shared, copy_config, name_in_use, new_network, requested_scope,
};
use crate::network::subnets::allocate_subnets;
use crate::plugin::lookup::{delete_network, find_driver, ipam_plugin, network_plugin};
use crate::plugin::pools::{release_pools, request_pools};
use crate::remote::NetworkPlugin;

const NOT_A_MANAGER: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
const WORKER: &str = "Cannot create a multi-host network from a worker node. Please create the network from a manager node.";

impl Controller {
    /// Creates a network on this host or, if it is shared, through its control plane.
    pub async fn create(&self, name: &str, mut options: CreateOptions) -> Result<CreateResponse> {
        let context = &self.0;
        if options.driver.is_empty() {
            options.driver = "bridge".into();
        }
        if is_predefined(name) {
            return Err(Error::forbidden(format!(
                "operation is not permitted on predefined {name} network "
            )));
        }
        if name.trim().is_empty() {
            return Err(Error::invalid("invalid name: name is empty"));
        }
        add_defaults(&context.config.network_options, &mut options)?;
        let ipv6 = options.enable_ipv6.unwrap_or(false);
        find_driver(context, &options.driver).await?;
        let has_global_plane = context.control_plane(Scope::Global).is_some();
        let (scope, is_plugins) = {
            let state = context.state();
            let scope = requested_scope(&state, &options, has_global_plane)?;
            let driver = state.drivers.get(&options.driver)?.capability();
            (scope, scope == Scope::Global && driver.scope == scope)
        };
        let plane = context.control_plane(scope).filter(|_| !is_plugins);
        let is_manager = plane.as_ref().is_some_and(|plane| plane.is_manager());
        if scope == Scope::Swarm {
            if !is_manager && options.driver == "overlay" {
                return Err(Error::forbidden(NOT_A_MANAGER));
            }
            check_shared(&context.state(), name, &mut options)?;
            if !is_manager {
                return Err(Error::forbidden(match plane {
                    Some(_) => WORKER,
                    None => "cannot create a swarm scoped network when swarm is not active",
                }));
            }
        }
        if scope == Scope::Global && is_manager {
            check_shared(&context.state(), name, &mut options)?;
        }
        ipam_check::check(options.ipam.as_ref(), ipv6)?;
        for (_, plane) in context.control_planes() {
            let shared = match plane.is_manager() {
                true => plane.list().await,
                false => continue,
            };
            match shared {
                Ok(shared) if shared.iter().any(|n| n.name == name) => {
                    return Err(name_in_use(name));
                }
                // Networks of this host do not need it, and for its own it will say so again.
                Err(error) if error.kind != ErrorKind::Unavailable => return Err(error),
                _ => {}
            }
        }
        let id = match plane.filter(|_| is_manager) {
            Some(plane) => {
                // Removed networks of the same scope are no obstacle: they only wait for their last tasks on this node.
                let in_use = |n: &Network| n.name == name && n.scope != scope;
                if context.state().all_networks().any(in_use) {
                    return Err(name_in_use(name));
                }
                let driver = options.driver.clone();
                let id = plane.create(name, options).await?;
                if scope == Scope::Global {
                    emit_shared(context, "create", &id, name, driver);
                }
                id
            }
            None => {
                let network = create_new(context, name, options).await?;
                context.events.emit("create", &network, None);
                network.id
            }
        };
        Ok(CreateResponse {
            id,
            warning: String::new(),
        })
    }
}

/// Reports a change of a global network. The managers of a swarm report those of theirs themselves.
pub(super) fn emit_shared(
    context: &Context,
    action: &'static str,
    id: &str,
    name: &str,
    driver: String,
) {
    let network = Network {
        id: id.to_owned(),
        name: name.to_owned(),
        driver,
        scope: Scope::Global,
        ..Network::default()
    };
    context.events.emit(action, &network, None);
}

/// Creates a network on this host under a new id.
pub(super) async fn create_new(
    context: &Context,
    name: &str,
    options: CreateOptions,
) -> Result<Network> {
    let lock = context.network_locks.exclusive(&id::random()?).await;
    create_local(context, &lock, name, options).await
}

/// Creates a network on this host: allocates its subnets, tells its plugins, and adds it to the kernel and the store. On failure
/// nothing is left.
pub(super) async fn create_local(
    context: &Context,
    lock: &NetworkLock,
    name: &str,
    mut options: CreateOptions,
) -> Result<Network> {
    let avoid = reserved_subnets(context).await;
    let mut network = {
        let state = context.state();
        check_name(&state, name)?;
        let config_from = copy_config(&state, &mut options)?;
        let mut network = Network {
            config_from,
            ..new_network(lock.id().to_owned(), name, options)
        };
        let driver_scope = state.capability(&network).map(|c| c.scope);
        let is_global = driver_scope == Some(Scope::Global) && !network.config_only;
        if network.scope == Scope::Local && is_global {
            network.scope = Scope::Global;
        }
        network
    };
    let plugin = network_plugin(context, &network).await?;
    let mut created = allocate(context, &mut network, plugin.as_deref(), &avoid).await;
    if let (Ok(()), Some(plugin)) = (&created, &plugin) {
        created = plugin.create_network(&network).await;
    }
    if created.is_ok() {
        created = install(context, lock, &network).await;
        if created.is_err()
            && let Err(error) = delete_network(context, &network).await
        {
            tracing::warn!(network = name, %error, "cannot delete a network from its plugin after its creation failed");
        }
    }
    if created.is_err() {
        release_subnets(context, &network).await;
    }
    created.map(|()| network)
}

async fn allocate(
    context: &Context,
    network: &mut Network,
    plugin: Option<&dyn NetworkPlugin>,
    avoid: &[IpNet],
) -> Result<()> {
    let skip_gateway = match plugin {
        Some(plugin) => plugin.skips_gateway(network).await?,
        None => (false, false),
    };
    if let Some(ipam) = ipam_plugin(context, network).await? {
        request_pools(network, ipam.as_ref(), skip_gateway).await?;
    }
    allocate_subnets(&mut context.state(), network, avoid, skip_gateway)
}

/// Releases the subnets of a network on this host and at its IPAM plugin.
pub(super) async fn release_subnets(context: &Context, network: &Network) {
    context.state().release_pools(network);
    release_pools(context, network).await;
}
