//! Has the runtime create a container or an exec, under the outer half of a [split filter](split_filter) if it has one.

use engine_types::Result;
use libc::sock_filter;
use serde_json::Value;

use crate::error::Doing;
use crate::runtime::attach::Listener;
use crate::runtime::monitor::{Launch, Started};
use crate::runtime::oci::Runtimes;
use crate::runtime::outer_filter::under;
use crate::spec::split_filter;

/// Writes the configuration into the bundle, and starts the monitor.
pub(super) async fn container(
    runtimes: &Runtimes,
    runtime: &str,
    spec: &Value,
    launch: &Launch<'_>,
) -> Result<Started> {
    let requests = Listener::bind(&launch.options.bundle)?;
    let start = |spec: &Value| {
        let path = launch.options.bundle.join("config.json");
        std::fs::write(path, spec.to_string()).doing("write the runtime's configuration")?;
        runtimes.monitor(runtime, launch, &requests)
    };
    if let Some((split, outer)) = split(runtimes, runtime, spec).await {
        match under(&outer, || start(&split)) {
            Ok(started) => return started,
            Err(error) => {
                tracing::info!(container = launch.id, %error, "cannot load a seccomp filter: runc compiles the whole profile");
            }
        }
    }
    start(spec)
}

/// Starts the monitor for an exec in the container that was started with `spec`.
pub(super) async fn exec(
    runtimes: &Runtimes,
    runtime: &str,
    spec: &Value,
    launch: &Launch<'_>,
    requests: Listener,
) -> Result<Started> {
    let start = || runtimes.monitor(runtime, launch, &requests);
    if let Some(outer) = split_filter::outer(spec) {
        // runc knows only the inner filter, so there is no way back to the whole profile.
        return under(&outer, start).doing("load the container's seccomp filter")?;
    }
    // The container may restart with a split filter before runc joins it. If it does not, the outer filter
    // refuses nothing that the whole profile allows.
    if let Some((_, outer)) = split(runtimes, runtime, spec).await
        && let Ok(started) = under(&outer, start)
    {
        return started;
    }
    start()
}

/// Returns the configuration with the inner filter, and the outer filter, if this runtime and configuration can have them.
async fn split(
    runtimes: &Runtimes,
    runtime: &str,
    spec: &Value,
) -> Option<(Value, Vec<sock_filter>)> {
    if !runtimes.is_plain_runc(runtime).await
        || !split_filter::suits(&runtimes.runc_version(runtime).await?)
    {
        return None;
    }
    let inner = split_filter::inner(spec)?;
    let outer = split_filter::outer(&inner)?;
    Some((inner, outer))
}
