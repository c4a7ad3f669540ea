//! The state of one batch of changes while it is applied.

use std::collections::{BTreeMap, BTreeSet};

use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::row::Ns;

/// What to do after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    StopAtError,
    Continue,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// The changes that were made, in sequence. Objects that existed already are not among them.
    pub done: Vec<Change>,
    pub errors: Vec<Error>,
    /// Namespaces with links that were deleted and created again, which lost their addresses, routes and neighbours.
    pub links_recreated_in: BTreeSet<Ns>,
}

pub struct Batch<'a> {
    pub kernel: &'a mut Kernel,
    pub desired: &'a Desired,
    pub mode: Mode,
    pub outcome: Outcome,
    /// The indices of the bridges that this batch has looked up, by namespace and name.
    pub bridges: BTreeMap<(Ns, String), u32>,
}

impl Batch<'_> {
    /// Returns the error if the batch must stop at it, or records it.
    pub fn note(&mut self, error: Error) -> Result<(), Error> {
        match self.mode {
            Mode::StopAtError => Err(error),
            Mode::Continue => {
                self.outcome.errors.push(error);
                Ok(())
            }
        }
    }
}
