//! The resolvers that run, and their zones.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;

use arc_swap::ArcSwap;
use cnm::resolvers::{Ports, Resolver as Settings, Served};
use dns::{Caches, NetworkView, Resolver, SharedZone, View, Zone};
use netstate::OwnedTable;

use crate::gates::Gates;
use crate::sockets::{Dialer, Inherited, redirect};
use crate::update::Parts;

#[derive(Default)]
pub struct Running {
    /// By network.
    zones: BTreeMap<String, SharedZone>,
    /// By container.
    sandboxes: BTreeMap<String, Sandbox>,
    caches: Caches,
    gates: Gates,
    inherited: Inherited,
}

struct Sandbox {
    /// It ends before the resolver does.
    _redirect: Option<OwnedTable>,
    resolver: Resolver,
    dialer: Arc<Dialer>,
    ports: Ports,
    settings: Arc<Settings>,
    view: Arc<ArcSwap<View>>,
}

impl Running {
    pub(crate) fn succeeding(descriptors: Option<Vec<OwnedFd>>) -> Self {
        let inherited = descriptors.map(Inherited::of).transpose().inspect_err(|error| {
            tracing::warn!(%error, "cannot take over the sockets of the previous DNS process: some queries will be lost");
        });
        Self {
            inherited: inherited.ok().flatten().unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(crate) fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        self.sandboxes
            .values()
            .flat_map(|sandbox| sandbox.resolver.sockets())
            .collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sandboxes.is_empty()
    }

    /// Adds, changes and removes zones and resolvers.
    pub fn set(&mut self, names: Parts) -> Served {
        self.gates.set(&names);
        let is_complete = names.removed.is_none();
        match names.removed {
            Some(ids) => ids.iter().for_each(|id| {
                self.zones.remove(id);
                self.sandboxes.remove(id);
            }),
            None => {
                self.zones.retain(|id, _| names.zones.contains_key(id));
                self.sandboxes
                    .retain(|id, _| names.resolvers.contains_key(id));
            }
        }
        for (id, change) in names.zones {
            let zone = self.zones.entry(id).or_default();
            if is_complete {
                // Queries are answered from the former names until all new ones are there.
                let new = Zone::new(&change.network, change.added);
                let _former = std::mem::replace(&mut *zone.write(), new);
                continue;
            }
            let mut zone = zone.write();
            zone.network = change.network;
            change
                .removed
                .iter()
                .for_each(|listing| zone.remove(listing));
            change
                .added
                .into_iter()
                .for_each(|listing| zone.add(listing));
        }
        let mut started = BTreeMap::new();
        for (container, settings) in names.resolvers {
            let is_new = settings.ports.is_none();
            match self.set_sandbox(&container, settings) {
                result if is_new => {
                    drop(started.insert(container, result.map_err(|e| e.to_string())))
                }
                Err(error) => {
                    tracing::error!(container, %error, "names cannot be resolved in a container")
                }
                Ok(_) => {}
            }
        }
        self.inherited = Inherited::default();
        let stats = dns::stats();
        let asked = names.asked.iter();
        let resolved = asked.map(|(container, address)| self.gates.describe(container, *address));
        Served {
            resolved: resolved.collect(),
            started,
            stats,
            failures: dns::take_failures(),
        }
    }

    /// Stops all resolvers, once they have answered the queries that they have read.
    pub(crate) fn finish(&mut self) -> Served {
        for sandbox in std::mem::take(self).sandboxes.into_values() {
            tokio::spawn(sandbox.resolver.finish());
        }
        self.set(Parts::default())
    }

    fn set_sandbox(&mut self, container: &str, settings: Arc<Settings>) -> io::Result<Ports> {
        let former = self.sandboxes.remove(container);
        let former = former.filter(|former| former.settings.netns == settings.netns);
        let view = Arc::new(self.view(container, &settings, former.as_ref()));
        let sandbox = match former {
            Some(former) => {
                former.view.store(view);
                *former.dialer.settings.lock() = settings.clone();
                Sandbox { settings, ..former }
            }
            None => {
                let (udp, tcp) = self
                    .inherited
                    .open(&settings.netns, settings.ports.unwrap_or_default())?;
                let ports = Ports {
                    udp: udp.local_addr()?.port(),
                    tcp: tcp.local_addr()?.port(),
                };
                let view = Arc::new(ArcSwap::new(view));
                let dialer = Arc::new(Dialer {
                    netns: settings.netns.clone(),
                    is_before_docker: settings.is_before_docker,
                    settings: settings.clone().into(),
                });
                let resolver = Resolver::serve(udp, tcp, view.clone(), dialer.clone())?;
                Sandbox {
                    dialer,
                    _redirect: settings
                        .is_before_docker
                        .then(|| redirect(&settings.netns, ports))
                        .transpose()?,
                    resolver,
                    ports,
                    settings,
                    view,
                }
            }
        };
        let ports = sandbox.ports;
        self.sandboxes.insert(container.to_owned(), sandbox);
        Ok(ports)
    }

    fn view(&self, container: &str, settings: &Settings, former: Option<&Sandbox>) -> View {
        let networks = settings.networks.iter().filter_map(|(id, links)| {
            Some(NetworkView {
                zone: self.zones.get(id)?.clone(),
                links: links.clone(),
                dockers_names: settings.dockers_names.get(id).cloned().unwrap_or_default(),
            })
        });
        // Servers that are asked from within the sandbox have a cache of their own. It is kept as long as the sandbox is on the
        // same networks, because on others different servers may have the same addresses.
        let is_same = |former: &&Sandbox| {
            former.settings.upstreams == settings.upstreams
                && former.settings.networks == settings.networks
        };
        let cache = match settings.upstreams.iter().all(|server| server.from_host) {
            true => Some(self.caches.get(&settings.upstreams)),
            false => former
                .filter(is_same)
                .map(|former| former.view.load().cache.clone()),
        };
        View {
            sandbox: container.into(),
            networks: networks.collect(),
            project: settings.project.clone(),
            project_names: settings.project_names.clone(),
            upstreams: settings.upstreams.clone(),
            timeout: settings.timeout,
            cache: cache.unwrap_or_default(),
            ndots_set: settings.ndots_set,
            is_before_docker: settings.is_before_docker,
            gate: self.gates.get(container),
        }
    }
}
