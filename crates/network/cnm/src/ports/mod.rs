//! Allocates host ports for published ports, and reserves them.
//!
//! ```text
//!   Publish ──requests──► host addresses and ports ──table──► free among containers ──sockets──► free on the host ──► Mapping
//! ```
//!
//! The kernel translates packets; a socket here only keeps other programs off a port. For a long range, no sockets are kept: they
//! would cost more than everything else. A program that binds one of these ports later gets no packets, because they are translated
//! first.

mod parse;
mod requests;
mod sockets;
mod table;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::{KernelNetwork, Ns};
use parking_lot::{Mutex, MutexGuard};

use crate::driver::Firewall;
use crate::model::{Mapping, Publish};
use requests::PortRequest;
use sockets::{ephemeral_range, error_text, reserved_ports};
use table::PortTable;

pub(crate) use parse::ingress_mappings;
pub use parse::{exposed, merge_ports, published};
pub(crate) use requests::{PublishPath, PublishPaths};
pub(crate) use sockets::{has_ipv6, open_all};

/// Bind attempts per request: on the next port of a range, or again on an exact port.
const ATTEMPTS: usize = 10;
/// The pause before an exact port is tried again. A socket that the daemon has just closed stays
/// bound while one of the daemon's children is between fork and exec.
const REBIND_PAUSE: Duration = Duration::from_millis(30);

/// The host's ports that containers publish.
pub(crate) struct Ports {
    kernel: Arc<dyn KernelNetwork>,
    table: Mutex<PortTable>,
}

impl Ports {
    pub fn new(kernel: Arc<dyn KernelNetwork>) -> Self {
        Self {
            kernel,
            table: Mutex::default(),
        }
    }

    /// Runs `f` in the host's network namespace.
    async fn on_host<T: Send + 'static>(
        &self,
        f: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let result = netstate::run_in(self.kernel.as_ref(), &Ns::Host, f).await;
        result.map_err(Error::system)
    }

    /// The guard must not be held across an await.
    fn table(&self) -> MutexGuard<'_, PortTable> {
        self.table.lock()
    }

    /// Returns the mappings for `ports`: those of `current` that still fit, and new ones, whose host ports are reserved. On failure
    /// nothing new is reserved.
    pub async fn publish(
        &self,
        ports: &[Publish],
        paths: &PublishPaths,
        firewall: &Firewall,
        current: &[Mapping],
    ) -> Result<Vec<Mapping>> {
        let (mut all, mut new) = (Vec::new(), Vec::new());
        let may_need_ipv6 = paths[1].is_some() && ports.iter().any(|port| port.host_ip.is_empty());
        let ipv6 = may_need_ipv6 && self.on_host(has_ipv6).await?;
        let requests = PortRequest::all(ports, paths, firewall, ipv6)?;
        let kept = share_out(current.to_vec(), &requests);
        // Their ports stay taken for other containers, but a new mapping may need them at another address.
        let mut outdated = current.to_vec();
        outdated.retain(|mapping| !kept.iter().flatten().any(|kept| kept == mapping));
        for mapping in &outdated {
            self.table().reserve(mapping, Vec::new());
        }
        for (mut request, kept) in requests.into_iter().zip(kept) {
            for mapping in kept.iter().filter(|m| is_relayed(m, paths)) {
                // The relay needs the port, which our socket may have reserved before.
                self.table().reserve(mapping, Vec::new());
            }
            request
                .ips
                .retain(|ip| !kept.iter().any(|m| m.host_ip == *ip));
            if let Some(port) = kept.first().and_then(|m| m.host_port) {
                request.host = Some((port, port));
            }
            all.extend(kept);
            if request.ips.is_empty() {
                continue;
            }
            match self.allocate(&request, paths, &outdated).await {
                Ok(mappings) => new.extend(mappings),
                Err(error) => {
                    new.iter().for_each(|mapping| self.release(mapping));
                    return Err(error);
                }
            }
        }
        all.extend(new);
        Ok(all)
    }

    pub fn release(&self, mapping: &Mapping) {
        self.table().release(mapping);
    }

    /// Reserves ports again after a restart. Returns an error for each port that another program has taken since then. It stays
    /// published, because packets are translated before they reach a socket.
    pub async fn reserve_again(&self, mappings: &[Mapping], paths: &PublishPaths) -> Vec<Error> {
        let mut failed = Vec::new();
        for mapping in mappings {
            self.table().reserve(mapping, Vec::new());
            // The relay has been running all the time and listens on its ports.
            if !is_relayed(mapping, paths) {
                let bound = self.bind(std::slice::from_ref(mapping), paths).await;
                failed.extend(bound.err());
            }
        }
        failed
    }

    async fn allocate(
        &self,
        request: &PortRequest,
        paths: &PublishPaths,
        outdated: &[Mapping],
    ) -> Result<Vec<Mapping>> {
        if !request.translated {
            return Ok(request.at(None));
        }
        let (range, reserved) = match request.host {
            Some((first, last)) => (first..=last, Vec::new()),
            None => {
                self.on_host(|| (ephemeral_range(), reserved_ports()))
                    .await?
            }
        };
        let is_spare = |first: &u16| {
            let last = first.saturating_add(request.count - 1);
            !reserved
                .iter()
                .any(|ports| ports.start() <= &last && first <= ports.end())
        };
        let mut last_error = None;
        let mut skip = *range.start();
        for _ in 0..ATTEMPTS {
            let picked = {
                let mut table = self.table();
                // A search for an ephemeral port starts after the last one, so that a released port is not reused at once.
                let from = match request.host {
                    None if range.contains(&table.last) => table.last.saturating_add(1),
                    _ => skip,
                };
                let candidates = (from..=*range.end()).chain(*range.start()..from);
                let picked = table.pick(request, candidates.filter(is_spare), outdated);
                if let (None, Ok([first, ..])) = (&request.host, picked.as_deref()) {
                    table.last = first.host_port.unwrap_or_default();
                }
                picked
            };
            let picked = match picked {
                Ok(picked) => picked,
                Err((ip, port)) => {
                    let at = SocketAddr::new(ip, port);
                    let allocated = || {
                        Error::system(match request.is_exact() {
                            true => format!("Bind for {at} failed: port is already allocated"),
                            false => "all ports are allocated".to_owned(),
                        })
                    };
                    return Err(last_error.unwrap_or_else(allocated));
                }
            };
            // The relay still listens on the port of an outdated mapping, so no other program has it.
            let mut unproven = picked.clone();
            unproven.retain(|new| {
                !outdated
                    .iter()
                    .any(|old| is_relayed(old, paths) && old.has_ports_of(new))
            });
            match self.bind(&unproven, paths).await {
                Ok(()) => return Ok(picked),
                Err(error) => {
                    picked.iter().for_each(|m| self.release(m));
                    let first = picked.first().and_then(|m| m.host_port);
                    skip = first.map_or(skip, |port| port.saturating_add(1));
                    last_error = Some(error);
                }
            }
            if request.is_exact() {
                skip = *range.start();
                tokio::time::sleep(REBIND_PAUSE).await;
            } else if !range.contains(&skip) {
                break;
            }
        }
        let none = || Error::system("no port of the host could be bound");
        Err(last_error.unwrap_or_else(none))
    }

    /// Binds sockets to the host ports. The error names the port that another program uses.
    async fn bind(&self, mappings: &[Mapping], paths: &PublishPaths) -> Result<()> {
        for mapping in mappings {
            let Some((first, last)) = mapping.host_ports() else {
                continue;
            };
            let (protocol, ip) = (mapping.protocol.clone(), mapping.host_ip);
            let opened = self.on_host(move || open_all(&protocol, ip, first, last));
            match opened.await? {
                // The port is free. The relay binds it itself.
                Ok(_) if is_relayed(mapping, paths) => {}
                Ok(sockets) => self.table().reserve(mapping, sockets),
                Err((port, error)) => {
                    let target = mapping.target.saturating_add(port - first);
                    let at = SocketAddr::new(ip, port);
                    let to = PublishPath::of(mapping, paths).map(|path| path.container.to_string());
                    return Err(Error::system(format!(
                        "failed to bind host port for {at}:{}:{target}/{}: {}",
                        to.unwrap_or_default(),
                        mapping.protocol,
                        error_text(&error)
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Returns the mappings that each request keeps. A mapping meets only one, and those with the least choice go first.
fn share_out(mut current: Vec<Mapping>, requests: &[PortRequest]) -> Vec<Vec<Mapping>> {
    let mut shares = vec![Vec::new(); requests.len()];
    let mut turns = Vec::from_iter(requests.iter().zip(&mut shares));
    turns.sort_by_key(|(request, _)| {
        request
            .host
            .map_or(u16::MAX, |(first, last)| last.abs_diff(first))
    });
    for (request, kept) in turns {
        let port = current
            .iter()
            .find(|m| request.is_met_by(m))
            .map(|m| m.host_port);
        for mapping in current.extract_if(.., |m| Some(m.host_port) == port && request.is_met_by(m))
        {
            // Release 0.4.0 has stored some mappings several times.
            if !kept.contains(&mapping) {
                kept.push(mapping);
            }
        }
    }
    shares
}

fn is_relayed(mapping: &Mapping, paths: &PublishPaths) -> bool {
    PublishPath::of(mapping, paths).is_some_and(|path| path.relayed)
}
