//! Why the agent cannot start or go on.

use std::net::SocketAddr;
use std::path::PathBuf;

use thiserror::Error;

use crate::choice::OutOfSubnets;
use crate::cloud::CloudError;
use crate::interfaces::InterfaceError;
use crate::lease::Subnets;
use crate::rows::SiteError;

#[derive(Debug, Error)]
pub enum Error {
    #[error(transparent)]
    Interface(#[from] InterfaceError),
    #[error("cannot use the WireGuard key in {}", .0.display())]
    Key(PathBuf, #[source] std::io::Error),
    #[error("interface {0} is gone, down or without its address")]
    InterfaceGone(String),
    #[error(transparent)]
    Site(#[from] SiteError),
    #[error("cannot use the store")]
    Open(#[source] kv::Error),
    #[error("cannot lease a subnet")]
    Store(#[from] kv::Error),
    #[error("cannot lease a subnet")]
    Full(#[from] OutOfSubnets),
    #[error("cannot lease a subnet: other hosts are always faster")]
    Races,
    #[error(
        "subnet {0} belongs to another host now: start again to lease another one, then restart the container engine"
    )]
    Lost(Subnets),
    #[error("{0}")]
    Kubernetes(String),
    #[error(
        "this node has the subnet {0} now, and no longer {1}: start again, and replace this node's pods"
    )]
    Reassigned(Subnets, Subnets),
    #[error("flanneld or another agent runs this network on this host: stop it first")]
    AlreadyRunning,
    #[error("the agent would not start: {0}")]
    WouldWait(String),
    #[error("cannot read this host's network state")]
    Read(#[source] std::io::Error),
    #[error("another network of this host has the device {0}: give each its own VNI")]
    DeviceInUse(String),
    #[error("cannot add this host's route to the cloud's network")]
    Cloud(#[from] CloudError),
    #[error("cannot start the thread that keeps the iptables rules")]
    Thread(#[source] std::io::Error),
    #[error("cannot write {}", .0.display())]
    Write(PathBuf, #[source] std::io::Error),
    #[error("cannot serve health checks at {0}")]
    Listen(SocketAddr, #[source] std::io::Error),
    #[error("cannot manage the kernel's network state")]
    KernelStart(#[source] netstate::Error),
    #[error(transparent)]
    Kernel(#[from] netstate::Error),
}
