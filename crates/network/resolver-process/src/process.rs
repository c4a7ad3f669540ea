//! The process. Its standard input is a listening unix socket, to which the daemon connects.

use std::time::Duration;

use anyhow::Result;
use sidecar::Control;

use crate::running::Running;
use crate::update::Parts;

/// How long the process waits for another resolver when it has none. Longer than they take to finish.
const IDLE_TIMEOUT: Duration = Duration::from_secs(6);

/// Runs until there are no resolvers left.
pub fn serve() -> Result<()> {
    rustix::thread::set_name(c"pontoon-dns")?;
    sidecar::runtime()?.block_on(async {
        let mut control = Control::from_stdin()?;
        sidecar::return_free_memory();
        let mut running = Running::succeeding(sidecar::predecessor());
        loop {
            tokio::select! {
                update = control.next::<Option<Parts>>() => {
                    let served = match update? {
                        Some(parts) => running.set(parts),
                        None => running.finish(),
                    };
                    control.answer(Ok(served)).await;
                }
                () = tokio::time::sleep(IDLE_TIMEOUT), if running.is_empty() => return Ok(()),
            }
        }
    })
}
