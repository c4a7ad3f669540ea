//! `pontoon install`, on a machine of its own.

use crate::common::background::Background;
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
    machine.ok(r#"dpkg -P tini && rm /etc/systemd/system/docker.service && echo { >/profile && mkdir /etc/docker &&
        echo '{"seccomp-profile": "/profile"}' >/etc/docker/daemon.json"#);
    let findings = machine.sh("pontoon doctor; rm -r /etc/docker").stdout;
    machine.ok("systemctl enable pontoon");
    for expected in [
        "init program is missing",
        "docker.service is not",
        "seccomp profile",
    ] {
        assert!(findings.contains(expected), "{findings}");
    }

    machine.ok("echo '# mine' >>/etc/default/pontoon && echo >>/pontoon && /pontoon install");
    machine.ok("cmp /pontoon /proc/$(cat /run/pontoon.pid)/exe");
    // An earlier release took only the socket.
    machine.ok("systemctl stop pontoon.socket pontoon && rm /etc/systemd/system/docker.s* /usr/local/lib/systemd/system/docker.s* && systemctl daemon-reload && systemctl start pontoon");
    run(&h1, "proxy", "-v /run/docker.sock:/api");
    assert!(
        machine
            .ok("pontoon install 2>&1")
            .contains("would lose the socket")
    );
    assert_eq!(
        h1.ok("docker exec proxy stat -c %h /api && docker rm -f proxy"),
        "1\nproxy"
    );
    machine.ok("pontoon install && systemctl is-active docker");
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

#[lab::test(full)]
fn the_install_script_runs_only_an_archive_with_the_listed_checksum() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    h1.ok(&format!("cd {dir} && mkdir home && for name in pontoon-9.9.9-linux-amd64 pontoon-9.9.9-linux-arm64; do
        install -D /bin/echo $name/pontoon && tar -czf $name.tar.gz $name; done && sha256sum *.gz >SHA256SUMS"));
    let _server = Background::start(&h1, &format!("busybox httpd -f -p 127.0.0.1:80 -h {dir}"));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/install.sh");
    let run = |rest: &str| {
        h1.sh(&format!(
            "HOME={dir}/home sh {script} http://127.0.0.1/{rest}"
        ))
    };
    eventually_eq(10, "install\n".into(), || run("").stdout);
    assert_eq!(run(" node add").stdout, "node add\n");
    assert!(run("missing").stderr.contains("cannot download"));
    h1.ok(&format!("truncate -s +512 {dir}/*.gz"));
    let refused = run("");
    assert!(
        refused.status == 1
            && refused.stdout.is_empty()
            && refused.stderr.contains("wrong checksum")
    );
    assert_eq!(h1.ok(&format!("ls -A {dir}/home")), "");
}
