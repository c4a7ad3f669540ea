//! The range that hosts lease their subnets from, for one IP family.

use std::net::IpAddr;

use ipnet::IpNet;

/// The range of subnets in the cluster's network. Both ends are leased, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pool {
    pub network: IpNet,
    pub subnet_len: u8,
    pub first: IpNet,
    pub last: IpNet,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    pub subnet_len: Option<u8>,
    pub first: Option<IpAddr>,
    pub last: Option<IpAddr>,
}

impl Pool {
    /// Applies flannel's defaults and limits: a subnet holds at least four addresses, and the network at least four subnets.
    pub fn new(network: IpNet, limits: Limits) -> Result<Self, String> {
        let network = network.trunc();
        let (bits, prefix) = (network.max_prefix_len(), network.prefix_len());
        let usual = if bits == 32 { 24 } else { 64 };
        let subnet_len = match limits.subnet_len.filter(|len| *len > 0) {
            Some(len) if len > bits - 2 => {
                return Err(format!(
                    "subnets of length /{len} are too small: want at most /{}",
                    bits - 2
                ));
            }
            Some(len) if len < prefix.saturating_add(2) => {
                return Err(format!(
                    "{network} has no space for four subnets of length /{len}"
                ));
            }
            Some(len) => len,
            None if prefix > bits - 4 => {
                return Err(format!(
                    "{network} is too small: want at most /{}",
                    bits - 4
                ));
            }
            None if prefix <= usual - 2 => usual,
            None => prefix + 2,
        };
        let subnet = |number| nth_subnet(network, subnet_len, number);
        let end = |address: Option<IpAddr>, default| match address {
            None => Ok(default),
            Some(address) => match IpNet::new(address, subnet_len) {
                Ok(subnet) if !network.contains(&subnet) => {
                    Err(format!("{address} is not in {network}"))
                }
                Ok(subnet) if subnet.trunc() != subnet => Err(format!(
                    "{address} is not the first address of a /{subnet_len}"
                )),
                Ok(subnet) => Ok(subnet),
                Err(_) => Err(format!("{address} is of another IP family than {network}")),
            },
        };
        let count = 1u128 << (subnet_len - prefix).min(127);
        Ok(Self {
            network,
            subnet_len,
            // The first subnet has the network's own address, which causes trouble with old routers.
            first: end(limits.first, subnet(1))?,
            last: end(limits.last, subnet(count - 1))?,
        })
    }

    /// Whether a host may lease this subnet.
    pub fn allows(&self, subnet: IpNet) -> bool {
        let range = number(self.first.addr())..=number(self.last.addr());
        subnet.addr().is_ipv4() == self.network.addr().is_ipv4()
            && subnet.prefix_len() == self.subnet_len
            && range.contains(&number(subnet.addr()))
    }

    /// The subnet at the same place of this pool as `subnet` is in `other`.
    pub fn counterpart(&self, other: &Pool, subnet: IpNet) -> IpNet {
        let size = 1u128 << (other.network.max_prefix_len() - other.subnet_len).min(127);
        let place = number(subnet.addr()).wrapping_sub(number(other.first.addr())) / size;
        let first = number(self.first.addr()).wrapping_sub(number(self.network.addr()));
        let size = 1u128 << (self.network.max_prefix_len() - self.subnet_len).min(127);
        nth_subnet(
            self.network,
            self.subnet_len,
            (first / size).wrapping_add(place),
        )
    }

    /// Finds up to `most` free subnets, lowest first.
    pub fn free(&self, leased: &[IpNet], most: usize) -> Vec<IpNet> {
        let mut found = Vec::new();
        let mut next = Some(self.first);
        while let Some(subnet) = next.filter(|subnet| self.allows(*subnet) && found.len() < most) {
            let overlap = leased
                .iter()
                .find(|leased| leased.contains(&subnet) || subnet.contains(*leased));
            // Skips a larger lease at once: the network may have been cut into other pieces before.
            let used = overlap
                .copied()
                .filter(|leased| leased.contains(&subnet))
                .unwrap_or(subnet);
            if overlap.is_none() {
                found.push(subnet);
            }
            next = number(used.broadcast()).checked_add(1).and_then(|n| {
                IpNet::new(address(n, subnet.addr().is_ipv4())?, self.subnet_len).ok()
            });
        }
        found
    }
}

fn nth_subnet(network: IpNet, len: u8, n: u128) -> IpNet {
    let size = 1u128 << (network.max_prefix_len() - len).min(127);
    let first = number(network.addr()).wrapping_add(n.wrapping_mul(size));
    let address = address(first, network.addr().is_ipv4()).unwrap_or(network.addr());
    IpNet::new(address, len).unwrap_or(network)
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

fn address(number: u128, v4: bool) -> Option<IpAddr> {
    match v4 {
        true => Some(IpAddr::V4(u32::try_from(number).ok()?.into())),
        false => Some(IpAddr::V6(number.into())),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pool(network: &str, limits: Limits) -> Result<String, String> {
        let pool = Pool::new(network.parse().unwrap(), limits)?;
        Ok(format!("{} to {}", pool.first, pool.last))
    }

    #[test]
    fn defaults_and_limits_are_those_of_flannel() {
        let len = |len| Limits {
            subnet_len: Some(len),
            ..Limits::default()
        };
        let none = Limits::default();
        for (network, limits, expected) in [
            ("10.5.0.0/16", none, Ok("10.5.1.0/24 to 10.5.255.0/24")),
            ("10.5.0.0/23", none, Ok("10.5.0.128/25 to 10.5.1.128/25")),
            (
                "10.5.0.0/16",
                len(28),
                Ok("10.5.0.16/28 to 10.5.255.240/28"),
            ),
            (
                "10.5.0.0/29",
                none,
                Err("10.5.0.0/29 is too small: want at most /28"),
            ),
            (
                "10.5.0.0/16",
                len(31),
                Err("subnets of length /31 are too small: want at most /30"),
            ),
            (
                "10.5.0.0/16",
                len(17),
                Err("10.5.0.0/16 has no space for four subnets of length /17"),
            ),
            (
                "fc00::/48",
                none,
                Ok("fc00:0:0:1::/64 to fc00:0:0:ffff::/64"),
            ),
            (
                "fc00::/63",
                none,
                Ok("fc00::8000:0:0:0/65 to fc00:0:0:1:8000::/65"),
            ),
            ("::/0", none, Ok("0:0:0:1::/64 to ffff:ffff:ffff:ffff::/64")),
            ("0.0.0.0/0", none, Ok("0.0.1.0/24 to 255.255.255.0/24")),
        ] {
            let expected = expected.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(pool(network, limits), expected, "{network}");
        }
        let first = |text: &str| Limits {
            first: Some(text.parse().unwrap()),
            ..Limits::default()
        };
        assert_eq!(
            pool("10.5.0.0/16", first("10.5.9.0")).unwrap(),
            "10.5.9.0/24 to 10.5.255.0/24"
        );
        for wrong in ["10.6.0.0", "10.5.9.1", "fc00::"] {
            pool("10.5.0.0/16", first(wrong)).unwrap_err();
        }
    }

    proptest! {
        #[test]
        fn free_subnets_overlap_no_lease_and_none_is_missed(
            leases in proptest::collection::vec((0..=255u8, 22..=28u8), 0..40),
            subnet_len in 22..=28u8,
        ) {
            let network = "10.5.0.0/16".parse().unwrap();
            let limits = Limits { subnet_len: Some(subnet_len), ..Limits::default() };
            let pool = Pool::new(network, limits).unwrap();
            let leases: Vec<IpNet> = leases.into_iter()
                .map(|(third, len)| IpNet::new([10, 5, third, 0].into(), len).unwrap().trunc())
                .collect();
            let expected: Vec<IpNet> = network.subnets(subnet_len).unwrap().skip(1)
                .filter(|subnet| leases.iter().all(|l| !l.contains(subnet) && !subnet.contains(l)))
                .collect();
            prop_assert_eq!(&pool.free(&leases, usize::MAX), &expected);
            prop_assert_eq!(pool.free(&leases, 3), expected.into_iter().take(3).collect::<Vec<_>>());
        }
    }
}
