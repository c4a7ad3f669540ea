//! A log driver: the receiver's address, and the format of the messages.

use std::time::Duration;

use engine_types::Result;

use crate::log::details::Details;
use crate::log::forward::message::Message;
use crate::log::forward::receiver::{Address, Packets};

pub(crate) struct Driver {
    pub address: Address,
    pub format: Box<dyn Encode>,
    pub retries: Retries,
    /// How long the receiver may take to accept a connection, or messages.
    pub timeout: Duration,
    /// Connect anew after this time.
    pub reconnect: Option<Duration>,
}

#[derive(Clone, Copy)]
pub(crate) struct Retries {
    /// Wait before the second attempt. It doubles from one attempt to the next.
    pub wait: Duration,
    /// Number of attempts before messages are dropped; `None` for no limit.
    pub limit: Option<u32>,
}

impl Default for Retries {
    fn default() -> Self {
        Self {
            wait: Duration::from_secs(1),
            limit: None,
        }
    }
}

pub(crate) trait Encode: Send + Sync {
    fn encode(&self, messages: &[Message], container: &Details) -> Result<Packets>;
}

impl Driver {
    pub fn new(address: Address, format: impl Encode + 'static) -> Self {
        Self {
            address,
            format: Box::new(format),
            retries: Retries::default(),
            timeout: Duration::from_secs(30),
            reconnect: None,
        }
    }
}
