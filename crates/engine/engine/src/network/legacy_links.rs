//! `docker run --link` on the default bridge: gives a container another name (`/parent/alias`), and describes it in the
//! environment of the linking container.
//!
//! `HostConfig.Links` is stored with ids, so that links survive a rename.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine_types::{Error, PortSet, Result};

use crate::engine::{Engine, Inner};
use crate::model::legacy_link::{legacy, parse};
use crate::model::record::{NetworkMode, Record};
use crate::state::container::Container;

impl Inner {
    /// Checks the links of a new container, and replaces names in them by ids.
    pub fn resolve_links(&self, record: &mut Record) -> Result<()> {
        let legacy = !legacy(record).is_empty();
        for link in record.host_config.links.iter_mut().flatten() {
            let (child, alias) = parse(link)?;
            if !legacy {
                continue;
            }
            let missing =
                |name: &str| Error::invalid(format!("could not get container for {name}"));
            let mut other = self.containers.find(child).map_err(|_| missing(child))?;
            while let Some(id) = other.with(|r| match r.network_mode() {
                NetworkMode::Container(id) => Some(id.to_owned()),
                _ => None,
            }) {
                other = self.containers.find(&id).map_err(|_| missing(&id))?;
            }
            if other.with(|record| record.network_mode() == NetworkMode::Host) {
                return Err(Error::invalid(
                    "conflicting options: host type networking can't be used with links. This would result in undefined behavior",
                ));
            }
            *link = format!("{}:{alias}", other.id);
        }
        Ok(())
    }

    /// `HostConfig.Links` as Docker shows it: `/child:/parent/alias`.
    pub fn shown_links(&self, record: &Record) -> Option<Vec<String>> {
        let linked = self.containers.linked(record).into_iter();
        let shown = linked
            .map(|(child, alias)| format!("/{}:/{}/{alias}", child.name(), record.name))
            .collect::<Vec<_>>();
        Some(shown).filter(|links| !links.is_empty())
    }

    /// Names of containers through links (`/parent/alias`), by container id.
    pub fn linked_names(&self) -> BTreeMap<String, Vec<String>> {
        let mut names = BTreeMap::<String, Vec<String>>::new();
        let linking = |container: &Arc<Container>| {
            container.with(|record| (!legacy(record).is_empty()).then(|| record.clone()))
        };
        for record in self.containers.all().iter().filter_map(linking) {
            for (child, alias) in self.containers.linked(&record) {
                let name = format!("/{}/{alias}", record.name);
                names.entry(child.id.clone()).or_default().push(name);
            }
        }
        names
    }

    /// Environment variables that describe the linked containers. It is an error if one of them is not running.
    pub fn link_environment(&self, container: &Container) -> Result<Vec<String>> {
        let record = container.record();
        if !record.networks.contains_key("bridge") {
            return Ok(Vec::new());
        }
        let mut env = Vec::new();
        for (child, alias) in self.containers.linked(&record) {
            let (name, config) = child.with(|r| (r.name.clone(), r.config.clone()));
            if child.process().is_none() {
                return Err(Error::system(format!(
                    "Cannot link to a non running container: /{name} AS /{}/{alias}",
                    record.name
                )));
            }
            let endpoints = self.networks.endpoints(&child.id);
            let Some(bridge) = endpoints.get("bridge") else {
                return Err(Error::system(format!(
                    "Cannot link to /{name}, as it does not belong to the default network"
                )));
            };
            let exposed = config.exposed_ports.iter().flat_map(PortSet::names);
            env.extend(variables(
                &format!("/{}/{alias}", record.name),
                &alias,
                &bridge.ip_address.to_string(),
                &cnm::ports::exposed(exposed),
                config.env.as_deref().unwrap_or_default(),
            ));
        }
        Ok(env)
    }
}

impl Engine {
    /// `docker rm --link parent/alias`: removes the link, not the containers.
    pub async fn remove_link(&self, name: &str) -> Result<()> {
        let bare = name.trim_start_matches('/');
        let Some((parent, alias)) = bare.split_once('/') else {
            return Err(Error::system(
                "Conflict, cannot remove the default link name of the container",
            ));
        };
        let missing = || Error::not_found(format!("No such container: {name}"));
        self.inner
            .containers
            .find_linked(parent, alias)
            .ok_or_else(missing)?;
        let parent = self.inner.containers.find(parent)?;
        let _lock = parent.lock_lifecycle().await?;
        let links = parent.change(|record| {
            let links = record.host_config.links.get_or_insert_default();
            links.retain(|link| parse(link).is_ok_and(|(_, name)| name != alias));
            links.clone()
        });
        if parent.process().is_some() {
            self.inner.networks.set_links(&parent.id, links).await?;
        }
        self.inner.save(&parent)?.await
    }
}

/// The variables for one linked container, as Docker names them.
fn variables(
    name: &str,
    alias: &str,
    ip: &str,
    exposed: &[(String, u16, u16)],
    child: &[String],
) -> Vec<String> {
    let prefix = alias.to_uppercase().replace('-', "_");
    let mut env = Vec::new();
    let all = exposed
        .iter()
        .flat_map(|(protocol, first, last)| (*first..=*last).map(move |port| (port, protocol)));
    if let Some((port, protocol)) = all.clone().min_by_key(|(port, p)| (*port, *p != "tcp")) {
        env.push(format!("{prefix}_PORT={protocol}://{ip}:{port}"));
    }
    for (protocol, first, last) in exposed.iter().filter(|(_, first, last)| first < last) {
        let range = format!("{prefix}_PORT_{first}_{}", protocol.to_uppercase());
        env.extend([
            format!("{range}_START={protocol}://{ip}:{first}"),
            format!("{range}_PORT_START={first}"),
            format!("{range}_END={protocol}://{ip}:{last}"),
            format!("{range}_PORT_END={last}"),
        ]);
    }
    for (port, protocol) in all {
        let port_prefix = format!("{prefix}_PORT_{port}_{}", protocol.to_uppercase());
        env.extend([
            format!("{port_prefix}={protocol}://{ip}:{port}"),
            format!("{port_prefix}_ADDR={ip}"),
            format!("{port_prefix}_PORT={port}"),
            format!("{port_prefix}_PROTO={protocol}"),
        ]);
    }
    env.push(format!("{prefix}_NAME={name}"));
    let own = child.iter().filter_map(|variable| variable.split_once('='));
    let shown = own.filter(|(key, _)| !matches!(*key, "HOME" | "PATH"));
    env.extend(shown.map(|(key, value)| format!("{prefix}_ENV_{key}={value}")));
    env
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_describe_a_linked_container() {
        let exposed = [("tcp".into(), 80, 81), ("udp".into(), 53, 53)];
        let child = ["A=b".to_string(), "PATH=/bin".to_string()];
        let env = variables("/web/my-db", "my-db", "172.17.0.2", &exposed, &child);
        assert_eq!(
            env,
            [
                "MY_DB_PORT=udp://172.17.0.2:53",
                "MY_DB_PORT_80_TCP_START=tcp://172.17.0.2:80",
                "MY_DB_PORT_80_TCP_PORT_START=80",
                "MY_DB_PORT_80_TCP_END=tcp://172.17.0.2:81",
                "MY_DB_PORT_80_TCP_PORT_END=81",
                "MY_DB_PORT_80_TCP=tcp://172.17.0.2:80",
                "MY_DB_PORT_80_TCP_ADDR=172.17.0.2",
                "MY_DB_PORT_80_TCP_PORT=80",
                "MY_DB_PORT_80_TCP_PROTO=tcp",
                "MY_DB_PORT_81_TCP=tcp://172.17.0.2:81",
                "MY_DB_PORT_81_TCP_ADDR=172.17.0.2",
                "MY_DB_PORT_81_TCP_PORT=81",
                "MY_DB_PORT_81_TCP_PROTO=tcp",
                "MY_DB_PORT_53_UDP=udp://172.17.0.2:53",
                "MY_DB_PORT_53_UDP_ADDR=172.17.0.2",
                "MY_DB_PORT_53_UDP_PORT=53",
                "MY_DB_PORT_53_UDP_PROTO=udp",
                "MY_DB_NAME=/web/my-db",
                "MY_DB_ENV_A=b",
            ]
        );
    }
}
