//! The part of a sandbox's policy that its resolver applies.

use std::collections::BTreeMap;
use std::net::IpAddr;

use dns::Permission;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A sandbox's rules about DNS names. Only the policy filter knows their ports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NamePolicy {
    /// The id of each pattern.
    pub patterns: BTreeMap<String, u64>,
    /// False in audit mode.
    pub is_enforced: bool,
    /// The policy filter's ids of the sandbox's endpoints.
    pub endpoints: Vec<u64>,
    /// The subnets of the sandbox's networks.
    pub subnets: Vec<IpNet>,
    /// The host's addresses in these subnets.
    pub gateways: Vec<IpAddr>,
    /// The sandbox's search domains, in lower case and with a dot in front.
    pub search: Vec<String>,
}

impl NamePolicy {
    /// Lists the ids of the patterns that match a name, or the domain of an SRV name.
    pub fn matching(&self, name: &str) -> impl Iterator<Item = u64> {
        std::iter::once(name)
            .chain(dns::srv_domain(name))
            .flat_map(policy::patterns_of)
            .filter_map(|pattern| self.patterns.get(&pattern).copied())
    }

    /// Whether a pattern matches the name itself.
    pub fn allows(&self, name: &str) -> bool {
        policy::patterns_of(name).any(|pattern| self.patterns.contains_key(&pattern))
    }

    /// Chooses the answer for a name that is not allowed.
    ///
    /// After REFUSED, C libraries give up their search list, and musl waits for its timeout. So the
    /// names that they try in passing do not exist.
    pub fn refusal(&self, name: &str) -> Permission {
        let is_searched = self
            .search
            .iter()
            .any(|domain| name.ends_with(domain.as_str()));
        if !self.is_enforced {
            Permission::Audited
        } else if is_searched || !name.contains('.') || name.ends_with(".arpa") {
            Permission::NoSuchName
        } else {
            Permission::Refused
        }
    }

    /// Whether a name can allow this address. Whoever controls a name chooses its addresses, so
    /// they must not lead to the containers of the sandbox's networks, or to a link-local address,
    /// where clouds serve their credentials.
    pub fn can_grant(&self, address: IpAddr) -> bool {
        let is_link_local = matches!(address, IpAddr::V4(address) if address.is_link_local());
        !is_link_local && self.is_outside(address)
    }

    /// Whether this is a unicast address of the host, or beyond the sandbox's networks.
    pub fn is_outside(&self, address: IpAddr) -> bool {
        let is_on_link = match address {
            IpAddr::V4(address) => address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        if is_on_link || address.is_multicast() || address.is_loopback() || address.is_unspecified()
        {
            return false;
        }
        self.gateways.contains(&address)
            || !self.subnets.iter().any(|subnet| subnet.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_opens_no_link_local_address() {
        let policy = NamePolicy::default();
        let link_local = IpAddr::from([169, 254, 0, 1]);
        assert!(!policy.can_grant(link_local));
        assert!(policy.is_outside(link_local));
        assert!(policy.can_grant(IpAddr::from([192, 0, 2, 1])));
    }
}
