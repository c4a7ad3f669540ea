use std::collections::BTreeMap;
use std::sync::Arc;

use engine_types::network::{CreateOptions, CreateResponse};
use engine_types::{Error, ErrorKind, Result, id, own_labels};

use super::Controller;
use crate::context::Context;
use crate::control_plane::ControlPlane;
use crate::locks::NetworkLock;
use crate::model::{Network, Scope, is_predefined};
use crate::network::host_subnets::reserved_subnets;
use crate::network::install::install;
use crate::network::ipam_check;
use crate::network::settings::{
    add_defaults, check_name, check_shared, copy_config, name_in_use, new_network, requested_scope,
};
use crate::network::subnets::allocate_subnets;
use crate::plugin;

const NOT_A_MANAGER: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
const WORKER: &str = "Cannot create a multi-host network from a worker node. Please create the network from a manager node.";
const NO_SWARM: &str = "cannot create a swarm scoped network when swarm is not active";

/// The owner of a network, which creates it and keeps its record.
enum Owner {
    /// This host. A plugin may share the network by its own means: then the scope is global.
    Host(Scope),
    /// The managers of a swarm or, with global scope, a key-value store or a mesh.
    ControlPlane(Scope, Arc<dyn ControlPlane>),
}

impl Owner {
    /// Fails if the network belongs to a swarm of which this node is not a manager.
    fn of(context: &Context, options: &CreateOptions) -> Result<Self> {
        let has_global_plane = context.control_plane(Scope::Global).is_some();
        let driver_scope = context
            .state()
            .drivers
            .get(&options.driver)?
            .capability()
            .scope;
        let mut scope = requested_scope(options, driver_scope, has_global_plane)?;
        let is_shared_by_plugin = (scope, driver_scope) == (Scope::Global, Scope::Global);
        let is_in_swarm = context.control_plane(Scope::Swarm).is_some();
        if is_shared_by_plugin && is_in_swarm && options.scope.is_empty() {
            scope = Scope::Swarm;
        } else if is_shared_by_plugin || scope == Scope::Local {
            return Ok(Self::Host(scope));
        }
        match context.control_plane(scope) {
            Some(plane) if plane.is_manager() => Ok(Self::ControlPlane(scope, plane)),
            _ if options.driver == "overlay" => Err(Error::forbidden(NOT_A_MANAGER)),
            Some(_) => Err(Error::forbidden(WORKER)),
            None => Err(Error::forbidden(NO_SWARM)),
        }
    }
}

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
        policy::refuse(&policy::network_mistakes(
            &options.options.clone().unwrap_or_default(),
            &options.labels.clone().unwrap_or_default(),
        ))?;
        let maps = options.options.iter().chain(&options.labels);
        let keys = maps.flat_map(BTreeMap::keys);
        own_labels::check(keys, &BTreeMap::new())?;
        add_defaults(&context.config.network_options, &mut options)?;
        plugin::find_driver(context, &options.driver).await?;
        let id = match Owner::of(context, &options)? {
            Owner::Host(scope) => {
                check_request(context, name, &options).await?;
                options.scope = scope.as_str().into();
                let network = create_new(context, name, options).await?;
                context.events.emit("create", &network, None);
                network.id
            }
            Owner::ControlPlane(scope, plane) => {
                create_shared(context, plane.as_ref(), scope, name, options).await?
            }
        };
        Ok(CreateResponse {
            id,
            warning: String::new(),
        })
    }
}

/// Checks the IPAM settings, and that no control plane has a network with this name.
async fn check_request(context: &Context, name: &str, options: &CreateOptions) -> Result<()> {
    ipam_check::check(options.ipam.as_ref(), options.enable_ipv6.unwrap_or(false))?;
    let planes = context.control_planes().into_iter();
    for (_, plane) in planes.filter(|(_, plane)| plane.is_manager()) {
        match plane.list().await {
            Ok(shared) if shared.iter().any(|n| n.name == name) => return Err(name_in_use(name)),
            // Networks of this host do not need it, and for its own it will say so again.
            Err(error) if error.kind != ErrorKind::Unavailable => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Lets a control plane create a network, and returns its id.
async fn create_shared(
    context: &Context,
    plane: &dyn ControlPlane,
    scope: Scope,
    name: &str,
    mut options: CreateOptions,
) -> Result<String> {
    check_shared(&context.state(), name, &mut options)?;
    check_request(context, name, &options).await?;
    // Removed networks of the same scope are no obstacle: they only wait for their last tasks on
    // this node.
    let in_use = |n: &Network| n.name == name && n.scope != scope;
    if context.state().all_networks().any(in_use) {
        return Err(name_in_use(name));
    }
    let driver = options.driver.clone();
    let id = plane.create(name, options).await?;
    if scope == Scope::Global {
        emit_shared(context, "create", &id, name, driver);
    }
    Ok(id)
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
    let mut network = {
        let state = context.state();
        check_name(&state, name)?;
        Network {
            config_from: copy_config(&state, &mut options)?,
            ..new_network(lock.id().to_owned(), name, options)
        }
    };
    let created = allocate_and_install(context, lock, &mut network).await;
    if created.is_err() {
        release_subnets(context, &network).await;
    }
    created.map(|()| network)
}

/// On failure `network` has the subnets that have to be released.
async fn allocate_and_install(
    context: &Context,
    lock: &NetworkLock,
    network: &mut Network,
) -> Result<()> {
    let avoid = reserved_subnets(context).await?;
    let (skips_v4, skips_v6) = plugin::skips_gateway(context, network).await?;
    let needs_v6 = context
        .state()
        .driver(network)?
        .needs_gateway_address(network, true);
    let skip_gateway = (skips_v4, skips_v6 || !needs_v6);
    let given = plugin::request_pools(context, network, &avoid, skip_gateway).await;
    let claimed = given.and_then(|()| context.state().claim_given_pools(network));
    if claimed.is_err() {
        // Nothing was claimed on this host, so a release here could free another network's subnet.
        plugin::release_pools(context, network).await;
        network.pools.clear();
        return claimed;
    }
    allocate_subnets(&mut context.state(), network, &avoid, skip_gateway)?;
    create_at_plugin(context, lock, network).await
}

/// Creates a network, which has its subnets, at its plugin if it has one, and adds it to the kernel and the store.
pub(super) async fn create_at_plugin(
    context: &Context,
    lock: &NetworkLock,
    network: &mut Network,
) -> Result<()> {
    plugin::create_network(context, network).await?;
    let installed = install(context, lock, network).await;
    if installed.is_err()
        && let Err(error) = plugin::delete_network(context, network).await
    {
        tracing::warn!(network = network.name, %error, "cannot delete a network from its plugin after its creation failed");
    }
    installed
}

/// Releases the subnets of a network on this host and at its IPAM plugin.
pub(super) async fn release_subnets(context: &Context, network: &Network) {
    context.state().release_pools(network);
    plugin::release_pools(context, network).await;
}
