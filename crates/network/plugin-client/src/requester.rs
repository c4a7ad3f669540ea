//! Ends the waits of an API request whose client has gone.
//!
//! The request itself goes on. It gets an error at a point where nothing has been sent to the plugin, or only a question, and
//! cleans up as after any other error. Tasks that the request spawns have no requester, and wait until their time limits.

use std::future::pending;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// Shorter waits are never ended, so a client that does not read its answer still gets its work done.
const GRACE: Duration = Duration::from_secs(1);

tokio::task_local! {
    static HAS_GONE: CancellationToken;
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("the client has gone while the request waited for a plugin")]
pub struct Gone;

impl From<Gone> for engine_types::Error {
    fn from(gone: Gone) -> Self {
        Self::unavailable(gone)
    }
}

/// Runs a request whose client has gone once the token is cancelled.
pub fn serve<F: Future>(
    has_gone: CancellationToken,
    request: F,
) -> impl Future<Output = F::Output> {
    HAS_GONE.scope(has_gone, request)
}

/// Runs work that has to be finished even if the client goes.
pub fn ignore<F: Future>(work: F) -> impl Future<Output = F::Output> {
    serve(CancellationToken::new(), work)
}

/// Waits for a future that is safe to drop, unless the client has gone.
pub async fn unless_gone<T>(wait: impl Future<Output = T>) -> Result<T, Gone> {
    let gone = async {
        tokio::time::sleep(GRACE).await;
        match HAS_GONE.try_get() {
            Ok(token) => token.cancelled().await,
            Err(_) => pending().await,
        }
    };
    tokio::select! {
        biased;
        value = wait => Ok(value),
        () = gone => Err(Gone),
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn only_a_long_wait_without_a_client_ends() {
    let wait = |length| unless_gone(tokio::time::sleep(length));
    let token = CancellationToken::new();
    wait(GRACE * 9).await.unwrap();
    serve(token.clone(), wait(GRACE * 9)).await.unwrap();
    token.cancel();
    serve(token.clone(), wait(GRACE / 2)).await.unwrap();
    serve(token.clone(), ignore(wait(GRACE * 9))).await.unwrap();
    serve(token, wait(GRACE * 9)).await.unwrap_err();
}
