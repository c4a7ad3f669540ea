//! A process of `docker exec`. It is remembered for some minutes after its end.

use std::time::{Duration, Instant};

use engine_types::container::ExecOptions;
use tokio::sync::watch;

/// How long a finished exec can still be inspected.
const REMEMBERED: Duration = Duration::from_secs(300);

pub(crate) struct Exec {
    pub id: String,
    /// Id of the container.
    pub container: String,
    pub options: ExecOptions,
    /// The bytes that its options take, roughly.
    pub size: usize,
    state: watch::Sender<ExecState>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ExecState {
    /// A client has asked for the start.
    pub claimed: bool,
    pub running: bool,
    pub pid: i32,
    pub exit_code: Option<i64>,
    /// The host has failed to start the process or to learn its result, so `exit_code` says nothing about the container.
    pub is_inconclusive: bool,
    ended: Option<Instant>,
}

impl Exec {
    pub fn new(id: String, container: String, options: ExecOptions) -> Self {
        let lists = options.cmd.iter().chain(&options.env).flatten();
        let texts = lists.chain([&options.user, &options.working_dir, &options.detach_keys]);
        Self {
            id,
            container,
            size: texts.map(|text| size_of::<String>() + text.len()).sum(),
            options,
            state: watch::Sender::default(),
        }
    }

    pub fn state(&self) -> ExecState {
        self.state.borrow().clone()
    }

    /// The process's id, while it runs.
    pub fn pid(&self) -> Option<i32> {
        let state = self.state.borrow();
        state.running.then_some(state.pid)
    }

    /// True for the first caller only: an exec starts once.
    pub fn claim(&self) -> bool {
        let first = |state: &mut ExecState| !std::mem::replace(&mut state.claimed, true);
        self.state.send_if_modified(first)
    }

    pub fn set_running(&self, pid: i32) {
        self.state.send_modify(|state| {
            state.running = true;
            state.pid = pid;
        });
    }

    pub fn set_ended(&self, exit_code: i64, is_inconclusive: bool) {
        self.state.send_modify(|state| {
            state.is_inconclusive = is_inconclusive;
            state.running = false;
            state.exit_code = Some(exit_code);
            state.ended = Some(Instant::now());
        });
    }

    /// Waits until a start under way has succeeded or failed. True when the process runs then.
    pub async fn is_running_soon(&self, patience: Duration) -> bool {
        let mut state = self.state.subscribe();
        let starting = |s: &ExecState| s.claimed && !s.running && s.exit_code.is_none();
        let settled = state.wait_for(|state| !starting(state));
        matches!(tokio::time::timeout(patience, settled).await, Ok(Ok(state)) if state.running)
    }

    /// Whether it has ended, or nobody has asked for its start.
    pub fn is_idle(&self) -> bool {
        let state = self.state.borrow();
        !state.claimed || state.ended.is_some()
    }

    pub fn is_outdated(&self) -> bool {
        let ended = self.state.borrow().ended;
        ended.is_some_and(|ended| ended.elapsed() >= REMEMBERED)
    }

    pub fn command(&self) -> String {
        self.options.cmd.clone().unwrap_or_default().join(" ")
    }
}
