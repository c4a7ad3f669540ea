//! The daemon takes dockerd's place in unit files and test harnesses: program name, flags, `daemon.json`, PID file, signals.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::background::Background;
use crate::common::container::{address, inspect, run};
use crate::common::{
    Shell as _, TestLab, eventually_eq, is_docker, skip_part_on_docker, wait_until,
};
use lab::Host;

/// Path of the engine under test as a program named `dockerd`.
fn dockerd(host: &Host) -> PathBuf {
    let bin = host.dir().join("bin");
    std::fs::create_dir_all(&bin).unwrap();
    let link = bin.join("dockerd");
    let target = if is_docker() {
        "/usr/sbin/dockerd"
    } else {
        env!("CARGO_BIN_EXE_pontoon")
    };
    let _ = std::os::unix::fs::symlink(target, &link);
    link
}

/// Command line of a daemon with its files in the host's directory. It has the different spellings of flags.
fn command_line(host: &Host, more: &str) -> String {
    command_line_in(&host.dir(), host, more)
}

/// [`command_line`] with all of the daemon's files in `dir`.
fn command_line_in(dir: &Path, host: &Host, more: &str) -> String {
    let dir = dir.display();
    // Without systemd, 20.10 needs this cgroup driver.
    let docker = if is_docker() {
        "--exec-opt native.cgroupdriver=cgroupfs"
    } else {
        ""
    };
    format!(
        "{} --data-root {dir}/data --exec-root={dir}/exec -p {dir}/daemon.pid -H unix://{dir}/docker.sock \
         --cgroup-parent {} {docker} {more}",
        dockerd(host).display(),
        host.cgroup()
    )
}

/// Path of the first of these programs that is installed.
fn which(host: &Host, programs: &str) -> String {
    let found = host.sh(&format!("which {programs}")).stdout;
    found.lines().next().unwrap().to_owned()
}

fn start(host: &Host, more: &str) -> Background {
    let mut daemon = Background::start(host, &command_line(host, more));
    wait_until(20, "the daemon answers", || {
        assert_eq!(daemon.status(), None, "{}", daemon.output());
        host.sh("docker version").status == 0
    });
    daemon
}

fn terminate(host: &Host) {
    let pid = std::fs::read_to_string(host.dir().join("daemon.pid")).unwrap();
    assert!(
        Command::new("kill")
            .args(["-TERM", pid.trim()])
            .status()
            .unwrap()
            .success()
    );
}

#[lab::test(full)]
fn dockerd_flags_take_effect() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    // Pontoon ignores these. 20.10 would expect a running containerd.
    let containerd = "--containerd=/run/nowhere.sock --containerd-namespace ns --containerd-plugins-namespace plugins-ns";
    let containerd = if is_docker() { "" } else { containerd };
    // Flags of later versions than 20.10.
    let newer_flags = "--config-file /dev/null --http-proxy http://me:secret@proxy:3128";
    let newer_flags = if is_docker() { "" } else { newer_flags };
    let profile = h1.dir().join("seccomp.json");
    let no_mkdir = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]}"#;
    std::fs::write(&profile, no_mkdir).unwrap();
    let daemon = start(
        &h1,
        &format!(
            "--debug --log-level=debug --bip 10.200.0.1/24 --mtu=1400 --default-address-pool base=10.210.0.0/16,size=24 \
             --swarm-default-advertise-addr eth0 --userland-proxy=true --iptables --ip6tables=false {containerd} \
             --storage-driver overlay2 --dns 192.0.2.53 --label tier=test -H 127.0.0.1:2375 {newer_flags} \
             --init --init-path {init} --default-ipc-mode shareable --default-shm-size 32m --no-new-privileges \
             --seccomp-profile {profile} --log-opt max-size=1m",
            init = which(&h1, "tini-static tini docker-init catatonit"),
            profile = profile.display(),
        ),
    );
    h1.import_busybox().unwrap();
    run(&h1, "c1", "");
    assert_eq!(address(&h1, "c1", "bridge"), "10.200.0.2");
    assert_eq!(h1.ok("docker exec c1 cat /sys/class/net/eth0/mtu"), "1400");
    assert_eq!(
        h1.ok("docker exec c1 grep ^nameserver /etc/resolv.conf"),
        "nameserver 192.0.2.53"
    );
    h1.ok("docker network create net");
    assert_eq!(
        h1.ok("docker network inspect -f '{{(index .IPAM.Config 0).Subnet}}' net"),
        "10.210.0.0/24"
    );
    assert_eq!(
        h1.ok("docker info -f '{{.Labels}} {{.Debug}}'"),
        "[tier=test] true"
    );
    assert_eq!(
        h1.ok("DOCKER_HOST=tcp://127.0.0.1:2375 docker ps --format '{{.Names}}'"),
        "c1"
    );
    assert_eq!(
        inspect(
            &h1,
            "c1",
            "{{.HostConfig.IpcMode}} {{.HostConfig.ShmSize}} {{.HostConfig.LogConfig}}"
        ),
        format!("shareable {} {{json-file map[max-size:1m]}}", 32 << 20)
    );
    assert!(h1.ok("docker exec c1 cat /proc/1/cmdline").contains("init"));
    assert!(
        h1.ok("docker exec c1 cat /proc/1/status")
            .contains("NoNewPrivs:\t1")
    );
    let mkdir = |options: &str| {
        h1.sh(&format!("docker run --rm {options} busybox mkdir /x"))
            .status
    };
    assert_ne!(mkdir(""), 0, "the daemon's default profile forbids mkdir");
    assert_eq!(mkdir("--security-opt seccomp=unconfined"), 0);
    let pid = inspect(&h1, "c1", "{{.State.Pid}}");
    assert!(
        h1.ok(&format!("cat /proc/{pid}/cgroup"))
            .contains(&format!("{}/", h1.cgroup()))
    );
    h1.ok("docker swarm init");
    assert_eq!(
        h1.ok("docker info -f '{{.Swarm.NodeAddr}}'"),
        h1.addr.to_string()
    );
    if !skip_part_on_docker() {
        let proxy = h1.ok("docker info -f '{{.HTTPProxy}}'");
        assert_eq!(proxy, "http://xxxxx:xxxxx@proxy:3128");
        let output = daemon.output();
        for ignored in ["--containerd", "--containerd-namespace", "--storage-driver"] {
            let warnings = output
                .lines()
                .filter(|line| line.contains("WARN") && line.contains(&format!("{ignored} ")));
            assert_eq!(warnings.count(), 1, "{ignored}");
        }
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn invalid_configuration_stops_the_daemon() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let file = h1.dir().join("daemon.json");
    for (config, flags, text) in [
        ("{}", "--no-such-flag", "--no-such-flag"),
        ("{}", "--log-level loud", "loud"),
        ("{}", "--label nonsense", "nonsense"),
        ("{}", "--default-shm-size huge", "huge"),
        (r#"{"registry-mirrors": ["ftp://a"]}"#, "", "invalid mirror"),
        (
            r#"{"debug": true}"#,
            "--debug",
            "the following directives are specified both as a flag and in the configuration file: debug: (from flag: true, from file: true)",
        ),
        (
            r#"{"no-such-key": 1}"#,
            "",
            "the following directives don't match any configuration option: no-such-key",
        ),
        ("{", "", "unable to configure the Docker daemon with file"),
        ("{}", "--config-file /no/such/file", "/no/such/file"),
    ] {
        std::fs::write(&file, config).unwrap();
        let config_file = if flags.contains("--config-file") {
            String::new()
        } else {
            format!("--config-file {}", file.display())
        };
        let output = h1.sh(&command_line(&h1, &format!("{config_file} {flags}")));
        assert!(
            ![0, 137].contains(&output.status),
            "{config} {flags}: {output:?}"
        );
        assert!(
            output.stderr.contains(text),
            "{config} {flags}: {}",
            output.stderr
        );
        // dockerd may leave its socket behind.
        assert!(is_docker() || !h1.dir().join("docker.sock").exists());
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn daemon_json_has_the_effect_of_flags() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let file = h1.dir().join("etc.json");
    let config = r#"{"bip": "10.201.0.1/24", "mtu": 1300, "labels": ["a=b", "c=d"], "debug": true, "dns": ["192.0.2.7"],
                     "default-address-pools": [{"base": "10.211.0.0/16", "size": 26}], "storage-driver": "overlay2",
                     "userland-proxy": false, "live-restore": true, "swarm-default-advertise-addr": "eth0"}"#;
    std::fs::write(&file, config).unwrap();
    let _daemon = start(&h1, &format!("--config-file {}", file.display()));
    h1.import_busybox().unwrap();
    run(&h1, "c1", "");
    assert_eq!(address(&h1, "c1", "bridge"), "10.201.0.2");
    assert_eq!(h1.ok("docker exec c1 cat /sys/class/net/eth0/mtu"), "1300");
    assert_eq!(
        h1.ok("docker exec c1 grep ^nameserver /etc/resolv.conf"),
        "nameserver 192.0.2.7"
    );
    // Docker lists its labels in any order.
    assert_eq!(
        h1.ok("docker info -f '{{range .Labels}}{{println .}}{{end}}{{.Debug}}' | sort"),
        "a=b\nc=d\ntrue"
    );
    h1.ok("docker network create net");
    assert_eq!(
        h1.ok("docker network inspect -f '{{(index .IPAM.Config 0).Subnet}}' net"),
        "10.211.0.0/26"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn sighup_reloads_daemon_json() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let file = h1.dir().join("etc.json");
    let reload = |config: &str| {
        std::fs::write(&file, config).unwrap();
        let pid = h1.dir().join("daemon.pid");
        h1.ok(&format!("kill -HUP $(cat {})", pid.display()));
    };
    std::fs::write(&file, r#"{"labels": ["a=b"], "mtu": 1400}"#).unwrap();
    let daemon = start(&h1, &format!("--config-file {}", file.display()));
    let mut events = Background::start(&h1, "docker events --since 1m --filter type=daemon");
    let shown =
        "docker info -f '{{.Labels}} {{.Debug}} {{.DefaultRuntime}} {{.RegistryConfig.Mirrors}}'";
    assert_eq!(h1.ok(shown), "[a=b] false runc []");
    h1.import_busybox().unwrap();
    run(&h1, "earlier", "");
    // A runtime whose containers end just before they are paused.
    let runtime = h1.dir().join("runtime");
    let script = "#!/bin/sh\n\
        case \" $* \" in *\" pause \"*) runc $(echo \"$*\" | sed 's/pause /kill /') KILL; sleep 0.1;; esac\n\
        exec runc \"$@\"\n";
    std::fs::write(&runtime, script).unwrap();
    h1.ok(&format!("chmod +x {}", runtime.display()));
    reload(&format!(
        r#"{{"labels": ["c=d"], "debug": true, "runtimes": {{"mine": {{"path": "{}"}}}}, "default-runtime": "mine",
            "registry-mirrors": ["https://mirror.example"], "default-shm-size": "32m"}}"#,
        runtime.display()
    ));
    let reloaded = "[c=d] true mine [https://mirror.example/]";
    eventually_eq(10, reloaded.to_owned(), || h1.ok(shown));
    assert_eq!(inspect(&h1, "earlier", "{{.HostConfig.Runtime}}"), "runc");
    run(&h1, "c1", "");
    assert_eq!(
        inspect(&h1, "c1", "{{.HostConfig.Runtime}} {{.HostConfig.ShmSize}}"),
        format!("mine {}", 32 << 20)
    );
    h1.ok("docker commit c1");
    wait_until(10, "the event comes", || {
        events.output().ends_with('\n') && events.lines() == 1
    });
    let event = events.output();
    assert!(
        event.contains(" daemon reload ") && event.contains(r#"labels=["c=d"]"#),
        "{event}"
    );
    // Docker prints its own text.
    let refusal = if is_docker() {
        "don't match any configuration option"
    } else {
        "cannot reload the settings"
    };
    reload(r#"{"labels": ["e=f"], "no-such-key": 1}"#);
    wait_until(10, "the file is refused", || {
        daemon.output().contains(refusal)
    });
    assert_eq!(h1.ok(shown), reloaded);
    assert_eq!(events.status(), None);
    lab.assert_clean_except(|line| line.contains("no-such-key"));
}

#[lab::test(full)]
fn sigterm_stops_the_daemon_cleanly_and_containers_keep_running() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let mut daemon = start(&h1, "--live-restore");
    h1.import_busybox().unwrap();
    h1.ok("docker network create net");
    run(&h1, "c1", "--network net");
    let started = inspect(&h1, "c1", "{{.State.Pid}} {{.State.StartedAt}}");
    let pid = started.split(' ').next().unwrap();
    // A second daemon refuses to start.
    let second = h1.sh(&command_line(&h1, "--live-restore"));
    assert!(![0, 137].contains(&second.status), "{second:?}");
    assert!(second.stderr.contains("daemon.pid"), "{}", second.stderr);
    // Docker starts a second daemon with other directories, which would share links and rules with the first.
    let address = address(&h1, "c1", "net");
    let assert_second_daemon_refused = |reason: &str| {
        if !skip_part_on_docker() {
            let other = h1.sh(&command_line_in(&h1.dir().join("other"), &h1, ""));
            assert!(
                other.status == 1 && other.stderr.contains(reason),
                "{other:?}"
            );
            h1.ok(&format!("ping -c1 -W1 {address}"));
        }
    };
    assert_second_daemon_refused("another daemon has this network namespace (process ");
    // `systemctl reload` sends SIGHUP.
    h1.ok(&format!(
        "kill -HUP $(cat {}/daemon.pid)",
        h1.dir().display()
    ));
    // Clients with open streams do not delay the stop.
    let mut events = Background::start(&h1, "docker events");
    let mut logs = Background::start(&h1, "docker logs -f c1");
    terminate(&h1);
    wait_until(10, "the daemon exits with code 0", || {
        daemon.status() == Some(0)
    });
    wait_until(5, "the streams are closed", || {
        events.status().is_some() && logs.status().is_some()
    });
    for file in ["docker.sock", "daemon.pid"] {
        assert!(!h1.dir().join(file).exists(), "{file}");
    }
    assert_eq!(
        h1.sh(&format!("kill -0 {pid}")).status,
        0,
        "containers keep running"
    );
    assert_second_daemon_refused(
        "containers of another daemon run in this network namespace (process ",
    );
    let mut daemon = start(&h1, "--live-restore");
    assert_eq!(
        inspect(&h1, "c1", "{{.State.Pid}} {{.State.StartedAt}}"),
        started
    );
    h1.ok("docker exec c1 true && docker rm -f c1");
    terminate(&h1);
    wait_until(10, "the daemon exits with code 0", || {
        daemon.status() == Some(0)
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn version_help_and_validate_flags() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let dockerd = dockerd(&h1).display().to_string();
    for flag in ["-v", "--version"] {
        let version = h1.ok(&format!("{dockerd} {flag}"));
        assert!(
            version.starts_with("Docker version ") && version.contains(", build "),
            "{version}"
        );
        assert_eq!(version.lines().count(), 1);
    }
    assert!(h1.ok(&format!("{dockerd} --help")).contains("--data-root"));
    // `--validate` is newer than 20.10.
    if !skip_part_on_docker() {
        assert_eq!(h1.ok(&command_line(&h1, "--validate")), "configuration OK");
        assert_ne!(
            h1.sh(&command_line(&h1, "--validate --log-level loud"))
                .status,
            0
        );
        assert!(!h1.dir().join("data").exists());
    }
    lab.assert_clean();
}
