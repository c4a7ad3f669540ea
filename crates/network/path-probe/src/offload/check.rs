//! Decides from probes of a node whether to disable an offload.

use std::collections::BTreeSet;
use std::net::IpAddr;

use async_trait::async_trait;
use engine_types::Result;
use netstate::ethtool::Offload;

use crate::tunnels::Tunnels;

/// Offloads that made no difference for a node when they were disabled. They are not tried again with that node.
pub(super) type Unhelpful = BTreeSet<(IpAddr, Offload)>;

/// Probes one node.
#[async_trait]
pub(super) trait Probes: Sync {
    /// Whether the node answers a packet that needs the offload.
    async fn answered_with(&self, offload: Offload) -> Result<bool>;
    /// Whether the node answers a packet that does not need the offload.
    async fn answered_without(&self, offload: Offload) -> Result<bool>;
    /// Enables an offload on the tunnel devices again: they keep it disabled when [`Tunnels::disable_offload`] is revoked.
    async fn enable_on_devices(&self, offload: Offload);
}

pub(super) async fn check_node(
    tunnels: &dyn Tunnels,
    probes: &dyn Probes,
    node: IpAddr,
    unhelpful: &mut Unhelpful,
) -> Result<()> {
    // Checksums come first: with wrong ones, the node does not answer the probes for segmentation either.
    for offload in Offload::ALL.into_iter().rev() {
        let before = tunnels.disabled_offload();
        if before >= Some(offload) || unhelpful.contains(&(node, offload)) {
            continue;
        }
        if probes.answered_with(offload).await? || !probes.answered_without(offload).await? {
            continue;
        }
        // The node may have come back between these two.
        if probes.answered_with(offload).await? {
            continue;
        }
        tunnels.disable_offload(Some(offload)).await?;
        let name = offload.name();
        // After an error it is unknown whether this helps: enable the offload again.
        let helps = probes.answered_with(offload).await;
        if matches!(helps, Ok(true)) {
            tracing::warn!(%node, offload = name, "NIC offload is broken for tunnelled packets: doing it in software now");
            tunnels.report_offload(node, offload);
        } else {
            tracing::debug!(%node, offload = name, "node does not answer with or without a NIC offload: enabling it again");
            tunnels.disable_offload(before).await?;
            probes.enable_on_devices(offload).await;
            helps?;
            unhelpful.insert((node, offload));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::{Mutex, MutexGuard};

    use netstate::Ns;

    use super::*;
    use crate::tunnels::{Ingress, PathChange};

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 3));

    /// A host whose packets to the node are lost if they need one of the `lost` offloads.
    #[derive(Default)]
    struct Host {
        lost: Vec<Offload>,
        /// The node drops these packets itself, whoever does the offload's work.
        filtered: bool,
        is_down: bool,
        state: Mutex<State>,
    }

    #[derive(Default)]
    struct State {
        /// The node is down for so many more probes.
        down_for: u8,
        disabled: Option<Offload>,
        changes: Vec<Option<Offload>>,
        enabled_again: Vec<Offload>,
        reported: Vec<(IpAddr, Offload)>,
    }

    impl Host {
        fn state(&self) -> MutexGuard<'_, State> {
            self.state.lock().unwrap()
        }
    }

    #[async_trait]
    impl Probes for Host {
        async fn answered_with(&self, offload: Offload) -> Result<bool> {
            if self.state().down_for > 0 {
                self.state().down_for -= 1;
                return Ok(false);
            }
            let works = !self.lost.contains(&offload)
                || (!self.filtered && self.state().disabled >= Some(offload));
            Ok(works && !self.is_down)
        }
        async fn answered_without(&self, _: Offload) -> Result<bool> {
            Ok(!self.is_down)
        }
        async fn enable_on_devices(&self, offload: Offload) {
            self.state().enabled_again.push(offload);
        }
    }

    #[async_trait]
    impl Tunnels for Host {
        fn nodes(&self, _: IpAddr) -> BTreeMap<IpAddr, u32> {
            BTreeMap::new()
        }
        fn namespaces_to(&self, _: IpAddr) -> BTreeSet<Ns> {
            BTreeSet::new()
        }
        fn encrypted_path(&self, _: IpAddr, _: u32) -> Option<crate::InnerPath> {
            None
        }
        fn report_path(&self, _: &PathChange) {}
        fn ingress(&self) -> Option<Ingress> {
            None
        }
        fn devices(&self) -> Vec<(Ns, String)> {
            Vec::new()
        }
        fn disabled_offload(&self) -> Option<Offload> {
            self.state().disabled
        }
        async fn disable_offload(&self, offload: Option<Offload>) -> Result<()> {
            let mut state = self.state();
            state.disabled = offload;
            state.changes.push(offload);
            Ok(())
        }
        fn report_offload(&self, node: IpAddr, offload: Offload) {
            self.state().reported.push((node, offload));
        }
    }

    async fn check(host: &Host, unhelpful: &mut Unhelpful) {
        check_node(host, host, NODE, unhelpful).await.unwrap();
    }

    #[tokio::test]
    async fn broken_offload_is_disabled_and_reported() {
        for offload in Offload::ALL {
            let host = Host {
                lost: vec![offload],
                ..Host::default()
            };
            check(&host, &mut Unhelpful::new()).await;
            let state = host.state();
            assert_eq!(state.changes, [Some(offload)]);
            assert_eq!(state.reported, [(NODE, offload)]);
            assert!(state.enabled_again.is_empty());
        }
    }

    #[tokio::test]
    async fn offload_stays_enabled_if_disabling_it_does_not_help() {
        let host = Host {
            lost: vec![Offload::Checksums],
            filtered: true,
            ..Host::default()
        };
        let mut unhelpful = Unhelpful::new();
        // The second check does not try it again.
        for _ in 0..2 {
            check(&host, &mut unhelpful).await;
            let state = host.state();
            assert_eq!(state.changes, [Some(Offload::Checksums), None]);
            assert_eq!(state.enabled_again, [Offload::Checksums]);
            assert!(state.reported.is_empty());
        }
    }

    #[tokio::test]
    async fn nothing_changes_if_offloads_work_or_the_node_is_down() {
        for (is_down, down_for) in [(false, 0), (true, 0), (false, 1)] {
            let host = Host {
                is_down,
                ..Host::default()
            };
            host.state().down_for = down_for;
            check(&host, &mut Unhelpful::new()).await;
            assert!(host.state().changes.is_empty());
        }
    }
}
