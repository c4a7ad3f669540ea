//! Work that piles up until a background task takes all of it at once.

use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::locks::lock;

#[derive(Default)]
pub(crate) struct Backlog<T> {
    work: Mutex<T>,
    /// Wakes the task.
    pub added: Arc<Notify>,
}

impl<T: Default + PartialEq> Backlog<T> {
    pub fn add(&self, add: impl FnOnce(&mut T)) {
        add(&mut lock(&self.work));
        self.added.notify_one();
    }

    pub fn take(&self) -> T {
        std::mem::take(&mut lock(&self.work))
    }

    pub fn is_empty(&self) -> bool {
        *lock(&self.work) == T::default()
    }
}
