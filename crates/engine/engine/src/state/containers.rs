//! Finds containers by id, name or link.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine_types::id::is_hex;
use engine_types::{Error, Result};
use parking_lot::Mutex;

use super::container::Container;
use crate::model::legacy_link;
use crate::model::record::Record;

/// All containers of this host, by id and by name.
#[derive(Default)]
pub(crate) struct Containers {
    index: Mutex<Index>,
}

#[derive(Default)]
struct Index {
    containers: BTreeMap<String, Arc<Container>>,
    /// Name to id. A name is reserved as soon as the creation of its container begins.
    names: BTreeMap<String, String>,
}

impl Containers {
    pub fn all(&self) -> Vec<Arc<Container>> {
        self.index.lock().containers.values().cloned().collect()
    }

    /// Finds a container by id, name, link (`parent/alias`) or unique prefix of its id, in this order.
    pub fn find(&self, name: &str) -> Result<Arc<Container>> {
        let index = self.index.lock();
        if let Some(container) = index.containers.get(name) {
            return Ok(container.clone());
        }
        let bare = name.trim_prefix('/');
        if let Some(container) = index
            .names
            .get(bare)
            .and_then(|id| index.containers.get(id))
        {
            return Ok(container.clone());
        }
        if let Some((parent, alias)) = bare.split_once('/') {
            drop(index);
            let missing = || Error::not_found(format!("No such container: {name}"));
            return self.find_linked(parent, alias).ok_or_else(missing);
        }
        if is_hex(name) {
            let mut found = index
                .containers
                .range(name.to_owned()..)
                .take_while(|(id, _)| id.starts_with(name));
            if let Some((_, container)) = found.next() {
                return match found.next() {
                    None => Ok(container.clone()),
                    Some(_) => Err(Error::invalid(format!(
                        "Multiple IDs found with provided prefix: {name}"
                    ))),
                };
            }
        }
        Err(Error::not_found(format!("No such container: {name}")))
    }

    /// Reserves a name for the container `id`.
    pub fn reserve(&self, name: &str, id: &str) -> Result<()> {
        let mut index = self.index.lock();
        match index.names.get(name) {
            Some(owner) if owner != id => Err(Error::conflict(format!(
                "Conflict. The container name {:?} is already in use by container {owner:?}. You have to remove (or \
                 rename) that container to be able to reuse that name.",
                format!("/{name}")
            ))),
            _ => {
                index.names.insert(name.to_owned(), id.to_owned());
                Ok(())
            }
        }
    }

    /// Frees a name, if the container `id` has it.
    pub fn release(&self, name: &str, id: &str) {
        let mut index = self.index.lock();
        if index.names.get(name).is_some_and(|owner| owner == id) {
            index.names.remove(name);
        }
    }

    pub fn insert(&self, container: Arc<Container>) {
        let mut index = self.index.lock();
        index.names.insert(container.name(), container.id.clone());
        index.containers.insert(container.id.clone(), container);
    }

    pub fn forget(&self, container: &Container) {
        self.release(&container.name(), &container.id);
        self.index.lock().containers.remove(&container.id);
    }

    pub fn knows(&self, id: &str) -> bool {
        self.index.lock().containers.contains_key(id)
    }

    /// The containers that `record` links to on the default bridge, each with its alias. Removed ones are left out.
    pub fn linked(&self, record: &Record) -> Vec<(Arc<Container>, String)> {
        let links = legacy_link::legacy(record)
            .iter()
            .filter_map(|link| legacy_link::parse(link).ok());
        links
            .filter_map(|(child, alias)| Some((self.find(child).ok()?, alias.to_owned())))
            .collect()
    }

    /// The container that `parent` has a link to under `alias`.
    pub fn find_linked(&self, parent: &str, alias: &str) -> Option<Arc<Container>> {
        let record = self.find(parent).ok()?.record();
        let mut linked = self.linked(&record).into_iter();
        linked.find_map(|(child, name)| (name == alias).then_some(child))
    }
}
