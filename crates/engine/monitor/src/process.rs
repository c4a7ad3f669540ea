//! The monitor's life: it has the runtime create the process, serves it, and records its end.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags};
use rustix::process::{WaitOptions, getpid};

use crate::log_files::rename;
use crate::log_writer::LogWriter;
use crate::oom::OomWatch;
use crate::options::{Options, Stdin};
use crate::protocol::{Report, Request, receive};
use crate::streams::Streams;
use crate::{NAME, file, kernel};

/// Holds the room for the exit code, which a full `/run` would not have at the end.
const RESERVED_EXIT: &str = "exit.new";
/// The runtime sends the terminal to this socket.
const CONSOLE: &str = "console.sock";
/// How long a request may take after its connection.
const PATIENCE: Duration = Duration::from_secs(2);
const LONGEST_ERROR: u64 = 16 << 10;

struct Monitor {
    pid: i32,
    is_exec: bool,
    requests: UnixListener,
    /// Readable after a child has ended.
    children: File,
    oom: Option<OomWatch>,
    streams: Streams,
}

pub fn run() -> ExitCode {
    let Some(options) = Options::parse(std::env::args_os().skip(1)) else {
        eprintln!("{NAME} is started by Pontoon's daemon");
        return ExitCode::FAILURE;
    };
    match Monitor::start(&options) {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(mut monitor)) => {
            let code = monitor.serve();
            monitor.finish(code);
            ExitCode::SUCCESS
        }
        Err(error) => {
            report(&Report::Failed(error.to_string()));
            ExitCode::FAILURE
        }
    }
}

/// The daemon may be gone.
fn report(report: &Report) {
    let _ = io::stdout().write_all(report.to_line().as_bytes());
}

/// Says what has failed.
fn doing<T>(what: &str, result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| io::Error::other(format!("failed to {what}: {error}")))
}

impl Monitor {
    /// Returns `None` in the process that the daemon has started, which ends at once.
    fn start(options: &Options) -> io::Result<Option<Self>> {
        let children = doing("block signals", kernel::block_signals())?;
        rustix::thread::set_name(&std::ffi::CString::new(NAME)?)?;
        if let Some(pid) = doing("start the monitor", kernel::fork())? {
            let written = std::fs::write(file::MONITOR_PID, pid.to_string());
            if written.is_err()
                && let Some(pid) = rustix::process::Pid::from_raw(pid)
            {
                // No daemon could find it.
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
            return doing("write the monitor's pid", written).map(|()| None);
        }
        rustix::process::setsid()?;
        rustix::process::set_child_subreaper(Some(getpid()))?;
        doing("hide descriptors", kernel::hide_descriptors())?;
        let requests = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
        requests.set_nonblocking(true)?;
        if !options.is_exec {
            doing("write to the bundle", std::fs::write(RESERVED_EXIT, "   "))?;
        }
        let mut streams = Streams::new(options.stdin, doing("open the log", open_log(options))?);
        let pid = create(options, &mut streams)?;
        // Without the memory controller, there is nothing to watch.
        let oom = if options.is_exec {
            None
        } else {
            OomWatch::new(pid).ok()
        };
        report(&Report::Created { pid });
        if !options.is_exec {
            // That frees the pipe.
            rustix::stdio::dup2_stdout(io::stderr())?;
        }
        Ok(Some(Self {
            pid,
            is_exec: options.is_exec,
            requests,
            children,
            oom,
            streams,
        }))
    }

    /// Returns the process's exit code, or `None` if it was not ours to wait for.
    fn serve(&mut self) -> Option<i32> {
        loop {
            let mut own = vec![
                PollFd::new(&self.requests, PollFlags::IN),
                PollFd::new(&self.children, PollFlags::IN),
            ];
            own.extend(self.oom.as_ref().map(OomWatch::poll_fd));
            let (of_streams, own) = self.streams.wait(&own, None);
            let is_ready = |index: usize| own.get(index).is_some_and(|event| !event.is_empty());
            if is_ready(0) {
                // A client that has attached before the start gets the first byte.
                self.serve_requests();
            } else {
                self.streams.transfer(&of_streams);
            }
            if is_ready(2) {
                self.check_oom();
            }
            if is_ready(1) {
                let _ = self.children.read(&mut [0; 128]);
                match self.reap() {
                    Ok(None) => {}
                    ended => return ended.ok().flatten(),
                }
            }
        }
    }

    fn serve_requests(&mut self) {
        loop {
            let connection = match self.requests.accept() {
                Ok((connection, _)) => connection,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // The host is short of descriptors or memory.
                Err(_) => return std::thread::sleep(Duration::from_millis(100)),
            };
            if connection.set_read_timeout(Some(PATIENCE)).is_ok()
                && let Ok((bytes, pipes)) = receive(&connection)
                && let Some(request) = Request::parse(&bytes)
            {
                self.streams.serve(request, pipes);
            }
        }
    }

    fn check_oom(&mut self) {
        match self.oom.as_ref().map(OomWatch::is_hit) {
            Some(Ok(false)) | None => return,
            Some(Ok(true)) => drop(File::create(file::OOM)),
            Some(Err(_)) => {}
        }
        self.oom = None;
    }

    /// Reaps the children that have ended: without a PID namespace, the container's orphans are ours too. Returns the
    /// process's exit code if it is among them, and fails if no child is left.
    fn reap(&self) -> io::Result<Option<i32>> {
        while let Some((pid, status)) = rustix::process::wait(WaitOptions::NOHANG)? {
            if pid.as_raw_pid() == self.pid {
                let by_signal = status.terminating_signal().map(|signal| 128 + signal);
                return Ok(by_signal.or(status.exit_status()));
            }
        }
        Ok(None)
    }

    fn finish(mut self, code: Option<i32>) {
        self.check_oom();
        self.serve_requests();
        if let Some(code) = code.filter(|_| self.is_exec) {
            report(&Report::Exited { code });
            self.streams.linger();
        }
        self.streams.finish();
        if let Some(code) = code.filter(|_| !self.is_exec) {
            // Without the file, the daemon takes the container for killed.
            let _ = write_exit_code(code);
        }
        // The daemon waits for our end, so another process waits for slow clients.
        if self.streams.is_behind() && !matches!(kernel::fork(), Ok(Some(_))) {
            while self.streams.is_behind() {
                let (events, _) = self.streams.wait(&[], None);
                self.streams.transfer(&events);
            }
        }
    }
}

fn open_log(options: &Options) -> io::Result<Option<LogWriter>> {
    let Some(path) = &options.log else {
        return Ok(None);
    };
    let attributes = match std::fs::read(file::LOG_ATTRIBUTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    LogWriter::open(path.clone(), options.limits, attributes).map(Some)
}

fn write_exit_code(code: i32) -> io::Result<()> {
    let reserved = File::options().write(true).open(RESERVED_EXIT)?;
    reserved.write_all_at(code.to_string().as_bytes(), 0)?;
    rename(Path::new(RESERVED_EXIT), Path::new(file::EXIT))
}

/// Returns the ends for reading and for writing. Every user in the container may open it again, as `/dev/stdout`.
fn pipe() -> io::Result<(File, File)> {
    let (reader, writer) = doing("create a pipe", io::pipe())?;
    let reader = File::from(OwnedFd::from(reader));
    reader.set_permissions(std::fs::Permissions::from_mode(0o666))?;
    Ok((reader, OwnedFd::from(writer).into()))
}

fn non_blocking(file: File) -> io::Result<File> {
    rustix::io::ioctl_fionbio(&file, true)?;
    Ok(file)
}

/// Without the right to lower it, the inherited score stays.
fn set_oom_score(score: i64) {
    let _ = std::fs::write("/proc/self/oom_score_adj", score.to_string());
}

/// Runs the runtime, and gives the new process's streams to `streams`. Returns its pid.
fn create(options: &Options, streams: &mut Streams) -> io::Result<i32> {
    let [program, arguments @ .., id] = &options.runtime[..] else {
        return Err(io::Error::other("the runtime's command is missing"));
    };
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    let (stdout, their_stdout) = pipe()?;
    let (stderr, their_stderr) = pipe()?;
    command.stdout(their_stdout).stderr(their_stderr);
    let stderr = non_blocking(stderr)?;
    let mut stdin = None;
    let mut console = None;
    if options.has_terminal {
        console = Some(doing(
            "listen for the terminal",
            UnixListener::bind(CONSOLE),
        )?);
        // The address of a socket holds 108 bytes, and the bundle's path is longer.
        let path = format!("/proc/{}/cwd/{CONSOLE}", std::process::id());
        command.args(["--console-socket", &path]);
    } else if options.stdin != Stdin::None {
        let (theirs, ours) = pipe()?;
        command.stdin(theirs);
        stdin = Some(non_blocking(ours)?);
    }
    command.arg(id);

    let status = run_runtime(command, options.oom_score)?;
    if !status.success() {
        let mut said = Vec::new();
        // A process that the runtime has left behind may hold the pipe open.
        let _ = stderr.take(LONGEST_ERROR).read_to_end(&mut said);
        return Err(io::Error::other(
            match String::from_utf8_lossy(&said).trim() {
                "" => format!("the runtime has ended with {status}"),
                said => said.to_owned(),
            },
        ));
    }
    match console {
        Some(console) => streams.use_terminal(doing("get the terminal", terminal(&console))?)?,
        None => streams.use_pipes(stdin, non_blocking(stdout)?, stderr),
    }
    let pid = doing("read the process's pid", std::fs::read_to_string(file::PID))?;
    doing(
        "read the process's pid",
        pid.trim().parse().map_err(io::Error::other),
    )
}

fn run_runtime(mut command: Command, oom_score: Option<i64>) -> io::Result<ExitStatus> {
    kernel::unblock_signals(&mut command);
    if let Some(score) = oom_score {
        set_oom_score(score);
    }
    let mut runtime = doing("start the OCI runtime", command.spawn())?;
    // Our end would cost the container its streams and its exit code.
    set_oom_score(-1000);
    runtime.wait()
}

/// Takes the terminal that the runtime has sent before its end.
fn terminal(console: &UnixListener) -> io::Result<File> {
    console.set_nonblocking(true)?;
    let (connection, _) = console.accept()?;
    connection.set_read_timeout(Some(PATIENCE))?;
    let (_, mut descriptors) = receive(&connection)?;
    Ok(descriptors
        .pop()
        .ok_or(io::ErrorKind::UnexpectedEof)?
        .into())
}
