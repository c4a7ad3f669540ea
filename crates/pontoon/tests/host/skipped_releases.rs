//! A running cluster upgrades only from the release before. A host that is in none may skip releases.

use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};
use crate::install::boot_with_program;
use crate::machine::Machine;

const DAEMON: &str = "systemctl show -P MainPID pontoon";

fn go_back_to_0_5_0(machine: &Machine) {
    machine.pretend_release("0.5.0");
    machine.ok("systemctl reset-failed && systemctl restart pontoon");
}

#[lab::test(full, busy)]
fn only_a_host_outside_a_cluster_skips_a_release() {
    if skip_on_docker("install is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let [m1, m2] = [&h1, &h2].map(boot_with_program);
    let key = m1.ok(
        "mkdir -p /root/.ssh && cd /root/.ssh && ssh-keygen -qN '' -t ed25519 -f id_ed25519 &&
         echo StrictHostKeyChecking accept-new >config && cp id_ed25519.pub authorized_keys && cat id_ed25519.pub",
    );
    m2.ok(&format!(
        "mkdir -p /root/.ssh && echo {key} >/root/.ssh/authorized_keys"
    ));
    for machine in [&m1, &m2] {
        machine.ok("/pontoon install");
        machine.use_socket("/run/pontoon.sock");
    }
    m1.ok("cp /pontoon /newer && echo >>/newer");
    let one = h1.addr;
    let two = h2.addr;
    let refuse = |machine: &Machine, command: &str, reason: &str| {
        let daemons = || [m1.ok(DAEMON), m2.ok(DAEMON)];
        let before = daemons();
        let said = machine.ok(&format!("! HOME=/root {command} 2>&1"));
        assert!(said.contains(reason), "{command}: {said}");
        assert!(said.contains("with that release's binary"), "{said}");
        assert_eq!(daemons(), before, "{command}");
        m1.ok("cmp /pontoon /usr/local/bin/pontoon");
        m2.ok("pontoon --version | grep -F 0.5.0");
    };
    let is_old = "it runs Pontoon 0.5.0";

    go_back_to_0_5_0(&m2);
    refuse(&m1, &format!("/pontoon mesh add {one} {two}"), is_old);
    h1.ok(&format!("docker swarm init --advertise-addr {one}"));
    refuse(&m1, &format!("/pontoon node add {two}"), is_old);

    h2.ok(&h1.ok("docker swarm join-token worker | grep 'docker swarm join'"));
    wait_until(30, "the manager knows the release", || {
        h1.ok("docker node ls").contains("pontoon.0.5.0")
    });
    for command in [
        "node upgrade",
        &format!("node upgrade {one}"),
        &format!("node add {one}"),
        "install",
    ] {
        refuse(&m1, &format!("/newer {command}"), "h2 (0.5.0)");
    }
    refuse(&m2, "/pontoon install", is_old);
    // A package has its binary elsewhere, and asks like this.
    m2.ok("mv /usr/local/bin/pontoon /usr/bin/");
    refuse(&m2, "/pontoon install --check", is_old);
    m2.ok("mv /usr/bin/pontoon /usr/local/bin/");

    h2.ok("docker swarm leave");
    h1.ok("docker swarm leave --force");
    assert!(m2.ok("/pontoon install").contains("Reboot this host"));
    m2.ok("cmp /pontoon /proc/$(cat /run/pontoon.pid)/exe");

    m1.ok(&format!("HOME=/root /pontoon mesh add {one} {two}"));
    go_back_to_0_5_0(&m2);
    eventually_eq(60, "1".to_owned(), || {
        m1.sh("pontoon mesh ls | grep -c direct")
            .stdout
            .trim()
            .to_owned()
    });
    for command in [
        "mesh upgrade",
        "mesh upgrade localhost",
        &format!("mesh add {two}"),
    ] {
        refuse(&m1, &format!("/newer {command}"), is_old);
    }
    refuse(&m2, "/pontoon install", is_old);

    // Without a login, the other host's release is not known.
    let said = m1.ok("HOME=/nowhere /pontoon mesh upgrade localhost 2>&1");
    assert!(said.contains("h2: warning: make sure"), "{said}");
    m2.ok("systemctl stop pontoon.socket pontoon");
    assert!(m2.ok("/pontoon install").contains("Reboot this host"));
    lab.assert_clean();
}
