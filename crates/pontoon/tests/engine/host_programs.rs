//! crun in the versions of other distributions, and the programs that BuildKit needs.

use std::path::{Path, PathBuf};

use lab::Host;

use crate::common::background::Background;
use crate::common::container::{inspect, run};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon, unpacked, wait_until,
};

/// Writes a shell script into the host's folder `bin`.
pub fn write_script(host: &Host, name: &str, text: &str) -> PathBuf {
    let file = host.dir().join("bin").join(name);
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, format!("#!/bin/sh\n{text}\n")).unwrap();
    host.ok(&format!("chmod +x {}", file.display()));
    file
}

/// Starts a daemon that prefers the programs in `dir`.
pub fn start_with_programs(host: &Host, dir: &Path) {
    let text = format!(
        "PATH={}:$PATH exec {} \"$@\"",
        dir.display(),
        binary().display()
    );
    host.spawn_pontoon(&write_script(host, "daemon", &text), &[])
        .unwrap();
    host.import_busybox().unwrap();
}

#[lab::test(full)]
fn execs_end_with_their_exit_codes_or_say_why_they_cannot_start() {
    if skip_on_docker("dockerd gives 126 for a missing program") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "web", "--health-cmd true --health-interval 1s");
    for (arguments, status, text) in [
        ("web echo hello", 0, "hello"),
        ("web sh -c 'exit 5'", 5, ""),
        ("-t web sh -c 'sleep 0.5; exit 6'", 6, ""),
        ("web bash", 127, "executable file not found"),
        ("-t web bash", 127, "executable file not found"),
        ("-d web bash", 1, "executable file not found"),
        ("web /etc/hosts", 126, "permission denied"),
        ("-w /nosuch web true", 127, "nosuch"),
    ] {
        let output = h1.sh(&format!("docker exec {arguments} 2>&1"));
        assert_eq!(output.status, status, "{arguments}: {output:?}");
        assert!(output.stdout.contains(text), "{arguments}: {output:?}");
    }
    eventually_eq(30, "healthy".to_owned(), || {
        inspect(&h1, "web", "{{.State.Health.Status}}")
    });
    let output = h1.sh("echo hello | docker run -i --name once busybox sh -c 'cat; exit 3'");
    assert_eq!(output.status, 3, "{output:?}");
    assert_eq!(h1.ok("docker logs once"), "hello");
    assert_eq!(h1.sh("docker run --rm busybox bash").status, 127);
    lab.assert_clean();
}

#[lab::test(full)]
fn doctor_names_git_and_xz() {
    if skip_on_docker("doctor is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let found = h1.sh(&format!("PATH=/none {} doctor", binary().display()));
    for text in ["git is missing", "xz is missing"] {
        assert!(found.stdout.contains(text), "{found:?}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_current_crun_is_chosen_and_confines_as_runc_does() {
    let Some(crun) = unpacked("crun") else { return };
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    // The daemon sees only cgroup v2, and a disk with restrictions.
    let script = format!(
        "PATH={}/usr/bin:$PATH exec unshare -m sh -ec '
           umount -Rl /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup
           mkdir {dir}/share; mount -t tmpfs none {dir}/share
           mount -o remount,bind,ro,nosuid,nodev,noexec {dir}/share
           exec \"$0\" \"$@\"' {} \"$@\"",
        crun.display(),
        binary().display()
    );
    h1.spawn_pontoon(&write_script(&h1, "daemon", &script), &[])
        .unwrap();
    h1.import_busybox().unwrap();
    assert_eq!(h1.ok("docker info -f '{{.DefaultRuntime}}'"), "crun");
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#;
    std::fs::write(h1.dir().join("profile"), profile).unwrap();
    let own_profile = format!("--security-opt seccomp={dir}/profile");
    for (runtime, options) in [
        ("crun", ""),
        ("runc", &own_profile),
        ("runc", "--oom-score-adj 500"),
    ] {
        let home = h1.ok(&format!(
            "docker run --name chosen -e HOME= {options} busybox sh -c 'echo $HOME'"
        ));
        assert_ne!(home, "", "{runtime}");
        assert_eq!(inspect(&h1, "chosen", "{{.HostConfig.Runtime}}"), runtime);
        h1.ok("docker rm chosen");
    }
    for runtime in ["crun", "runc"] {
        run(
            &h1,
            runtime,
            &format!("-v {dir}/share:/share --oom-score-adj 500 --runtime {runtime}"),
        );
        assert_eq!(
            h1.ok(&format!(
                "docker exec {runtime} cat /proc/self/oom_score_adj"
            )),
            "500"
        );
        let mount = h1.ok(&format!("docker exec {runtime} grep /share /proc/mounts"));
        assert!(
            mount.contains(" ro,nosuid,nodev,noexec"),
            "{runtime}: {mount}"
        );
    }
    let refusal = h1.sh("docker exec crun unshare -U true").stderr;
    assert!(refusal.contains("Operation not permitted"), "{refusal}");
    let console = h1
        .sh("docker exec crun sh -c 'mknod /dev/c c 5 1 && : </dev/c'")
        .stderr;
    assert!(
        console.contains("open /dev/c: Operation not permitted"),
        "{console}"
    );
    // No kernel has a call with this number.
    let perl = "-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro busybox perl";
    let unknown = h1.ok(&format!(
        "docker run --rm {perl} -e 'syscall 999; print $!'"
    ));
    assert_eq!(unknown, "Function not implemented");
    for (command, status) in [("bash", 127), ("/etc", 126), ("/etc/hosts", 126)] {
        assert_eq!(h1.sh(&format!("docker exec crun {command}")).status, status);
        assert_eq!(
            h1.sh(&format!("docker run --rm busybox {command}")).status,
            status
        );
    }
    h1.ok("docker pause crun runc && docker rm -f crun runc");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_client_attaches_while_the_runtime_starts_the_container() {
    if skip_on_docker("the wrapper is written for Pontoon's calls") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let held = h1.dir().join("held");
    let script = format!(
        r#"case " $* " in *" start "*) touch {0}; timeout 60 sh -c 'while [ -e {0} ]; do sleep 0.1; done';; esac
        exec runc "$@""#,
        held.display()
    );
    let runtime = write_script(&h1, "slow", &script);
    start_daemon(&h1, &[&format!("--add-runtime=slow={}", runtime.display())]);
    h1.import_busybox().unwrap();
    h1.ok("docker create --name clock --runtime slow busybox sh -c 'while sleep 0.1; do echo tick; done'");
    let start = Background::start(&h1, "docker start clock");
    wait_until(20, "the runtime starts the container", || held.exists());
    let attach = format!(
        "curl -sN -X POST --unix-socket {} 'http://d/containers/clock/attach?stream=1&stdout=1'",
        h1.socket().display()
    );
    let client = Background::start(&h1, &attach);
    wait_until(10, "the client is attached", || {
        !h1.ok("docker events --since 1h --until 0s -f event=attach")
            .is_empty()
    });
    std::fs::remove_file(held).unwrap();
    wait_until(10, "the client gets output", || {
        client.output().contains("tick")
    });
    drop((start, client));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_container_resolves_its_name_from_its_first_moment() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    // The container runs for a while before the daemon hears of it.
    let late = r#"case " $* " in *" start "*) runc "$@" && exec sleep 2;; esac; exec runc "$@""#;
    let broken = r#"case " $* " in *" start "*) echo unwilling >&2; exit 1;; esac; exec runc "$@""#;
    let [late, broken] = [("late", late), ("broken", broken)].map(|(name, script)| {
        let runtime = write_script(&h1, name, script);
        format!("--add-runtime={name}={}", runtime.display())
    });
    start_daemon(&h1, &[&late, &broken]);
    h1.import_busybox().unwrap();
    // On an internal network, an unknown name fails at once. Elsewhere nslookup would retry and hide the race.
    h1.ok("docker network create --internal net");
    let run = "docker run --network net";
    h1.ok(&format!(
        "{run} --name first --runtime late busybox nslookup -type=a first."
    ));

    // A start that fails leaves no name behind.
    h1.ok(&format!(
        "{run} -d --name never --runtime broken busybox sleep 60 2>&1 | grep unwilling"
    ));
    h1.ok(&format!(
        "{run} --name other busybox sh -c 'nslookup -type=a other. && ! nslookup -type=a never.'"
    ));
    lab.assert_clean();
}
