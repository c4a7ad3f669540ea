//! A thread that moves packets between a queue of the TUN device and a socket.
//!
//! It serves both directions. So the answer to a packet, which the kernel often has ready at once, need not wake up another thread.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::ArcSwap;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use tokio::sync::mpsc::UnboundedSender;

use crate::framing::Framing;
use crate::gro::Merger;
use crate::offload::{HEADER, Offload};
use crate::sockets::Sockets;
use crate::tun::Tun;
use crate::wire::{Endpoint, Io, Outgoing, Received};

/// Longer than any packet or batch of datagrams.
const MAX_RECEIVED: usize = 1 << 16;
/// Room for one long batch or several short ones, so that it all stays in the processor's cache.
const BUFFER: usize = 2 * MAX_RECEIVED;
/// Room before received datagrams, for headers that are put back.
pub const HEADROOM: usize = 64;

/// How many packets or batches go in one direction before it is the other one's turn.
const TURN: usize = 16;

/// Moves packets until it is dropped.
pub struct Pump {
    ends: Arc<Ends>,
    thread: Option<JoinHandle<()>>,
}

impl Pump {
    /// `failed` gets the error if the thread has to stop. Only one pump `reads_tcp`, so that the
    /// packets of a connection stay in order.
    pub fn start(
        tun: Tun,
        sockets: Sockets,
        reads_tcp: bool,
        vxlan_port: Option<u16>,
        framing: Arc<ArcSwap<Framing>>,
        failed: UnboundedSender<io::Error>,
    ) -> io::Result<Self> {
        let merger = Merger::new(vxlan_port, tun.joins_vxlan, tun.joins_udp);
        let stop = eventfd(0, EventfdFlags::CLOEXEC)?;
        let ends = Arc::new(Ends {
            tun,
            sockets,
            framing,
            stop,
        });
        let shared = ends.clone();
        let thread = std::thread::Builder::new().name("pump".into());
        let thread = thread.spawn(move || {
            if let Err(error) = run(&shared, merger, reads_tcp) {
                let _ = failed.send(error);
            }
        })?;
        Ok(Self {
            ends,
            thread: Some(thread),
        })
    }

    /// Its queue of the device, and its UDP socket.
    pub fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.ends.tun.as_fd(), self.ends.sockets.udp.as_fd()]
    }

    pub fn sockets(&self) -> &Sockets {
        &self.ends.sockets
    }
}

impl Drop for Pump {
    fn drop(&mut self) {
        let _ = rustix::io::write(&self.ends.stop, &1u64.to_ne_bytes());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Ends {
    tun: Tun,
    sockets: Sockets,
    framing: Arc<ArcSwap<Framing>>,
    stop: OwnedFd,
}

fn run(ends: &Ends, merger: Merger, reads_tcp: bool) -> io::Result<()> {
    let (mut to_network, mut to_device) = (ToNetwork::new(), ToDevice::new(merger));
    let mut sources = vec![
        PollFd::new(&ends.stop, PollFlags::IN),
        PollFd::new(&ends.sockets.udp, PollFlags::IN),
        PollFd::new(&ends.tun, PollFlags::IN),
    ];
    let tcp = if reads_tcp {
        ends.sockets.tcp.as_ref()
    } else {
        None
    };
    sources.extend(tcp.map(|tcp| PollFd::new(tcp, PollFlags::IN)));
    let vxlan_queue = ends.tun.vxlan_queue.as_ref();
    sources.extend(vxlan_queue.map(|queue| PollFd::new(queue, PollFlags::IN)));
    loop {
        rustix::io::retry_on_intr(|| poll(&mut sources, None))?;
        let [stop, received] = [0, 1].map(|at| !sources[at].revents().is_empty());
        if stop {
            return Ok(());
        }
        if received {
            to_device.take_turn(ends, |buffer| {
                let Received {
                    len,
                    size,
                    from,
                    to,
                } = ends.sockets.udp.receive(buffer)?;
                Ok(Received {
                    len,
                    size,
                    from: from.into(),
                    to,
                })
            })?;
        }
        if let Some(tcp) = tcp
            && !sources[3].revents().is_empty()
        {
            to_device.take_turn(ends, |buffer| tcp.receive(buffer))?;
        }
        if let Some(queue) = vxlan_queue {
            to_network.take_turn(ends, |buffer| queue.read(buffer))?;
        }
        to_network.take_turn(ends, |buffer| ends.tun.read(buffer))?;
    }
}

/// Packets from the TUN device to the network.
struct ToNetwork {
    buffer: Vec<u8>,
    out: Outgoing,
}

impl ToNetwork {
    fn new() -> Self {
        Self {
            buffer: vec![0; BUFFER],
            out: Outgoing::new(),
        }
    }

    fn take_turn(
        &mut self,
        ends: &Ends,
        read: impl Fn(&mut [u8]) -> io::Result<usize>,
    ) -> io::Result<()> {
        let mut io = Io::new(Instant::now(), &mut self.out, &ends.sockets);
        for _ in 0..TURN {
            let len = match read(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                read => read?,
            };
            if let Some((header, packet)) = self.buffer[..len].split_first_chunk_mut::<HEADER>()
                && let Some(offload) = Offload::parse(header)
            {
                ends.framing.load().send(packet, &offload, &mut io);
            }
        }
        io.flush();
        Ok(())
    }
}

/// Packets from the network to the TUN device.
struct ToDevice {
    buffer: Vec<u8>,
    merger: Merger,
    out: Outgoing,
}

impl ToDevice {
    fn new(merger: Merger) -> Self {
        Self {
            buffer: vec![0; BUFFER],
            merger,
            out: Outgoing::new(),
        }
    }

    fn take_turn(
        &mut self,
        ends: &Ends,
        receive: impl Fn(&mut [u8]) -> io::Result<Received<Endpoint>>,
    ) -> io::Result<()> {
        let Ends { tun, sockets, .. } = ends;
        // The device may be down, which is like a packet that is lost on its way.
        let mut refused = false;
        let mut write = |offload: &Offload, buffer: &[u8], parts: &[Range<usize>]| {
            if let Err(error) = tun.write(offload, buffer, parts) {
                tracing::trace!(%error, "failed to write a packet to the TUN device");
                refused |= error.raw_os_error() == Some(libc::EINVAL) && offload.tunnel.is_some();
            }
        };
        let buffer = &mut self.buffer;
        let mut io = Io::new(Instant::now(), &mut self.out, sockets);
        // Packets up to here may still be in the merger.
        let mut used = 0;
        for _ in 0..TURN {
            if buffer.len() - used < HEADROOM + MAX_RECEIVED {
                self.merger.flush(buffer, &mut write);
                used = 0;
            }
            let start = used + HEADROOM;
            let received = match receive(&mut buffer[start..]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                received => received?,
            };
            let framing = ends.framing.load();
            io.arrived_at = received.to;
            used = start + received.len;
            for start in (start..used).step_by(received.size.max(1)) {
                let datagram = start..used.min(start + received.size);
                if let Some(packet) = framing.receive(buffer, datagram, received.from, &mut io) {
                    self.merger.push(buffer, packet, &mut write);
                }
            }
        }
        self.merger.flush(buffer, &mut write);
        io.flush();
        if refused {
            self.merger.leave_vxlan_alone();
        }
        Ok(())
    }
}
