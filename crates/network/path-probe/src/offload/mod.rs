//! Finds NIC offloads that are broken for packets in tunnels. Pings work then, and little or nothing else does.
//!
//! This node probes one other node after the other through the ingress network, at ports where nobody listens:
//!
//! | offload | probe that needs it | probe that does not |
//! |---|---|---|
//! | checksums | UDP datagram | echo request: no NIC computes its checksum |
//! | segmentation | long TCP packet, to be split into eight segments | TCP packet of one segment |
//!
//! If only the second is answered, the offload is disabled on the tunnel devices: the kernel then does the work before packets
//! enter the tunnel. If that does not help, it is enabled again. The devices keep the setting when the daemon restarts.

mod check;
mod datagrams;
mod ingress_path;
mod segmentation;

use std::ops::Bound;
use std::time::Duration;

use async_trait::async_trait;
use engine_types::{Error, Result};
use netstate::ethtool::Offload;
use netstate::{KernelNetwork, Ns, run_in};

use self::check::{Probes, Unhelpful, check_node};
use self::ingress_path::IngressPath;
#[cfg(feature = "fuzzing")]
pub(crate) use self::segmentation::parse_reset;
use crate::tunnels::Tunnels;

/// Time between the checks of two nodes: for the first `EAGER_CHECKS`, and then. Each check sends about 12 kB.
const TICK: Duration = Duration::from_secs(5);
const SLOW_TICK: Duration = Duration::from_secs(60);
const EAGER_CHECKS: usize = 12;

/// Checks the offloads until it is dropped, or until checksums are disabled: then there is nothing left to check.
pub async fn follow_offloads(kernel: &dyn KernelNetwork, tunnels: &dyn Tunnels) {
    let mut tick = tokio::time::interval(TICK);
    let (mut last, mut unhelpful) = (None, Unhelpful::new());
    let mut checks = 0;
    loop {
        tick.tick().await;
        let disabled = tunnels.disabled_offload();
        if disabled == Some(Offload::Checksums) {
            return;
        }
        let Some(ingress) = tunnels.ingress() else {
            continue;
        };
        let on_device = disabled_on_device(kernel, ingress.tunnel).await;
        let result = if on_device > disabled {
            tunnels.disable_offload(on_device).await
        } else {
            let after = last.map_or(Bound::Unbounded, Bound::Excluded);
            let next = ingress.others.range((after, Bound::Unbounded)).next();
            let Some((ip, mac)) = next.or(ingress.others.first_key_value()) else {
                continue;
            };
            last = Some(*ip);
            checks += 1;
            if checks >= EAGER_CHECKS {
                tick.reset_after(SLOW_TICK);
            }
            let probes = NodeProbes {
                kernel,
                tunnels,
                path: IngressPath {
                    ns: ingress.ns,
                    link: ingress.link,
                    own: ingress.own,
                    to: (*ip, *mac),
                },
            };
            check_node(tunnels, &probes, *ip, &mut unhelpful).await
        };
        if let Err(error) = result {
            tracing::debug!(%error, "cannot check NIC offloads");
        }
    }
}

/// Returns the offload that an earlier daemon disabled on a tunnel device.
async fn disabled_on_device(
    kernel: &dyn KernelNetwork,
    device: Option<(Ns, String)>,
) -> Option<Offload> {
    let (ns, link) = device?;
    let disabled = move || {
        let mut all = Offload::ALL.into_iter().rev();
        all.find(|offload| matches!(offload.is_on(&link), Ok(false)))
    };
    run_in(kernel, &ns, disabled).await.ok()?
}

struct NodeProbes<'a> {
    kernel: &'a dyn KernelNetwork,
    tunnels: &'a dyn Tunnels,
    path: IngressPath,
}

#[async_trait]
impl Probes for NodeProbes<'_> {
    async fn answered_with(&self, offload: Offload) -> Result<bool> {
        match offload {
            Offload::Checksums => datagrams::is_answered(self.kernel, &self.path).await,
            Offload::Segmentation => segmentation::is_answered(self.kernel, &self.path, true).await,
        }
    }

    async fn answered_without(&self, offload: Offload) -> Result<bool> {
        match offload {
            Offload::Checksums => datagrams::is_ping_answered(self.kernel, &self.path).await,
            Offload::Segmentation => {
                segmentation::is_answered(self.kernel, &self.path, false).await
            }
        }
    }

    async fn enable_on_devices(&self, offload: Offload) {
        for (ns, link) in self.tunnels.devices() {
            let enable = move || offload.set(&link, true);
            let enabled = run_in(self.kernel, &ns, enable).await;
            if let Err(error) | Ok(Err(error)) = enabled
                .map(|r| r.map_err(Error::system))
                .map_err(Error::system)
            {
                tracing::debug!(%ns, %error, "cannot enable a NIC offload again");
            }
        }
    }
}
