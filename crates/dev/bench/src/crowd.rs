//! Time that networking takes on a host with a hundred containers. They are kept for all figures.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;

use crate::bridge::connects;
use crate::statistics::percentile;
use crate::world::World;

const CROWD: usize = 100;

/// Time in which each connects to a bridge when all do at once.
pub fn at_once(world: &World, percent: usize) -> Result<f64> {
    gather(world)?;
    world.engine(&world.h1, "network create --subnet 10.126.0.0/22 all")?;
    let took = each(CROWD, |i| world.connect(&name(i), "all"))?;
    each(8, |i| world.disconnect(&name(i), "all"))?;
    world.engine(&world.h1, "network rm all")?;
    Ok(percentile(took, percent))
}

/// Time in which one more connects, if each of the others is on ten networks.
pub fn beside(world: &World, percent: usize) -> Result<f64> {
    gather(world)?;
    for n in 0..10 {
        let network = format!("many{n}");
        let exists = format!("network inspect {network}");
        if world.engine(&world.h1, &exists).is_ok() {
            continue;
        }
        let create = format!("network create --subnet 10.127.{n}.0/24 {network}");
        world.engine(&world.h1, &create)?;
        each(4, |i| world.connect(&name(i), &network))?;
    }
    Ok(percentile(connects(world, "crowd0", 100)?, percent))
}

fn gather(world: &World) -> Result<()> {
    match world.engine(&world.h1, "inspect crowd0") {
        Ok(_) => Ok(()),
        Err(_) => each(4, |i| world.run(&name(i), "")).map(drop),
    }
}

fn name(i: usize) -> String {
    format!("crowd{i}")
}

/// Runs `work` for each container, several at a time, and returns the time of each.
fn each(at_a_time: usize, work: impl Fn(usize) -> Result<()> + Sync) -> Result<Vec<Duration>> {
    let next = AtomicUsize::new(0);
    let took = Mutex::new(Ok(Vec::new()));
    let run = || {
        loop {
            let i = next.fetch_add(1, Ordering::Relaxed);
            if i >= CROWD {
                return;
            }
            let began = Instant::now();
            let done = work(i).map(|()| began.elapsed());
            let mut took = took.lock();
            match (&mut *took, done) {
                (Ok(list), Ok(one)) => list.push(one),
                (Ok(_), Err(error)) => *took = Err(error),
                (Err(_), _) => return,
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..at_a_time {
            scope.spawn(run);
        }
    });
    took.into_inner()
}
