//! Creates, finds, lists and removes volumes, whichever driver has them.
//!
//! Only the work on this host's disk takes a thread. No thread waits for a plugin, or for a name whose holder waits for one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine_types::volume::{CreateRequest, Volume};
use engine_types::{Error, Result};

use super::device::DeviceOptions;
use super::names::{check, check_local};
use super::store::{ANONYMOUS, LOCAL, Labels, Listing, NameLock, Volumes};
use crate::error::Doing;

impl Volumes {
    /// Creates a volume unless it exists. Without a name it gets a random one. An empty `driver` is the one that has a volume of
    /// this name, otherwise `local`. Returns the name and the driver.
    /// The volume is reserved for the container `user`, after an error too.
    pub async fn create(
        self: &Arc<Self>,
        request: CreateRequest,
        user: Option<&str>,
    ) -> Result<(String, String)> {
        let wanted = self.full_name(&request.driver);
        let options = request.driver_opts.unwrap_or_default();
        let mut labels = request.labels.unwrap_or_default();
        let mut name = request.name;
        if name.is_empty() {
            labels.insert(ANONYMOUS.to_owned(), String::new());
            name = engine_types::id::random()?;
        }
        check(&name)?;
        let failed = |error: Error| error.context(format!("create {name}"));
        let lock = self.await_name(&name).await.map_err(failed)?;
        if let Some(user) = user {
            let mut users = self.users.lock();
            let users = users.entry(name.clone()).or_default();
            users.entry(user.to_owned()).or_default();
        }
        let known = self.recorded_driver(&name).await?;
        let is_recorded = known.is_some();
        if !is_recorded
            && wanted.is_empty()
            && !labels.contains_key(ANONYMOUS)
            && let Some(plugin) = self.find_plugin(&name).await?
        {
            // Without a record, a local volume would take its name while the plugin is away.
            let driver = plugin.clone();
            self.on_disk(move |volumes| {
                volumes.write_folder(&lock, &driver, &Labels::new(), &DeviceOptions::new())
            })
            .await?;
            return Ok((name, plugin));
        }
        let driver = match known.map(|known| self.full_name(&known)) {
            Some(known) if wanted.is_empty() || known == wanted => known,
            Some(known) => {
                return Err(Error::conflict(format!(
                    "create {name}: driver '{known}' already has volume '{name}': volume name must be unique"
                )));
            }
            None if wanted.is_empty() => LOCAL.to_owned(),
            None => wanted,
        };
        let mut has_new_options = false;
        if driver == LOCAL {
            check_local(&name)?;
        } else {
            let created = self.create_in_plugin(&lock, &driver, &options).await;
            has_new_options = created.map_err(failed)? && !options.is_empty();
        }
        if !is_recorded || has_new_options {
            let driver = driver.clone();
            self.on_disk(move |volumes| volumes.add(&lock, &driver, &labels, &options))
                .await?;
        }
        Ok((name, driver))
    }

    pub async fn get(self: &Arc<Self>, name: &str) -> Result<Volume> {
        let missing = || Error::not_found(format!("get {name}: no such volume"));
        self.find(name).await?.ok_or_else(missing)
    }

    /// Returns `None` only if it is certain that no driver has the volume.
    pub async fn find(self: &Arc<Self>, name: &str) -> Result<Option<Volume>> {
        if check(name).is_err() {
            return Ok(None);
        }
        let Some(driver) = self.find_driver(name).await? else {
            return Ok(None);
        };
        if driver != LOCAL {
            return self.get_from_plugin(name, &driver).await;
        }
        let name = name.to_owned();
        self.on_disk(move |volumes| volumes.get_local(&name).map(Some))
            .await
    }

    /// Returns the driver that has a volume, be it known to this host or only to a plugin.
    async fn find_driver(self: &Arc<Self>, name: &str) -> Result<Option<String>> {
        match self.recorded_driver(name).await? {
            Some(driver) => Ok(Some(driver)),
            None => self.find_plugin(name).await,
        }
    }

    async fn recorded_driver(self: &Arc<Self>, name: &str) -> Result<Option<String>> {
        let name = name.to_owned();
        self.on_disk(move |volumes| volumes.driver(&name)).await
    }

    /// Lists the volumes of all drivers by name. A local volume hides a plugin's of the same name.
    pub async fn all(self: &Arc<Self>, patience: Duration) -> Result<Listing> {
        let mut others = self.all_of_plugins(patience).await?;
        self.on_disk(move |volumes| {
            let mut all = volumes.all_local()?;
            let local = BTreeSet::from_iter(all.volumes.iter().map(|volume| &volume.name));
            others.volumes.retain(|other| !local.contains(&other.name));
            all.volumes.extend(others.volumes);
            all.warnings.extend(others.warnings);
            all.volumes.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(all)
        })
        .await
    }

    /// Removes a volume. With `force`, it is forgotten even if its plugin does not remove it.
    pub async fn delete(self: &Arc<Self>, lock: NameLock, force: bool) -> Result<()> {
        let name = lock.name();
        let what = format!("remove {name}");
        disk::check_root(self.data_root()).doing(&what)?;
        let driver = self.find_driver(name).await?;
        let driver = driver.unwrap_or_else(|| LOCAL.to_owned());
        if driver != LOCAL {
            match self.remove_from_plugin(name, &driver).await {
                Err(error) if !force => return Err(error.context(what)),
                Err(error) => tracing::warn!(name, %error, "a plugin failed to remove a volume"),
                Ok(()) => {}
            }
        }
        self.on_disk(move |volumes| volumes.erase(&lock, &driver, force))
            .await
    }
}
