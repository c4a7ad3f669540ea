//! Volumes of plugins. The plugin has the data; the engine keeps only labels, options and the plugin's name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine_types::volume::Volume;
use engine_types::{Error, ErrorKind, Result, Time};
use futures_util::future::join_all;
use plugin_client::requester::unless_gone;
use plugin_client::{PluginVolume, VolumeDriver};
use tokio::time::timeout;

use super::device::DeviceOptions;
use super::store::{Labels, Listing, NameLock, Volumes};

impl Volumes {
    async fn plugin(&self, name: &str) -> Result<VolumeDriver> {
        let found = self.plugins.volume_driver(name).await;
        found.map_err(|error| error.context(format!("error looking up volume plugin {name}")))
    }

    /// Creates a volume in its plugin, unless it is there already. Returns whether it is new.
    pub(super) async fn create_in_plugin(
        self: &Arc<Self>,
        lock: &NameLock,
        driver: &str,
        options: &DeviceOptions,
    ) -> Result<bool> {
        let plugin = unless_gone(self.plugin(driver)).await??;
        if plugin.get(lock.name()).await?.is_some() {
            return Ok(false);
        }
        let held = lock.clone();
        let mut options = options.clone();
        let options = self.on_disk(move |volumes| {
            // A plugin that has forgotten a volume gets the options that it was created with.
            if options.is_empty() {
                options = volumes.device(held.name())?.unwrap_or_default();
            }
            volumes
                .used
                .allow_creation(held.name(), !options.is_empty())?;
            Ok(options)
        });
        plugin.create(lock.name(), &options.await?).await?;
        Ok(true)
    }

    pub(super) async fn remove_from_plugin(&self, name: &str, driver: &str) -> Result<()> {
        let plugin = self.plugin(driver).await?;
        self.send_owed_unmounts(&plugin, name).await?;
        plugin.remove(name).await
    }

    /// Asks all volume plugins at once, and waits for each as long as `patience`. The questions run to their short time limits even
    /// if nobody waits, because only that shows which plugins hang, and later requests hardly wait for those.
    async fn ask_all<T: Send + 'static, F: Future<Output = Result<T>> + Send>(
        &self,
        patience: Duration,
        ask: impl Fn(VolumeDriver) -> F + Clone + Send + 'static,
    ) -> Result<Vec<(String, Result<T>)>> {
        let mut questions = Vec::new();
        for plugin in self.plugins.volume_candidates()? {
            let plugins = self.plugins.clone();
            let name = plugin.clone();
            let ask = ask.clone();
            let task = boxed::spawn(async move {
                match plugins.candidates_driver(&name).await? {
                    Some(driver) => ask(driver).await.map(Some),
                    None => Ok(None),
                }
            });
            questions.push(async move {
                let answer = match timeout(patience, task).await {
                    Ok(ended) => ended.map_err(Error::system).flatten(),
                    Err(_) => Err(Error::system("it has not answered in time")),
                };
                Some((plugin, answer.transpose()?))
            });
        }
        let answers = unless_gone(join_all(questions)).await?;
        Ok(answers.into_iter().flatten().collect())
    }

    /// Finds the plugin that knows a volume of this name. For one that does not answer, its last list counts. If that lacks
    /// the name, the search fails, because another host may have created the volume since.
    pub(super) async fn find_plugin(self: &Arc<Self>, name: &str) -> Result<Option<String>> {
        let wanted = name.to_owned();
        let knows = move |driver: VolumeDriver| {
            let name = wanted.clone();
            async move { driver.knows(&name).await }
        };
        let mut answers = self.ask_all(Duration::MAX, knows).await?;
        let mut lacking = Vec::new();
        let mut doubt = None;
        // A host's plugin that has yet to start after a boot is known only by the volumes that were used here.
        for (volume, plugin) in self.on_disk(Self::recorded_plugins).await? {
            let plugin = self.full_name(&plugin);
            let is_managed = plugin.contains(':');
            if !is_managed && answers.iter().all(|(asked, _)| *asked != plugin) {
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
        let mut listing = self.listed.lock().plugins_with(name).into_iter();
        if let Some(plugin) = listing.find(|plugin| !lacking.contains(plugin)) {
            return Ok(Some(plugin));
        }
        doubt.map_or(Ok(None), Err)
    }

    /// Takes a volume off the plugins' last lists.
    pub(crate) fn forget_listed(&self, name: &str) {
        self.listed.lock().forget_volume(name);
    }

    /// Forgets the last list of a plugin that was removed.
    pub fn forget_plugin(&self, plugin: &str) {
        self.listed.lock().forget_plugin(plugin);
    }

    pub(super) async fn get_from_plugin(
        self: &Arc<Self>,
        name: &str,
        driver: &str,
    ) -> Result<Option<Volume>> {
        let plugin = match unless_gone(self.plugin(driver)).await? {
            // A plugin of the host that does not run has no socket, and still has its volumes.
            Err(error) if error.kind == ErrorKind::NotFound => {
                return Err(Error::unavailable(format!(
                    "get {name}: {error} (if it is uninstalled, forget its volume with: docker volume rm --force {name})"
                )));
            }
            plugin => plugin?,
        };
        let Some(volume) = plugin.get(name).await? else {
            return Ok(None);
        };
        let scope = plugin.scope().await?;
        let name = volume.name.clone();
        let recorded = self.on_disk(move |volumes| volumes.labels_and_options(&name));
        Ok(Some(describe(driver, volume, scope, recorded.await?)))
    }

    /// The volumes of all plugins, and a warning for each plugin that does not answer.
    pub(super) async fn all_of_plugins(self: &Arc<Self>, patience: Duration) -> Result<Listing> {
        let mut all = Listing::default();
        let asked = self.listed.lock().now();
        let list =
            |driver: VolumeDriver| async move { Ok((driver.list().await?, driver.scope().await?)) };
        let lists = self.ask_all(patience, list).await.unwrap_or_else(|error| {
            all.warnings
                .push(format!("cannot list the volumes of plugins: {error}"));
            Vec::new()
        });
        self.on_disk(move |volumes| {
            let mut unasked = BTreeSet::from_iter(
                volumes
                    .recorded_plugins()?
                    .into_values()
                    .map(|plugin| volumes.full_name(&plugin)),
            );
            let folders = BTreeSet::from_iter(volumes.folders()?);
            for (plugin, listed) in lists {
                unasked.remove(&plugin);
                let (listed, scope) = match listed {
                    Ok(listed) => listed,
                    Err(error) => {
                        tracing::warn!(plugin, %error, "failed to list the volumes of a plugin");
                        all.warnings.push(not_listed(&plugin, &error.message));
                        continue;
                    }
                };
                let names = listed.iter().map(|volume| volume.name.clone()).collect();
                volumes.listed.lock().store(asked, &plugin, names);
                for volume in listed {
                    let mut recorded = Ok((None, None));
                    if folders.contains(&volume.name) {
                        recorded = volumes.labels_and_options(&volume.name);
                    }
                    all.add(recorded.map(|recorded| describe(&plugin, volume, scope, recorded)));
                }
            }
            for plugin in unasked {
                let why = "it is not running (if it is uninstalled, forget its volumes with: docker volume rm --force)";
                all.warnings.push(not_listed(&plugin, why));
            }
            Ok(all)
        })
        .await
    }
}

fn not_listed(plugin: &str, why: &str) -> String {
    format!("cannot list the volumes of plugin {plugin}: {why}")
}

fn describe(
    driver: &str,
    volume: PluginVolume,
    scope: &str,
    (labels, options): (Option<Labels>, Option<Labels>),
) -> Volume {
    Volume {
        created_at: Time(volume.created_at),
        driver: driver.to_owned(),
        labels,
        mountpoint: volume.mountpoint,
        name: volume.name,
        options: Some(options.unwrap_or_default()),
        scope: scope.to_owned(),
        status: volume.status,
    }
}
