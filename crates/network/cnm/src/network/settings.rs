//! Checks the user's options, with Docker's errors, and turns them into a network.

use std::collections::BTreeMap;

use engine_types::network::{CreateOptions, IPAM};
use engine_types::syntax::parse_bool;
use engine_types::{Error, Result, Time};

use crate::model::option::{ENABLE_IPV4, ENABLE_IPV6};
use crate::model::{Network, Scope};
use crate::state::State;

const CONFIG_ONLY_FIELDS: &str = "configuration network can only contain network specific fields. Network operator fields like [ ingress | internal | attachable | scope ] are not supported.";

pub(crate) fn name_in_use(name: &str) -> Error {
    Error::conflict(format!("network with name {name} already exists"))
}

pub(crate) fn check_name(state: &State, name: &str) -> Result<()> {
    match state.all_networks().any(|n| n.name == name) {
        true => Err(name_in_use(name)),
        false => Ok(()),
    }
}

/// Adds the daemon's default options (`--default-network-opt`, by driver), and reads the driver options that enable IPv4 and
/// IPv6 on networks of any driver.
pub(crate) fn add_defaults(
    defaults: &BTreeMap<String, BTreeMap<String, String>>,
    options: &mut CreateOptions,
) -> Result<()> {
    let borrows = options
        .config_from
        .as_ref()
        .is_some_and(|from| !from.network.is_empty());
    let defaults = defaults.get(&options.driver);
    if let Some(defaults) = defaults.filter(|_| !options.config_only && !borrows) {
        let fields = [
            (ENABLE_IPV4, options.enable_ipv4),
            (ENABLE_IPV6, options.enable_ipv6),
        ];
        let is_set = |key: &str| fields.iter().any(|(k, value)| *k == key && value.is_some());
        let given = options.options.get_or_insert_default();
        for (key, value) in defaults.iter().filter(|(key, _)| !is_set(key)) {
            given.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
    for (key, value) in options.options.iter().flatten() {
        let field = match key.as_str() {
            ENABLE_IPV4 => &mut options.enable_ipv4,
            ENABLE_IPV6 => &mut options.enable_ipv6,
            _ => continue,
        };
        if field.is_none() {
            let bad = || Error::invalid(format!("driver-opt {key:?} is not a valid bool"));
            *field = Some(parse_bool(value).ok_or_else(bad)?);
        }
    }
    Ok(())
}

/// Returns the scope that the options ask for. With a control plane for global networks, those that would need a swarm are
/// global instead.
pub(crate) fn requested_scope(
    options: &CreateOptions,
    driver_scope: Scope,
    has_global_plane: bool,
) -> Result<Scope> {
    let has_operator_fields =
        options.ingress || options.internal || options.attachable || !options.scope.is_empty();
    if options.config_only && has_operator_fields {
        return Err(Error::forbidden(CONFIG_ONLY_FIELDS));
    }
    let scope = match options.scope.as_str() {
        "" | "global" if driver_scope == Scope::Swarm && has_global_plane => Scope::Global,
        "" => driver_scope,
        "local" => Scope::Local,
        "global" if driver_scope == Scope::Global => Scope::Global,
        "swarm" | "global" => Scope::Swarm,
        other => {
            return Err(Error::invalid(format!(
                "invalid scope {other:?}: must be one of \"local\", \"swarm\", \"global\""
            )));
        }
    };
    if scope == Scope::Local && driver_scope != Scope::Local {
        return Err(Error::forbidden(format!(
            "cannot downgrade network scope for {} networks",
            options.driver
        )));
    }
    if options.ingress && scope != Scope::Swarm {
        return Err(Error::forbidden(
            "Ingress network can only be global scope network",
        ));
    }
    // Docker refuses this for all networks of a swarm. If each node creates the network itself, its own settings decide.
    let is_managed = driver_scope != Scope::Local;
    if scope == Scope::Swarm && options.enable_ipv4 == Some(false) && !is_managed {
        return Err(Error::invalid(
            "IPv4 cannot be disabled in a Swarm scoped network",
        ));
    }
    Ok(match options.config_only {
        true => Scope::Local,
        false => scope,
    })
}

/// Checks the options of a shared network here, where the user sees the error, instead of on the nodes that use it. Settings of
/// a configuration network are copied into the options, unless each node creates the network itself with its own settings.
pub(crate) fn check_shared(state: &State, name: &str, options: &mut CreateOptions) -> Result<()> {
    let driver = state.drivers.get(&options.driver)?;
    let capability = driver.capability();
    let mut complete = options.clone();
    let config_from = copy_config(state, &mut complete)?;
    let network = Network {
        scope: Scope::Swarm,
        tunnel_v6: state.host.has_v6_tunnel(),
        ..new_network(String::new(), name, complete.clone())
    };
    if capability.addresses && !network.enable_ipv4 && !network.enable_ipv6 {
        return Err(Error::invalid(
            "IPv4 cannot be disabled in a Swarm scoped network that has no IPv6",
        ));
    }
    let per_node = capability.scope == Scope::Local;
    let ipam = network.ipam.config.as_ref();
    let has_settings = !network.options.is_empty() || ipam.is_some_and(|c| !c.is_empty());
    if per_node && capability.multi_host && config_from.is_empty() && has_settings {
        return Err(Error::invalid(format!(
            "the nodes of a swarm share the addresses of a {} network: give each node its part by a network made there with --config-only, and name that with --config-from",
            options.driver
        )));
    }
    network.announcements()?;
    state.check_policy(&network, false)?;
    // Drivers without addresses allow one network on each host.
    let others = state.all_networks();
    let others = others.filter(|n| !capability.addresses && n.driver == network.driver);
    driver.validate(&network, &others.collect::<Vec<_>>())?;
    if !per_node {
        *options = complete;
    }
    Ok(())
}

/// Copies the settings of the configuration network that `--config-from` names. Returns its name, or an empty one.
pub(crate) fn copy_config(state: &State, options: &mut CreateOptions) -> Result<String> {
    let Some(from) = options.config_from.take().filter(|c| !c.network.is_empty()) else {
        return Ok(String::new());
    };
    if options.config_only {
        return Err(Error::forbidden(
            "a configuration network cannot depend on another configuration network",
        ));
    }
    let has_ipam = options.ipam.as_ref().is_some_and(|ipam| {
        ipam.config.as_ref().is_some_and(|c| !c.is_empty())
            || !matches!(ipam.driver.as_str(), "" | "default")
    });
    if has_ipam
        || options.labels.as_ref().is_some_and(|l| !l.is_empty())
        || options.enable_ipv4 == Some(false)
        || options.enable_ipv6 == Some(true)
    {
        return Err(Error::forbidden(
            "user specified configurations are not supported if the network depends on a configuration network",
        ));
    }
    if options.options.as_ref().is_some_and(|o| !o.is_empty()) {
        return Err(Error::forbidden(
            "network driver options are not supported if the network depends on a configuration network",
        ));
    }
    let is_named = |n: &&Network| n.name == from.network || n.id == from.network;
    let mut configs = state.all_networks().filter(|n| n.config_only);
    let missing = || {
        Error::not_found(format!(
            "configuration network {:?} does not exist",
            from.network
        ))
    };
    let config = configs.find(is_named).ok_or_else(missing)?;
    options.ipam = Some(config.ipam.clone());
    options.options = Some(config.options.clone());
    options.labels = Some(config.labels.clone());
    options.enable_ipv4 = Some(config.enable_ipv4);
    options.enable_ipv6 = Some(config.enable_ipv6);
    Ok(config.name.clone())
}

/// A network without subnets.
pub(crate) fn new_network(id: String, name: &str, options: CreateOptions) -> Network {
    let mut ipam = options.ipam.unwrap_or_default();
    if ipam.driver.is_empty() {
        ipam = IPAM {
            driver: "default".into(),
            ..ipam
        };
    }
    Network {
        id,
        name: name.to_owned(),
        driver: match options.config_only {
            true => "null".into(),
            false => options.driver,
        },
        created: Time::now().0,
        scope: Scope::parse(&options.scope).unwrap_or_default(),
        internal: options.internal,
        attachable: options.attachable,
        ingress: options.ingress,
        config_only: options.config_only,
        enable_ipv4: options.enable_ipv4.unwrap_or(true),
        enable_ipv6: options.enable_ipv6.unwrap_or(false),
        options: options.options.unwrap_or_default(),
        labels: options.labels.unwrap_or_default(),
        ipam,
        ..Network::default()
    }
}
