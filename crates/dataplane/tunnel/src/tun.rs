//! A queue of a TUN device (`linux/if_tun.h`).

use std::ffi::{c_short, c_uint, c_ulong};
use std::fs::File;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::atomic::{AtomicU16, Ordering};

use crate::gro::MAX_PARTS;
use crate::offload::{HEADER, Offload};
use crate::sys::check;
use crate::vxlan_queue::VxlanQueue;

const ETHERNET_HEADER: u16 = 14;
const TUN_F_UDP_TUNNEL_GSO: c_uint = 0x80;
const TUN_F_UDP_TUNNEL_GSO_CSUM: c_uint = 0x100;
/// Long TCP and UDP packets, also inside VXLAN packets (since Linux 6.17); or only long TCP packets. The first that the kernel
/// knows is used.
const OFFLOADS: [c_uint; 2] = [
    libc::TUN_F_CSUM
        | libc::TUN_F_TSO4
        | libc::TUN_F_TSO6
        | libc::TUN_F_USO4
        | libc::TUN_F_USO6
        | TUN_F_UDP_TUNNEL_GSO
        | TUN_F_UDP_TUNNEL_GSO_CSUM,
    libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6,
];

/// With this environment variable, the device is used as before Linux 6.17: for tests and benchmarks on newer kernels.
const AS_ON_OLD_KERNELS: &str = "PONTOON_OLD_TUN";

pub struct Tun {
    file: File,
    /// Whether the kernel takes long packets inside VXLAN packets.
    pub joins_vxlan: bool,
    /// Whether it takes long UDP packets. Some kernels before 6.17 would too, but lose those that are for a tunnel's socket.
    pub joins_udp: bool,
    /// Gets such packets if the device itself would cut them.
    pub vxlan_queue: Option<VxlanQueue>,
    /// Added to the position of the outer UDP header in such packets.
    outer_l4_bias: AtomicU16,
}

impl Tun {
    /// Opens another queue of a device that exists in the calling thread's namespace, or uses
    /// the one that is `inherited` from another process.
    pub fn open(device: &str, carries_vxlan: bool, inherited: Option<OwnedFd>) -> io::Result<Self> {
        // The kernel would create a missing device, which would be gone with this process.
        let index = rustix::net::netdevice::name_to_index(
            rustix::net::socket(
                rustix::net::AddressFamily::INET,
                rustix::net::SocketType::DGRAM,
                None,
            )?,
            device,
        )?;
        let file = inherited.map_or_else(|| open_queue(device), |queue| Ok(queue.into()))?;
        for (option, value) in [
            (libc::TUNSETVNETHDRSZ, HEADER as i32),
            (libc::TUNSETVNETLE, 1),
        ] {
            // SAFETY: the kernel reads one integer, which outlives the call.
            check(unsafe { libc::ioctl(file.as_raw_fd(), option, &raw const value) })?;
        }
        let skipped = usize::from(std::env::var_os(AS_ON_OLD_KERNELS).is_some());
        let accepted = OFFLOADS.into_iter().skip(skipped).find(|offloads| {
            let offloads = c_ulong::from(*offloads);
            // SAFETY: the argument is a number.
            unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) == 0 }
        });
        let has_all_offloads = accepted == Some(OFFLOADS[0]);
        let mut joins_vxlan = has_all_offloads;
        let mut vxlan_queue = None;
        if carries_vxlan && !joins_vxlan {
            // It stays open if the next step fails: the programs of a former process may be attached.
            vxlan_queue = Some(VxlanQueue::open(index)?);
            match netstate::attach_tun_offload(index) {
                Ok(()) => joins_vxlan = true,
                Err(error) => {
                    tracing::info!(device, %error, "cannot attach eBPF programs: TCP through the tunnel will be slower")
                }
            }
        }
        Ok(Self {
            file,
            joins_vxlan,
            joins_udp: has_all_offloads,
            vxlan_queue,
            outer_l4_bias: AtomicU16::new(0),
        })
    }

    /// Reads an offload header and a packet.
    pub fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.file).read(buffer)
    }

    /// Writes a packet, which consists of parts of `buffer`. Fails with `EINVAL` if the kernel does not understand `offload`.
    pub fn write(
        &self,
        offload: &Offload,
        buffer: &[u8],
        parts: &[Range<usize>],
    ) -> io::Result<()> {
        // This kernel would refuse the tunnel's part of the header. A BPF program makes up for it.
        let tunnel = offload.tunnel.filter(|_| self.vxlan_queue.is_none());
        let offload = &Offload { tunnel, ..*offload };
        let bias = self.outer_l4_bias.load(Ordering::Relaxed);
        match self.write_biased(offload, bias, buffer, parts) {
            // The first kernels that know such packets want positions as if there were an Ethernet header, also on devices
            // without one.
            Err(error)
                if offload.tunnel.is_some()
                    && bias == 0
                    && error.raw_os_error() == Some(libc::EINVAL) =>
            {
                self.write_biased(offload, ETHERNET_HEADER, buffer, parts)?;
                self.outer_l4_bias.store(ETHERNET_HEADER, Ordering::Relaxed);
                Ok(())
            }
            written => written,
        }
    }

    fn write_biased(
        &self,
        offload: &Offload,
        bias: u16,
        buffer: &[u8],
        parts: &[Range<usize>],
    ) -> io::Result<()> {
        let mut offload = *offload;
        if let Some(tunnel) = &mut offload.tunnel {
            tunnel.outer_l4 += bias;
        }
        let header = offload.encode();
        let mut slices = [IoSlice::new(&header); 1 + MAX_PARTS];
        for (slice, part) in slices.iter_mut().skip(1).zip(parts) {
            *slice = IoSlice::new(&buffer[part.clone()]);
        }
        let used = slices.len().min(1 + parts.len());
        (&self.file).write_vectored(&slices[..used]).map(drop)
    }
}

pub fn is_queue_of(descriptor: &OwnedFd, device: &str) -> bool {
    // SAFETY: all fields are plain data, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes one `ifreq`, which outlives the call. Other files refuse the request.
    let result = unsafe { libc::ioctl(descriptor.as_raw_fd(), libc::TUNGETIFF, &raw mut request) };
    let name = request.ifr_name.into_iter().take_while(|byte| *byte != 0);
    result == 0 && name.eq(device.bytes().map(|byte| byte as libc::c_char))
}

fn open_queue(device: &str) -> io::Result<File> {
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    // SAFETY: all fields are plain data, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (target, byte) in request.ifr_name.iter_mut().zip(device.bytes()) {
        *target = byte as libc::c_char;
    }
    let flags = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR | libc::IFF_MULTI_QUEUE;
    request.ifr_ifru.ifru_flags = flags as c_short;
    // SAFETY: the kernel reads and writes one `ifreq`, which outlives the call.
    check(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    Ok(file)
}

impl AsFd for Tun {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
