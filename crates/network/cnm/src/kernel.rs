use engine_types::{Error, Result};
use netstate::{KernelNetwork, Ns};

/// Runs `f` inside a network namespace and returns its result.
pub(crate) async fn run_in<T: Send + 'static>(
    kernel: &dyn KernelNetwork,
    ns: &Ns,
    f: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    netstate::run_in(kernel, ns, f).await.map_err(Error::system)
}
