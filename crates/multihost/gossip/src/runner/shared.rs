//! The agent as shared between the runner's tasks and the user's handles.

use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::agent::Agent;

pub struct Shared {
    agent: Mutex<Agent>,
    /// Tells the runner that the agent may have something to send or an earlier timeout.
    pub wake: Notify,
}

impl Shared {
    pub fn new(agent: Agent) -> Self {
        Self {
            agent: Mutex::new(agent),
            wake: Notify::new(),
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, Agent> {
        self.agent.lock()
    }

    /// Calls the agent and wakes the runner.
    pub fn with<T>(&self, f: impl FnOnce(&mut Agent, Instant) -> T) -> T {
        let out = f(&mut self.lock(), Instant::now());
        self.wake.notify_one();
        out
    }
}
