//! Attaches and detaches the program of [`Row::ReceiveAgain`].

use super::batch::Batch;
use crate::bpf::receive_again::{attach, detach};
use crate::desired::Change;
use crate::error::Error;
use crate::kernel::Kernel;
use crate::netns::within;
use crate::row::key::Item;
use crate::row::{Ns, Row};

impl Batch<'_> {
    pub(super) fn change_receive_again(&mut self, changes: &[Change]) {
        for change in changes.iter().filter(|c| c.key.item == Item::ReceiveAgain) {
            self.outcome.done.push(change.clone());
            if let Err(error) = self.kernel.set_receive_again(change.new.is_some()) {
                tracing::warn!(%error, "clients of published ports may have to repeat their first packet");
            }
        }
    }
}

impl Kernel {
    pub fn set_receive_again(&mut self, is_wanted: bool) -> Result<(), Error> {
        let change = if is_wanted { attach } else { detach };
        let changed = within(self.namespaces.get(&Ns::Host)?.fd(), change).flatten();
        changed.map_err(|error| Error::new(Row::ReceiveAgain, error))
    }
}
