//! Allocates the addresses of one subnet.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::error::Error;
use crate::pools;
use crate::range_set::RangeSet;

/// The allocated addresses of one subnet.
///
/// The network and broadcast addresses (IPv4) and the subnet-router anycast address (IPv6) are reserved, except in subnets
/// of one or two addresses (RFC 3021, RFC 6164).
#[derive(Clone, Debug)]
pub struct Addresses {
    subnet: IpNet,
    /// First and last address that [`Self::take`] returns, as numbers. `None` if the range is outside the subnet.
    range: Option<(u128, u128)>,
    used: RangeSet,
    last_taken: Option<u128>,
}

impl Addresses {
    /// [`Self::take`] returns only addresses in both `subnet` and `range`. [`Self::claim`] accepts any address in `subnet`.
    pub fn new(subnet: IpNet, range: Option<IpNet>) -> Self {
        let subnet = subnet.trunc();
        let range = match range {
            Some(range) if subnet.contains(&range) => Some(pools::bounds(&range)),
            Some(range) if range.contains(&subnet) => Some(pools::bounds(&subnet)),
            Some(_) => None,
            None => Some(pools::bounds(&subnet)),
        };
        let mut used = RangeSet::default();
        for reserved in reserved(&subnet).into_iter().flatten() {
            used.insert(reserved);
        }
        Self {
            subnet,
            range,
            used,
            last_taken: None,
        }
    }

    pub fn subnet(&self) -> IpNet {
        self.subnet
    }

    /// Allocates the lowest free address.
    pub fn take(&mut self) -> Result<IpAddr, Error> {
        let (first, last) = self.range.ok_or(Error::NoAddress)?;
        let free = self.used.first_gap(first, last).ok_or(Error::NoAddress)?;
        Ok(self.mark_taken(free))
    }

    /// Allocates the lowest address that is also free in those `others` that have the same subnet.
    pub fn take_beside(&mut self, others: &[Self]) -> Result<IpAddr, Error> {
        let (mut candidate, last) = self.range.ok_or(Error::NoAddress)?;
        loop {
            let free = others
                .iter()
                .filter(|other| other.subnet == self.subnet)
                .chain([&*self])
                .try_fold(candidate, |from, space| space.used.first_gap(from, last))
                .ok_or(Error::NoAddress)?;
            if free == candidate {
                return Ok(self.mark_taken(free));
            }
            candidate = free;
        }
    }

    pub fn is_used(&self, address: IpAddr) -> bool {
        let number = pools::number(address);
        self.subnet.contains(&address) && self.used.first_gap(number, number).is_none()
    }

    /// Allocates the next free address after the last one taken, and starts over at the end. So a released address is reused
    /// as late as possible.
    pub fn take_serial(&mut self) -> Result<IpAddr, Error> {
        let (first, last) = self.range.ok_or(Error::NoAddress)?;
        let next = self.last_taken.and_then(|taken| taken.checked_add(1));
        let free = next
            .and_then(|next| self.used.first_gap(next, last))
            .or_else(|| self.used.first_gap(first, last))
            .ok_or(Error::NoAddress)?;
        Ok(self.mark_taken(free))
    }

    /// Allocates this address. It may be outside the range, but not outside the subnet.
    pub fn claim(&mut self, address: IpAddr) -> Result<(), Error> {
        if !self.subnet.contains(&address) {
            return Err(Error::OutOfRange);
        }
        match self.used.insert(pools::number(address)) {
            true => Ok(()),
            false => Err(Error::InUse),
        }
    }

    /// Releases an address. Does nothing if it is free, reserved or outside the subnet.
    pub fn release(&mut self, address: IpAddr) {
        let number = pools::number(address);
        if self.subnet.contains(&address) && !reserved(&self.subnet).contains(&Some(number)) {
            self.used.remove(number);
        }
    }

    /// Returns the number of allocated addresses, including the reserved ones.
    pub fn used(&self) -> u128 {
        self.used.count(0, u128::MAX)
    }

    /// Returns how many more addresses [`Self::take`] can return.
    pub fn available(&self) -> u128 {
        self.range.map_or(0, |(first, last)| {
            (last - first).saturating_add(1) - self.used.count(first, last)
        })
    }

    fn mark_taken(&mut self, number: u128) -> IpAddr {
        self.used.insert(number);
        self.last_taken = Some(number);
        pools::address(self.subnet.addr().is_ipv6(), number)
    }
}

fn reserved(subnet: &IpNet) -> [Option<u128>; 2] {
    let (first, last) = pools::bounds(subnet);
    if last - first < 2 {
        return [None, None];
    }
    [Some(first), subnet.addr().is_ipv4().then_some(last)]
}
