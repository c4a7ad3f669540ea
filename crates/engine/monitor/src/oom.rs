//! Notices when the kernel kills a process of the container for its memory.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd};

pub(crate) struct OomWatch {
    /// The file of the cgroup that counts the kills.
    counters: File,
    /// cgroup v1 signals here. Version 2 signals through the counters' own file.
    event: Option<File>,
}

impl OomWatch {
    pub fn new(pid: i32) -> io::Result<Self> {
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let path_after = |name| {
            groups
                .lines()
                .find_map(|line| Some(line.split_once(name)?.1))
        };
        let Some(group) = path_after(":memory:") else {
            let group = path_after("0::").ok_or(io::ErrorKind::NotFound)?;
            return Ok(Self {
                counters: File::open(format!("/sys/fs/cgroup{group}/memory.events"))?,
                event: None,
            });
        };
        let group = format!("/sys/fs/cgroup/memory{group}");
        let counters = File::open(format!("{group}/memory.oom_control"))?;
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let registration = format!("{} {}", event.as_raw_fd(), counters.as_raw_fd());
        std::fs::write(format!("{group}/cgroup.event_control"), registration)?;
        Ok(Self {
            counters,
            event: Some(event.into()),
        })
    }

    pub fn poll_fd(&self) -> PollFd<'_> {
        match &self.event {
            Some(event) => PollFd::new(event, PollFlags::IN),
            None => PollFd::new(&self.counters, PollFlags::PRI),
        }
    }

    /// Fails once the cgroup has been removed, which version 1 signals too.
    pub fn is_hit(&self) -> io::Result<bool> {
        // Version 1 signals before it counts.
        let is_signalled = match self.event.as_ref() {
            Some(mut event) => event.read(&mut [0; 8]).is_ok(),
            None => false,
        };
        let mut text = [0; 512];
        let length = self.counters.read_at(&mut text, 0)?;
        let text = String::from_utf8_lossy(&text[..length]);
        let kills = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(is_signalled || kills.is_some_and(|kills| kills != "0"))
    }
}
