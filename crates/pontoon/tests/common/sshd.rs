//! An ssh server whose logins reach their host's daemon.

use lab::Host;

use super::background::Background;
use super::{Shell as _, binary, wait_until};

/// Returns the server, and `PATH=…` for the commands that log in as root.
pub fn start(host: &Host) -> (Background, String) {
    let dir = host.dir().join("ssh");
    std::fs::create_dir_all(&dir).unwrap();
    let dir = dir.display();
    let address = host.addr;
    host.ok(&format!(
        "mkdir -p /run/sshd && cd {dir} && ssh-keygen -qN '' -f host && ssh-keygen -qN '' -f user && cp user.pub authorized"
    ));
    let server = format!(
        "ListenAddress {address}:22\nHostKey {dir}/host\nAuthorizedKeysFile {dir}/authorized\nPidFile none\n\
         StrictModes no\nPermitRootLogin prohibit-password\nSetEnv PATH={dir}/bin:/usr/local/bin:/usr/bin DOCKER_HOST=unix://{}\n",
        host.socket().display()
    );
    std::fs::write(format!("{dir}/sshd_config"), server).unwrap();
    let known_host = std::fs::read_to_string(format!("{dir}/host.pub")).unwrap();
    std::fs::write(
        format!("{dir}/known_hosts"),
        format!("{address} {known_host}"),
    )
    .unwrap();
    // A client runs `ssh` from PATH, which would read the files of the user who runs this test.
    let ssh = format!(
        "#!/bin/sh\nexec /usr/bin/ssh -F none -i {dir}/user -o UserKnownHostsFile={dir}/known_hosts \"$@\"\n"
    );
    std::fs::create_dir(format!("{dir}/bin")).unwrap();
    std::fs::write(format!("{dir}/bin/ssh"), ssh).unwrap();
    std::os::unix::fs::symlink(binary(), format!("{dir}/bin/pontoon")).unwrap();
    host.ok(&format!("chmod +x {dir}/bin/ssh"));
    let server = Background::start(host, &format!("/usr/sbin/sshd -D -e -f {dir}/sshd_config"));
    wait_until(10, "sshd listens", || {
        host.sh(&format!("busybox nc -w1 {address} 22 </dev/null"))
            .status
            == 0
    });

    (server, format!("PATH={dir}/bin:$PATH"))
}
