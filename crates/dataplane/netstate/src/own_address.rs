//! Tells whether an address is still one of the host's, without a list of all interfaces.

use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd as _;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::netlink::{Monitor, Protocol};

/// RFC 863. Nothing is sent.
const DISCARD: u16 = 9;

/// How often to ask [`has_address`], to follow a host's address within a second.
pub const ADDRESS_CHECK: Duration = Duration::from_millis(200);

/// In the calling thread's network namespace. `connect` fails where `ip_nonlocal_bind` lets `bind` take any address.
pub fn has_address(address: IpAddr) -> bool {
    let socket = UdpSocket::bind((address, 0));
    socket.is_ok_and(|socket| socket.connect((address, DISCARD)).is_ok())
}

/// Waits until any address of the host changes. Returns at once if `address` is gone already, or if the kernel cannot report changes.
pub async fn address_change(address: IpAddr) {
    let groups = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
    let Ok(monitor) = Monitor::open(Protocol::Route, groups as u32) else {
        return;
    };
    // SAFETY: a `BorrowedFd` stays the same open descriptor for its lifetime, which the `AsyncFd` cannot outlive.
    let socket = unsafe { AsyncFd::register_with_interest(monitor.as_fd(), Interest::READABLE) };
    if let Ok(socket) = socket
        && has_address(address)
    {
        let _ = socket.readable().await;
    }
}
