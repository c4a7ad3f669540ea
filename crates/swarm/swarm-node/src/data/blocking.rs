//! Runs work on files outside of the threads that answer requests.

use engine_types::{Error, Result};

pub async fn blocking<T: Send + 'static>(
    f: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(f).await;
    result.map_err(Error::system)?.map_err(Error::system)
}
