//! Keeps a plugin that hangs from holding up the daemon's start.
//!
//! The start removes the sandboxes of all containers that have ended, one after the other. Once a plugin has let one of them wait,
//! the plugins learn of that removal and of all further ones in the background.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::addresses::release_difference;
use super::endpoints::leave_removed;
use crate::context::Context;
use crate::model::Sandbox;

const PATIENCE: Duration = Duration::from_secs(5);

/// Runs the calls that tell plugins what a sandbox has lost in a transition, or postpones them.
pub(crate) async fn call_or_postpone(
    context: &Context,
    before: Option<&Sandbox>,
    after: Option<&Sandbox>,
    calls: impl Future<Output = ()>,
) {
    let waiting = context.postponed.lock().as_ref().map(|all| all.len());
    let (Some(waiting), Some(removed), None) = (waiting, before, after) else {
        return calls.await;
    };
    if waiting == 0 && timeout(PATIENCE, calls).await.is_ok() {
        return;
    }
    if let Some(all) = &mut *context.postponed.lock() {
        all.insert(removed.spec.container_id.clone(), removed.clone());
    }
}

/// Ends the start: makes the postponed calls in the background.
pub(crate) fn make_postponed_calls(context: &Arc<Context>) {
    let postponed = context.postponed.lock().take();
    for (_, sandbox) in postponed.unwrap_or_default() {
        let context = context.clone();
        boxed::spawn(async move {
            leave_removed(&context, Some(&sandbox), None, false).await;
            release_difference(&context, Some(&sandbox), None).await;
        });
    }
}
