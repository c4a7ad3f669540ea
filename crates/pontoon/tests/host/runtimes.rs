//! runc, crun and the monitor on a host that systemd manages.

use std::path::Path;

use crate::common::container::{inspect, run};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker};
use crate::machine::Machine;

/// Prints the devices that the cgroup lets a container open. No data is read or written.
const OPEN_DEVICES: &str = r#"
for device in "c 1 3" "c 5 1" "c 240 1" "c 240 2" "b 240 1" "c 241 7"; do
  rm -f /dev/probe; mknod /dev/probe $device
  (: </dev/probe) 2>&1 | grep -q "not permitted" || echo $device r
  (: >/dev/probe) 2>&1 | grep -q "not permitted" || echo $device w
done"#;

/// Stands in for NVIDIA's runtime, which opens crun's filter for its devices without a rule in the
/// configuration. Its hook mounts one of them.
const VENDORS_RUNTIME: &str = r#"
mknod /dev/gpu c 240 2
ln -s ../gpu /dev/char/240:2
mkdir -p /etc/cdi
cat >/etc/cdi/gpu.json <<END
{"cdiVersion": "0.5.0", "kind": "example.com/gpu", "devices": [{"name": "0", "containerEdits":
  {"hooks": [{"hookName": "createRuntime", "path": "/vendor-hook"}]}}]}
END
cat >/vendor-hook <<'END'
#!/bin/sh -ex
exec 2>/vendor-hook.log
state=$(tr -d ' \n\\')
field() { echo "$state" | sed -E "s/.*\"$1\":\"?([^\",}]*).*/\1/"; }
nsenter -t $(field pid) -m sh -c 'touch $0 && mount --bind /dev/gpu $0' $(field root)/dev/gpu
sed -i -E 's/("major": *)240/\1239/' $(field bundle)/config.json
END
chmod +x /vendor-hook"#;

#[lab::test(full, busy)]
fn crun_confines_as_runc_does_also_after_an_update_and_a_reload() {
    if skip_on_docker("the choice of a runtime is Pontoon's") {
        return;
    }
    let Ok(crun) = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../target/clients/crun/usr")
        .canonicalize()
    else {
        return lab::skip("a current crun is missing: run scripts/setup full");
    };
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = Machine::boot(&h1);
    h1.ok(&format!(
        "cd {} && cp {} pontoon && cp -a --parents {2} . && ln -s {2}/bin/crun usr/bin",
        machine.root().display(),
        binary().display(),
        crun.display()
    ));
    machine.ok("/pontoon install");
    machine.use_socket("/run/docker.sock");
    h1.import_busybox().unwrap();

    // Under systemd, runc 1.1 ignores the rule for a device that the host lacks.
    machine
        .ok("mkdir -p /dev/char && mknod /dev/char/240:1 c 240 1 && mknod /dev/char/241:7 c 241 7");
    machine.ok("apt-get update -qq && apt-get install -qqy dbus && systemctl start dbus && systemctl daemon-reexec");
    let rules = "--device-cgroup-rule 'c 240:1 r' --device-cgroup-rule 'c 241:7 rw'";
    run(&h1, "runc", rules);
    // Monitoring tools expect the processes in the scope itself, so crun has to be asked for.
    let pid = inspect(&h1, "runc", "{{.State.Pid}}");
    machine.ok(&format!("grep '^0::.*[.]scope$' /proc/{pid}/cgroup"));
    machine.ok(r#"mkdir -p /etc/pontoon && echo '{"crun-under-systemd": true}' >/etc/pontoon/daemon.json && systemctl restart pontoon"#);
    run(&h1, "crun", rules);
    run(&h1, "third", "");
    let rights = |name: &str| {
        h1.ok(&format!("docker exec {name} grep -E '^(Cap|Seccomp:|NoNewPrivs|SigBlk)' /proc/1/status /proc/self/status"))
    };
    for change in [
        "true",
        "systemctl daemon-reload",
        "systemctl daemon-reexec",
        "systemctl kill -s KILL pontoon; systemctl restart pontoon",
    ] {
        machine.ok(change);
        for name in ["runc", "crun"] {
            assert_eq!(inspect(&h1, name, "{{.HostConfig.Runtime}}"), name);
            let open = h1.ok(&format!("docker exec {name} sh -c '{OPEN_DEVICES}'"));
            assert_eq!(
                open, "c 1 3 r\nc 1 3 w\nc 240 1 r\nc 241 7 r\nc 241 7 w",
                "{name} after {change}"
            );
            h1.ok(&format!("docker update --restart no {name}"));
        }
        assert_eq!(rights("crun"), rights("runc"));
    }

    // Two daemons have started the three containers. The monitors of each share a scope, which ends with them and that daemon.
    let scopes = || machine.ok("systemctl list-units --type scope | grep Monitors | wc -l");
    eventually_eq(20, "2".to_owned(), scopes);
    h1.ok("docker rm -f runc crun third");
    eventually_eq(20, "0".to_owned(), scopes);
    machine.ok(VENDORS_RUNTIME);
    let with_hook = h1.ok(&format!(
        "docker run --rm --device example.com/gpu=0 --device-cgroup-rule 'c 240:1 rw' --device-cgroup-rule 'c 240:2 rw' \
         --mount type=bind,src=/dev/char/240:1,dst=/dev/bound busybox sh -c '{OPEN_DEVICES}' || cat {}/vendor-hook.log",
        machine.root().display()
    ));
    assert_eq!(with_hook, "c 1 3 r\nc 1 3 w\nc 240 2 r\nc 240 2 w");
    let all = h1.ok(&format!(
        "docker run --rm --privileged busybox sh -c '{OPEN_DEVICES}' | wc -l"
    ));
    assert_eq!(all, "12");
    h1.ok("docker run --rm busybox grep 'SigIgn:.0000000000' /proc/1/status");
    // crun needs D-Bus.
    machine.ok("systemctl stop dbus.socket dbus");
    assert_eq!(h1.ok("docker info -f {{.DefaultRuntime}}"), "runc");
    lab.assert_clean();
}

/// Creates and enables rclone's volume plugin, which runs on the machine's own programs.
const RCLONE_PLUGIN: &str = r#"set -e
mkdir -p /plugin/rootfs/data /files && cd /plugin
for dir in bin lib lib64; do ln -s usr/$dir rootfs/$dir; done
cat >config.json <<END
{"entrypoint": ["rclone", "serve", "docker", "--base-dir=/data"], "propagatedMount": "/data",
 "interface": {"socket": "rclone.sock", "types": ["docker.volumedriver/1.0"]},
 "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/fuse"}]},
 "mounts": [{"source": "/usr", "destination": "/usr", "type": "bind"}, {"source": "/files", "destination": "/files", "type": "bind"}]}
END
[ -e /dev/fuse ] || mknod /dev/fuse c 10 229"#;

#[lab::test(full, busy)]
fn a_managed_plugin_outlasts_the_daemons_unit_and_its_containers() {
    if skip_on_docker("the units are Pontoon's") {
        return;
    }
    if !Path::new("/dev/fuse").exists() {
        return lab::skip("this kernel has no FUSE");
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let mut machine = Machine::boot(&h1);
    let root = machine.root();
    let root = root.display();
    h1.ok(&format!(
        "cp {} {root}/pontoon && cp -L $(which rclone fusermount) {root}/usr/bin",
        binary().display()
    ));
    machine.ok("/pontoon install");
    machine.use_socket("/run/docker.sock");
    h1.import_busybox().unwrap();
    machine.ok(RCLONE_PLUGIN);
    h1.ok(&format!(
        "docker plugin create rclone {root}/plugin && docker plugin enable rclone"
    ));
    h1.ok("docker volume create -d rclone -o remote=/files -o vfs-cache-mode=off shared");
    h1.ok(
        "docker run -d --name db --restart always -v shared:/v busybox \
           sh -c 'trap \"sleep 2; echo >/v/stopped; exit\" TERM; while sleep 0.1; do :; done'",
    );

    let pid = machine.ok("pidof rclone");
    machine.ok(&format!(
        "grep '^0::/pontoon.slice/docker-.*[.]scope$' /proc/{pid}/cgroup"
    ));
    machine.ok("systemctl kill -s KILL pontoon; systemctl restart pontoon");
    h1.ok("docker exec db sh -c 'echo >/v/restarted'");
    assert_eq!(machine.ok("pidof rclone"), pid);

    machine.reboot();
    assert_eq!(machine.ok("ls /files"), "restarted\nstopped");
    machine.ok("[ -e /dev/fuse ] || mknod /dev/fuse c 10 229");
    machine.use_socket("/run/docker.sock");
    eventually_eq(90, "restarted\nstopped\n".to_owned(), || {
        h1.sh("docker exec db ls /v").stdout
    });

    machine.ok("/pontoon install --undo");
    assert_eq!(
        machine.ok("pidof rclone; grep /plugins/ /proc/mounts; ls /files"),
        "restarted\nstopped"
    );
    lab.without_audit("Pontoon was removed").assert_clean();
}
