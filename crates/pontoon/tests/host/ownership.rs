//! Seeded random sequences of installations, apt's verbs, settings and reboots, none of which may harm the host.

use crate::common::random::Random;
use crate::common::{Shell as _, TestLab, binary, skip_on_docker};
use crate::machine::Machine;

const APT: &str = "DEBIAN_FRONTEND=noninteractive apt-get -qy --no-install-recommends";
const STEPS: usize = 12;
const USERS_UNIT: &str = "[Unit]\nRequires=docker.service\nAfter=docker.service\n[Service]\nExecStart=sleep 1d\n[Install]\nWantedBy=multi-user.target\n";

#[lab::test(full, busy)]
fn no_package_command_takes_a_new_host_from_pontoon() {
    let leftover = r"mkdir /etc/systemd/system/docker.service.d && printf '[Service]\nExecStart=\nExecStart=/usr/sbin/dockerd -H fd://' >/etc/systemd/system/docker.service.d/old.conf";
    play(&format!("{leftover} && /pontoon install"), "true");
}

#[lab::test(full, busy)]
fn no_package_command_takes_a_migrated_host_from_pontoon() {
    play(
        &format!("{APT} install docker.io"),
        "/pontoon install && pontoon migrate --apply",
    );
}

/// The volume is written between the two lines.
fn play(start_engine: &str, take_over: &str) {
    if skip_on_docker("the packages are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let mut machine = Machine::boot(&h1);
    machine.add_packages("deb");
    std::fs::copy(binary(), machine.root().join("pontoon")).unwrap();
    machine.ok(&format!("apt-get update -q && {start_engine}"));
    machine.use_socket("/run/docker.sock");
    h1.import_busybox().unwrap();
    h1.ok("docker run --rm -v data:/data busybox sh -c 'echo orders >/data/table'");
    machine.ok(take_over);
    std::fs::write(
        machine.root().join("etc/systemd/system/shop.service"),
        USERS_UNIT,
    )
    .unwrap();
    machine.ok("systemctl enable --now shop");

    let mut random = Random::seeded();
    for _ in 0..STEPS {
        let has = |path: &str| machine.root().join(path).exists();
        let line = match (
            random.below(8),
            has("usr/bin/pontoon"),
            has("usr/sbin/dockerd"),
        ) {
            (0, false, _) => "pontoon install --undo && APT install /*.deb && systemctl start shop",
            // pontoon install leaves a host with Docker to pontoon migrate.
            (0, true, false) => "APT remove pontoon && /pontoon install && systemctl start shop",
            (1, false, _) => "echo >>/pontoon && /pontoon install",
            (1, true, _) => "dpkg -i /*.deb",
            (2 | 3, _, false) => "APT install docker.io",
            (0 | 2, _, true) => "APT remove docker.io",
            (3, _, true) => "APT reinstall docker.io",
            (4, ..) => "APT autoremove && APT purge '~c'",
            (5, ..) => {
                "systemctl disable pontoon.socket pontoon && systemctl enable pontoon.socket pontoon"
            }
            (6, ..) => {
                r#"mkdir -p /etc/docker && echo '{"log-driver": "local", "live-restore": true, "hosts": ["unix:///var/run/docker.sock", "tcp://127.0.0.1:2375"]}' >/etc/docker/daemon.json && systemctl restart docker &&
                   rm /etc/docker/daemon.json && systemctl restart docker && systemctl reset-failed"#
            }
            _ => "reboot",
        };
        println!("{line}");
        if line == "reboot" {
            machine.reboot();
            machine.use_socket("/run/docker.sock");
        } else {
            machine.ok(&line.replace("APT", APT));
        }
        machine.ok("systemctl is-active pontoon && ! pgrep -x dockerd && systemctl is-active docker.socket && systemctl show -P Id docker | grep pontoon");
        machine.ok("timeout 60 sh -c 'until systemctl is-active shop; do sleep 0.2; done'");
        assert_eq!(
            h1.ok("docker run --rm --init -v data:/data busybox cat /data/table"),
            "orders"
        );
    }
    lab.assert_clean();
}
