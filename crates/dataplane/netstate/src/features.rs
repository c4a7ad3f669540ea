//! Asks the kernel what it supports, without creating anything.

use rustix::io::Errno;

use crate::netlink::{Protocol, Socket};
use crate::nftables::read::host_tables;
use crate::rtnetlink::link;

/// The kernel modules that networks need and this kernel lacks.
pub fn missing_modules() -> Vec<&'static str> {
    let is_missing = |kind: &&str| {
        let answer =
            Socket::open(Protocol::Route).map(|mut socket| socket.request(link::probe(kind)));
        matches!(answer, Ok(Err(nack)) if nack.errno == Errno::OPNOTSUPP)
    };
    let links = ["bridge", "veth", "vxlan"].into_iter().filter(is_missing);
    links
        .chain(host_tables().is_err().then_some("nf_tables"))
        .collect()
}
