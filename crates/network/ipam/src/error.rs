//! Errors, with Docker's texts.

use std::net::IpAddr;

use ipnet::IpNet;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Pool overlaps with other one on this address space")]
    Overlap,
    #[error("all predefined address pools have been fully subnetted")]
    NoPool,
    #[error("no predefined address pool has a free /{0} subnet")]
    NoPoolOfSize(u8),
    #[error(
        "subnet {0} only gives a size: it cannot have an ip-range, a gateway or auxiliary addresses"
    )]
    SizeOnly(IpNet),
    #[error("no available addresses on this pool")]
    NoAddress,
    #[error("Address already in use")]
    InUse,
    #[error("requested address is out of range")]
    OutOfRange,
    /// The subnets of a default pool would be larger than the pool, or their prefix longer than an address.
    #[error("invalid pools size: {0}")]
    PoolSize(u8),
    #[error("all free subnets of the default address pools are excluded (--exclude-subnet)")]
    PoolsAvoided,
    #[error("plugin {0} not supported: networks that hosts share need the default IPAM driver")]
    Driver(String),
    #[error("ipam configuration: {0}")]
    Config(String),
    #[error("gateway of {0}: {1}")]
    Gateway(IpNet, Box<Self>),
    #[error("auxiliary address {0}: {1}")]
    Auxiliary(IpAddr, Box<Self>),
    #[error("invalid vxlan id value {0:?} passed")]
    InvalidVni(String),
    #[error("could not assign vxlan id {0} to pool {1}: it is in use")]
    VniInUse(u32, IpNet),
    #[error("could not obtain vxlan id for pool {0}")]
    NoVni(IpNet),
}
