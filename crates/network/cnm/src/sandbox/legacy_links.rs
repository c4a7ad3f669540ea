use crate::context::Context;
use crate::desired::{LINKS_OWNER, link_rows};
use crate::model::Sandbox;
use crate::sandbox::files::write_files;

/// Updates rows and `hosts` files of legacy links after a change to `container`, whose own files are up to date.
pub(crate) async fn update_links(context: &Context, container: &str) {
    let mut applied = context.link_rows.lock().await;
    let (rows, linking) = {
        let state = context.state();
        let linking: Vec<Sandbox> = state.linking_sandboxes().cloned().collect();
        (link_rows(&state), linking)
    };
    if *applied != rows {
        let owned = vec![(LINKS_OWNER.into(), rows.clone())];
        match context.kernel.set_many(owned).await {
            Ok(()) => *applied = rows,
            Err(error) => {
                tracing::warn!(%error, "cannot update the firewall for linked containers");
            }
        }
    }
    for sandbox in linking {
        if sandbox.spec.container_id != container
            && let Err(error) = write_files(context, &sandbox)
        {
            tracing::warn!(container = %sandbox.spec.container_id, %error, "cannot update the hosts file of a linking container");
        }
    }
}
