//! Services: creation, scaling, updates, replacement of failed tasks, placement.

use std::collections::BTreeSet;

use crate::common::container::{address, can_ping, resolve};
use crate::common::swarm::{
    CREATE_SERVICE, network_names, node_id, replicas, task_on, update_state, wait_for_replicas,
};
use crate::common::{
    Differences, Shell as _, TestLab, eventually_eq, skip_part_on_docker, wait_until,
};
use lab::Host;

#[lab::test(full, slow_links)]
fn service_tasks_run_on_all_hosts_and_reach_each_other() {
    let lab = TestLab::swarm(&[2, 1]);
    let hosts: [Host; 3] = lab.hosts();
    let h1 = &hosts[0];
    h1.ok("docker network create -d overlay uber-net");
    assert!(
        network_names(h1).contains("uber-net") && !network_names(&hosts[1]).contains("uber-net")
    );
    let id = h1.ok(&format!(
        "{CREATE_SERVICE} --name test --network uber-net --replicas 3 busybox sleep infinity"
    ));
    assert_eq!(id.len(), 25);
    wait_for_replicas(20, h1, "test", "3/3");
    assert_eq!(
        h1.ok("docker service ls --format '{{.Name}} {{.Mode}} {{.Replicas}} {{.Image}}'"),
        "test replicated 3/3 busybox:latest"
    );
    let ps = h1.ok("docker service ps test --format '{{.Name}} {{.Image}} {{.DesiredState}} {{.CurrentState}}' | sort");
    for (slot, line) in (1..).zip(ps.lines()) {
        assert!(
            line.starts_with(&format!("test.{slot} busybox:latest Running Running ")),
            "{ps}"
        );
    }
    assert_eq!(ps.lines().count(), 3);
    let tasks: Vec<String> = hosts.iter().map(|host| task_on(host, "test")).collect();
    let addresses: BTreeSet<String> = hosts
        .iter()
        .zip(&tasks)
        .map(|(h, t)| address(h, t, "uber-net"))
        .collect();
    assert_eq!(addresses.len(), 3);
    for (host, task) in hosts.iter().zip(&tasks) {
        assert!(network_names(host).contains("uber-net"));
        eventually_eq(5, addresses.clone(), || resolve(host, task, "tasks.test"));
    }
    for (host, task) in hosts.iter().zip(&tasks) {
        let service = resolve(host, task, "test");
        assert!(
            service.len() == 1 && service.is_disjoint(&addresses),
            "{service:?}"
        );
        for there in &addresses {
            assert!(can_ping(host, task, there));
        }
        let name = host.ok(&format!("docker inspect -f '{{{{.Name}}}}' {task}"));
        assert!(name.starts_with("/test."), "{name}");
        let reverse = host
            .sh(&format!(
                "docker exec {task} timeout 2 nslookup {}",
                address(host, task, "uber-net")
            ))
            .stdout;
        assert!(
            reverse.contains(&format!("name = {}.uber-net", &name[1..])),
            "{reverse}"
        );
    }
    // `docker ps` still shows the networks of a task that has ended.
    hosts[0].ok(&format!("docker kill {}", tasks[0]));
    let exited = "docker ps -a -f status=exited --format '{{.Networks}}'";
    eventually_eq(10, "uber-net".to_string(), || hosts[0].ok(exited));
    assert_eq!(h1.sh("docker network rm uber-net").status, 1);
    assert_eq!(h1.ok("docker service rm test"), "test");
    for (host, task) in hosts.iter().zip(&tasks) {
        wait_until(10, "the task is removed", || {
            host.sh(&format!("docker inspect {task}")).status == 1
        });
    }
    wait_until(10, "the network can be removed", || {
        h1.sh("docker network rm uber-net").status == 0
    });
    for host in &hosts {
        wait_until(10, "the host has removed the network", || {
            !network_names(host).contains("uber-net")
        });
    }
    lab.assert_clean();
}

#[lab::test(full, slow_links)]
fn services_scale_update_and_replace_failed_tasks() {
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    for host in [&h1, &h2] {
        host.ok("docker tag busybox busybox:2");
    }
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --replicas 1 --env A=1 --restart-delay 100ms busybox sleep infinity"
    ));
    wait_for_replicas(20, &h1, "web", "1/1");
    assert_eq!(h1.ok("docker service scale -d web=4"), "web scaled to 4");
    wait_for_replicas(20, &h1, "web", "4/4");
    let here = |host: &Host| host.ok("docker ps -q -f name=web | wc -l");
    assert_eq!((here(&h1).as_str(), here(&h2).as_str()), ("2", "2"));
    h1.ok("docker service update -d --replicas 2 web");
    wait_for_replicas(20, &h1, "web", "2/2");
    eventually_eq(20, "1".to_string(), || here(&h2));

    h1.ok("docker service update -d --image busybox:2 --env-add B=2 --update-parallelism 0 --no-resolve-image web");
    let image = |host: &Host| host.ok("docker ps -f name=web --format '{{.Image}}' | sort -u");
    eventually_eq(
        20,
        ("busybox:2".to_string(), "busybox:2".to_string()),
        || (image(&h1), image(&h2)),
    );
    wait_for_replicas(20, &h1, "web", "2/2");
    let task = task_on(&h2, "web");
    assert_eq!(
        h2.ok(&format!("docker exec {task} sh -c 'echo $A$B'")),
        "12"
    );
    let service = h1.json("docker service inspect -f '{{json .}}' web");
    let mut differences = Differences::default();
    // Pontoon adds the build's id.
    let shown = service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].as_str();
    let name = shown.unwrap().split('@').next().unwrap();
    differences.compare("the image", "busybox:2", name);
    differences.compare_json(
        &service,
        [
            ("/Spec/Name", r#""web""#),
            ("/Spec/Mode/Replicated/Replicas", "2"),
            ("/PreviousSpec/TaskTemplate/ContainerSpec/Env", r#"["A=1"]"#),
            ("/Spec/TaskTemplate/RestartPolicy/Delay", "100000000"),
        ],
    );
    differences.assert_none();
    eventually_eq(20, "completed".to_string(), || update_state(&h1, "web"));

    // A failed task is replaced, and stays in the list.
    h2.ok(&format!("docker rm -f {task}"));
    wait_until(20, "the task is replaced", || {
        h2.ok("docker ps -q -f name=web").len() == 12 && task_on(&h2, "web") != task
    });
    let failed =
        h1.ok("docker service ps web -f desired-state=shutdown --format '{{.CurrentState}}'");
    assert!(failed.contains("Failed"), "{failed}");
    // A global service has a task on each node that is not drained.
    h1.ok(&format!(
        "{CREATE_SERVICE} --name each --mode global busybox sleep infinity"
    ));
    wait_for_replicas(20, &h1, "each", "2/2");
    h1.ok(&format!(
        "docker node update --availability drain {}",
        node_id(&h2)
    ));
    wait_for_replicas(20, &h1, "each", "1/1");
    eventually_eq(20, "0".to_string(), || here(&h2));
    wait_for_replicas(20, &h1, "web", "2/2");
    assert_eq!(h1.ok("docker service rm web each"), "web\neach");
    eventually_eq(10, String::new(), || h1.ok("docker ps -aq"));
    lab.assert_clean();
}

#[lab::test(full)]
fn placement_constraints_container_options_and_logs() {
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let id2 = node_id(&h2);
    h1.ok(&format!("docker node update --label-add disk=ssd {id2}"));
    for (name, constraint) in [
        ("id", format!("node.id=={id2}")),
        ("role", "node.role==worker".into()),
        ("label", "node.labels.disk==ssd".into()),
    ] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --replicas 2 --constraint {constraint} busybox sleep infinity"
        ));
    }
    h1.ok(&format!(
        "{CREATE_SERVICE} --name none --constraint node.labels.disk==none busybox sleep infinity"
    ));
    h1.ok(&format!("{CREATE_SERVICE} --name says --hostname its-name -w /tmp --user nobody -l a=b --container-label c=d --restart-condition none \
                    busybox sh -c 'hostname; pwd; id -un; echo done'"));
    if !skip_part_on_docker() {
        // `logs -f` of a task ends with the task; in Docker it does not.
        let mut task = String::new();
        wait_until(20, "the service has a task", || {
            task = h1.ok("docker service ps -q says");
            !task.is_empty()
        });
        let followed = format!("timeout 30 docker service logs --raw -f {task}");
        assert_eq!(h1.ok(&followed), "its-name\n/tmp\nnobody\ndone");
    }
    for name in ["id", "role", "label"] {
        wait_for_replicas(20, &h1, name, "2/2");
        assert_eq!(h2.ok(&format!("docker ps -q -f name=^{name} | wc -l")), "2");
    }
    assert_eq!(replicas(&h1, "none"), "0/1");
    let pending =
        h1.ok("docker service ps none --no-trunc --format '{{.CurrentState}} {{.Error}}'");
    assert!(
        pending.starts_with("Pending ")
            && pending
                .contains("no suitable node (scheduling constraints not satisfied on 2 nodes)"),
        "{pending}"
    );
    wait_until(20, "the task is complete", || {
        h1.ok("docker service ps says --format '{{.CurrentState}}'")
            .starts_with("Complete")
    });
    wait_until(10, "the manager shows the service's log", || {
        h1.ok("docker service logs --raw says 2>&1") == "its-name\n/tmp\nnobody\ndone"
    });
    assert_eq!(h1.ok("docker service inspect -f '{{.Spec.Labels.a}} {{.Spec.TaskTemplate.ContainerSpec.Labels.c}}' says"), "b d");
    assert_eq!(
        h1.ok("docker node ps self -q | wc -l")
            .parse::<u8>()
            .unwrap()
            + h1.ok(&format!("docker node ps {id2} -q | wc -l"))
                .parse::<u8>()
                .unwrap(),
        7
    );
    // The CLI shows which node's lines are missing.
    h2.stop_daemon().unwrap();
    wait_until(60, "the log names the node that is away", || {
        let error = h1.sh("docker service logs id").stderr;
        error.contains(&format!("node {id2} is not available"))
    });
    h2.start_daemon().unwrap();
    lab.assert_clean();
}
