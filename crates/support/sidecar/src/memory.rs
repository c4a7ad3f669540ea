//! Gives memory back to the kernel.

use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);
/// Growth that is not worth it, in pages.
const SLACK: u64 = 1024;
/// How many intervals after growth the pages are returned. At the first one, they may still be in use.
const REPEATS: u32 = 6;

/// Starts a task that returns the allocator's free pages whenever this process has grown. Otherwise glibc keeps for good what a
/// restart or the join of a large network needed for a moment.
pub fn return_free_memory() {
    tokio::spawn(async {
        let mut trimmed = 0;
        let mut repeats = 0;
        loop {
            tokio::time::sleep(INTERVAL).await;
            if resident().is_some_and(|now| now > trimmed + SLACK) {
                repeats = REPEATS;
            }
            if repeats > 0 {
                repeats -= 1;
                trim();
                trimmed = resident().unwrap_or_default();
            }
        }
    });
}

fn resident() -> Option<u64> {
    let sizes = std::fs::read_to_string("/proc/self/statm").ok()?;
    sizes.split(' ').nth(1)?.parse().ok()
}

fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers, and locks the arenas itself.
    unsafe {
        libc::malloc_trim(0);
    }
}
