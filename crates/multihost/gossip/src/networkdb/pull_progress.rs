//! How far a pull has come, and what it asks for next.

use std::collections::VecDeque;

use super::table::Share;
use crate::wire::sync::Summary;

/// A pull from one peer.
#[derive(Debug, Default)]
pub struct Pull {
    /// `None` until the summaries have arrived.
    pub(super) owners: Option<VecDeque<Owner>>,
}

impl Pull {
    /// Whether the peer has answered.
    pub fn has_begun(&self) -> bool {
        self.owners.is_some()
    }
}

#[derive(Debug)]
pub(super) struct Owner {
    pub theirs: Summary,
    /// How far the entries have arrived, while they are being asked for.
    pub after: Option<u64>,
    /// Whether the newer entries have been asked for, and all of them.
    pub asked_newer: bool,
    pub asked_all: bool,
}

impl Owner {
    /// Decides what to ask for next. Returns false if there is nothing.
    pub fn plan(&mut self, ours: &Share, is_own: bool) -> bool {
        if self.after.is_some() {
            return true;
        }
        // A peer that is behind has nothing for us, except entries that it wrongly takes for ours.
        let is_behind = self.theirs.newest < ours.newest() && !is_own;
        if self.asked_all || self.theirs.digest == ours.digest() || is_behind {
            return false;
        }
        let only_newer = self.theirs.newest > ours.newest() && !self.asked_newer;
        let after = if only_newer { ours.newest() } else { 0 };
        (self.after, self.asked_newer, self.asked_all) = (Some(after), true, after == 0);
        true
    }
}
