//! Volumes of plugins. The plugin has the data; the engine keeps only labels, options and the plugin's name.
//!
//! These functions wait for plugins, so they are for threads that may block.

use std::collections::BTreeMap;

use engine_types::volume::Volume;
use engine_types::{Error, Result, Time};
use plugin_client::{PluginVolume, VolumeDriver};

use super::store::Volumes;

impl Volumes {
    pub(super) fn plugin(&self, name: &str) -> Result<VolumeDriver> {
        wait(self.plugins.volume_driver(name))
            .map_err(|error| error.context(format!("error looking up volume plugin {name}")))
    }

    /// Creates a volume in its plugin, unless it is there already.
    pub(super) fn create_in_plugin(
        &self,
        name: &str,
        driver: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<()> {
        let plugin = self.plugin(driver)?;
        match wait(plugin.get(name))? {
            Some(_) => Ok(()),
            None => wait(plugin.create(name, options)),
        }
    }

    pub(super) fn remove_from_plugin(&self, name: &str, driver: &str) -> Result<()> {
        wait(self.plugin(driver)?.remove(name))
    }

    /// Finds the plugin that knows a volume of this name.
    pub(super) fn find_plugin(&self, name: &str) -> Option<String> {
        let all = wait(self.plugins.volume_drivers()).into_iter();
        let mut known = all.filter(|(_, driver)| {
            let volume = driver.as_ref().map(|driver| wait(driver.get(name)));
            matches!(volume, Ok(Ok(Some(_))))
        });
        known.next().map(|(driver, _)| driver)
    }

    pub(super) fn get_from_plugin(&self, name: &str, driver: &str) -> Result<Volume> {
        let plugin = self.plugin(driver)?;
        let volume = wait(plugin.get(name))?;
        let volume =
            volume.ok_or_else(|| Error::not_found(format!("get {name}: no such volume")))?;
        let scope = wait(plugin.scope());
        self.describe(driver, volume, scope)
    }

    /// The volumes of all plugins. Those of a plugin that does not answer are left out, which is logged.
    pub(super) fn all_of_plugins(&self) -> Vec<Volume> {
        let mut all = Vec::new();
        for (name, driver) in wait(self.plugins.volume_drivers()) {
            let listed = driver.and_then(|driver| {
                let volumes = wait(driver.list())?;
                Ok((volumes, wait(driver.scope())))
            });
            match listed {
                Ok((volumes, scope)) => {
                    let volumes = volumes.into_iter();
                    all.extend(volumes.filter_map(|v| self.describe(&name, v, scope.clone()).ok()));
                }
                Err(error) => {
                    tracing::warn!(plugin = name, %error, "failed to list the volumes of a plugin");
                }
            }
        }
        all
    }

    fn describe(&self, driver: &str, volume: PluginVolume, scope: String) -> Result<Volume> {
        let (labels, options) = self.labels_and_options(&volume.name)?;
        Ok(Volume {
            created_at: Time(volume.created_at),
            driver: driver.to_owned(),
            labels,
            mountpoint: volume.mountpoint,
            name: volume.name,
            options: Some(options.unwrap_or_default()),
            scope,
            status: volume.status,
        })
    }
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Handle::current().block_on(future)
}
