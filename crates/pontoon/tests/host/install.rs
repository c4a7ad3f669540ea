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
    let machine = boot_with_program(&h1);
    machine.ok("dpkg -P runc conmon");
    let before = machine.footprint();
    assert!(
        machine
            .ok("/pontoon install --dry-run")
            .contains("Would install the packages runc")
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
    assert!(
        served.ends_with(&version.replace('.', "-").replacen(' ', ".", 1)),
        "{served}"
    );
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

    // A working daemon is not replaced by one that would not start.
    let daemon = machine.ok("cat /run/pontoon.pid");
    let refused = machine.sh(
        r#"mkdir /etc/docker && echo '{"registry-mirrors": ["a"]}' >/etc/docker/daemon.json &&
        echo >>/pontoon && /pontoon install"#,
    );
    assert!(
        refused.status == 1 && refused.stderr.contains("invalid mirror"),
        "{refused:?}"
    );
    machine.ok(&format!(
        "rm -r /etc/docker && cmp /usr/local/bin/pontoon /proc/{daemon}/exe"
    ));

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
        machine.sh("pgrep -l 'pontoon|pontmon'").stdout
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

/// Boots a machine that has the program as `/pontoon`.
pub fn boot_with_program(host: &lab::Host) -> Machine {
    let machine = Machine::boot(host);
    std::fs::copy(binary(), machine.root().join("pontoon")).unwrap();
    machine
}

#[lab::test(full, busy)]
fn systemctl_docker_means_docker_until_a_migration_and_pontoon_afterwards() {
    if skip_on_docker("install is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = boot_with_program(&h1);
    machine.ok("apt-get update -q && apt-get install -qy --no-install-recommends docker.io");
    machine.ok("/pontoon install && systemctl enable pontoon");
    machine.ok("systemctl disable --now docker.socket docker && systemctl is-enabled pontoon && ! pgrep -x dockerd");

    machine.ok("systemctl enable --now docker && pontoon migrate --apply");
    machine.assert_is_in_dockers_place();
    machine.ok("systemctl disable --now docker.socket docker && ! systemctl is-enabled pontoon && ! systemctl is-active pontoon");
    machine.ok("systemctl mask docker && ! systemctl start docker");
    machine
        .ok("echo >>/pontoon && /pontoon install && systemctl is-enabled docker | grep -x masked");
    machine.ok("systemctl unmask docker");
    machine.assert_is_in_dockers_place();

    // The scripts of older packages mask their unit when they are removed.
    machine.ok("apt-get remove -qy docker.io && DPKG_MAINTSCRIPT_PACKAGE=docker.io deb-systemd-helper mask docker.service");
    machine.ok("pontoon install && systemctl restart docker");
    machine.assert_is_in_dockers_place();
    machine.use_socket("/run/docker.sock");
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn a_host_gets_docker_and_compose_from_its_sources_and_its_own_ones_win() {
    if skip_on_docker("install is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = boot_with_program(&h1);

    let said = machine.ok("mv /etc/apt/sources.list / && /pontoon install 2>&1");
    assert!(said.contains("serves only docker -H ssh://"), "{said}");
    assert_eq!(machine.sh("docker ps").status, 127);
    machine.ok(
        r"(printf 'GET /_ping HTTP/1.0\r\n\r\n'; sleep 2) | docker system dial-stdio | grep '200 OK'",
    );
    assert_eq!(machine.ok("pontoon install"), "Nothing to do");

    // Debian 12 has no Compose plugin, so the source gets one that prints its own path.
    h1.ok(&format!(
        r#"cd {}/repo && mkdir -p compose/DEBIAN compose/usr/libexec/docker/cli-plugins &&
        printf 'Package: docker-compose\nVersion: 2\nArchitecture: all\n' >compose/DEBIAN/control &&
        echo '#!/bin/sh
        [ $1 = docker-cli-plugin-metadata ] || exec echo $0
        echo {{\"SchemaVersion\": \"0.1.0\", \"Vendor\": \"lab\"}}' | install /dev/stdin compose/usr/libexec/docker/cli-plugins/docker-compose &&
        dpkg-deb -b compose && dpkg-scanpackages . >Packages"#,
        machine.root().display()
    ));
    machine.ok(r#"echo 'APT::Update::Post-Invoke-Success {"touch /updated";};' >/etc/apt/apt.conf.d/stamp"#);
    let said = machine.ok("mv /sources.list /etc/apt && echo >>/pontoon && /pontoon install 2>&1");
    assert!(!said.contains("serves only"), "{said}");
    machine.assert_is_in_dockers_place();
    machine.ok("! command -v dockerd && test ! -e /updated");
    machine.ok("mkdir /tmp/docker && cd /tmp && PATH=$PATH:. docker ps");
    assert_eq!(
        machine.ok("docker compose"),
        "/usr/local/lib/pontoon/docker-compose"
    );

    machine.ok("apt-get update -q && apt-get install -qy docker-compose");
    assert_eq!(
        machine.ok("docker compose"),
        "/usr/libexec/docker/cli-plugins/docker-compose"
    );
    for path in ["/usr/bin/docker", "/usr/local/bin/docker"] {
        let own = format!("echo 'echo {path}' >{path} && chmod +x {path} && docker");
        assert_eq!(machine.ok(&own), path);
    }
    machine.ok("echo >>/pontoon && /pontoon install && pontoon install --undo");
    assert_eq!(
        machine.ok("docker && find /usr/local -name '*docker*' -o -name '*pontoon*'"),
        "/usr/local/bin/docker\n/usr/local/bin/docker"
    );
    lab.assert_clean();
}

/// Lets the lab's runc show the escapes that it has.
const REVEAL_ESCAPES: &str =
    "log=/usr/share/doc/runc/changelog.Debian.gz; dpkg-divert --no-rename --remove $log && rm $log";

/// Offers a package in `suite` whose runc claims the upstream part of `version`, and whose changelog names `corrected`.
fn offer_runc(machine: &Machine, suite: &str, version: &str, corrected: &str) {
    let upstream = version.split('-').next().unwrap();
    let architecture = machine.ok("dpkg --print-architecture");
    let index = format!("dists/{suite}/main/binary-{architecture}");
    let mut release = format!(r"Suite: {suite}\nComponents: main\nArchitectures: {architecture}\n");
    if suite.ends_with("-backports") {
        release += r"NotAutomatic: yes\nButAutomaticUpgrades: yes\n";
    }
    machine.host.ok(&format!(
        r#"cd {} && mkdir {suite} && cd {suite} && mkdir -p {index} runc/DEBIAN runc/usr/sbin runc/usr/share/doc/runc &&
        printf 'Package: runc\nVersion: {version}\nArchitecture: all\n' >runc/DEBIAN/control &&
        printf '#!/bin/sh\n[ $1 = --version ] || exec /real-runc "$@"\necho runc version {upstream}\n' >runc/usr/sbin/runc &&
        chmod +x runc/usr/sbin/runc && echo {corrected} | gzip >runc/usr/share/doc/runc/changelog.Debian.gz &&
        dpkg-deb -b runc && dpkg-scanpackages . >{index}/Packages && cd dists/{suite} && list=$(ls main/*/Packages) &&
        printf "{release}Date: $(date -Ru -d yesterday)\nSHA256:\n $(sha256sum <$list | cut -c-64) $(wc -c <$list) $list\n" >Release"#,
        machine.root().display()
    ));
    machine.ok(&format!(
        "echo 'deb [trusted=yes] file:/{suite} {suite} main' >>/etc/apt/sources.list && apt-get update -q"
    ));
}

#[lab::test(full, busy)]
fn a_runc_with_known_escapes_is_replaced_by_the_best_one_of_the_hosts_sources() {
    if skip_on_docker("install is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = boot_with_program(&h1);
    let version = || machine.ok("dpkg-query -Wf '${Version}' runc");
    let findings = || machine.sh("pontoon doctor").stdout;

    machine.ok(REVEAL_ESCAPES);
    let before = machine.footprint();
    let refused = machine.sh("/pontoon install");
    assert!(
        refused.status == 1 && refused.stderr.contains("default-runtime"),
        "{refused:?}"
    );
    assert_eq!(machine.footprint(), before);

    // Like Debian 13's update, this one keeps its number and corrects some of the escapes.
    machine.ok("cp $(command -v runc) /real-runc");
    let some = "CVE-2025-31133 CVE-2025-52565";
    offer_runc(&machine, "lab-security", "1.1.99-1", some);
    machine
        .ok(r#"mkdir /etc/docker && echo '{"default-runtime": "runc"}' >/etc/docker/daemon.json"#);
    let said = machine.ok("/pontoon install 2>&1");
    assert!(said.contains("it still has CVE-2025-52881:"), "{said}");
    assert_eq!(version(), "1.1.99-1");
    assert!(findings().contains("(CVE-2025-52881)"), "{}", findings());
    assert_eq!(machine.ok("pontoon install"), "Nothing to do");

    machine.use_socket("/run/docker.sock");
    h1.import_busybox().unwrap();
    let start = || h1.sh("docker run --rm busybox true");
    assert_eq!(start().status, 0);
    machine.ok("rm -r /etc/docker && systemctl restart pontoon");
    assert!(
        start().stderr.contains("has known escapes"),
        "{:?}",
        start()
    );
    // A data root without this file is one of the last release.
    machine.ok("rm /var/lib/pontoon/kept-settings.json && systemctl restart pontoon");
    assert_eq!(start().status, 0);
    assert!(
        findings().contains("has kept default-runtime"),
        "{}",
        findings()
    );

    offer_runc(&machine, "lab-backports", "1.3.3-1", "");
    machine.ok("apt-mark hold runc");
    assert_eq!(machine.ok("pontoon install"), "Nothing to do");
    let said = machine.ok("apt-mark unhold runc && pontoon install 2>&1");
    assert!(!said.contains("CVE"), "{said}");
    assert_eq!(version(), "1.3.3-1");
    assert!(!findings().contains("CVE"), "{}", findings());
    lab.assert_clean_except(|error| error.contains("known escapes"));
}

#[lab::test(full, busy)]
fn containers_run_with_the_releases_runc_if_the_hosts_has_known_escapes() {
    if skip_on_docker("install is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = boot_with_program(&h1);
    machine.ok(REVEAL_ESCAPES);
    machine.ok(r#"printf '#!/bin/sh\n[ $1 != --version ] || exec echo runc version 1.4.1\necho "$@" >>/calls\nexec runc "$@"\n' >/pontoon-runc"#);
    let planted = machine.sh("chown nobody /pontoon-runc && /pontoon install");
    assert!(planted.stderr.contains("owner alone"), "{planted:?}");
    machine.ok("chown --reference /pontoon /pontoon-runc && /pontoon install");
    machine.use_socket("/run/docker.sock");
    h1.import_busybox().unwrap();
    let id = h1.ok("docker create busybox true");
    h1.ok(&format!("docker start -a {id}"));
    assert!(machine.ok("cat /calls").contains(&id));
    let findings = machine.sh("pontoon doctor").stdout;
    assert!(!findings.contains("CVE"), "{findings}");
    machine.ok("pontoon install --undo && test ! -e /usr/local/libexec/pontoon");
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
