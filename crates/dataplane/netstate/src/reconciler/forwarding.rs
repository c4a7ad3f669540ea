//! Remembers who enabled the host's IP forwarding, and declares the rows that restrict it if we did.
//!
//! The record is a bit in the sysctl `tag` of `lo`, which the kernel keeps for such notes. So it
//! lasts exactly as long as the forwarding does, survives `nft flush ruleset`, and is shared by all
//! our programs in the network namespace.

use std::io;

use super::Reconciler;
use crate::error::Error;
use crate::host_interfaces::{default_route_links, host_interfaces};
use crate::netns::within;
use crate::row::{Ns, Row};
use crate::sysctl;

const TAG: &str = "net/ipv4/conf/lo/tag";

/// For IPv4 and IPv6: the sysctl, and the bit of the tag. Later versions read these bits.
const FAMILIES: [(&str, i32); 2] = [
    ("net/ipv4/ip_forward", 1 << 24),
    ("net/ipv6/conf/all/forwarding", 1 << 25),
];

impl Row {
    /// Enables IP forwarding on the host. See [`crate::NetState::restrict_forwarding`].
    pub fn host_forwarding(v6: bool) -> Row {
        Row::Sysctl {
            ns: Ns::Host,
            key: FAMILIES[usize::from(v6)].0.into(),
            value: "1".into(),
        }
    }
}

fn read_tag() -> io::Result<i32> {
    sysctl::read(TAG)?.parse().map_err(io::Error::other)
}

/// Lets the uplinks that take router advertisements go on doing so. With forwarding, the host would lose its IPv6 default route.
fn keep_router_advertisements() -> io::Result<()> {
    let links = host_interfaces()?;
    let mut uplinks = default_route_links(&links, false)?;
    uplinks.extend(default_route_links(&links, true)?);
    let cards = links.into_iter().filter(|link| link.kind.is_empty());
    uplinks.extend(cards.map(|card| card.name));
    for link in uplinks {
        let key = |name| format!("net/ipv6/conf/{link}/{name}");
        let is = |name, value| sysctl::read(&key(name)).is_ok_and(|found| found == value);
        if is("accept_ra", "1") && is("forwarding", "0") {
            sysctl::write(&key("accept_ra"), "2")?;
        }
    }
    Ok(())
}

impl Reconciler {
    pub fn restrict_forwarding(&mut self, restrictions: [Vec<Row>; 2]) -> Result<(), Error> {
        self.forwarding_restrictions = restrictions;
        let tag = self.on_host(read_tag)?;
        self.declare_restrictions(tag)
    }

    /// Must be called before `rows` are applied. If they will enable forwarding, records that and
    /// declares the restriction.
    pub(super) fn prepare_forwarding<'a>(
        &mut self,
        rows: impl Iterator<Item = &'a Row>,
    ) -> Result<(), Error> {
        for row in rows {
            let Row::Sysctl {
                ns: Ns::Host, key, ..
            } = row
            else {
                continue;
            };
            let Some((key, bit)) = FAMILIES.into_iter().find(|(name, _)| name == key) else {
                continue;
            };
            let tag = self.on_host(|| {
                if sysctl::read(key).is_ok_and(|value| value == "0") {
                    sysctl::write(TAG, &(read_tag()? | bit).to_string())?;
                    if key == FAMILIES[1].0 {
                        keep_router_advertisements()?;
                    }
                }
                read_tag()
            })?;
            self.declare_restrictions(tag)?;
        }
        Ok(())
    }

    fn declare_restrictions(&mut self, tag: i32) -> Result<(), Error> {
        for (family, (key, bit)) in FAMILIES.into_iter().enumerate() {
            let rows = &self.forwarding_restrictions[family];
            if tag & bit != 0 && !rows.is_empty() {
                self.apply_owners(vec![(format!("guard/{key}"), rows.clone())])?;
                self.forwarding_restrictions[family].clear();
                tracing::info!(
                    sysctl = key,
                    "Pontoon enabled IP forwarding, so only containers' packets are forwarded; \
                     --ip-forward-no-drop lets all others pass"
                );
            }
        }
        Ok(())
    }

    pub fn undo_forwarding(&mut self) -> Result<bool, Error> {
        self.on_host(|| {
            let tag = read_tag()?;
            let ours = || FAMILIES.into_iter().filter(|(_, bit)| tag & bit != 0);
            for (key, bit) in ours() {
                sysctl::write(key, "0")?;
                sysctl::write(TAG, &(read_tag()? & !bit).to_string())?;
            }
            Ok(ours().count() > 0)
        })
    }

    fn on_host<T: Send>(&mut self, f: impl FnOnce() -> io::Result<T> + Send) -> Result<T, Error> {
        let host = self.kernel.namespaces.get(&Ns::Host)?;
        let result = within(host.fd(), f).flatten();
        result.map_err(|e| Error::new(format!("cannot note in {TAG} who enabled forwarding"), e))
    }
}
