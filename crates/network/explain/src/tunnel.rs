//! The step tunnel: the path to the other node while `pontoon swarm anywhere` is on.

use crate::networks::{Destination, Networks, Route};
use crate::report::Report;

pub(crate) async fn check(report: &mut Report, networks: &dyn Networks, route: &Route) {
    let Destination::Remote(peer) = &route.to else {
        return;
    };
    match networks.tunnel_path(peer.vtep).await {
        Ok(text) => report.ok("tunnel", text),
        Err(error) => report.problem(
            "tunnel",
            error.message,
            "check that the other node is up (docker node ls), and run pontoon doctor on both",
        ),
    }
    if let Ok(encryption) = networks.encryption(peer.vtep).await {
        report.set_encryption(encryption);
    }
}
