//! Runs a [`Crowd`] with real sockets: one for each played node's datagrams, and a listener for all.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use gossip::agent::{StreamId, Transmit};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::Notify;
use tokio::time::{sleep_until, timeout};

use super::crowd::Crowd;
use super::endpoint::{node_address, node_at};

const DEADLINE: Duration = Duration::from_secs(10);

/// Its tasks end with the runtime.
#[derive(Clone)]
pub struct Running(Arc<(Mutex<Crowd>, Notify)>);

impl Running {
    pub async fn start(crowd: Crowd, nodes: usize) -> Result<Self> {
        let running = Self(Arc::new((Mutex::new(crowd), Notify::new())));
        let mut sockets = Vec::new();
        for node in 0..=nodes {
            let socket = Arc::new(UdpSocket::bind(node_address(node)).await?);
            tokio::spawn(running.clone().receive(node, socket.clone()));
            sockets.push(socket);
        }
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 7946)).await?;
        tokio::spawn(running.clone().accept(listener));
        tokio::spawn(running.clone().send(sockets));
        Ok(running)
    }

    pub fn with<T>(&self, f: impl FnOnce(&mut Crowd, Instant) -> T) -> T {
        let result = self.quietly(f);
        self.0.1.notify_one();
        result
    }

    fn quietly<T>(&self, f: impl FnOnce(&mut Crowd, Instant) -> T) -> T {
        f(&mut self.0.0.lock(), Instant::now())
    }

    async fn receive(self, node: usize, socket: Arc<UdpSocket>) {
        let mut buffer = vec![0; 2048];
        loop {
            if let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                self.with(|crowd, now| crowd.handle_datagram(now, from, node, &buffer[..length]));
            }
        }
    }

    async fn send(self, sockets: Vec<Arc<UdpSocket>>) {
        loop {
            let (transmits, next) = self.quietly(|crowd, now| {
                crowd.handle_timeout(now);
                (
                    Vec::from_iter(std::iter::from_fn(|| crowd.poll_transmit(now))),
                    crowd.poll_timeout(),
                )
            });
            for (from, transmit) in transmits {
                match transmit {
                    // It fails in a partition.
                    Transmit::Datagram { to, bytes } => {
                        drop(sockets[from].send_to(&bytes, to).await)
                    }
                    Transmit::Connect {
                        stream,
                        to,
                        timeout,
                    } => drop(tokio::spawn(self.clone().connect(stream, to, timeout))),
                }
            }
            tokio::select! {
                () = sleep_until(next.into()) => {}
                () = self.0.1.notified() => {}
            }
        }
    }

    async fn accept(self, listener: TcpListener) {
        while let Ok((mut stream, from)) = listener.accept().await {
            let this = self.clone();
            tokio::spawn(timeout(DEADLINE, async move {
                let to = node_at(stream.local_addr()?).context("no played node")?;
                let frame = this.read_frame(&mut stream).await?;
                let reply = this.with(|crowd, now| crowd.handle_stream(now, from, to, &frame));
                anyhow::Ok(stream.write_all(&reply.unwrap_or_default()).await?)
            }));
        }
    }

    async fn connect(self, id: StreamId, to: SocketAddr, patience: Duration) {
        let exchange = async {
            let socket = TcpSocket::new_v4()?;
            socket.bind((node_address(0).ip(), 0).into())?;
            let mut stream = timeout(patience, socket.connect(to)).await??;
            let outgoing = self.with(|crowd, now| crowd.handle_connected(now, id, to));
            let outgoing = outgoing.context("nothing to send")?;
            stream.write_all(&outgoing.bytes).await?;
            if outgoing.expects_reply {
                let frame = self.read_frame(&mut stream).await?;
                self.with(|crowd, now| crowd.mirror.handle_reply(now, id, &frame));
            } else {
                self.with(|crowd, _| crowd.mirror.handle_stream_done(id));
            }
            anyhow::Ok(())
        };
        if !matches!(timeout(DEADLINE, exchange).await, Ok(Ok(()))) {
            self.with(|crowd, now| crowd.mirror.handle_stream_failed(now, id));
        }
    }

    async fn read_frame(&self, stream: &mut TcpStream) -> Result<Vec<u8>> {
        let mut frame = Vec::new();
        while self
            .quietly(|crowd, _| crowd.mirror.frame_len(&frame))?
            .is_none_or(|length| length > frame.len())
        {
            frame.reserve(1 << 16);
            ensure!(
                stream.read_buf(&mut frame).await? > 0,
                "the stream has ended"
            );
        }
        Ok(frame)
    }
}
