//! The user's terminal: progress, passwords and Ctrl-C.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, MutexGuard};

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);
static PROMPT: Mutex<()> = Mutex::const_new(());

/// Prints what happens on a host. A host's text cannot steer the terminal.
pub fn report(host: &str, text: &str) {
    for line in text.lines() {
        let _ = writeln!(
            std::io::stdout(),
            "{host}: {}",
            line.replace(char::is_control, " ")
        );
    }
}

/// Hosts log in one after the other where ssh and sudo can ask questions.
pub async fn reserve() -> Option<MutexGuard<'static, ()>> {
    File::open("/dev/tty").ok()?;
    Some(PROMPT.lock().await)
}

/// Returns the line that the user types, with its end.
pub fn ask_password(host: &str) -> Result<String> {
    let terminal = File::options().read(true).write(true).open("/dev/tty").ok();
    let mut terminal = terminal.context("sudo wants a password, and there is no terminal: log in as root, or allow sudo without one")?;
    let usual = tcgetattr(&terminal)?;
    let mut silent = usual.clone();
    // Ctrl-C ends the line instead of the program, which would leave the terminal without echo.
    silent.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
    silent.special_codes[SpecialCodeIndex::VEOL] = usual.special_codes[SpecialCodeIndex::VINTR];
    tcsetattr(&terminal, OptionalActions::Now, &silent)?;
    let _ = write!(
        terminal,
        "{host}: password for sudo, also tried on the next hosts: "
    );
    let typed = BufReader::new(&terminal).fill_buf().map(<[u8]>::to_vec);
    tcsetattr(&terminal, OptionalActions::Now, &usual)?;
    writeln!(terminal)?;
    let line = String::from_utf8(typed?)?;
    if !line.ends_with('\n') {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
    }
    check_interrupt()?;
    Ok(line)
}

pub fn check_interrupt() -> Result<()> {
    ensure!(!IS_INTERRUPTED.load(Ordering::Relaxed), "interrupted");
    Ok(())
}

/// The first signal lets `work` end in order, at its next `check_interrupt`. The second drops it.
pub async fn interruptible<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return result,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        if IS_INTERRUPTED.swap(true, Ordering::Relaxed) {
            bail!("interrupted");
        }
        report(
            "pontoon",
            "stopping after the present step; Ctrl-C again stops at once",
        );
    }
}
