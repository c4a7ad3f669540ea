//! Volumes of plugins. The plugin has the data; the engine keeps only labels, options and the plugin's name.
//!
//! These functions wait for plugins, so they are for threads that may block.

use std::collections::BTreeMap;

use engine_types::volume::Volume;
use engine_types::{Error, ErrorKind, Result, Time};
use futures_util::future::join_all;
use plugin_client::{PluginVolume, VolumeDriver};

use super::store::{LOCAL, Volumes};
use crate::error::wait;

impl Volumes {
    pub(super) fn plugin(&self, name: &str) -> Result<VolumeDriver> {
        wait(self.plugins.volume_driver(name))
            .map_err(|error| error.context(format!("error looking up volume plugin {name}")))
    }

    /// Creates a volume in its plugin, unless it is there already. Returns whether it is new.
    pub(super) fn create_in_plugin(
        &self,
        name: &str,
        driver: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<bool> {
        let plugin = self.plugin(driver)?;
        match wait(plugin.get(name)) {
            Err(error) if error.kind == ErrorKind::NotFound => {
                self.used.allow_creation(name, !options.is_empty())?;
                wait(plugin.create(name, options)).map(|()| true)
            }
            found => found.map(|_| false),
        }
    }

    pub(super) fn remove_from_plugin(&self, name: &str, driver: &str) -> Result<()> {
        let plugin = self.plugin(driver)?;
        wait(self.send_owed_unmounts(&plugin, name))?;
        wait(plugin.remove(name))
    }

    /// Finds the plugin that knows a volume of this name. For one that does not answer, its last list counts. If that lacks
    /// the name, the search fails, because another host may have created the volume since.
    pub(super) fn find_plugin(&self, name: &str) -> Result<Option<String>> {
        let all = wait(self.plugins.volume_drivers()).into_iter();
        let asked = all.map(async |(plugin, driver)| {
            let answer = async { driver?.knows(name).await };
            (plugin, answer.await)
        });
        let mut lacking = Vec::new();
        let mut doubt = None;
        let mut answers = wait(join_all(asked));
        // A host's plugin that has yet to start after a boot is known only by the volumes that were used here.
        for (volume, plugin) in self.drivers()? {
            let plugin = self.full_name(&plugin);
            let is_managed = plugin.contains(':');
            if plugin != LOCAL && !is_managed && answers.iter().all(|(asked, _)| *asked != plugin) {
                let text = format!(
                    "it is not running (if it is uninstalled, forget its volume with: docker volume rm --force {volume})"
                );
                answers.push((plugin, Err(Error::unavailable(text))));
            }
        }
        for (plugin, answer) in answers {
            match answer {
                Ok(true) => return Ok(Some(plugin)),
                Ok(false) => lacking.push(plugin),
                Err(error) => {
                    doubt = Some(Error::unavailable(format!(
                        "plugin {plugin:?} may have the volume {name}, but cannot be asked: {error}. \
                         For a volume on this host, run: docker volume create --driver local {name}"
                    )));
                }
            }
        }
        for (plugin, names) in self.listed.lock().iter() {
            if !lacking.contains(plugin) && names.contains(name) {
                return Ok(Some(plugin.clone()));
            }
        }
        doubt.map_or(Ok(None), Err)
    }

    /// Returns the driver that has a volume, be it known to this host or only to a plugin.
    pub(super) fn find_driver(&self, name: &str) -> Result<Option<String>> {
        match self.driver(name)? {
            Some(driver) => Ok(Some(driver)),
            None => self.find_plugin(name),
        }
    }

    /// Takes a volume off the plugins' last lists.
    pub(crate) fn forget_listed(&self, name: &str) {
        for names in self.listed.lock().values_mut() {
            names.remove(name);
        }
    }

    /// Forgets the last list of a plugin that was removed.
    pub fn forget_plugin(&self, plugin: &str) {
        self.listed.lock().remove(plugin);
    }

    pub(super) fn get_from_plugin(&self, name: &str, driver: &str) -> Result<Volume> {
        let plugin = self.plugin(driver)?;
        let volume = wait(plugin.get(name))?;

        let scope = wait(plugin.scope());
        self.describe(driver, volume, scope)
    }

    /// The volumes of all plugins, and a warning for each plugin that does not answer.
    pub(super) fn all_of_plugins(&self) -> (Vec<Volume>, Vec<String>) {
        let drivers = wait(self.plugins.volume_drivers()).into_iter();
        let lists = drivers.map(async |(name, driver)| {
            let listed = async {
                let driver = driver?;
                Ok::<_, Error>((driver.list().await?, driver.scope().await))
            };
            (name, listed.await)
        });
        let mut all = Vec::new();
        let mut warnings = Vec::new();
        for (name, listed) in wait(join_all(lists)) {
            match listed {
                Ok((volumes, scope)) => {
                    let names = volumes.iter().map(|volume| volume.name.clone());
                    self.listed.lock().insert(name.clone(), names.collect());
                    let volumes = volumes.into_iter();
                    all.extend(volumes.filter_map(|v| self.describe(&name, v, scope.clone()).ok()));
                }
                Err(error) => {
                    tracing::warn!(plugin = name, %error, "failed to list the volumes of a plugin");
                    warnings.push(format!("cannot list the volumes of plugin {name}: {error}"));
                }
            }
        }
        (all, warnings)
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
