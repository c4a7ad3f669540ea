//! Options of `docker service create`, as the task's container sees them.

use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{
    Differences, Shell as _, TestLab, eventually_eq, is_docker, skip_on_docker,
    skip_part_on_docker, swarm_init,
};

#[lab::test(full)]
fn options_reach_the_container() {
    let flags = [
        "--node-generic-resource=gpu=a",
        "--node-generic-resource=gpu=b",
    ];
    let lab = TestLab::with_flags(&[1], &flags);
    let [h1] = lab.hosts();
    swarm_init(&h1);
    h1.ok("echo one | docker secret create sec - && echo two | docker config create conf -");
    // Docker 20.10 does not know these, and its overlay networks need more than this kernel has.
    let newer = match is_docker() {
        true => "",
        false => "--oom-score-adj 77 --health-start-interval 500ms --network name=ov,alias=al",
    };
    h1.ok("docker network create -d overlay ov");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name all {newer} --cap-add NET_ADMIN --cap-drop MKNOD --config source=conf,target=/conf,mode=0444 \
         --secret source=sec,target=s --constraint node.role==manager --container-label c=1 --dns 10.9.8.7 --dns-option ndots:2 \
         --dns-search example.org --entrypoint 'sh -c' --env A=1 --env 'SLOT={{{{.Task.Slot}}}}' --generic-resource gpu=1 \
         --group 1234 --health-cmd true --health-interval 2s --health-retries 4 --health-timeout 3s --health-start-period 1s \
         --host db:10.9.8.6 --hostname '{{{{.Service.Name}}}}-{{{{.Task.Slot}}}}' --init --isolation default \
         --limit-cpu 0.5 --limit-memory 64m --limit-pids 99 --reserve-cpu 0.1 --reserve-memory 16m \
         --log-driver json-file --log-opt max-size=1m --mount type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=0700 \
         --mount 'type=volume,source=v-{{{{.Task.Slot}}}},target=/v,volume-label=x=y' --mount type=bind,source=/tmp,target=/b,readonly \
         --placement-pref spread=node.labels.zone --publish mode=host,target=81,published=8081 --read-only --replicas-max-per-node 1 \
         --stop-signal INT --sysctl net.ipv4.ip_default_ttl=99 --tty --ulimit nofile=100:200 --user nobody --workdir /tmp \
         busybox 'sleep infinity'"
    ));
    wait_for_replicas(20, &h1, "all", "1/1 (max 1 per node)");
    let task = task_on(&h1, "all");
    let container = h1.json(&format!("docker inspect -f '{{{{json .}}}}' {task}"));
    let mut differences = Differences::default();
    differences.compare_json(
        &container,
        [
            ("/Config/Entrypoint", r#"["sh","-c"]"#),
            ("/Config/Cmd", r#"["sleep infinity"]"#),
            ("/Config/Healthcheck/Interval", "2000000000"),
            ("/Config/Healthcheck/Retries", "4"),
            ("/Config/Healthcheck/StartPeriod", "1000000000"),
            ("/Config/Healthcheck/Timeout", "3000000000"),
            ("/Config/Labels/c", r#""1""#),
            ("/Config/StopSignal", r#""INT""#),
            ("/Config/Tty", "true"),
            ("/HostConfig/CapAdd", r#"["CAP_NET_ADMIN"]"#),
            ("/HostConfig/CapDrop", r#"["CAP_MKNOD"]"#),
            ("/HostConfig/Dns", r#"["10.9.8.7"]"#),
            ("/HostConfig/ExtraHosts", r#"["db:10.9.8.6"]"#),
            ("/HostConfig/Init", "true"),
            ("/HostConfig/Isolation", r#""default""#),
            ("/HostConfig/LogConfig/Config/max-size", r#""1m""#),
            ("/HostConfig/LogConfig/Type", r#""json-file""#),
            ("/HostConfig/Memory", "67108864"),
            ("/HostConfig/MemoryReservation", "0"),
            ("/HostConfig/NanoCpus", "500000000"),
            ("/HostConfig/PidsLimit", "99"),
            ("/HostConfig/ReadonlyRootfs", "true"),
            ("/HostConfig/Ulimits/0/Hard", "200"),
            ("/HostConfig/Ulimits/0/Soft", "100"),
        ],
    );
    let network = "cat /etc/resolv.conf | grep -E '^(search|options)' | sort";
    for (command, expected) in [
        ("echo $A $SLOT; hostname; pwd", "1 1\nall-1\n/tmp"),
        ("id -u; id -G | xargs -n 1 | sort", "65534\n1234\n65534"),
        ("cat /run/secrets/s /conf", "one\ntwo"),
        ("cat /proc/sys/net/ipv4/ip_default_ttl", "99"),
        (network, "options ndots:2\nsearch example.org"),
        (
            "grep -c ' /t tmpfs.*size=1024k' /proc/mounts; ls -d /v /b",
            "1\n/b\n/v",
        ),
    ] {
        let line = format!("docker exec {task} sh -c \"$(cat <<'E'\n{command}\nE\n)\"");
        differences.compare(command, expected, &h1.ok(&line));
    }
    let volume = "docker volume inspect -f '{{.Labels.x}}' v-1";
    differences.compare(volume, "y", &h1.ok(volume));
    if !skip_part_on_docker() {
        differences.compare_json(
            &container,
            [
                ("/HostConfig/OomScoreAdj", "77"),
                ("/Config/Healthcheck/StartInterval", "500000000"),
            ],
        );
    }
    differences.assert_none();

    // A service may use the node's own network.
    h1.ok(&format!(
        "{CREATE_SERVICE} --name on-host --network host busybox sleep infinity"
    ));
    wait_for_replicas(20, &h1, "on-host", "1/1");
    let mode = format!(
        "docker inspect -f '{{{{.HostConfig.NetworkMode}}}}' {}",
        task_on(&h1, "on-host")
    );
    assert_eq!(h1.ok(&mode), "host");
    lab.assert_clean();
}

#[lab::test(full)]
fn secrets_and_configs_are_not_among_a_tasks_volumes() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    swarm_init(&h1);
    h1.ok(&format!(
        "echo one | docker secret create key - && echo two | docker config create conf - && \
         {CREATE_SERVICE} --name db --secret key --config source=conf,target=/a:b --mount src=data,dst=/data \
           busybox sh -c 'echo rows >/data/table; exec sleep infinity'"
    ));
    wait_for_replicas(20, &h1, "db", "1/1");
    let task = task_on(&h1, "db");
    let read = "sh -c 'cat /data/table /run/secrets/key /a:b 2>/dev/null; true'";
    eventually_eq(10, "rows\none\ntwo".into(), || {
        h1.ok(&format!("docker exec {task} {read}"))
    });
    let backup = format!("docker run --rm --network none --volumes-from {task} busybox {read}");
    assert_eq!(h1.ok(&backup), "rows");
    let shown = "{{range .Mounts}}{{.Destination}} {{end}}{{json .HostConfig.Binds}}";
    let shown = h1.ok(&format!("docker inspect -f '{shown}' {task}"));
    assert_eq!(shown, "/data null");
    assert_eq!(h1.ok("docker ps --format '{{.Mounts}}'"), "data");
    assert_eq!(h1.ok("docker ps -qf volume=/run/secrets/key"), "");

    // The file system is read-only itself, not only its mount in the container.
    let mount = h1.ok(&format!(
        "docker exec {task} grep /run/secrets/key /proc/self/mountinfo"
    ));
    assert!(mount.contains(" - tmpfs tmpfs ro"), "{mount}");
    lab.assert_clean();
}

/// Managers accept what only Windows has, as Docker's do. On Linux the tasks then say why they cannot run.
#[lab::test(full)]
fn windows_options_are_refused_by_the_task() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    swarm_init(&h1);
    let cases = [
        (
            "hyperv",
            "--isolation hyperv",
            "invalid isolation 'hyperv' on linux",
        ),
        (
            "gmsa",
            "--credential-spec file://x.json",
            "invalid --security-opt 2: \"credentialspec=file://x.json\"",
        ),
    ];
    for (name, option, text) in cases {
        let options = format!("--name {name} --restart-condition none {option}");
        h1.ok(&format!(
            "{CREATE_SERVICE} {options} busybox sleep infinity"
        ));
        let errors = format!("docker service ps --no-trunc --format '{{{{.Error}}}}' {name}");
        eventually_eq(10, format!("\"{text}\""), || h1.ok(&errors));
    }
    lab.assert_clean();
}

/// The CLI only reserves a number of a kind. With Docker's managers, a resource reserved by name never finds a node.
#[lab::test(full)]
fn resources_are_reserved_by_name() {
    if skip_on_docker("with Docker's managers, a resource reserved by name never finds a node") {
        return;
    }
    let flags = [
        "--node-generic-resource=gpu=a",
        "--node-generic-resource=gpu=b",
    ];
    let lab = TestLab::with_flags(&[1], &flags);
    let [h1] = lab.hosts();
    swarm_init(&h1);
    let create = |name: &str, resource: &str| {
        let body = format!(
            r#"{{"Name":"{name}","TaskTemplate":{{
                "ContainerSpec":{{"Image":"busybox","Args":["sleep","infinity"],"StopGracePeriod":0}},
                "Resources":{{"Limits":{{"MemoryBytes":33554432}},"SwapBytes":1048576,
                              "Reservations":{{"GenericResources":[{resource}]}}}}}}}}"#
        );
        h1.ok(&format!(
            "curl -sf --unix-socket ${{DOCKER_HOST#unix://}} -H 'Content-Type: application/json' http://d/services/create -d '{body}'"
        ));
    };
    let by_name = r#"{"NamedResourceSpec":{"Kind":"gpu","Value":"b"}}"#;
    create("second", by_name);
    wait_for_replicas(10, &h1, "second", "1/1");
    create(
        "any",
        r#"{"DiscreteResourceSpec":{"Kind":"gpu","Value":1}}"#,
    );
    wait_for_replicas(10, &h1, "any", "1/1");
    for (name, gpu) in [("second", "b"), ("any", "a")] {
        let task = task_on(&h1, name);
        let seen = h1.ok(&format!(
            "docker exec {task} sh -c 'echo $DOCKER_RESOURCE_GPU'"
        ));
        assert_eq!(seen, gpu, "{name}");
    }
    let swap = format!(
        "docker inspect -f '{{{{.HostConfig.MemorySwap}}}}' {}",
        task_on(&h1, "any")
    );
    assert_eq!(h1.ok(&swap), "34603008");
    create("third", by_name);
    let error = "docker service ps --no-trunc --format '{{.Error}}' third";
    eventually_eq(
        10,
        "\"no suitable node (insufficient resources on 1 node)\"".to_owned(),
        || h1.ok(error),
    );
    lab.assert_clean();
}
