//! Files that a container or an image controls.

use std::path::Path;

use lab::Host;
use rustix::fs::{self, Mode, OFlags};
use rustix::mount::MountFlags;

use crate::common::container::{inspect, pid, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};

/// Runs a line of shell that must fail with the given text.
fn assert_refused(host: &Host, line: &str, expected: &str) {
    let output = host.sh(line);
    let refused = output.status != 0 && output.stderr.contains(expected);
    assert!(refused, "{line}: {}: {:.500}", output.status, output.stderr);
}

/// Creates `d/d/…` in `dir`, deeper than a thread's stack allows a recursion to go.
fn nest(dir: impl AsRef<Path>) {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut folder = fs::open(dir.as_ref(), flags, Mode::empty()).unwrap();
    for _ in 0..15_000 {
        fs::mkdirat(&folder, "d", Mode::RWXU).unwrap();
        folder = fs::openat(&folder, "d", flags, Mode::empty()).unwrap();
    }
}

/// The most memory that the daemon has ever used, in MiB.
fn peak_memory(host: &Host) -> u64 {
    let pid = host.daemon_pid().unwrap();
    let line = format!("awk '/VmHWM/ {{print $2}}' /proc/{pid}/status");
    host.ok(&line).parse::<u64>().unwrap() >> 10
}

#[lab::test(full)]
fn cp_changes_no_file_of_the_host_if_the_container_replaces_its_target_by_a_link() {
    if skip_on_docker("dockerd locks a container during cp") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    run(&h1, "box", "-v data:/data");
    h1.ok(&format!(
        "cd {dir}; echo text >outside; chmod 600 outside; head -c 2000000 /dev/zero >f; \
         chown 7:8 f; chmod 4755 f; touch -d @1234 f; tar cf f.tar f"
    ));
    let outside = format!("stat -c '%a %u:%g %Y %s' {dir}/outside");
    let before = h1.ok(&outside);
    for folder in ["/tmp", "/data"] {
        // The second half of the file arrives after the link is in its place.
        h1.ok(&format!(
            "cd {dir}; {{ head -c 1000000 f.tar; \
               docker exec box sh -c 'cd {folder}; until test -f f; do sleep 0.1; done; \
                                      mv f moved; ln -s {dir}/outside f' >&2; \
               tail -c +1000001 f.tar; }} | docker cp - box:{folder}"
        ));
        assert_eq!(h1.ok(&outside), before, "{folder}");
        let moved = format!("docker exec box stat -c '%a %u:%g %Y %s' {folder}/moved");
        assert_eq!(h1.ok(&moved), "4755 7:8 1234 2000000", "{folder}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn deep_folders_are_refused_or_removed_and_the_daemon_lives_on() {
    if skip_on_docker("the limits are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    // In memory: on some disks, removing a folder takes milliseconds.
    let data_root = h1.dir().join("data");
    std::fs::create_dir(&data_root).unwrap();
    rustix::mount::mount("data", &data_root, "tmpfs", MountFlags::empty(), None).unwrap();
    start_daemon(&h1, &[]);
    h1.import_busybox().unwrap();
    let id = run(&h1, "box", "-v data:/data");
    let root = format!("/proc/{}/root", pid(&h1, "box"));
    nest(format!("{root}/tmp"));
    nest(format!("{root}/data"));
    h1.ok("docker exec box sh -c 'printf 12345 >/z'");
    assert!(h1.ok("docker ps -s --format '{{.Size}}'").starts_with("5B"));
    h1.ok("docker system df");
    for line in ["docker diff box", "docker commit box"] {
        assert_refused(&h1, line, "is too long");
    }
    for line in ["docker export box", "docker cp box:/data -"] {
        assert_refused(&h1, &format!("{line} >/dev/null"), "");
    }
    assert_eq!(inspect(&h1, "box", "{{.State.Status}}"), "running");

    let folder = data_root.join("containers").join(id);
    assert!(folder.exists());
    h1.ok("docker rm -f box && docker volume rm data");
    assert!(!folder.exists() && !data_root.join("volumes/data").exists());

    // What a daemon leaves that dies during the removal.
    h1.stop_daemon().unwrap();
    std::fs::create_dir(&folder).unwrap();
    nest(&folder);
    h1.start_daemon().unwrap();
    assert!(!folder.exists());
    lab.assert_clean();
}

#[lab::test(full)]
fn special_and_huge_files_and_floods_of_output_cost_little_memory() {
    if skip_on_docker("the limits are Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let flood = "head -c 20000000 /dev/zero";
    run(&h1, "box", "");
    h1.ok("docker network create other");
    let before = peak_memory(&h1);

    h1.ok("docker exec box truncate -s 500M /etc/hosts /etc/resolv.conf");
    h1.ok("docker network connect other box");
    h1.ok("docker exec box grep -q localhost /etc/hosts");

    let etc = format!("/proc/{}/root/etc", pid(&h1, "box"));
    for file in ["passwd", "group"] {
        for (create, expected) in [
            (format!("mkfifo {file}"), "not a regular file"),
            (format!("mknod {file} c 1 5"), "not a regular file"),
            (format!("truncate -s 1G {file}"), "the limit is"),
        ] {
            h1.ok(&format!("cd {etc}; rm -f {file}; {create}"));
            assert_refused(&h1, "docker exec -u 0 box true", expected);
        }
        h1.ok(&format!("rm {etc}/{file}"));
    }

    // An image whose layer is /dev/zero.
    let config = format!(r#"{{"rootfs":{{"diff_ids":["sha256:{:064}"]}}}}"#, 0);
    let load = format!(
        r#"cd {}; mkdir image; cd image; mknod layer c 1 5; echo '{config}' >config
           echo '[{{"Config":"config","Layers":["layer"]}}]' >manifest.json; tar c . | docker load"#,
        h1.dir().display()
    );
    assert_refused(&h1, &load, "layer is missing or not a regular file");

    h1.ok(&format!(
        "docker run -d --name loud --stop-timeout 0 --health-interval 100ms --health-cmd '{flood}' \
         busybox sh -c '{flood}; exec sleep 3600'"
    ));
    wait_until(30, "the check has run", || {
        inspect(&h1, "loud", "{{.State.Health.Status}}") == "healthy"
    });
    let kept = inspect(&h1, "loud", "{{len (index .State.Health.Log 0).Output}}");
    assert_eq!(kept, "4096");
    h1.ok("docker kill loud && docker logs --tail 1 loud >/dev/null");

    let grown = peak_memory(&h1) - before;
    assert!(grown < 100, "the daemon has grown by {grown} MiB");
    lab.assert_clean();
}
