//! The names in each plugin's last list of volumes. They stand in for a plugin that does not answer.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct LastLists {
    by_plugin: BTreeMap<String, BTreeSet<String>>,
    removals: u64,
}

/// The moment before a plugin is asked for its list.
#[derive(Clone, Copy)]
pub(super) struct Asked(u64);

impl LastLists {
    pub fn now(&self) -> Asked {
        Asked(self.removals)
    }

    /// Refuses a list that may have a volume or a plugin that has been removed since.
    pub fn store(&mut self, asked: Asked, plugin: &str, names: BTreeSet<String>) {
        if asked.0 == self.removals {
            self.by_plugin.insert(plugin.to_owned(), names);
        }
    }

    pub fn plugins_with(&self, name: &str) -> Vec<String> {
        let all = self.by_plugin.iter();
        let found = all.filter(|(_, names)| names.contains(name));
        found.map(|(plugin, _)| plugin.clone()).collect()
    }

    pub fn forget_volume(&mut self, name: &str) {
        self.removals += 1;
        for names in self.by_plugin.values_mut() {
            names.remove(name);
        }
    }

    pub fn forget_plugin(&mut self, plugin: &str) {
        self.removals += 1;
        self.by_plugin.remove(plugin);
    }
}

#[test]
fn a_list_does_not_bring_back_what_was_removed_meanwhile() {
    let mut lists = LastLists::default();
    let rows = || BTreeSet::from(["rows".to_owned()]);
    for remove in [
        |lists: &mut LastLists| lists.forget_volume("rows"),
        |lists: &mut LastLists| lists.forget_plugin("nas"),
    ] {
        let asked = lists.now();
        lists.store(asked, "nas", rows());
        assert_eq!(lists.plugins_with("rows"), ["nas"]);
        remove(&mut lists);
        lists.store(asked, "nas", rows());
        assert!(lists.plugins_with("rows").is_empty());
    }
}
