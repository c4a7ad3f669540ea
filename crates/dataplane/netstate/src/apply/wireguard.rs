//! Changes WireGuard's settings and peers.

use std::collections::BTreeMap;

use rustix::io::Errno;

use super::batch::Batch;
use crate::desired::Change;
use crate::error::Error;
use crate::netlink::Protocol;
use crate::row::{Ns, Row};
use crate::wireguard::{family, remove_peer, set_device, set_peer};

impl Batch<'_> {
    pub(super) fn change_wireguard(&mut self, changes: &[Change]) -> Result<(), Error> {
        let mut by_ns: BTreeMap<&Ns, Vec<&Change>> = BTreeMap::new();
        for change in changes {
            by_ns.entry(&change.key.ns).or_default().push(change);
        }
        for (ns, changes) in by_ns {
            let what = "cannot configure WireGuard";
            let mut socket = match self.kernel.namespaces.get(ns)?.socket(Protocol::Generic) {
                Ok(socket) => socket,
                Err(error) => {
                    self.note(Error::new(what, error))?;
                    continue;
                }
            };
            let family = match family(&mut socket) {
                Ok(family) => family,
                Err(_) if changes.iter().all(|change| change.new.is_none()) => continue,
                Err(nack) => {
                    self.note(Error::new(what, nack.errno))?;
                    continue;
                }
            };
            for change in changes {
                let message = match (&change.old, &change.new) {
                    (_, Some(Row::WireGuard(device))) => set_device(family, device),
                    (_, Some(Row::WireGuardPeer(peer))) => set_peer(family, peer),
                    (Some(Row::WireGuardPeer(peer)), None) => remove_peer(family, peer),
                    _ => continue,
                };
                match (socket.request(message), change.new.as_ref()) {
                    (Ok(_), _) => self.outcome.done.push(change.clone()),
                    // The kernel removes the peers with their link.
                    (Err(nack), None) if nack.errno == Errno::NODEV => {}
                    (Err(nack), row) => {
                        let row = row.or(change.old.as_ref());
                        let error = row.map(|row| Error::refused("configure", row, &nack));
                        self.note(error.unwrap_or_else(|| Error::new(what, nack.errno)))?;
                    }
                }
            }
        }
        Ok(())
    }
}
