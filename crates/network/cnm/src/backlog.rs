//! Work that piles up until a background task takes all of it at once.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct Backlog<T> {
    work: Mutex<T>,
    /// Wakes the task.
    pub added: Arc<Notify>,
}

impl<T: Default + PartialEq> Backlog<T> {
    pub fn add(&self, add: impl FnOnce(&mut T)) {
        add(&mut self.work.lock());
        self.added.notify_one();
    }

    pub fn take(&self) -> T {
        std::mem::take(&mut self.work.lock())
    }

    pub fn is_empty(&self) -> bool {
        *self.work.lock() == T::default()
    }
}
