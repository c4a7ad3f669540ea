//! `docker wait`.

use engine_types::Result;
use engine_types::container::WaitResponse;
use tokio::sync::oneshot;

use crate::engine::Engine;

/// The event that `docker wait` waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// Resolves at once when the container is not running.
    NotRunning,
    NextExit,
    Removed,
}

impl Engine {
    /// Fails at once if there is no such container. Otherwise the result arrives through the receiver.
    pub async fn wait(
        &self,
        id: &str,
        condition: WaitCondition,
    ) -> Result<oneshot::Receiver<WaitResponse>> {
        let container = self.inner.containers.find(id)?;
        let mut phase = container.phase.subscribe();
        let exits = phase.borrow().exits;
        let (mut send, receive) = oneshot::channel();
        boxed::spawn(async move {
            let reached = phase.wait_for(|phase| match condition {
                // The end of a run counts, even if a restart policy has started the next one.
                WaitCondition::NotRunning => !phase.running || phase.exits > exits,
                WaitCondition::NextExit => phase.exits > exits || phase.removed,
                WaitCondition::Removed => phase.removed,
            });
            let status_code = tokio::select! {
                phase = reached => phase.map_or(0, |phase| phase.exit_code),
                () = send.closed() => return,
            };
            drop(container);
            let _ = send.send(WaitResponse {
                status_code,
                ..WaitResponse::default()
            });
        });
        Ok(receive)
    }
}
