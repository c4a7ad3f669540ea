//! What backup jobs, log shippers and monitoring tools find in `/var/lib/docker`, on a host where Pontoon has Docker's place.

use serde_json::Value;

use crate::common::container::{inspect, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, unpacked, wait_until};
use crate::install::boot_with_program;

const BACKUP: &str = "tar -c /var/lib/docker/volumes | tar -xO --wildcards '*/rows'";

#[lab::test(full, busy)]
fn dockers_root_shows_volumes_and_logs_and_its_removal_deletes_nothing() {
    if skip_on_docker("install is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let mut machine = boot_with_program(&h1);
    machine.ok("/pontoon install");
    machine.use_socket("/run/docker.sock");
    h1.import_busybox().unwrap();
    let bind = |path: &str| format!("--mount type=bind,src=/var/lib/docker{path},dst=/d");
    run(&h1, "agent", &bind("/volumes"));
    run(&h1, "shipper", &(bind("/containers") + ",ro"));
    run(&h1, "monitor", &(bind("/") + ",ro"));

    h1.ok("docker run --name db -v db:/data --log-opt tag=db busybox sh -c 'echo one >/data/rows; echo ready'");
    let id = inspect(&h1, "db", "{{.Id}}");
    let record = h1.ok(&format!("docker exec shipper cat /d/{id}/{id}-json.log"));
    let record: Value = serde_json::from_str(&record).unwrap();
    assert_eq!(record["log"], "ready\n");
    assert_eq!(record["attrs"]["tag"], "db");
    assert_eq!(
        h1.ok("docker exec shipper sh -c 'find /d/*/rootfs -mindepth 1'"),
        ""
    );
    h1.ok("docker exec agent sh -c 'echo two >>/d/db/_data/rows'");
    assert_eq!(
        h1.ok("docker exec monitor cat /d/volumes/db/_data/rows"),
        "one\ntwo"
    );

    machine.ok("ln -s /var/lib/docker/volumes/db/_data /linked");
    h1.ok("docker volume create -o type=none -o o=bind -o device=/linked linked");
    h1.ok("docker run --rm -v /linked:/a -v linked:/b busybox touch /a/a /b/b");
    h1.ok("docker run --rm -v /var/lib/docker/containers:/d busybox sh -ec 'for log in /d/*/*-json.log; do : >>$log; done; ! grep -q /rootfs /proc/mounts'");

    // A volume with a mount of its own is there while a container uses it.
    machine.ok("mkdir /share && echo three >/share/rows");
    h1.ok("docker volume create -o type=none -o o=bind -o device=/share share");
    run(&h1, "user", "-v share:/share");
    assert_eq!(
        machine.ok(&format!("{BACKUP} | sort | xargs")),
        "one three two"
    );
    assert_ne!(machine.sh("rm -rf /var/lib/docker").status, 0);
    assert_eq!(machine.ok("cat /share/rows"), "three");
    assert_eq!(h1.ok("docker logs db"), "ready");
    h1.ok("docker rm -f user");
    assert_eq!(
        machine.ok("grep -c share/_data /proc/1/mountinfo || true"),
        "0"
    );

    assert_ne!(
        machine
            .sh("runuser -u nobody -- cat /var/lib/docker/volumes/db/_data/rows")
            .status,
        0
    );
    assert!(
        !machine
            .sh("pontoon doctor")
            .stdout
            .contains("pontoon migrate")
    );
    machine.ok("systemctl stop pontoon.socket pontoon");
    assert_eq!(machine.ok(BACKUP), "one\ntwo");
    machine.reboot();
    wait_until(60, "the view is back", || {
        machine.sh(BACKUP).stdout == "one\ntwo\n"
    });
    machine.ok("pontoon install --undo");
    machine.ok("test ! -e /var/lib/docker && test -s /var/lib/pontoon/volumes/db/_data/rows");
}

#[lab::test(full, busy)]
fn cadvisor_reports_a_container_with_its_name_and_its_files() {
    let Some(dir) = unpacked("cadvisor") else {
        return;
    };
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "web", "-l app=shop");
    h1.ok("docker exec web dd if=/dev/zero of=/file bs=1M count=3");
    let _cadvisor = crate::common::background::Background::start(
        &h1,
        &format!(
            "{}/usr/bin/cadvisor -logtostderr -docker_only -listen_ip 127.0.0.1 -docker unix://{}",
            dir.display(),
            h1.socket().display()
        ),
    );
    let series = r#"^container_fs_usage_bytes.*label_app="shop".*name="web".* 3\.[0-9]+e\+06"#;
    wait_until(90, "cAdvisor counts the file", || {
        h1.sh(&format!(
            "curl -s 127.0.0.1:8080/metrics | grep -E '{series}'"
        ))
        .status
            == 0
    });
    lab.assert_clean();
}
