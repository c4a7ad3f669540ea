//! Legacy links: between containers on the default bridge, which has no names.
//!
//! A linking container has the other's name in its `hosts` file and may reach its exposed ports, even if containers on the
//! bridge may not reach each other. Both follow the other container when it gets another address.

use super::State;
use crate::model::{Endpoint, Sandbox};

/// A running container that another one is linked to.
pub(crate) struct Linked<'a> {
    pub to: &'a Sandbox,
    pub endpoint: &'a Endpoint,
    pub alias: &'a str,
}

impl State {
    pub fn legacy_links<'a>(&'a self, sandbox: &'a Sandbox) -> Vec<Linked<'a>> {
        let mut found = Vec::new();
        for own in self.endpoints_with_legacy_links(sandbox) {
            for (target, alias) in parse_links(own.settings.links.as_deref()) {
                let mut others = self.endpoints_on(&own.network);
                let linked = others.find(|(other, _)| is_called(other, target));
                found.extend(linked.map(|(to, endpoint)| Linked {
                    to,
                    endpoint,
                    alias,
                }));
            }
        }
        found
    }

    /// Sandboxes that ask for legacy links.
    pub fn linking_sandboxes(&self) -> impl Iterator<Item = &Sandbox> {
        self.sandboxes
            .values()
            .filter(|sandbox| self.endpoints_with_legacy_links(sandbox).next().is_some())
    }

    fn endpoints_with_legacy_links<'a>(
        &'a self,
        sandbox: &'a Sandbox,
    ) -> impl Iterator<Item = &'a Endpoint> {
        let endpoints = sandbox.endpoints.iter().filter(|e| {
            e.settings
                .links
                .as_ref()
                .is_some_and(|links| !links.is_empty())
        });
        endpoints.filter(|e| self.network(&e.network).is_ok_and(|n| n.is_predefined()))
    }
}

/// Whether this is the container's name, full id or short id.
fn is_called(sandbox: &Sandbox, name: &str) -> bool {
    let spec = &sandbox.spec;
    spec.name() == name
        || spec.container_id == name
        || (name.len() == 12 && spec.container_id.starts_with(name))
}

/// Splits links of the form `container:alias`. The alias of `container` alone is its name.
pub(crate) fn parse_links(links: Option<&[String]>) -> impl Iterator<Item = (&str, &str)> {
    let links = links.unwrap_or_default().iter();
    links.map(|link| {
        let (target, alias) = link.split_once(':').unwrap_or((link, link));
        (
            target.trim_start_matches('/'),
            alias.trim_start_matches('/'),
        )
    })
}
