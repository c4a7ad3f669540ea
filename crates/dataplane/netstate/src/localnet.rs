//! The sysctl `route_localnet` of a link, and the filter that makes it safe.
//!
//! With the sysctl, the kernel accepts packets from and to 127.0.0.0/8 on the link. It outlives
//! `nft flush ruleset`, so the filter is not in nftables: it is a classic BPF program at the link's
//! ingress, which stays as long as the link does.

use rustix::io::Errno;

use crate::error::Error;
use crate::kernel::Kernel;
use crate::netns::within;
use crate::row::Ns;
use crate::rtnetlink::filter::{self, Direction};
use crate::sysctl;

/// Lets a packet with a loopback address pass the filter of a
/// [`Row::RouteLocalnet`](crate::Row::RouteLocalnet).
///
/// Replies need it where `br_netfilter` is loaded, which translates them before the filter runs.
/// Containers cannot set it: a packet loses its mark when it leaves their namespace.
pub const LOOPBACK_REPLY_MARK: u32 = 0x706f_7f00;

/// Returns the program as an array of `struct sock_filter` (linux/filter.h).
fn program() -> Vec<u8> {
    const LOAD: u16 = 0x20;
    const LOAD_BYTE: u16 = 0x30;
    const IF_EQUAL: u16 = 0x15;
    const IF_ANY_BIT: u16 = 0x45;
    const RETURN: u16 = 0x06;
    // Negative offsets: the packet's metadata (`SKF_AD_OFF`) and its IP header (`SKF_NET_OFF`).
    const PROTOCOL: u32 = (-0x1000_i32).cast_unsigned();
    const MARK: u32 = PROTOCOL + 20;
    const VLAN_TAG: u32 = PROTOCOL + 44;
    const IP_HEADER: u32 = (-0x10_0000_i32).cast_unsigned();
    const NEXT_FILTER: u32 = u32::MAX;
    const DROP: u32 = 2;
    // Operation, instructions to skip if true and if false, operand.
    let instructions = [
        (LOAD, 0, 0, PROTOCOL),
        (IF_EQUAL, 4, 0, 0x0800),
        // The kernel has removed one VLAN tag. If its id is 0, it removes the next one after this
        // filter, and so would let a hidden IPv4 packet in.
        (IF_EQUAL, 1, 0, 0x8100),
        (IF_EQUAL, 0, 8, 0x88a8),
        (LOAD, 0, 0, VLAN_TAG),
        (IF_ANY_BIT, 6, 7, 0x0fff),
        // IPv4: the mark, then the first byte of the source and of the destination.
        (LOAD, 0, 0, MARK),
        (IF_EQUAL, 4, 0, LOOPBACK_REPLY_MARK),
        (LOAD_BYTE, 0, 0, IP_HEADER + 12),
        (IF_EQUAL, 3, 0, 127),
        (LOAD_BYTE, 0, 0, IP_HEADER + 16),
        (IF_EQUAL, 1, 0, 127),
        (RETURN, 0, 0, NEXT_FILTER),
        (RETURN, 0, 0, DROP),
    ];
    let encode = |(code, yes, no, operand): (u16, u8, u8, u32)| {
        [&code.to_ne_bytes()[..], &[yes, no], &operand.to_ne_bytes()].concat()
    };
    instructions.into_iter().flat_map(encode).collect()
}

fn key(link: &str) -> String {
    format!("net/ipv4/conf/{link}/route_localnet")
}

impl Kernel {
    /// Whether the link with this name and index has the sysctl and the filter.
    pub fn routes_localnet(&mut self, ns: &Ns, link: &str, index: u32) -> Result<bool, Error> {
        let what = format!("cannot read the loopback filter of {link}");
        let namespace = self.namespaces.get(ns)?;
        let values = sysctl::read_all(namespace, &[&key(link)]);
        if values.map_err(|e| Error::new(&what, e))? != [Some("1".to_owned())] {
            return Ok(false);
        }
        if self.lacks_link_filters {
            return Ok(true);
        }
        let request = filter::dump(index, Direction::Ingress);
        let filters = namespace.rtnetlink.dump(request);
        let filters = filters.map_err(|nack| Error::new(&what, nack.errno))?;
        let program = program();
        let mut found = filters.iter().map(|(_, body)| filter::parse_classic(body));
        Ok(found.any(|found| found == Some(&program)))
    }

    /// Sets or removes both, so that the sysctl is never on without the filter. Returns whether
    /// that changed anything.
    pub fn route_localnet(&mut self, ns: &Ns, link: &str, on: bool) -> Result<bool, Error> {
        let what = format!("cannot change route_localnet and the loopback filter of {link}");
        let Some(found) = self.link(ns, link)? else {
            return if on {
                Err(Error::new(what, Errno::NODEV))
            } else {
                Ok(false)
            };
        };
        if on && self.routes_localnet(ns, link, found.index)? {
            return Ok(false);
        }
        let namespace = self.namespaces.get(ns)?;
        if on {
            let answers = namespace.rtnetlink.batch(vec![
                filter::create_clsact(found.index),
                filter::attach_classic(found.index, Direction::Ingress, &program()),
            ]);
            let mut errors = answers.into_iter().filter_map(|a| Some(a.err()?.errno));
            match errors.find(|errno| *errno != Errno::EXIST) {
                None => {}
                Some(Errno::NOENT | Errno::OPNOTSUPP) => {
                    self.lacks_link_filters = true;
                    tracing::warn!(
                        link,
                        "only nftables rules keep containers from the host's loopback addresses: \
                         the kernel lacks the module sch_ingress or cls_bpf"
                    );
                }
                Some(errno) => return Err(Error::new(what, errno)),
            }
        }
        let value = if on { "1" } else { "0" };
        within(namespace.fd(), || sysctl::write(&key(link), value))
            .flatten()
            .map_err(|e| Error::new(what, e))?;
        if !on {
            // A filter that stays does no harm.
            let detach = filter::detach(found.index, Direction::Ingress, filter::Slot::Usual);
            let _ = namespace.rtnetlink.request(detach);
        }
        Ok(true)
    }
}
