//! Datagrams over TCP, for nodes whose UDP is blocked. Each has a 16-bit length in front.
//!
//! The connections are tasks of the main thread, and know nothing of keys. The pumps handle their
//! datagrams like any others, and say which connections lead to a peer. The rest is soon closed.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use netstate::socket::set_option;
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use socket2::{SockRef, Type};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

use crate::sys::bind;
use crate::wire::{Endpoint, Received};

/// From an empty ESP packet to a jumbo frame.
const LENGTHS: RangeInclusive<usize> = 36..=9000;
const MAX_CONNECTIONS: usize = 4096;
/// Connections that are not known to lead to a peer. One of them gives way to a new one.
const MAX_STRANGERS: usize = 256;
const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after each read from a stranger.
const STRANGER_PACE: Duration = Duration::from_millis(10);
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection is dead if a SYN or data is not acknowledged for so long.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// Bytes that wait for one connection. Further datagrams are dropped, as by a router.
const MAX_QUEUED: usize = 256 << 10;
/// Datagrams of this size still fit into a full queue, so that a busy connection answers pings.
const SMALL: usize = 160;
const RESERVE: usize = 16 << 10;
/// Unsent bytes in the kernel.
const MAX_UNSENT: i32 = 64 << 10;
const READ_BUFFER: usize = 32 << 10;
/// Batches that wait for the pump, of all connections together.
const INBOX: usize = 64;

/// Datagrams of one size, and their source.
type Batch = (Vec<u8>, usize, SocketAddr);

pub struct Tcp {
    runtime: Handle,
    connections: Mutex<HashMap<SocketAddr, Arc<Connection>>>,
    to_inbox: mpsc::Sender<Batch>,
    inbox: Mutex<mpsc::Receiver<Batch>>,
    /// Counts the batches in the inbox.
    ready: OwnedFd,
}

struct Connection {
    opened: Instant,
    /// When a peer was last known to be at its other end.
    kept: Mutex<Option<Instant>>,
    queue: Mutex<Vec<u8>>,
    filled: Notify,
    closed: Notify,
}

/// Accepts connections until it is dropped.
pub struct Listener {
    pub address: SocketAddr,
    _task: JoinSet<()>,
}

impl Tcp {
    /// Must be called in a runtime.
    pub fn new() -> io::Result<Arc<Self>> {
        let (to_inbox, inbox) = mpsc::channel(INBOX);
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK | EventfdFlags::SEMAPHORE;
        Ok(Arc::new(Self {
            runtime: Handle::current(),
            connections: Mutex::default(),
            to_inbox,
            inbox: Mutex::new(inbox),
            ready: eventfd(0, flags)?,
        }))
    }

    /// The port can be shared with the process that will replace this one.
    pub fn listen(self: &Arc<Self>, address: SocketAddr) -> io::Result<Listener> {
        let socket = bind(address, Type::STREAM, true)?;
        socket.listen(1024)?;
        socket.set_nonblocking(true)?;
        let listener = TcpListener::from_std(socket.into())?;
        let address = listener.local_addr()?;
        let tcp = self.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((stream, from)) => {
                        tcp.open((from.ip().to_canonical(), from.port()).into(), Some(stream))
                    }
                    Err(error) => {
                        debug!(%error, "failed to accept a TCP connection");
                        sleep(10 * STRANGER_PACE).await;
                    }
                }
            }
        });
        Ok(Listener {
            address,
            _task: task,
        })
    }

    /// Serves a connection that the daemon has accepted.
    pub fn adopt(self: &Arc<Self>, stream: std::net::TcpStream) -> io::Result<()> {
        let from = stream.peer_addr()?;
        stream.set_nonblocking(true)?;
        self.open(
            (from.ip().to_canonical(), from.port()).into(),
            Some(TcpStream::from_std(stream)?),
        );
        Ok(())
    }

    pub fn connect(self: &Arc<Self>, to: SocketAddr) {
        self.open(to, None);
    }

    pub fn keep(&self, address: SocketAddr) {
        if let Some(connection) = self.connections.lock().get(&address) {
            *connection.kept.lock() = Some(Instant::now());
        }
    }

    pub fn close_all(&self) {
        for (_, connection) in self.connections.lock().drain() {
            connection.closed.notify_one();
        }
    }

    /// Queues `data` as datagrams of `size` bytes each; the last may be shorter. Does not wait.
    pub fn send(&self, to: SocketAddr, data: &[u8], size: usize) -> io::Result<()> {
        let connection = self.connections.lock().get(&to).cloned();
        let connection = connection.ok_or(io::ErrorKind::NotConnected)?;
        let mut queue = connection.queue.lock();
        let limit = MAX_QUEUED + RESERVE * usize::from(data.len() <= SMALL);
        // The other end would close the connection at a wrong length, which a relay may be handed.
        for datagram in data.chunks(size) {
            if queue.len() < limit && LENGTHS.contains(&datagram.len()) {
                queue.extend((datagram.len() as u16).to_be_bytes());
                queue.extend(datagram);
            }
        }
        connection.filled.notify_one();
        Ok(())
    }

    /// Does not wait. The buffer must have room for 64 KiB.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<Received<Endpoint>> {
        rustix::io::read(&self.ready, &mut [0; 8])?;
        let (data, size, from) = self
            .inbox
            .lock()
            .try_recv()
            .map_err(|_| io::ErrorKind::WouldBlock)?;
        buffer[..data.len()].copy_from_slice(&data);
        Ok(Received {
            len: data.len(),
            size,
            from: Endpoint::Tcp(from),
            to: None,
        })
    }

    fn open(self: &Arc<Self>, address: SocketAddr, accepted: Option<TcpStream>) {
        let mut connections = self.connections.lock();
        if connections.contains_key(&address) || connections.len() >= MAX_CONNECTIONS {
            return;
        }
        if let Some(oldest) = displaced(&connections)
            && let Some(oldest) = connections.remove(&oldest)
        {
            oldest.closed.notify_one();
        }
        let connection = Arc::new(Connection {
            opened: Instant::now(),
            kept: Mutex::default(),
            queue: Mutex::default(),
            filled: Notify::new(),
            closed: Notify::new(),
        });
        connections.insert(address, connection.clone());
        let tcp = self.clone();
        self.runtime.spawn(async move {
            tokio::select! {
                Err(error) = tcp.serve(address, &connection, accepted) => {
                    debug!(%error, %address, "a TCP connection has ended");
                }
                () = connection.expire() => {}
                () = connection.closed.notified() => {}
            }
            tcp.connections
                .lock()
                .retain(|_, other| !Arc::ptr_eq(other, &connection));
        });
    }

    async fn serve(
        &self,
        address: SocketAddr,
        connection: &Connection,
        accepted: Option<TcpStream>,
    ) -> io::Result<()> {
        let mut stream = match accepted {
            Some(stream) => stream,
            None => timeout(ACK_TIMEOUT, TcpStream::connect(address)).await??,
        };
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        socket.set_tcp_user_timeout(Some(ACK_TIMEOUT))?;
        set_option(&*socket, libc::SOL_TCP, libc::TCP_NOTSENT_LOWAT, MAX_UNSENT)?;
        let (reader, writer) = stream.split();
        tokio::try_join!(
            self.read(address, connection, reader),
            connection.write(writer)
        )?;
        Ok(())
    }

    async fn read(
        &self,
        from: SocketAddr,
        connection: &Connection,
        reader: ReadHalf<'_>,
    ) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(READ_BUFFER, reader);
        loop {
            let prefix = reader.read_u16().await?;
            let size = usize::from(prefix);
            if !LENGTHS.contains(&size) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let mut data = vec![0; size];
            reader.read_exact(&mut data).await?;
            let frames = reader.buffer().chunks_exact(2 + size);
            for datagram in frames.map_while(|frame| frame.strip_prefix(&prefix.to_be_bytes())) {
                data.extend(datagram);
            }
            reader.consume((data.len() / size - 1) * (2 + size));
            self.to_inbox
                .send((data, size, from))
                .await
                .map_err(io::Error::other)?;
            rustix::io::write(&self.ready, &1u64.to_ne_bytes())?;
            if connection.is_stranger() {
                sleep(STRANGER_PACE).await;
            }
        }
    }
}

/// The stranger that has to make room for a new connection: the oldest from the host with the most.
fn displaced(connections: &HashMap<SocketAddr, Arc<Connection>>) -> Option<SocketAddr> {
    let mut strangers = Vec::new();
    for (address, connection) in connections {
        if connection.is_stranger() {
            // A host may have a whole /64.
            let host = match address.ip() {
                IpAddr::V4(ip) => u128::from(ip.to_bits()),
                IpAddr::V6(ip) => ip.to_bits() >> 64,
            };
            strangers.push((host, connection.opened, *address));
        }
    }
    if strangers.len() < MAX_STRANGERS {
        return None;
    }
    strangers.sort_unstable();
    let hosts = strangers.chunk_by(|(a, ..), (b, ..)| a == b);
    let oldest = hosts.map(|of_host| (of_host.len(), of_host[0]));
    let (_, (.., address)) = oldest.min_by_key(|(count, (_, at, _))| (Reverse(*count), *at))?;
    Some(address)
}

impl AsFd for Tcp {
    /// It is readable while [`Self::receive`] has something.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.ready.as_fd()
    }
}

impl Connection {
    fn is_stranger(&self) -> bool {
        self.kept.lock().is_none()
    }

    fn deadline(&self) -> Instant {
        self.kept
            .lock()
            .map_or(self.opened + STRANGER_TIMEOUT, |at| at + PEER_TIMEOUT)
    }

    async fn expire(&self) {
        while Instant::now() < self.deadline() {
            sleep_until(self.deadline()).await;
        }
    }

    async fn write(&self, mut writer: WriteHalf<'_>) -> io::Result<()> {
        loop {
            self.filled.notified().await;
            let queued = std::mem::take(&mut *self.queue.lock());
            writer.write_all(&queued).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

    fn server() -> (Arc<Tcp>, Listener) {
        let tcp = Tcp::new().unwrap();
        let listener = tcp.listen(([127, 0, 0, 1], 0).into()).unwrap();
        (tcp, listener)
    }

    async fn receive(tcp: &Tcp, count: usize) -> Vec<Vec<u8>> {
        let mut datagrams = Vec::new();
        let mut buffer = vec![0; 1 << 16];
        let end = Instant::now() + PATIENCE;
        while datagrams.len() < count && Instant::now() < end {
            if let Ok(batch) = tcp.receive(&mut buffer) {
                tcp.keep(batch.from.address());
                datagrams.extend(buffer[..batch.len].chunks(batch.size).map(<[u8]>::to_vec));
            }
            sleep(Duration::from_millis(1)).await;
        }
        datagrams
    }

    #[tokio::test]
    async fn datagrams_keep_their_bounds_and_a_full_queue_takes_only_pings() {
        let (server, listener) = server();
        let client = Tcp::new().unwrap();
        client.connect(listener.address);
        client.keep(listener.address);
        let data: Vec<_> = (0..4 * MAX_QUEUED).map(|at| (at % 251) as u8).collect();
        for (data, size) in [(&[1; 5][..], 5), (&data, 1022), (&[2; 40], 40)] {
            client.send(listener.address, data, size).unwrap();
        }
        let mut expected: Vec<_> = data.chunks(1022).take(MAX_QUEUED / 1024).collect();
        expected.push(&[2; 40]);
        assert!(receive(&server, expected.len()).await == expected);
    }

    #[tokio::test]
    async fn strangers_are_limited_and_dropped_while_a_peer_stays() {
        let (server, listener) = server();
        let frame = [&[0, 40][..], &[1; 40]].concat();
        let mut peer = TcpStream::connect(listener.address).await.unwrap();
        peer.write_all(&frame).await.unwrap();
        assert_eq!(receive(&server, 1).await.len(), 1);
        let mut strangers = Vec::new();
        for _ in 0..MAX_STRANGERS + 20 {
            strangers.push(TcpStream::connect(listener.address).await.unwrap());
            assert!(server.connections.lock().len() <= MAX_STRANGERS + 1);
        }
        for mut stranger in strangers {
            timeout(PATIENCE, stranger.read_u8())
                .await
                .unwrap()
                .unwrap_err();
        }
        peer.write_all(&frame).await.unwrap();
        assert_eq!(receive(&server, 1).await.len(), 1);
        peer.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        timeout(PATIENCE, peer.read_u8())
            .await
            .unwrap()
            .unwrap_err();
    }

    #[tokio::test]
    async fn many_connections_of_one_host_displace_none_of_another() {
        let (tcp, listener) = server();
        let stream = std::net::TcpStream::connect(listener.address).unwrap();
        stream.set_nonblocking(true).unwrap();
        tcp.connect(listener.address);
        for port in 0..MAX_STRANGERS as u16 {
            let accepted = TcpStream::from_std(stream.try_clone().unwrap()).unwrap();
            tcp.open(([192, 0, 2, 1], port).into(), Some(accepted));
        }
        let connections = tcp.connections.lock();
        assert_eq!(connections.len(), MAX_STRANGERS);
        assert!(connections.contains_key(&listener.address));
    }

    #[tokio::test]
    async fn a_port_counts_as_taken_even_if_its_owner_would_share_it() {
        let (_server, listener) = server();
        let error = bind(listener.address, Type::STREAM, false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
