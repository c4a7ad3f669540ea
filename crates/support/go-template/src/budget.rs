//! The budget that several templates share.

use crate::error::Result;
use crate::limits::{MAX_TEXT, MAX_WORK};

/// The source, work and output that are left for a group of templates, such as those of one task.
#[derive(Clone, Debug)]
pub struct Budget {
    /// The limit of the source, and that of the output, in bytes.
    max_text: usize,
    source: usize,
    output: usize,
    work: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(MAX_TEXT)
    }
}

impl Budget {
    /// Allows this many bytes of source and as many of output, with work in proportion.
    pub fn new(max_text: usize) -> Self {
        Self {
            max_text,
            source: max_text,
            output: max_text,
            work: max_text.saturating_mul(MAX_WORK / MAX_TEXT),
        }
    }

    pub(crate) fn spend_source(&mut self, bytes: usize) -> Result<()> {
        if !spend(&mut self.source, bytes) {
            let limit = self.max_text;
            return Err(format!(
                "all templates together are longer than {limit} bytes"
            ));
        }
        Ok(())
    }

    pub(crate) fn spend_output(&mut self, bytes: usize) -> Result<()> {
        if !spend(&mut self.output, bytes) {
            let limit = self.max_text;
            return Err(format!(
                "output is longer than {limit} bytes, for all templates together"
            ));
        }
        Ok(())
    }

    pub(crate) fn spend_work(&mut self, work: usize) -> Result<()> {
        if !spend(&mut self.work, work) {
            return Err("too much work: too many steps, or too much text in functions".into());
        }
        Ok(())
    }
}

/// Returns whether enough was left. If not, nothing is left for the next template either.
fn spend(left: &mut usize, amount: usize) -> bool {
    let is_enough = amount <= *left;
    *left = left.saturating_sub(amount);
    is_enough
}
