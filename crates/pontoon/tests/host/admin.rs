//! An administrator's machine, which reaches servers by ssh.

use std::path::Path;

use lab::Host;

use crate::common::Shell as _;
use crate::machine::{Machine, run_patiently};

/// The host on which the commands are typed.
pub struct Admin(pub Host);

impl Admin {
    pub fn new(host: Host) -> Self {
        let dir = host.dir().display().to_string();
        host.ok(&format!(
            "mkdir -p {dir} && ssh-keygen -qN '' -t ed25519 -f {dir}/key"
        ));
        Self(host)
    }

    /// Boots a server that has the user `admin`, whose shell is talkative.
    pub fn boot(&self, host: &Host) -> Machine {
        let machine = Machine::boot(host);
        std::fs::copy(self.0.dir().join("key.pub"), machine.root().join("key.pub")).unwrap();
        machine.ok("useradd -m -s /bin/bash admin && cd /home/admin && install -D /key.pub .ssh/authorized_keys &&
             echo printf Welcome >.bashrc && echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin");
        machine.use_socket("/run/pontoon.sock");
        machine
    }

    pub fn line(&self, program: &Path, arguments: &str) -> String {
        // Only a host without a daemon follows its contexts.
        let has_daemon = self.0.socket().exists();
        let unset = if has_daemon { "" } else { "-u DOCKER_HOST" };
        format!(
            "env {unset} DOCKER_CONFIG={dir}/docker XDG_STATE_HOME={dir}/state {} node {arguments} -o User=admin -o IdentityFile={dir}/key -o UserKnownHostsFile={dir}/known -o StrictHostKeyChecking=accept-new",
            program.display(),
            dir = self.0.dir().display()
        )
    }

    /// Runs `pontoon node`, which has to end with `status`, and returns all its output.
    pub fn node(&self, program: &Path, arguments: &str, status: i32) -> String {
        let output = run_patiently(
            &self.0,
            &["sh", "-c", &(self.line(program, arguments) + " 2>&1")],
        );
        println!("{}", output.stdout);
        assert_eq!(output.status, status, "{arguments}");
        output.stdout
    }
}
