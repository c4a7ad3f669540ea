//! How long small requests wait while a bulk transfer fills the same tunnel.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::statistics::percentile;

/// A tunnel spreads connections over its queues, so some of these share one with the transfer.
const CONNECTIONS: usize = 16;

/// Returns the 99th percentile in milliseconds. The ends are the network namespaces of client and server.
pub fn p99(
    ends: [impl AsRef<Path>; 2],
    server: &str,
    transfer: impl FnOnce() -> Result<f64> + Send,
) -> Result<f64> {
    let listener = lab::in_netns(ends[1].as_ref(), || TcpListener::bind((server, 0)))?;
    let connect = |_| {
        Ok([
            TcpStream::connect(listener.local_addr()?)?,
            listener.accept()?.0,
        ])
    };
    let pairs: Vec<_> =
        lab::in_netns(ends[0].as_ref(), || (0..CONNECTIONS).map(connect).collect())?;
    for end in pairs.iter().flatten() {
        end.set_nodelay(true)?;
        end.set_read_timeout(Some(Duration::from_secs(10)))?;
    }
    std::thread::scope(|scope| {
        let transfer = scope.spawn(transfer);
        // The transfer takes four seconds.
        std::thread::sleep(Duration::from_secs(1));
        let end = Instant::now() + Duration::from_secs(3);
        let mut times = Vec::new();
        for [client, server] in pairs.iter().cycle().take_while(|_| Instant::now() < end) {
            let began = Instant::now();
            for (mut from, mut to) in [(client, server), (server, client)] {
                from.write_all(&[0])?;
                to.read_exact(&mut [0])?;
            }
            times.push(began.elapsed());
            std::thread::sleep(Duration::from_millis(1));
        }
        transfer
            .join()
            .ok()
            .context("the transfer has panicked")??;
        Ok(percentile(times, 99))
    })
}
