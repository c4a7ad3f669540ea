//! Times operations, and adds up the CPU time that the whole machine needs for them.

use std::cell::Cell;
use std::time::Instant;

use anyhow::{Context as _, Result};

thread_local! {
    static COST: Cell<Cost> = Cell::default();
}

/// The kernel counts in steps of 10 ms, so only the sum of all rounds is exact enough.
#[derive(Clone, Copy, Default)]
pub struct Cost {
    milliseconds: f64,
    operations: u32,
}

impl Cost {
    /// Adds what [`time`] measures during `round`.
    pub fn add<T>(&mut self, round: impl FnOnce() -> T) -> T {
        COST.set(*self);
        let figure = round();
        *self = COST.take();
        figure
    }

    pub fn microseconds_each(self) -> Option<f64> {
        (self.operations > 0).then(|| self.milliseconds * 1000.0 / f64::from(self.operations))
    }
}

/// Returns the milliseconds that each of a batch's operations takes.
pub fn time<T>(operations: u32, batch: impl FnOnce() -> Result<T>) -> Result<f64> {
    let before = busy_time()?;
    let began = Instant::now();
    batch()?;
    let took = began.elapsed();
    let mut cost = COST.get();
    cost.milliseconds += busy_time()? - before;
    cost.operations += operations;
    COST.set(cost);
    Ok(took.as_secs_f64() * 1000.0 / f64::from(operations))
}

/// Milliseconds in which the machine's CPUs were busy since it started.
pub fn busy_time() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let line = stat.lines().next().context("/proc/stat is empty")?;
    let ticks: Vec<f64> = line.split_whitespace().flat_map(str::parse).collect();
    // user, nice, system, idle, waiting for disks, interrupts, soft interrupts
    let busy = [0, 1, 2, 5, 6].map(|at| ticks.get(at).copied().unwrap_or_default());
    // There are 100 ticks in a second.
    Ok(busy.iter().sum::<f64>() * 10.0)
}
