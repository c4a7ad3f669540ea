//! Writes sysctls.

use std::collections::BTreeMap;
use std::io;

use super::batch::Batch;
use crate::desired::Change;
use crate::error::Error;
use crate::netns::within;
use crate::row::key::Item;
use crate::row::{Ns, Row};
use crate::sysctl;

impl Batch<'_> {
    pub(super) fn change_localnets(&mut self, changes: &[Change]) -> Result<(), Error> {
        for change in changes {
            if let Item::RouteLocalnet(link) = &change.key.item {
                let on = change.new.is_some();
                match self.kernel.route_localnet(&change.key.ns, link, on) {
                    Ok(true) => self.outcome.done.push(change.clone()),
                    Ok(false) => {}
                    Err(error) => self.note(error)?,
                }
            }
        }
        Ok(())
    }

    pub(super) fn write_sysctls(&mut self, changes: &[&Change]) -> Result<(), Error> {
        let mut by_ns: BTreeMap<&Ns, Vec<(&str, &str, &Row)>> = BTreeMap::new();
        for change in changes {
            if let Some(row @ Row::Sysctl { ns, key, value }) = &change.new {
                by_ns.entry(ns).or_default().push((key, value, row));
            }
        }
        for (ns, settings) in by_ns {
            let namespace = match self.kernel.namespaces.get(ns) {
                Ok(namespace) => namespace,
                Err(error) => {
                    self.note(error)?;
                    continue;
                }
            };
            let results = within(namespace.fd(), || {
                settings
                    .iter()
                    .map(|(key, value, _)| sysctl::write(key, value))
                    .collect::<Vec<_>>()
            });
            let results = match results {
                Ok(results) => results,
                Err(e) => {
                    self.note(Error::new(format!("cannot enter netns {ns}"), e))?;
                    continue;
                }
            };
            for (result, (key, _, row)) in results.into_iter().zip(&settings) {
                let Err(e) = result else { continue };
                let why = match e.kind() {
                    io::ErrorKind::NotFound => "the kernel has no such setting".to_owned(),
                    io::ErrorKind::InvalidInput if sysctl::path(key).is_none() => {
                        "only settings under net can be set".to_owned()
                    }
                    _ => e.to_string(),
                };
                self.note(Error::new(format!("cannot set {row}"), why))?;
            }
        }
        Ok(())
    }
}
