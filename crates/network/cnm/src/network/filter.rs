//! Filters of `docker network ls` and `docker network prune`.

use engine_types::network::Inspect;
use engine_types::{Error, Filters, Patterns, Result};
use jiff::Timestamp;

use crate::model::{GATEWAY_BRIDGE, is_predefined};

/// Which networks `docker network ls` lists.
pub(crate) struct ListFilter<'a> {
    filters: &'a Filters,
    dangling: Option<bool>,
    ids: Patterns<'a>,
    names: Patterns<'a>,
}

impl<'a> ListFilter<'a> {
    pub fn new(filters: &'a Filters) -> Result<Self> {
        filters.validate(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
        let types = filters.get("type");
        if types.iter().any(|t| t != "builtin" && t != "custom") {
            let types = types.join(" ");
            return Err(Error::invalid(format!("invalid filter 'type=[{types}]'")));
        }
        Ok(Self {
            filters,
            dangling: filters.boolean("dangling")?,
            ids: filters.patterns("id")?,
            names: filters.patterns("name")?,
        })
    }

    pub fn matches(&self, network: &Inspect, in_use: bool) -> bool {
        let filters = self.filters;
        let labels = network.labels.clone().unwrap_or_default();
        let predefined = is_predefined(&network.name);
        self.dangling
            .is_none_or(|wanted| wanted == (!predefined && !in_use))
            && self.ids.accept(&network.id)
            && self.names.accept(&network.name)
            && filters.any("driver", |v| network.driver == v)
            && filters.any("scope", |v| network.scope == v)
            && filters.any("type", |v| (v == "builtin") == predefined)
            && filters.labels_match("label", &labels)
    }
}

/// Which networks `docker network prune` removes.
pub(crate) struct PruneFilter<'a> {
    filters: &'a Filters,
    until: Option<Timestamp>,
}

impl<'a> PruneFilter<'a> {
    pub fn new(filters: &'a Filters) -> Result<Self> {
        filters.validate(&["until", "label", "label!"])?;
        let until = filters.until(jiff::tz::TimeZone::system)?;
        Ok(Self { filters, until })
    }

    /// Whether the network may be removed if nothing uses it.
    pub fn matches(&self, network: &Inspect) -> bool {
        let labels = network.labels.clone().unwrap_or_default();
        let created = network.created.as_str().parse::<Timestamp>();
        let is_old_enough = |until| created.as_ref().is_ok_and(|created| *created < until);
        !is_predefined(&network.name)
            && !network.ingress
            && !network.config_only
            && network.name != GATEWAY_BRIDGE
            && self.until.is_none_or(is_old_enough)
            && self.filters.selects_labels(&labels)
    }
}
