//! Runs a program on one packet.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::bpf::sys;

// The verdicts `TC_ACT_*`.
pub const NEXT: i32 = -1;
pub const DROP: i32 = 2;
pub const STOLEN: i32 = 4;
pub const REDIRECT: i32 = 7;

/// A packet after a program has seen it.
#[derive(Debug, PartialEq)]
pub struct Outcome {
    pub verdict: i32,
    pub mark: u32,
    pub frame: Vec<u8>,
}

pub fn outcome(verdict: i32, mark: u32, frame: &[u8]) -> Outcome {
    Outcome {
        verdict,
        mark,
        frame: frame.to_vec(),
    }
}

pub fn try_run(program: &OwnedFd, mark: u32, frame: &[u8]) -> io::Result<Outcome> {
    // The mark is the third word of `struct __sk_buff`.
    let mut context = [[0; 4]; 64];
    context[2] = mark.to_ne_bytes();
    let mut frame = frame.to_vec();
    let verdict = sys::test_run(program, &mut frame, context.as_flattened_mut())?;
    Ok(outcome(verdict, u32::from_ne_bytes(context[2]), &frame))
}

#[track_caller]
pub fn run(program: &OwnedFd, mark: u32, frame: &[u8]) -> Outcome {
    try_run(program, mark, frame).unwrap()
}

/// Runs steps that rely on map entries with a short lifetime. If a busy machine has delayed the
/// steps, they are repeated once their entries have expired.
pub fn within<T>(lifetime: Duration, steps: impl Fn() -> T) -> T {
    for _ in 0..50 {
        let start = Instant::now();
        let result = steps();
        if start.elapsed() < lifetime {
            return result;
        }
        std::thread::sleep(lifetime);
    }
    panic!("the steps always took longer than {lifetime:?}");
}
