//! Changes ESP keys and policies.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use rustix::io::Errno;

use super::batch::Batch;
use crate::desired::Change;
use crate::error::Error;
use crate::netlink::Protocol;
use crate::netlink::wire::Msg;
use crate::row::Row;
use crate::rtnetlink::link::creation_group;
use crate::xfrm::{add_key, remove_key, remove_policy, set_policy};

impl Batch<'_> {
    /// Adds and changes before it removes, so that no policy is ever without its key.
    pub(super) fn change_esp(&mut self, changes: &[Change]) -> Result<(), Error> {
        let number = creation_group(&self.kernel.mark);
        let (wanted, removed): (Vec<_>, Vec<_>) = changes.iter().partition(|c| c.new.is_some());
        let mut sockets = BTreeMap::new();
        for change in wanted.into_iter().chain(removed) {
            let socket = match sockets.entry(&change.key.ns) {
                Entry::Occupied(socket) => socket.into_mut(),
                Entry::Vacant(place) => {
                    let namespace = self.kernel.namespaces.get(&change.key.ns)?;
                    match namespace.socket(Protocol::Xfrm) {
                        Ok(socket) => place.insert(socket),
                        Err(error) => {
                            self.note(Error::new("cannot change ESP keys", error))?;
                            continue;
                        }
                    }
                }
            };
            let answer = socket.batch(messages(change, number)).pop();
            match (answer, change.new.as_ref()) {
                // It is there already, or is gone already.
                (Some(Err(nack)), _)
                    if matches!(nack.errno, Errno::EXIST | Errno::SRCH | Errno::NOENT) => {}
                (Some(Err(nack)), Some(row)) => {
                    self.note(Error::refused("add", row, &nack))?;
                }
                (Some(Err(nack)), None) => {
                    self.note(Error::new("cannot remove an ESP key", nack.errno))?;
                }
                _ => self.outcome.done.push(change.clone()),
            }
        }
        Ok(())
    }
}

fn messages(change: &Change, number: u32) -> Vec<Msg> {
    match (&change.old, &change.new) {
        (_, Some(Row::EspPolicy(policy))) => vec![set_policy(policy, number)],
        (Some(Row::EspPolicy(policy)), None) => vec![remove_policy(policy, number)],
        (None, Some(Row::EspKey(key))) => vec![add_key(key, number)],
        (Some(Row::EspKey(key)), None) => vec![remove_key(key)],
        // The kernel cannot change a key.
        (Some(Row::EspKey(old)), Some(Row::EspKey(new))) => {
            vec![remove_key(old), add_key(new, number)]
        }
        _ => Vec::new(),
    }
}
