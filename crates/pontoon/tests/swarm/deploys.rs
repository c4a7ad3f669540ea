//! The days after the first deploy: exit status, versions of secrets, schedules, devices and old images.

use lab::Host;

use crate::common::swarm::{CREATE_SERVICE, task_on, update_state, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

fn pontoon(host: &Host, arguments: &str) -> String {
    host.sh(&format!("{} {arguments}", binary().display()))
        .stdout
}

#[lab::test(full)]
fn the_exit_status_says_whether_the_new_version_runs() {
    if skip_on_docker("Docker's CLI succeeds, or waits for ever") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    let fails = |line: &str, cause: &str| {
        let output = h1.sh(&format!("docker service {line}"));
        assert_eq!(output.status, 1, "{line}");
        assert!(output.stderr.contains(cause), "{line}: {}", output.stderr);
    };
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --update-monitor 5s --update-failure-action rollback --rollback-monitor 1s busybox sleep 1d"
    ));
    wait_for_replicas(60, &h1, "web", "1/1");
    fails(
        "update -q --args 'sh -c \"exit 3\"' web",
        "non-zero exit (3)",
    );
    eventually_eq(60, "rollback_completed".to_owned(), || {
        update_state(&h1, "web")
    });
    h1.ok("docker service update -q --args 'sleep 2d' web");
    h1.ok("docker service rollback -q web");
    fails(
        "update -q --update-failure-action continue --update-monitor 3s --restart-delay 1s --args 'sleep 0.5' web",
        "keep failing",
    );
    h1.ok("docker service scale -d web=0");
    fails(
        "create -q --name job --mode replicated-job --restart-condition none busybox false",
        "a task has failed: job.",
    );
    fails(
        "create -q --name crash --restart-delay 2s busybox false",
        "keep failing",
    );
    assert_eq!(update_state(&h1, "crash"), "");
    h1.ok("docker service rm crash");

    let changes = pontoon(&h1, "swarm changes web");
    assert_eq!(
        changes.matches("ContainerSpec.Args").count(),
        4,
        "{changes}"
    );
    assert!(
        changes.contains("uid=0") && !changes.contains("sleep"),
        "{changes}"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_changed_secret_reaches_each_service_with_its_own_update() {
    if skip_on_docker("Docker refuses to change a secret") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    let file = h1.dir().join("key").display().to_string();
    let deploy = |key: &str| {
        h1.ok(&format!(
            "echo {key} >{file} && echo '{{services: {{web: {{image: busybox, command: sleep 1d, stop_signal: SIGKILL, secrets: [key], \
             deploy: {{update_config: {{monitor: 1s}}}}}}}}, secrets: {{key: {{file: {file}}}}}}}' | docker stack deploy -q --detach=false -c - shop"
        ));
        h1.ok("docker secret inspect -f {{.ID}} shop_key")
    };
    let expect = |service: &str, key: &str| {
        let read = format!("docker exec {service}.1 sh -c 'cat /run/secrets/*'");
        eventually_eq(60, format!("{key}\n"), || h1.sh(&read).stdout);
    };
    let exists = |id: &str| h1.sh(&format!("docker secret inspect {id}")).status == 0;
    let first = deploy("one");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name other --secret shop_key busybox sleep 1d"
    ));
    expect("other", "one");
    let other = task_on(&h1, "other");
    assert_eq!(deploy("one"), first);

    deploy("two");
    expect("shop_web", "two");
    h1.ok("docker service scale -d other=1");
    assert_eq!(task_on(&h1, "other"), other);
    assert_eq!(h1.ok("docker secret ls --format {{.Name}}"), "shop_key");
    h1.ok("docker service rollback -q shop_web");
    expect("shop_web", "one");
    h1.ok("docker service update -d --force other");
    expect("other", "two");

    h1.ok("docker service rm other");
    deploy("three");
    assert!(exists(&first), "a rollback needs it");
    deploy("four");
    wait_until(60, "the first version is deleted", || !exists(&first));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_scheduled_job_runs_at_its_time_and_doctor_reports_its_failure() {
    if skip_on_docker("schedules are Pontoon's") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker service create -q --name job --mode replicated-job --restart-condition none --label 'pontoon.schedule=0 0 29 2 *' busybox false");
    for (label, cause) in [("61 * * * *", "61"), ("* * * * * Mars", "time zone Mars")] {
        let update = format!("docker service update -d --label-add 'pontoon.schedule={label}' job");
        assert!(h1.sh(&update).stderr.contains(cause), "{label}");
    }
    assert_eq!(h1.ok("docker service ps -q job"), "");
    h1.ok("docker service update -q --label-add 'pontoon.schedule=* * * * *' job");
    wait_until(90, "the run has failed", || {
        pontoon(&h1, "doctor").contains("the last run of job job has failed")
    });
    h1.ok("docker service rm job");
    lab.assert_clean();
}

#[lab::test(full)]
fn only_a_services_own_labels_give_it_access_to_its_node() {
    if skip_on_docker("the labels are Pontoon's") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker create --name base busybox true && \
           docker commit -c 'LABEL pontoon.privileged=true pontoon.pid=host pontoon.devices=/dev/full:/dev/own' base greedy");
    let labels = "--container-label pontoon.devices=/dev/full:/dev/own --container-label pontoon.shm-size=7m \
                  --container-label pontoon.pid=host";
    for (name, flags) in [
        ("device", format!("{labels} busybox")),
        (
            "root",
            "--container-label pontoon.privileged=true busybox".into(),
        ),
        ("image", "greedy".into()),
    ] {
        h1.ok(&format!("{CREATE_SERVICE} --name {name} {flags} sleep 1d"));
        wait_for_replicas(60, &h1, name, "1/1");
    }
    let works = |service: &str, line: &str| {
        h1.sh(&format!("docker exec {service}.1 sh -c '{line}'"))
            .status
            == 0
    };
    for (line, service) in [
        ("head -c1 /dev/own", "device"),
        ("grep /dev/shm.*size=7168k /proc/mounts", "device"),
        ("! grep -q sleep /proc/1/comm", "device"),
        ("mount -t tmpfs none /tmp", "root"),
    ] {
        assert!(works(service, line), "{line}");
        assert!(!works("image", line), "{line}");
    }
    for (flags, cause) in [
        ("--container-label-add pontoon.devices=fuse", "\"fuse\""),
        (
            "--container-label-add pontoon.devices=/dev/fsue",
            "needs device /dev/fsue",
        ),
        ("--container-label-add pontoon.pid=mine", "must be host"),
        ("--label-add pontoon.privileged=true", "--container-label"),
    ] {
        let error = h1
            .sh(&format!("docker service update -d {flags} image"))
            .stderr;
        assert!(error.contains(cause), "{error}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_worker_keeps_only_the_builds_that_a_task_a_rollback_or_a_user_needs() {
    if skip_on_docker("Docker keeps every image") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker swarm update --task-history-limit 1 && docker create --name base busybox true");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --constraint node.role==worker busybox sleep 1d"
    ));
    let builds = [1, 2, 3, 4].map(|number| {
        let id = h1.ok(&format!("docker commit -c 'ENV V={number}' base app"));
        h1.ok("docker service update -q --no-resolve-image --image app web");
        if number == 1 {
            h2.ok(&format!("docker tag {id} mine"));
        }
        id
    });
    let has = |id: &String| h2.sh(&format!("docker image inspect {id}")).status == 0;
    eventually_eq(90, [true, false, true, true], || builds.each_ref().map(has));

    // Tasks are known by the names that `docker` takes on the manager.
    let explained = pontoon(&h1, "network explain web.1 127.0.0.1");
    assert!(explained.contains("web.1."), "{explained}");
    let id = h1.ok("docker service inspect -f {{.ID}} web");
    assert!(pontoon(&h1, &format!("policy ls {id:.8}")).contains("web"));
    lab.assert_clean();
}
