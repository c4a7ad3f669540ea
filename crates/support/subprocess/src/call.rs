//! One run of a program.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

const DEFAULT_OUTPUT_MIB: usize = 64;
/// A killed process in uninterruptible sleep does not end. After this time, tokio reaps it in the
/// background.
const REAP_WITHIN: Duration = Duration::from_secs(2);

/// One run of a program, which is killed if it has not ended by its deadline.
///
/// An exit status other than 0 is no error. Errors read "program: reason". Their kind is `NotFound`
/// if the program is not installed, and `TimedOut` at the deadline. The program's own children are
/// neither awaited nor killed.
#[must_use]
pub struct Call<'a> {
    command: Command,
    deadline: Duration,
    input: &'a [u8],
    output_mib: usize,
}

impl<'a> Call<'a> {
    /// Takes a `Command` of `std` or of `tokio`, and replaces its three standard streams.
    pub fn new(command: impl Into<Command>, deadline: Duration) -> Self {
        let mut command = command.into();
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        Self {
            command,
            deadline,
            input: &[],
            output_mib: DEFAULT_OUTPUT_MIB,
        }
    }

    /// Writes `input` to the program's stdin.
    pub fn input(mut self, input: &'a [u8]) -> Self {
        self.command.stdin(Stdio::piped());
        self.input = input;
        self
    }

    /// Sets the size of stdout or stderr above which the call fails. The default is 64 MiB.
    pub fn max_output_mib(mut self, mib: usize) -> Self {
        self.output_mib = mib;
        self
    }

    /// Lets the program write to the stdout and stderr of this process.
    pub fn inherit_output(mut self) -> Self {
        self.command.stdout(Stdio::inherit());
        self.command.stderr(Stdio::inherit());
        self
    }

    /// Runs the program. Dropping the future kills it.
    pub async fn output(mut self) -> io::Result<Output> {
        self.run().await.map_err(|error| self.with_name(&error))
    }

    /// Runs the program in the namespaces of the calling thread, and blocks that thread.
    pub fn blocking_output(mut self) -> io::Result<Output> {
        // A thread that drives a runtime cannot start another one, so a new thread does.
        let output = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                runtime.enable_all().build()?.block_on(self.run())
            })?;
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        output.map_err(|error| self.with_name(&error))
    }

    fn with_name(&self, error: &io::Error) -> io::Error {
        let program = self.command.as_std().get_program().display();
        io::Error::new(error.kind(), format!("{program}: {error}"))
    }

    async fn run(&mut self) -> io::Result<Output> {
        let mut child = self.command.spawn()?;
        let ended = communicate(&mut child, self.input, self.output_mib);
        let output = timeout(self.deadline, ended).await.unwrap_or_else(|_| {
            let text = format!("it did not end within {} s", self.deadline.as_secs_f32());
            Err(io::Error::new(ErrorKind::TimedOut, text))
        });
        if output.is_err() {
            let _ = timeout(REAP_WITHIN, child.kill()).await;
        }
        output
    }
}

/// Serves the pipes until the child exits. A grandchild may keep them open for longer.
async fn communicate(child: &mut Child, input: &[u8], max_mib: usize) -> io::Result<Output> {
    let mut stdout = Capture::new(child.stdout.take(), max_mib);
    let mut stderr = Capture::new(child.stderr.take(), max_mib);
    let stdin = child.stdin.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // If the program does not read its input, its status and stderr tell why.
            let _ = stdin.write_all(input).await;
        }
        Ok(())
    };
    let pipes = async { tokio::try_join!(write, stdout.read(), stderr.read()) };
    let status = tokio::select! {
        status = child.wait() => status?,
        Err(error) = pipes => return Err(error),
    };
    Ok(Output {
        status,
        stdout: stdout.finish()?,
        stderr: stderr.finish()?,
    })
}

/// An output pipe and the bytes read from it.
struct Capture<P> {
    pipe: Option<P>,
    bytes: Vec<u8>,
    max_mib: usize,
}

impl<P: AsyncRead + AsFd + Unpin> Capture<P> {
    fn new(pipe: Option<P>, max_mib: usize) -> Self {
        Self {
            pipe,
            bytes: Vec::new(),
            max_mib,
        }
    }

    async fn read(&mut self) -> io::Result<()> {
        while let Some(pipe) = &mut self.pipe
            && pipe.read_buf(&mut self.bytes).await? > 0
        {
            self.check_size()?;
        }
        Ok(())
    }

    /// Takes the rest from the pipe without waiting. It asks the kernel, because tokio may not have
    /// seen yet that the pipe is readable.
    fn finish(mut self) -> io::Result<Vec<u8>> {
        let mut buffer = [0; 4096];
        while let Some(pipe) = &self.pipe {
            match rustix::io::read(pipe, &mut buffer) {
                Ok(0) | Err(Errno::AGAIN) => break,
                length => self.bytes.extend(&buffer[..length?]),
            }
            self.check_size()?;
        }
        Ok(self.bytes)
    }

    fn check_size(&self) -> io::Result<()> {
        if self.bytes.len() > self.max_mib << 20 {
            let text = format!("its output is larger than {} MiB", self.max_mib);
            return Err(io::Error::other(text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Pid, Signal, kill_process, test_kill_process};

    use super::*;

    fn shell<'a>(script: &str, seconds: u64) -> Call<'a> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Call::new(command, Duration::from_secs(seconds))
    }

    fn pid(text: &[u8]) -> Pid {
        Pid::from_raw(String::from_utf8_lossy(text).trim().parse().unwrap()).unwrap()
    }

    #[tokio::test]
    async fn input_and_output_may_be_larger_than_a_pipe() {
        let input = vec![b'x'; 1 << 20];
        let call = || shell("cat; echo no >&2; exit 3", 30).input(&input);
        for output in [call().output().await, call().blocking_output()] {
            let output = output.unwrap();
            assert!(output.stdout == input);
            assert_eq!(output.stderr, b"no\n");
            assert_eq!(output.status.code(), Some(3));
        }
    }

    #[lab::test(full)]
    fn a_program_is_killed_and_reaped_at_the_deadline() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let script = format!("echo $$ > {}; exec sleep 60", file.path().display());
        let unread = vec![0; 1 << 20];
        let error = shell(&script, 2)
            .input(&unread)
            .blocking_output()
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert_eq!(error.to_string(), "sh: it did not end within 2 s");
        let child = pid(&std::fs::read(file.path()).unwrap());
        assert_eq!(test_kill_process(child), Err(Errno::SRCH));
    }

    #[test]
    fn a_grandchild_that_keeps_the_pipes_is_not_awaited() {
        let output = shell("sleep 60 & echo $!", 30).blocking_output().unwrap();
        assert_eq!(kill_process(pid(&output.stdout), Signal::KILL), Ok(()));
    }

    #[test]
    fn too_much_output_is_an_error() {
        for script in ["exec yes", "exec yes >&2"] {
            let error = shell(script, 30)
                .max_output_mib(1)
                .blocking_output()
                .unwrap_err();
            assert_eq!(error.to_string(), "sh: its output is larger than 1 MiB");
        }
    }

    #[test]
    fn the_error_names_a_missing_program() {
        let call = Call::new(Command::new("/no/program"), Duration::from_secs(30));
        let error = call.blocking_output().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        assert!(error.to_string().starts_with("/no/program: "), "{error}");
    }
}
