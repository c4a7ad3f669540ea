use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;

/// The TUN devices of the encrypted networks, and the other hosts that have endpoints on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptedTunnel {
    pub netns: PathBuf,
    /// The port of the networks' VXLAN devices.
    pub vxlan_port: u16,
    /// This host's tunnel address.
    pub address: Ipv4Addr,
    pub to_pontoon: TunnelDevice,
    pub to_docker: TunnelDevice,
    /// The hosts of `to_docker` that run Docker's daemon. The others run Pontoon and only use Docker's format.
    pub docker_daemons: BTreeSet<Ipv4Addr>,
    /// The device for Docker's hosts is one with which the kernel encrypts.
    pub kernel_esp: bool,
}

/// A TUN device, and the hosts that are reached through it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelDevice {
    pub name: String,
    pub hosts: BTreeSet<Ipv4Addr>,
}
