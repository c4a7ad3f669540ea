//! `docker stack` with typical stack files.

use crate::common::swarm::task_on;
use crate::common::{
    Shell as _, TestLab, connect, eventually_eq, skip_part_on_docker, swarm_init, swarm_join,
    wait_until,
};
use lab::Host;

const STACKS: [&str; 3] = ["voting", "portainer", "site"];

/// Command that deploys one of the files in `tests/stacks`.
fn deploy_command(stack: &str) -> String {
    let file = format!("{}/tests/stacks/{stack}.yml", env!("CARGO_MANIFEST_DIR"));
    format!("docker stack deploy --detach --resolve-image never -c {file} {stack}")
}

/// Waits until the stack's services have these replicas.
fn wait_for_services(manager: &Host, stack: &str, expected: &[&str]) {
    let ls =
        format!("docker stack services {stack} --format '{{{{.Name}}}} {{{{.Replicas}}}}' | sort");
    eventually_eq(40, expected.join("\n"), || manager.ok(&ls));
}

#[lab::test(full, slow_links)]
fn stacks_deploy_update_and_remove() {
    let lab = TestLab::with_flags(&[2], &["--node-generic-resource=gpu=2"]);
    let [h1, h2] = lab.hosts();
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    for stack in STACKS {
        h1.ok(&deploy_command(stack));
    }
    let voting = [
        "voting_db 1/1",
        "voting_redis 2/2",
        "voting_result 1/1",
        "voting_vote 2/2",
        "voting_worker 1/1",
    ];
    wait_for_services(&h1, "voting", &voting);
    wait_for_services(
        &h1,
        "portainer",
        &["portainer_agent 2/2", "portainer_portainer 1/1"],
    );
    wait_for_services(&h1, "site", &["site_db 1/1", "site_web 1/1"]);
    let ls = "docker stack ls --format '{{.Name}} {{.Services}}' | sort";
    assert_eq!(h1.ok(ls), "portainer 2\nsite 2\nvoting 5");
    let ps = "docker stack ps site --format '{{.Name}} {{.DesiredState}}' | sort";
    assert_eq!(h1.ok(ps), "site_db.1 Running\nsite_web.1 Running");
    assert_eq!(h1.ok("docker stack ps -q voting | wc -l"), "7");
    let info = "docker info -f '{{len .GenericResources}}'";
    assert_eq!(h1.ok(info), "1");

    // Docker's routing mesh needs IPVS, which this kernel does not have.
    if !skip_part_on_docker() {
        for (port, expected) in [
            (5000, "redis"),
            (5001, "db"),
            (5002, "redis\ndb"),
            (9000, "agent\nagent"),
        ] {
            for node in [&h1, &h2] {
                let ask = format!("busybox nc -w 3 {} {port} | sed s/-.*//", node.addr);
                eventually_eq(10, expected.to_owned(), || h2.ok(&ask));
            }
        }
        let page = format!("busybox wget -q -O - {}:8080", h2.addr);
        eventually_eq(10, "site_web, task 1: open sesame".to_owned(), || {
            h1.sh(&page).stdout.trim_end().to_owned()
        });
    }
    let web = [&h1, &h2].into_iter().find(|host| {
        let label = "label=com.docker.swarm.service.name=site_web";
        !host.ok(&format!("docker ps -q -f {label}")).is_empty()
    });
    let web = web.unwrap();
    let look = "sh -c 'echo $SLOT $DOCKER_RESOURCE_GPU; ls -ln /run/secrets/password'";
    let seen = web.ok(&format!("docker exec {} {look}", task_on(web, "site_web")));
    assert!(
        seen.starts_with("first 1\n-rw-rw-rw-    1 33       33 "),
        "{seen}"
    );

    // Updates in quick succession are accepted, although the managers change the service meanwhile to note each update's progress.
    h1.ok("for n in $(seq 6); do docker service update -q -d --label-add n=$n voting_vote || exit 1; done");
    h1.ok(&format!("REPLICAS=2 {}", deploy_command("site")));
    wait_for_services(&h1, "site", &["site_db 1/1", "site_web 2/2"]);

    let job = "docker service create -q --no-resolve-image --name job --mode replicated-job";
    h1.ok(&format!("{job} --replicas 3 busybox true"));
    let done = "docker service ls -f name=job --format '{{.Replicas}}'; docker service rm job";
    assert_eq!(h1.ok(done), "0/3 (3/3 completed)\njob");
    let wrong =
        h1.sh("docker service create -d --no-resolve-image --hostname '{{.Task.Nope}}' busybox");
    assert!(
        wrong
            .stderr
            .contains("InvalidArgument desc = expanding hostname failed"),
        "{}",
        wrong.stderr
    );

    // Docker fails here: it uses the old networks, which are being removed.
    if !skip_part_on_docker() {
        h1.ok(&format!(
            "docker stack rm voting && {}",
            deploy_command("voting")
        ));
        wait_for_services(&h1, "voting", &voting);
    }
    h1.ok(&format!("docker stack rm {}", STACKS.join(" ")));
    assert_eq!(h1.ok(ls), "");
    for host in [&h1, &h2] {
        wait_until(20, "all tasks are removed", || {
            host.ok("docker ps -q").is_empty()
        });
        let left = "docker network ls -q -f label=com.docker.stack.namespace";
        wait_until(20, "all networks are removed", || host.ok(left).is_empty());
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn stack_uses_the_nodes_own_network_and_runs_jobs() {
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok(&deploy_command("ops"));
    let expected = [
        "ops_clean 0/0 (2/2 completed)",
        "ops_db 2/2 (max 1 per node)",
        "ops_exporter 2/2",
        "ops_migrate 0/1 (1/1 completed)",
    ];
    wait_for_services(&h1, "ops", &expected);
    for host in [&h1, &h2] {
        let exporter = format!("{} 9100", host.addr);
        eventually_eq(10, host.name.clone(), || connect(&h1, &exporter));
    }
    let volumes = "docker volume ls -f label=from=ops --format '{{.Name}}'";
    let mut names = [h1.ok(volumes), h2.ok(volumes)];
    names.sort();
    assert_eq!(names, ["data-1", "data-2"]);
    h1.ok("docker stack rm ops");
    for host in [&h1, &h2] {
        wait_until(20, "all tasks are removed", || {
            host.ok("docker ps -q").is_empty()
        });
    }
    lab.assert_clean();
}
