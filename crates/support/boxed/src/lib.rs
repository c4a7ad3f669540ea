//! Starts tasks from boxed futures, which shortens the build.
//!
//! tokio's task code is compiled twice for each type of future, once for each scheduler. All boxed
//! futures with the same output are one type. The price is one allocation for each task, so code
//! that starts a task for each packet or query calls tokio directly.
#![forbid(unsafe_code)]

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Boxes a future, such as one for a `JoinSet` or a `TaskTracker`.
pub fn future<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    Box::pin(future)
}

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future(task))
}
