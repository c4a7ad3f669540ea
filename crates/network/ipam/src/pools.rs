//! Allocates subnets in one address space.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use sha2::{Digest, Sha256};

use crate::error::Error;

/// A pool from which subnets with the prefix length `size` are allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultPool {
    pub base: IpNet,
    pub size: u8,
}

impl DefaultPool {
    /// Creates a pool as given with `--default-address-pool base=…,size=…`. Fails if `size` does not fit.
    pub fn new(base: IpNet, size: u8) -> Result<Self, Error> {
        if size < base.prefix_len() || size > base.max_prefix_len() {
            return Err(Error::PoolSize(size));
        }
        Ok(Self { base, size })
    }

    /// Returns Docker's default pool for the networks of a swarm: `10.0.0.0/8` with `/24` subnets.
    pub fn swarm() -> Self {
        v4(10, 0, 8, 24)
    }

    /// Returns a host's pool of unique local addresses (RFC 4193): a `/48` that is derived from the host's id as in Docker,
    /// with `/64` subnets.
    pub fn unique_local(host_id: &str) -> Self {
        let hash = Sha256::digest(host_id.as_bytes());
        let global_id = hash[..8]
            .iter()
            .fold(0u64, |n, byte| n << 8 | u64::from(*byte))
            & 0xff_ffff_ffff;
        let bits = 0xfd << 120 | u128::from(global_id) << 80;
        Self {
            base: IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::from_bits(bits), 48)),
            size: 64,
        }
    }
}

fn v4(a: u8, b: u8, prefix: u8, size: u8) -> DefaultPool {
    DefaultPool {
        base: IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), prefix)),
        size,
    }
}

/// The allocated subnets, taken from default pools or claimed explicitly. They never overlap.
#[derive(Clone, Debug)]
pub struct Pools {
    defaults: Vec<DefaultPool>,
    /// By address family and first address. As claimed subnets do not overlap each other, a new one can only overlap its
    /// neighbours in this order.
    claimed: BTreeMap<(bool, u128), IpNet>,
    /// The ranges of the networks that share a claimed subnet.
    shared: BTreeMap<IpNet, BTreeSet<Option<IpNet>>>,
}

impl Pools {
    /// Default pools that [`DefaultPool::new`] would reject are never used.
    pub fn new(defaults: Vec<DefaultPool>) -> Self {
        Self {
            defaults,
            claimed: BTreeMap::new(),
            shared: BTreeMap::new(),
        }
    }

    /// Creates Docker's default pools for local networks, in its order (libnetwork/ipamutils/utils.go). For IPv6, add
    /// [`DefaultPool::unique_local`].
    pub fn local() -> Self {
        Self::new(vec![
            v4(172, 17, 16, 16),
            v4(172, 18, 16, 16),
            v4(172, 19, 16, 16),
            v4(172, 20, 14, 16),
            v4(172, 24, 14, 16),
            v4(172, 28, 14, 16),
            v4(192, 168, 16, 20),
        ])
    }

    /// Adds a default pool after the others.
    pub fn add_default(&mut self, pool: DefaultPool) {
        self.defaults.push(pool);
    }

    /// Allocates the first subnet of the default pools that overlaps neither an allocated one nor `avoid`.
    pub fn take_default(&mut self, v6: bool, avoid: &[IpNet]) -> Result<IpNet, Error> {
        self.take_sized(v6, 0, avoid)
    }

    /// Allocates as [`Self::take_default`] does, with the prefix length `size`. 0 stands for each pool's own, as in
    /// `--subnet 0.0.0.0/0`.
    pub fn take_sized(&mut self, v6: bool, size: u8, avoid: &[IpNet]) -> Result<IpNet, Error> {
        let taken = |subnet: &IpNet| {
            self.overlapping(subnet)
                .or_else(|| avoid.iter().copied().find(|a| overlap(a, subnet)))
        };
        let free = self
            .defaults
            .iter()
            .filter(|pool| pool.base.addr().is_ipv6() == v6)
            .find_map(|pool| match size {
                0 => first_free(pool, taken),
                _ => first_free(&DefaultPool { size, ..*pool }, taken),
            })
            .ok_or(match size {
                0 => Error::NoPool,
                _ => Error::NoPoolOfSize(size),
            })?;
        self.claim(free)?;
        Ok(free)
    }

    /// Allocates `subnet`. On [`Error::Overlap`], [`Self::overlapping`] returns the conflicting subnet.
    pub fn claim(&mut self, subnet: IpNet) -> Result<(), Error> {
        if self.overlapping(&subnet).is_some() {
            return Err(Error::Overlap);
        }
        self.claimed.insert(key(&subnet), subnet.trunc());
        Ok(())
    }

    /// Releases `subnet`, if exactly this subnet is allocated.
    pub fn release(&mut self, subnet: &IpNet) {
        if self.claimed.get(&key(subnet)) == Some(&subnet.trunc()) {
            self.claimed.remove(&key(subnet));
        }
    }

    /// Allocates `subnet` so that others can share exactly this subnet, each with a different range.
    pub fn claim_shared(&mut self, subnet: IpNet, range: Option<IpNet>) -> Result<(), Error> {
        if !self.shared.contains_key(&subnet) {
            self.claim(subnet)?;
        }
        if self.shared.entry(subnet).or_default().insert(range) {
            Ok(())
        } else {
            Err(Error::Overlap)
        }
    }

    /// Releases a range, and `subnet` unless others still share it.
    pub fn release_shared(&mut self, subnet: &IpNet, range: Option<IpNet>) {
        if let Some(ranges) = self.shared.get_mut(subnet) {
            ranges.remove(&range);
            if !ranges.is_empty() {
                return;
            }
        }
        self.shared.remove(subnet);
        self.release(subnet);
    }

    /// Returns an allocated subnet that overlaps with `subnet`.
    pub fn overlapping(&self, subnet: &IpNet) -> Option<IpNet> {
        let (_, last) = bounds(subnet);
        let up_to_its_end = ..=(subnet.addr().is_ipv6(), last);
        let (_, nearest) = self.claimed.range(up_to_its_end).next_back()?;
        overlap(nearest, subnet).then_some(*nearest)
    }
}

/// Returns the first free subnet of `pool`. `taken` returns a subnet that overlaps the candidate, if there is one; the
/// search continues after its end.
fn first_free(pool: &DefaultPool, taken: impl Fn(&IpNet) -> Option<IpNet>) -> Option<IpNet> {
    DefaultPool::new(pool.base, pool.size).ok()?;
    let (mut at, last) = bounds(&pool.base);
    while at <= last {
        let subnet = IpNet::new(address(pool.base.addr().is_ipv6(), at), pool.size).ok()?;
        match taken(&subnet) {
            None => return Some(subnet),
            // Continue after the larger of the two. Subnets are aligned, so that is where a candidate begins.
            Some(other) => at = bounds(&other).1.max(bounds(&subnet).1).checked_add(1)?,
        }
    }
    None
}

/// Whether two subnets have an address in common.
pub fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

fn key(subnet: &IpNet) -> (bool, u128) {
    (subnet.addr().is_ipv6(), bounds(subnet).0)
}

/// Returns the first and last address of a subnet as numbers.
pub(crate) fn bounds(net: &IpNet) -> (u128, u128) {
    (number(net.network()), number(net.broadcast()))
}

pub(crate) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(a) => u128::from(a.to_bits()),
        IpAddr::V6(a) => a.to_bits(),
    }
}

pub(crate) fn address(v6: bool, number: u128) -> IpAddr {
    match v6 {
        true => IpAddr::V6(Ipv6Addr::from_bits(number)),
        // Cannot overflow: the number was computed from an IPv4 address.
        false => IpAddr::V4(Ipv4Addr::from_bits(number as u32)),
    }
}
