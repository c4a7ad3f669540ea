//! Programs that run while a figure is taken.

use std::process::{Child, Command, Stdio};

use anyhow::Result;
use lab::Host;

/// Ends the process when it is dropped.
pub struct Running(Child);

impl Running {
    pub fn start(command: &mut Command) -> Result<Self> {
        Ok(Self(
            command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?,
        ))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub fn shell(host: &Host, line: &str) -> Result<String> {
    host.exec(&["sh", "-c", line])?.ok()
}
