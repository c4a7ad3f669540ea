//! Decides which subnets a host leases.

use ipnet::IpNet;
use thiserror::Error;

use crate::config::NetworkConfig;
use crate::lease::{Attributes, Lease, Subnets};
use crate::pool::Pool;

/// How many free subnets to choose from. Hosts that start together rarely pick the same one then.
const CANDIDATES: usize = 100;

#[derive(Debug, PartialEq)]
pub enum Choice {
    /// This host has a lease already. It keeps it.
    Keep(Subnets),
    /// Lease these subnets, which are free.
    Take(Subnets),
    /// This host has a lease that does not fit the network's configuration any more: delete it and choose again.
    Release(Subnets),
}

#[derive(Debug, Error, PartialEq)]
#[error("all subnets of {0} are leased")]
pub struct OutOfSubnets(IpNet);

/// `own` are the values of this host's lease, `previous` the subnets that it had last. `random` returns a number below its
/// argument.
pub fn choose(
    config: &NetworkConfig,
    leases: &[Lease],
    own: &Attributes,
    previous: Option<Subnets>,
    mut random: impl FnMut(usize) -> usize,
) -> Result<Choice, OutOfSubnets> {
    if let Some(lease) = leases
        .iter()
        .find(|lease| lease.attributes.is_same_host(own))
    {
        return Ok(match allows(config, lease.subnets) {
            true => Choice::Keep(lease.subnets),
            false => Choice::Release(lease.subnets),
        });
    }
    let leased: Vec<IpNet> = leases
        .iter()
        .flat_map(|lease| lease.subnets.iter())
        .collect();
    let is_free = |subnet: IpNet| {
        !leased
            .iter()
            .any(|leased| leased.contains(&subnet) || subnet.contains(leased))
    };
    if let Some(subnets) = previous
        && allows(config, subnets)
        && subnets.iter().all(is_free)
    {
        return Ok(Choice::Take(subnets));
    }
    let mut pick = |pool: &Pool| {
        let free = pool.free(&leased, CANDIDATES);
        let one = free.get(random(free.len().max(1))).copied();
        one.ok_or(OutOfSubnets(pool.network))
    };
    let v4 = config.v4.as_ref().map(&mut pick).transpose()?;
    let v6 = match (&config.v6, &config.v4, v4) {
        (None, ..) => None,
        // Two hosts that choose the same IPv4 subnet at once must choose the same IPv6 subnet, too: only then do their leases have
        // the same key, and the store refuses the second one.
        (Some(v6), Some(pool), Some(v4)) => {
            let counterpart = v6.counterpart(pool, v4);
            let usable = v6.allows(counterpart) && is_free(counterpart);
            Some(if usable { counterpart } else { pick(v6)? })
        }
        (Some(v6), ..) => Some(pick(v6)?),
    };
    let v4 = v4.and_then(|subnet| match subnet {
        IpNet::V4(v4) => Some(v4),
        IpNet::V6(_) => None,
    });
    let v6 = v6.and_then(|subnet| match subnet {
        IpNet::V6(v6) => Some(v6),
        IpNet::V4(_) => None,
    });
    Ok(Choice::Take(Subnets { v4, v6 }))
}

fn allows(config: &NetworkConfig, subnets: Subnets) -> bool {
    let fits = |pool: &Option<Pool>, subnet: Option<IpNet>| match (pool, subnet) {
        (Some(pool), Some(subnet)) => pool.allows(subnet),
        (None, None) => true,
        _ => false,
    };
    fits(&config.v4, subnets.v4.map(Into::into)) && fits(&config.v6, subnets.v6.map(Into::into))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn host(number: u8) -> Attributes {
        let value = format!(r#"{{"PublicIP":"192.0.2.{number}"}}"#);
        Lease::parse("10.5.1.0-24", &value).unwrap().attributes
    }

    fn lease(name: &str, number: u8) -> Lease {
        Lease {
            subnets: Subnets::parse(name).unwrap(),
            attributes: host(number),
        }
    }

    fn config(text: &str) -> NetworkConfig {
        NetworkConfig::parse(text).unwrap()
    }

    #[test]
    fn a_host_keeps_its_lease_and_returns_to_its_former_subnet() {
        let config = config(r#"{"Network":"10.5.0.0/16"}"#);
        let leases = [lease("10.5.3.0-24", 1), lease("10.6.0.0-24", 2)];
        let choose = |host: Attributes, previous: &str| {
            choose(&config, &leases, &host, Subnets::parse(previous), |_| 0).unwrap()
        };
        let subnets = |name| Subnets::parse(name).unwrap();
        assert_eq!(
            choose(host(1), "10.5.9.0-24"),
            Choice::Keep(subnets("10.5.3.0-24"))
        );
        assert_eq!(choose(host(2), ""), Choice::Release(subnets("10.6.0.0-24")));
        assert_eq!(
            choose(host(3), "10.5.9.0-24"),
            Choice::Take(subnets("10.5.9.0-24"))
        );
        // It belongs to another host now, or does not fit the configuration.
        for previous in [
            "10.5.3.0-24",
            "10.5.9.0-25",
            "10.7.9.0-24",
            "10.5.9.0-24&fc00::-64",
        ] {
            assert_eq!(
                choose(host(3), previous),
                Choice::Take(subnets("10.5.1.0-24"))
            );
        }
    }

    #[test]
    fn both_families_are_leased_together() {
        let config =
            config(r#"{"Network":"10.5.0.0/16","EnableIPv6":true,"IPv6Network":"fc00::/48"}"#);
        let taken = choose(&config, &[], &host(1), None, |count| count - 1);
        let expected = Subnets::parse("10.5.100.0-24&fc00:0:0:64::-64").unwrap();
        assert_eq!(taken, Ok(Choice::Take(expected)));
    }

    proptest! {
        /// Hosts come, go and come back. No two ever have overlapping subnets, and nobody is refused while there is room.
        #[test]
        fn leases_never_overlap(steps in proptest::collection::vec((0..20u8, any::<bool>(), any::<u16>()), 1..80)) {
            let config = config(r#"{"Network":"10.5.0.0/20","SubnetLen":24}"#);
            let mut leases: BTreeMap<u8, Lease> = BTreeMap::new();
            for (number, leaves, random) in steps {
                if leaves {
                    leases.remove(&number);
                    continue;
                }
                let all: Vec<Lease> = leases.values().cloned().collect();
                match choose(&config, &all, &host(number), None, |count| usize::from(random) % count) {
                    Ok(Choice::Keep(subnets)) => prop_assert_eq!(subnets, leases[&number].subnets),
                    Ok(Choice::Take(subnets)) => {
                        prop_assert!(all.iter().all(|other| other.subnets != subnets));
                        leases.insert(number, Lease { subnets, attributes: host(number) });
                    }
                    Ok(Choice::Release(_)) => prop_assert!(false, "the configuration has not changed"),
                    Err(_) => prop_assert_eq!(all.len(), 15),
                }
            }
        }
    }
}
