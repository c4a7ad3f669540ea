//! The disk of the daemon's data is full: commands fail with a clear error, and work again once there is space.

use crate::common::container::run;
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon};

#[lab::test(full)]
fn commands_fail_clearly_on_a_full_disk_and_work_afterwards() {
    if skip_on_docker("the errors on a full disk are Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    h1.ok(&format!(
        "mkdir {dir}/data && mount -t tmpfs -o size=32m full {dir}/data"
    ));
    start_daemon(&h1, &[]);
    h1.import_busybox().unwrap();
    run(&h1, "c1", "");
    h1.ok(&format!(
        "docker create --name c2 busybox true; head -c 3m /dev/zero >{dir}/big; docker cp {dir}/big c1:/big; \
         docker commit c1 big && docker save -o {dir}/saved big && docker rmi big"
    ));
    let fill = format!("dd if=/dev/zero of={dir}/data/ballast bs=4k");
    let commands = [
        "docker start c2",
        &format!("docker cp {dir}/big c1:/copied"),
        "docker commit c1 made",
        &format!("docker import {dir}/saved imported"),
        &format!("docker load -i {dir}/saved"),
    ];
    for command in commands {
        // `dd` fails when the disk is full.
        h1.sh(&fill);
        let output = h1.sh(command);
        assert_ne!(output.status, 0, "{command}");
        let error = output.stderr;
        assert!(
            error.contains("No space left on device"),
            "{command}: {error}"
        );
        // What needs no space works, above all removals, which make some.
        h1.ok("docker create --name c3 busybox true && docker rename c3 c4 && docker rm c4");
        h1.ok(&format!("rm {dir}/data/ballast"));
        h1.ok(command);
    }
    h1.sh(&fill);
    h1.ok("docker rm -f c1 && docker rmi made && docker run --rm busybox true");
    lab.assert_clean();
}
