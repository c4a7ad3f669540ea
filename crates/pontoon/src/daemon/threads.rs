//! The threads that all requests and heartbeats share. A task that computes for long holds one of them, and no more.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

/// Also with fewer cores, so that the kernel shares them between long tasks and short ones.
const WORKERS: usize = 4;
/// How long a busy worker may keep the others from seeing sockets and timers.
const MAX_STALL: Duration = Duration::from_millis(50);

pub fn start() -> io::Result<Runtime> {
    let parked = Arc::new(AtomicUsize::new(0));
    let (wake, woken) = mpsc::sync_channel(1);
    let on_park = parked.clone();
    let on_unpark = parked.clone();
    let runtime = Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .on_thread_park(move || _ = on_park.fetch_add(1, Ordering::SeqCst))
        .on_thread_unpark(move || {
            on_unpark.fetch_sub(1, Ordering::SeqCst);
            // This fails if the watcher is about to look anyway.
            let _ = wake.try_send(());
        })
        .enable_all()
        .build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new()
        .name("stall-watcher".into())
        .spawn(move || watch_stalls(&handle, &parked, &woken))?;
    runtime.spawn(keep_blocking_thread());
    Ok(runtime)
}

/// Wakes a second worker while one is busy. In tokio, the worker that has got an event runs its task, and nobody polls meanwhile.
fn watch_stalls(handle: &Handle, parked: &AtomicUsize, woken: &mpsc::Receiver<()>) {
    while woken.recv().is_ok() {
        std::thread::sleep(MAX_STALL);
        while parked.load(Ordering::SeqCst) < WORKERS {
            handle.spawn(async {});
            std::thread::sleep(MAX_STALL);
        }
    }
}

/// Without pids, `spawn_blocking` panics if its pool is empty, but only queues the work if the pool has a thread. An idle thread ends
/// after ten seconds.
async fn keep_blocking_thread() {
    loop {
        let _ = tokio::spawn(async { tokio::task::spawn_blocking(|| {}).await }).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_while_a_task_blocks_its_worker() {
        let runtime = start().unwrap();
        let (fire, fired) = mpsc::channel();
        let blocker = runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(200)).await;
            fired.recv_timeout(Duration::from_secs(20))
        });
        runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(400)).await;
            fire.send(())
        });
        assert_eq!(runtime.block_on(blocker).unwrap(), Ok(()));
    }
}
