//! The process. Its standard input is a listening unix socket, to which the daemon connects.

use std::time::Duration;

use anyhow::Result;
use sidecar::{Control, Event};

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
        let mut running = Running::succeeding(sidecar::inherited());
        loop {
            tokio::select! {
                event = control.next_event::<Option<Parts>>() => match event? {
                    Event::Configuration(Some(parts)) => control.answer(Ok(running.set(parts))).await,
                    Event::Configuration(None) => control.answer(Ok(running.finish())).await,
                    Event::Successor(successor) => successor.share(&running.sockets()),
                    Event::Connection(_) | Event::Closed => {}
                },
                () = tokio::time::sleep(IDLE_TIMEOUT), if running.is_empty() => return Ok(()),
            }
        }
    })
}
