use std::collections::BTreeMap;
use std::sync::Arc;

use engine_types::{Error, Result};

use crate::driver::Driver;
use crate::model::Scope;
use crate::plugin_interface::Plugins;

/// Network drivers by name: the built-in ones, and those of plugins that networks use.
pub(crate) struct Drivers {
    built_in: BTreeMap<String, Arc<dyn Driver>>,
    remote: BTreeMap<String, Arc<dyn Driver>>,
    pub plugins: Option<Arc<dyn Plugins>>,
}

impl Drivers {
    pub fn new(drivers: Vec<Arc<dyn Driver>>, plugins: Option<Arc<dyn Plugins>>) -> Self {
        let named = drivers.into_iter().map(|d| (d.name().to_owned(), d));
        Self {
            built_in: named.collect(),
            remote: BTreeMap::new(),
            plugins,
        }
    }

    pub fn get(&self, name: &str) -> Result<&dyn Driver> {
        match self.built_in.get(name).or_else(|| self.remote.get(name)) {
            Some(driver) => Ok(driver.as_ref()),
            None => Err(driver_not_found(name)),
        }
    }

    pub fn is_built_in(&self, name: &str) -> bool {
        self.built_in.contains_key(name)
    }

    /// Adds the driver of a plugin, unless a built-in one has that name.
    pub fn add_plugin_driver(&mut self, name: &str, scope: Scope) {
        if let Some(plugins) = self.plugins.as_ref().filter(|_| !self.is_built_in(name)) {
            let driver = plugins.driver(name, scope);
            self.remote.insert(name.to_owned(), driver);
        }
    }

    pub fn plugin_driver_names(&self) -> Vec<String> {
        self.remote.keys().cloned().collect()
    }

    pub fn built_in_names(&self) -> impl Iterator<Item = &String> {
        self.built_in.keys()
    }
}

pub(crate) fn driver_not_found(name: &str) -> Error {
    Error::not_found(format!("plugin {name:?} not found"))
}
