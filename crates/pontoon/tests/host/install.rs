//! `pontoon install`, on a machine of its own.

use crate::common::container::{inspect, run};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker};
use crate::machine::Machine;

#[lab::test(full, busy)]
fn the_program_installs_upgrades_and_removes_itself() {
    if skip_on_docker("install is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = Machine::boot(&h1);
    std::fs::copy(binary(), machine.root().join("pontoon")).unwrap();
    machine.ok("dpkg -P runc conmon");
    let before = machine.footprint();
    assert!(
        machine
            .ok("/pontoon install --dry-run")
            .contains("Would install the packages runc, conmon")
    );
    assert_eq!(machine.footprint(), before);

    let failed =
        machine.sh("mkdir /etc/docker && echo { >/etc/docker/daemon.json && /pontoon install");
    assert!(
        failed.status == 1 && failed.stderr.contains("daemon.json"),
        "{failed:?}"
    );
    assert_eq!(machine.footprint(), before);

    machine
        .ok("rm -r /etc/docker && umask 077 && /pontoon install && systemctl is-enabled pontoon");
    machine.ok("grep -q 'over ssh' /usr/local/share/man/man1/pontoon-node-add.1");
    machine.use_socket("/run/docker.sock");
    let version = machine.ok("runuser -u nobody -- pontoon --version");
    assert!(version.starts_with(concat!("pontoon ", env!("CARGO_PKG_VERSION"), " (")));
    let served = h1.ok("docker version -f '{{.Server.Version}} ({{.Server.GitCommit}})'");
    assert!(served.ends_with(&version.replacen(' ', ".", 1)), "{served}");
    h1.import_busybox().unwrap();
    h1.ok("docker network create app && docker volume create kept");
    run(&h1, "web", "--network app -p 8080:80");
    let container = inspect(&h1, "web", "{{.State.Pid}}");
    assert_eq!(machine.ok("pontoon install"), "Nothing to do");

    machine.ok("echo '# mine' >>/etc/default/pontoon && echo >>/pontoon && /pontoon install");
    machine.ok("cmp /pontoon /proc/$(cat /run/pontoon.pid)/exe");
    assert_eq!(inspect(&h1, "web", "{{.State.Pid}}"), container);

    // A host that has containers of a daemon without a unit keeps them, and its program, if the start fails.
    machine.ok("systemctl disable --now pontoon.socket pontoon && rm -r /usr/local/lib/systemd && systemctl daemon-reload");
    machine.ok("mkdir /etc/docker && echo { >/etc/docker/daemon.json && echo >>/pontoon && ! /pontoon install");
    machine.ok(&format!(
        "kill -0 {container} && pontoon --version && ! cmp /pontoon /usr/local/bin/pontoon"
    ));
    machine.ok("rm -r /etc/docker && /pontoon install");

    machine.ok("pontoon install --undo && ls /var/lib/pontoon/volumes/kept && grep mine /etc/default/pontoon");
    assert_eq!(
        machine.ok("find /usr /etc -name '*pontoon*'"),
        "/etc/default/pontoon"
    );
    eventually_eq(30, String::new(), || {
        machine.sh("pgrep -l 'pontoon|conmon'").stdout
    });
    assert_eq!(h1.ok("nft list tables"), "");

    assert!(
        machine
            .ok("touch /usr/bin/dockerd && /pontoon install")
            .contains("pontoon migrate")
    );
    machine
        .ok("! systemctl is-active pontoon && ! systemctl cat pontoon.socket | grep docker.sock");
    lab.assert_clean();
}
