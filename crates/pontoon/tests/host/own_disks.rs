//! The administrator has given the data root, or a folder in it, a disk of its own.

use crate::common::container::{inspect, run};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};
use crate::install::boot_with_program;
use crate::machine::Machine;

const NOT_DOCKER: &str = "install is Pontoon's";

/// Adds a mount that is not awaited at a boot, and that comes only once the file `/run/plugged` exists.
fn add_late_disk(machine: &Machine, folder: &str, device: &str) {
    machine.ok(&format!(
        "mkdir -p /srv{folder} {folder} && touch /run/plugged
         printf '[Unit]\\nDefaultDependencies=no\\n[Service]\\nType=oneshot\\nRemainAfterExit=yes\\nExecStart=sh -c \"until [ -e /run/plugged ]; do sleep 0.2; done\"\\n' \
             >/etc/systemd/system/{device}.service
         echo '/srv{folder} {folder} none bind,nofail,x-systemd.requires={device}.service' >>/etc/fstab
         systemctl daemon-reload && mount -a"
    ));
}

#[lab::test(full, busy)]
fn the_daemon_and_containers_wait_for_their_disks_and_removal_leaves_them() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = boot_with_program(&h1);
    for (folder, device) in [
        ("/data", "device"),
        ("/data/volumes", "device"),
        ("/media", "usb"),
    ] {
        add_late_disk(&machine, folder, device);
    }
    machine.ok("printf 'PONTOON_OPTS=\"--data-root /data --exec-root /run/own\"\\nexport A=b\\n' >/etc/default/pontoon && /pontoon install");
    machine.use_socket("/run/pontoon.sock");
    h1.import_busybox().unwrap();
    run(&h1, "films", "--restart always -v /media/films:/films");
    let doctor = machine.sh("pontoon doctor").stdout;
    for expected in ["/data has", "line 2 of /etc/default/pontoon"] {
        assert!(doctor.contains(expected), "{doctor}");
    }
    let status = || inspect(&h1, "films", "{{.State.Status}}");

    machine.ok("rm /run/plugged && systemctl stop pontoon.socket pontoon && sleep 1 && umount -Rl /data && systemctl stop device usb");
    machine.ok("systemctl start --no-block data-volumes.mount pontoon");
    wait_until(60, "the daemon waits", || {
        machine
            .ok("journalctl -u pontoon")
            .contains("waiting until /data")
    });
    assert_eq!(machine.ok("find /data -type f; touch /run/plugged"), "");
    machine.ok("systemctl start pontoon");
    assert_eq!(status(), "running");

    machine.ok("! findmnt /media");
    machine.ok(&format!(
        "kill -9 {}",
        inspect(&h1, "films", "{{.State.Pid}}")
    ));
    wait_until(60, "the container waits", || {
        inspect(&h1, "films", "{{.State.Error}}").contains("/media is not mounted")
    });
    machine.ok("ln -s /media /link && rm /run/plugged && systemctl start --no-block media.mount");
    h1.ok("docker volume create -o type=none -o o=bind -o device=/media bound");
    for source in ["/media", "/media/new", "/link/new", "bound"] {
        let refused = h1
            .sh(&format!("docker run --rm -v {source}:/x busybox true"))
            .stderr;
        assert!(
            refused.contains("/media is not mounted"),
            "{source}: {refused}"
        );
    }
    assert!(
        machine
            .sh("pontoon doctor")
            .stdout
            .contains("/media is not mounted")
    );
    assert_eq!(
        machine.ok("ls /media && touch /run/plugged && systemctl start media.mount"),
        ""
    );
    eventually_eq(60, "running".to_owned(), status);

    machine.ok("pontoon install --undo");
    assert_eq!(
        machine.ok("findmnt -nlo TARGET | grep -E '^/(data|run/own)'"),
        "/data\n/data/volumes"
    );
    eventually_eq(30, String::new(), || {
        machine.sh("pgrep -l 'pontoon|pontmon'").stdout
    });
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn the_daemon_waits_for_the_disk_that_its_data_root_links_to() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = boot_with_program(&h1);
    add_late_disk(&machine, "/data", "device");
    machine.ok("mkdir /data/pontoon && ln -s /data/pontoon /var/lib/pontoon && /pontoon install");
    machine.use_socket("/run/pontoon.sock");
    h1.ok("docker volume create rows");

    machine.ok("rm /run/plugged && systemctl stop pontoon.socket pontoon && sleep 1 && umount -Rl /data && systemctl stop device");
    machine.ok("systemctl start --no-block data.mount pontoon");
    wait_until(60, "the daemon waits", || {
        machine
            .ok("journalctl -u pontoon")
            .contains("waiting until /data")
    });
    assert_eq!(machine.ok("ls /data; touch /run/plugged"), "");
    machine.ok("systemctl start pontoon");
    assert_eq!(h1.ok("docker volume ls -q"), "rows");

    // The next start would use a drop-in's flags.
    machine.ok("echo PONTOON_OPTS=--no-such-flag >/etc/own");
    for line in [
        "Environment=PONTOON_OPTS=--no-such-flag",
        "EnvironmentFile=/etc/own",
        "ExecStart=\nExecStart=/usr/bin/pontoon daemon --no-such-flag",
    ] {
        machine.ok(&format!(
            "rm -f /etc/default/pontoon && mkdir -p /etc/systemd/system/pontoon.service.d && \
             printf '[Service]\n{line}\n' >/etc/systemd/system/pontoon.service.d/own.conf && systemctl daemon-reload"
        ));
        let doctor = machine.sh("pontoon doctor").stdout;
        assert!(doctor.contains("--no-such-flag"), "{doctor}");
    }
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn a_purge_enters_no_other_file_system() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let machine = Machine::boot(&h1);
    add_late_disk(&machine, "/var/lib/pontoon/volumes", "device");
    machine.add_packages("deb");
    machine.ok("apt-get update -q && apt-get install -qy --no-install-recommends /pontoon_*.deb");
    machine.use_socket("/run/pontoon.sock");
    h1.import_busybox().unwrap();
    run(&h1, "db", "-v rows:/rows");
    machine.ok("dpkg -P pontoon");
    assert_eq!(
        machine.ok("findmnt -nlo TARGET | grep pontoon; ls /var/lib/pontoon/volumes"),
        "/var/lib/pontoon/volumes\nrows"
    );
    lab.assert_clean();
}
