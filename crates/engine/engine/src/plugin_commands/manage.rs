//! `docker plugin ls`, `inspect`, `enable`, `disable`, `set` and `rm`.

use std::path::{Component, Path};
use std::sync::Arc;

use engine_types::plugin::Plugin;
use engine_types::{Error, Filters, Result};
use plugin_client::{Kind, Plugins, State};

use crate::engine::Engine;
use crate::error::blocking;
use crate::plugin::host::{Installed, Supervisor, kinds};
use crate::plugin::settings;

/// Kinds of plugins that Docker calls, and this engine does not.
const UNSUPPORTED: [&str; 5] = [
    "csicontroller",
    "csinode",
    "graphdriver",
    "metricscollector",
    "secretprovider",
];

impl Engine {
    /// Calls plugins, managed or not.
    pub fn plugin_clients(&self) -> &Arc<Plugins> {
        &self.inner.plugins.clients
    }

    pub fn plugins(&self, filters: &Filters) -> Result<Vec<Plugin>> {
        filters.validate(&["capability", "enabled"])?;
        let enabled = filters.boolean("enabled")?;
        let all = self.inner.plugins.all().into_iter();
        let mut all = Vec::from_iter(all.map(|installed| installed.record().plugin));
        all.retain(|plugin| {
            let can = |wanted: &str| {
                plugin
                    .config
                    .interface
                    .capabilities()
                    .any(|has| has == wanted)
            };
            enabled.is_none_or(|wanted| wanted == plugin.enabled) && filters.any("capability", can)
        });
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    pub fn plugin(&self, name: &str) -> Result<Plugin> {
        Ok(self.inner.plugins.find(name)?.record().plugin)
    }

    /// `timeout` is the limit of each call in seconds, or 0 for the default.
    pub async fn plugin_enable(&self, name: &str, timeout: u32) -> Result<()> {
        let host = &self.inner.plugins;
        let installed = host.find(name)?;
        let mut supervisor = installed.lock().await?;
        let mut record = installed.record();
        let name = record.plugin.name.clone();
        if record.plugin.enabled {
            return Err(Error::conflict(format!(
                "plugin already enabled: plugin {name} is enabled"
            )));
        }
        let failed = |error: Error| error.context(format!("cannot enable plugin {name}"));
        check_interface(&record.plugin).map_err(failed)?;
        record.plugin.enabled = true;
        record.timeout = timeout;
        *supervisor = Some(host.enable(&installed, record).await.map_err(failed)?);
        self.plugin_event("enable", &installed.record().plugin);
        Ok(())
    }

    pub async fn plugin_disable(&self, name: &str, force: bool) -> Result<()> {
        let installed = self.inner.plugins.find(name)?;
        let mut supervisor = installed.lock().await?;
        let plugin = installed.record().plugin;
        if !plugin.enabled {
            let name = plugin.name;
            return Err(Error::conflict(format!(
                "plugin is already disabled: plugin {name} found but disabled"
            )));
        }
        if !force {
            self.check_unused(&plugin).await?;
        }
        self.disable(&installed, &mut supervisor).await
    }

    async fn disable(
        &self,
        installed: &Installed,
        supervisor: &mut Option<Supervisor>,
    ) -> Result<()> {
        let mut record = installed.record();
        record.plugin.enabled = false;
        installed.save(record.clone()).await?;
        let host = &self.inner.plugins;
        host.stop(installed, supervisor.take()).await;
        host.publish(&record, State::Disabled);
        self.plugin_event("disable", &record.plugin);
        Ok(())
    }

    /// Applies all assignments or none.
    pub async fn plugin_set(&self, name: &str, assignments: &[String]) -> Result<()> {
        let installed = self.inner.plugins.find(name)?;
        let _lock = installed.lock().await?;
        let mut record = installed.record();
        if record.plugin.enabled {
            return Err(Error::conflict(
                "cannot set on an active plugin, disable plugin before setting",
            ));
        }
        for assignment in assignments {
            settings::set(&mut record.plugin, assignment)?;
        }
        installed.save(record).await
    }

    pub async fn plugin_remove(&self, name: &str, force: bool) -> Result<()> {
        let installed = self.inner.plugins.find(name)?;
        let mut supervisor = installed.lock().await?;
        let plugin = installed.record().plugin;
        if !force {
            self.check_unused(&plugin).await?;
        }
        if plugin.enabled && !force {
            return Err(Error::conflict(format!(
                "plugin {} is enabled",
                plugin.name
            )));
        }
        if plugin.enabled {
            self.disable(&installed, &mut supervisor).await?;
        }
        let folder = installed.folder.clone();
        blocking(move || folder.remove()).await?;
        self.inner.plugins.forget(&plugin.id);
        self.inner.volumes.forget_plugin(&plugin.name);
        self.plugin_event("remove", &plugin);
        Ok(())
    }

    /// The plugin's volumes that this host has a record of.
    pub(super) async fn volumes_of(&self, plugin: &Plugin) -> Result<Vec<String>> {
        let volumes = self.inner.volumes.clone();
        let mut drivers = blocking(move || volumes.recorded_plugins()).await?;
        drivers.retain(|_, driver| self.inner.volumes.full_name(driver) == plugin.name);
        Ok(drivers.into_keys().collect())
    }

    /// Fails if a volume, a network or a running container needs the plugin.
    async fn check_unused(&self, plugin: &Plugin) -> Result<()> {
        let clients = self.plugin_clients();
        let is_plugin = |name: &str| clients.full_name(name) == plugin.name;
        let kinds = kinds(plugin);
        let volumes = self.volumes_of(plugin).await?;
        let mut users = Vec::from_iter(volumes.iter().map(|name| format!("volume {name}")));
        if kinds.contains(&Kind::Network) || kinds.contains(&Kind::Ipam) {
            let mut networks = self.inner.networks.list(&Filters::default()).await?;
            networks
                .retain(|network| is_plugin(&network.driver) || is_plugin(&network.ipam.driver));
            users.extend(
                networks
                    .iter()
                    .map(|network| format!("network {}", network.name)),
            );
        }
        for container in self.inner.containers.all() {
            let needs_it = container.with(|record| {
                let mut drivers = record.mounts.iter().map(|mount| &mount.point.driver);
                record.state.running
                    && (is_plugin(&record.host_config.log_config.r#type)
                        || drivers.any(|name| is_plugin(name)))
            });
            if needs_it {
                users.push(format!("container {}", container.name()));
            }
        }
        let Some(first) = users.first() else {
            return Ok(());
        };
        let others = match users.len() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Err(Error::conflict(format!(
            "plugin {} is in use by {first}{others}",
            plugin.name
        )))
    }

    pub(super) fn plugin_event(&self, action: &str, plugin: &Plugin) {
        let attributes = [("name".to_owned(), plugin.name.clone())].into();
        let events = &self.inner.events;
        events.publish("plugin", action, &plugin.id, attributes, "local");
    }
}

/// Refuses a plugin that this engine could not call.
fn check_interface(plugin: &Plugin) -> Result<()> {
    let interface = &plugin.config.interface;
    if kinds(plugin).is_empty()
        && let Some(kind) = interface
            .capabilities()
            .find(|kind| UNSUPPORTED.contains(kind))
    {
        return Err(Error::not_implemented(format!(
            "plugins of the type docker.{kind} are not supported by this engine"
        )));
    }
    let socket = &interface.socket;
    if socket.is_empty()
        || Path::new(socket)
            .components()
            .any(|part| part == Component::ParentDir)
    {
        return Err(Error::invalid(format!(
            "invalid socket {socket:?} in its configuration"
        )));
    }
    Ok(())
}
