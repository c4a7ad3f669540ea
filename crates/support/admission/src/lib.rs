//! Decides which connections a listener serves. `docs/limits.md` lists the limits that users meet.
//!
//! ```text
//!   accept ──► Strangers ── authenticated ──► Clients
//!              limited in time                stay as long as they like
//!              full: an old one is closed     full: the new one is refused
//! ```
//!
//! The two are counted apart, so strangers take nothing from clients. Strangers make room instead
//! of being refused because every client begins as one: if silent connections could keep their
//! places, they would close the port.

#![forbid(unsafe_code)]

mod clients;
mod limit;
mod source;
mod strangers;
mod throttle;

use std::io;
use std::time::Duration;

pub use clients::{Admitted, Clients, Permit};
pub use limit::Limit;
pub use source::Source;
pub use strangers::Strangers;
pub use throttle::Throttle;

/// Returns the next connection: `accept(|| listener.accept())`. After an error, usually a lack of
/// file descriptors, it waits and tries again. Can be cancelled without losing a connection.
pub async fn accept<T, F: Future<Output = io::Result<T>>>(mut next: impl FnMut() -> F) -> T {
    static WARNING: Throttle = Throttle::new();
    loop {
        match next().await {
            Ok(accepted) => return accepted,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if WARNING.is_due() {
                    tracing::warn!(%error, "failed to accept a connection");
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
