//! Signals that the daemon reacts to.

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

pub enum Request {
    Stop,
    Reload,
}

impl Signals {
    /// From now on, these signals no longer end the process by themselves.
    pub fn register() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for a request to stop. Ignores requests to reload.
    pub async fn stop(&mut self) {
        while !matches!(self.next().await, Request::Stop) {}
    }

    pub async fn next(&mut self) -> Request {
        tokio::select! {
            _ = self.terminate.recv() => {
                info!("SIGTERM received: stopping");
                Request::Stop
            }
            _ = self.interrupt.recv() => {
                info!("SIGINT received: stopping");
                Request::Stop
            }
            _ = self.hangup.recv() => {
                info!("SIGHUP received: reloading the settings");
                Request::Reload
            }
        }
    }
}
