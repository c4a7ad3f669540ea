//! The step path: which way packets take to another host.

use std::net::IpAddr;

use engine_types::{Error, Result};
use netstate::{FastPathUse, KernelNetwork};

use crate::networks::{Destination, Route};
use crate::report::Report;

/// Comes after an answered echo request: the kernel decided then whether others may take the fast path.
pub(crate) async fn check_path(
    report: &mut Report,
    kernel: &dyn KernelNetwork,
    route: &Route,
) -> Result<()> {
    let (Destination::Remote(peer), Some(fast_path), false) =
        (&route.to, route.fast_path.clone(), report.has_problem())
    else {
        return Ok(());
    };
    let reason = match (fast_path, peer.vtep) {
        (Err(reason), _) => reason.into(),
        (_, IpAddr::V6(_)) => "the other host has an IPv6 address".into(),
        (Ok(sockets), IpAddr::V4(host)) => match kernel.fast_path_use(sockets, host).await.map_err(Error::system)? {
            FastPathUse::BothWays => {
                let text = "packets take the fast path, past bridge and VXLAN device";
                report.ok("path", text);
                return Ok(());
            }
            FastPathUse::NotSending if route.encrypted && !report.is_anywhere => {
                "the other host needs Docker's ESP format".into()
            }
            FastPathUse::NotSending => {
                "this host's firewall rules or IPsec policies change its packets to the other host, or they go through another tunnel".into()
            }
            FastPathUse::NotReceiving => {
                "this host's firewall rules or IPsec policies stop packets of the other host".into()
            }
            FastPathUse::Suspended(reason) => reason,
        },
    };
    let text = format!("packets go through bridge and VXLAN device: {reason}");
    report.ok("path", text);
    Ok(())
}
