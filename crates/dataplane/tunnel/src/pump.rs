//! A thread that moves packets between a queue of the TUN device and a socket.
//!
//! It serves both directions. So the answer to a packet, which the kernel often has ready at once, need not wake up another thread.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::ArcSwap;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use tokio::sync::mpsc::UnboundedSender;

use crate::framing::Framing;
use crate::gro::Merger;
use crate::offload::{HEADER, Offload};
use crate::tun::Tun;
use crate::udp::{Outgoing, Udp};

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
    /// `failed` gets the error if the thread has to stop.
    pub fn start(
        tun: Tun,
        udp: Udp,
        vxlan_port: Option<u16>,
        framing: Arc<ArcSwap<Framing>>,
        failed: UnboundedSender<io::Error>,
    ) -> io::Result<Self> {
        let merger = Merger::new(vxlan_port, tun.joins_vxlan);
        let stop = eventfd(0, EventfdFlags::CLOEXEC)?;
        let ends = Arc::new(Ends {
            tun,
            udp,
            framing,
            stop,
        });
        let shared = ends.clone();
        let thread = std::thread::Builder::new().name("pump".into());
        let thread = thread.spawn(move || {
            if let Err(error) = run(&shared, merger) {
                let _ = failed.send(error);
            }
        })?;
        Ok(Self {
            ends,
            thread: Some(thread),
        })
    }

    pub fn socket(&self) -> &Udp {
        &self.ends.udp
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
    udp: Udp,
    framing: Arc<ArcSwap<Framing>>,
    stop: OwnedFd,
}

fn run(ends: &Ends, merger: Merger) -> io::Result<()> {
    let (mut to_network, mut to_device) = (ToNetwork::new(), ToDevice::new(merger));
    let mut sources = vec![
        PollFd::new(&ends.stop, PollFlags::IN),
        PollFd::new(&ends.udp, PollFlags::IN),
        PollFd::new(&ends.tun, PollFlags::IN),
    ];
    let vxlan_queue = ends.tun.vxlan_queue.as_ref();
    sources.extend(vxlan_queue.map(|queue| PollFd::new(queue, PollFlags::IN)));
    loop {
        rustix::io::retry_on_intr(|| poll(&mut sources, None))?;
        let [stop, received] = [0, 1].map(|at| !sources[at].revents().is_empty());
        if stop {
            return Ok(());
        }
        if received {
            to_device.take_turn(ends)?;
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
        let udp = &ends.udp;
        for _ in 0..TURN {
            let len = match read(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                read => read?,
            };
            if let Some((header, packet)) = self.buffer[..len].split_first_chunk_mut::<HEADER>()
                && let Some(offload) = Offload::parse(header)
            {
                ends.framing
                    .load()
                    .send(packet, &offload, &mut self.out, udp);
            }
        }
        self.out.flush(udp);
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

    fn take_turn(&mut self, ends: &Ends) -> io::Result<()> {
        let Ends { tun, udp, .. } = ends;
        // The device may be down, which is like a packet that is lost on its way.
        let mut refused = false;
        let mut write = |offload: &Offload, buffer: &[u8], parts: &[Range<usize>]| {
            if let Err(error) = tun.write(offload, buffer, parts) {
                tracing::trace!(%error, "failed to write a packet to the TUN device");
                refused |= error.raw_os_error() == Some(libc::EINVAL) && offload.tunnel.is_some();
            }
        };
        let (buffer, now) = (&mut self.buffer, Instant::now());
        // Packets up to here may still be in the merger.
        let mut used = 0;
        for _ in 0..TURN {
            if buffer.len() - used < HEADROOM + MAX_RECEIVED {
                self.merger.flush(buffer, &mut write);
                used = 0;
            }
            let start = used + HEADROOM;
            let received = match udp.receive(&mut buffer[start..]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                received => received?,
            };
            let framing = ends.framing.load();
            used = start + received.len;
            for start in (start..used).step_by(received.size.max(1)) {
                let datagram = start..used.min(start + received.size);
                let reply = (&mut self.out, udp);
                if let Some(packet) = framing.receive(buffer, datagram, received.from, now, reply) {
                    self.merger.push(buffer, packet, &mut write);
                }
            }
        }
        self.merger.flush(buffer, &mut write);
        self.out.flush(udp);
        if refused {
            self.merger.leave_vxlan_alone();
        }
        Ok(())
    }
}
