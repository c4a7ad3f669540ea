//! `docker run`: exit codes, streams and options.

use crate::common::container::{inspect, run};
use crate::common::{Differences, Shell as _, TestLab, eventually_eq, skip_part_on_docker};

#[lab::test(full)]
fn run_passes_on_exit_code_and_streams() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    for (options, code) in [
        ("busybox true", 0),
        ("busybox sh -c 'exit 3'", 3),
        ("--no-such-flag busybox", 125),
        ("--pull never no-such-image", 125),
        ("busybox /etc", 126),
        ("busybox /no/such", 127),
        ("busybox no-such", 127),
    ] {
        assert_eq!(
            h1.sh(&format!("docker run --rm {options}")).status,
            code,
            "{options}"
        );
    }
    let split = h1.sh("docker run --rm busybox sh -c 'echo out; echo err >&2'");
    assert_eq!(
        (split.stdout.as_str(), split.stderr.as_str()),
        ("out\n", "err\n")
    );
    assert_eq!(h1.ok("echo fed | docker run --rm -i busybox cat"), "fed");
    assert_eq!(
        h1.ok("head -c 3000000 /dev/zero | docker run --rm -i busybox wc -c"),
        "3000000"
    );
    assert_eq!(
        h1.ok("docker run --rm busybox head -c 3000000 /dev/zero | wc -c"),
        "3000000"
    );
    let tty = h1.ok("script -qec 'docker run --rm -it busybox sh -c \"stty size; tty\"' /dev/null");
    assert!(tty.contains("/dev/pts/0"), "{tty}");
    // The terminal has the size of the caller's.
    let sized = h1.ok("script -qec 'stty rows 33 cols 77; docker run --rm -it busybox sh -c \"sleep 0.5; stty size\"' /dev/null");
    assert!(sized.contains("33 77"), "{sized}");
    eventually_eq(5, String::new(), || h1.ok("docker ps -aq"));
    lab.assert_clean();
}

#[lab::test(quick)]
fn run_options_take_effect() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().join("shared");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("file"), "theirs").unwrap();
    let bind = dir.display();
    let mut rows = Differences::default();
    for (options, expected) in [
        ("-e A=b -e C busybox sh -c 'echo $A$C$HOME'", "bc/root"),
        ("-w /some/where busybox pwd", "/some/where"),
        (
            "-u nobody busybox id",
            "uid=65534(nobody) gid=65534(nogroup) groups=65534(nogroup)",
        ),
        ("-u 7:8 --group-add 9 busybox id", "uid=7 gid=8 groups=8,9"),
        ("--entrypoint echo busybox hello", "hello"),
        ("-h myhost busybox hostname", "myhost"),
        ("-h myhost busybox sh -c 'grep -c myhost /etc/hosts'", "1"),
        (
            "--add-host other:10.1.2.3 busybox grep other /etc/hosts",
            "10.1.2.3\tother",
        ),
        ("-v BIND:/mnt busybox cat /mnt/file", "theirs"),
        (
            "--mount type=bind,src=BIND,dst=/mnt,readonly busybox sh -c 'cat /mnt/file; touch /mnt/x 2>/dev/null || echo ro'",
            "theirsro",
        ),
        (
            "--read-only busybox sh -c 'touch /x 2>/dev/null || echo ro'",
            "ro",
        ),
        (
            "--tmpfs /scratch busybox sh -c 'grep -c \" /scratch tmpfs\" /proc/mounts'",
            "1",
        ),
        (
            "--cap-drop ALL busybox grep CapEff /proc/self/status",
            "CapEff:\t0000000000000000",
        ),
        (
            "--cap-drop ALL --cap-add CHOWN busybox grep CapEff /proc/self/status",
            "CapEff:\t0000000000000001",
        ),
        (
            "busybox grep CapEff /proc/self/status",
            "CapEff:\t00000000a80425fb",
        ),
        ("--network none busybox sh -c 'ls /sys/class/net'", "lo"),
        (
            "--sysctl net.ipv4.ip_default_ttl=77 busybox cat /proc/sys/net/ipv4/ip_default_ttl",
            "77",
        ),
        (
            "--memory 64m busybox sh -c 'cd /sys/fs/cgroup; cat memory/memory.limit_in_bytes || cat memory.max' 2>/dev/null",
            "67108864",
        ),
        (
            "--dns 192.0.2.1 --dns-search example.test busybox sh -c 'grep ^[a-z] /etc/resolv.conf | sort | tr \"\\n\" \" \"'",
            "nameserver 192.0.2.1 search example.test",
        ),
        (
            "--network host busybox ip -4 -o addr show eth0 | grep -c HOST",
            "1",
        ),
        ("-t busybox test -t 1", ""),
        // An option that the host's kernel does not support is ignored.
        ("--blkio-weight 100 busybox echo ok 2>/dev/null", "ok"),
        ("--privileged busybox echo ok", "ok"),
        ("busybox readlink /etc/mtab", "/proc/mounts"),
        ("busybox ls /.dockerenv", "/.dockerenv"),
        ("-w /tmp/ busybox pwd", "/tmp"),
    ] {
        if options.starts_with("--privileged") && !has_all_capabilities() && skip_part_on_docker() {
            continue; // 20.10 fails here: it grants capabilities that it does not have itself.
        }
        let options = options
            .replace("BIND", &bind.to_string())
            .replace("HOST", &h1.addr.to_string());
        let output = h1.sh(&format!("C=c docker run --rm {options}"));
        rows.compare(
            &options,
            expected,
            &format!("{}{}", output.stdout.trim_end(), output.stderr),
        );
    }
    rows.assert_none();
    run(&h1, "labelled", "-l tier=front -l empty");
    assert_eq!(
        inspect(&h1, "labelled", "{{json .Config.Labels}}"),
        r#"{"empty":"","tier":"front"}"#
    );
    assert!(h1.ok("docker exec labelled hostname").len() == 12);
    lab.assert_clean();
}

fn has_all_capabilities() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.contains("CapEff:\t000001ffffffffff")
}
