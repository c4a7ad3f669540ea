//! The warnings of `docker info` about the nodes' own networks. Each has a sentence with the cause,
//! and then the remedy.

use crate::node::Member;

pub fn warnings(member: &Member) -> Vec<String> {
    Vec::from_iter(missing_address(member))
}

fn missing_address(member: &Member) -> Option<String> {
    let (address, interface) = member.missing_address()?;
    let interface = interface.unwrap_or("its interface");
    Some(format!(
        "WARNING: this node waits for its address {address}, and its containers reach no other \
         node. Bring {interface} up, or join the swarm again with another --advertise-addr"
    ))
}
