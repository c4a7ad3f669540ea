//! Resolves the names of tasks and of stacks' services.

use std::collections::BTreeSet;

use crate::common::container::{address, resolve, run};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};

#[lab::test(full)]
fn a_stacks_own_service_comes_before_a_strangers() {
    if skip_on_docker("Docker answers from the first network") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay proxy");
    for (stack, networks) in [("shop", "default"), ("blog", "proxy")] {
        let common = "image: busybox, command: sleep 1d, stop_signal: SIGKILL";
        let on = |node: &str| format!("placement: {{constraints: [node.hostname=={node}]}}");
        let file = format!(
            "services:
  app: {{{common}, networks: [default, proxy], deploy: {{{}}}}}
  db: {{{common}, networks: [{networks}], deploy: {{endpoint_mode: dnsrr, {}}}}}
networks: {{proxy: {{external: true}}}}",
            on("h1"),
            on("h2")
        );
        h1.ok(&format!(
            "echo '{file}' | docker stack deploy --resolve-image never -c - {stack}"
        ));
        wait_for_replicas(60, &h1, &format!("{stack}_app"), "1/1");
        wait_for_replicas(60, &h1, &format!("{stack}_db"), "1/1");
    }
    let client = task_on(&h1, "shop_app");
    for (name, service, network) in [
        ("blog_db", "blog_db", "proxy"),
        ("shop_db", "shop_db", "shop_default"),
        ("db", "shop_db", "shop_default"),
        ("tasks.db", "shop_db", "shop_default"),
    ] {
        let expected = BTreeSet::from([address(&h2, &task_on(&h2, service), network)]);
        eventually_eq(30, expected, || resolve(&h1, &client, name));
    }
    h1.ok("docker service scale -d shop_db=0");
    wait_until(30, "the own service has no task", || {
        resolve(&h1, &client, "shop_db").is_empty()
    });
    assert_eq!(resolve(&h1, &client, "db"), BTreeSet::new());
    h1.ok("docker service rm shop_db");
    let strangers = BTreeSet::from([address(&h2, &task_on(&h2, "blog_db"), "proxy")]);
    eventually_eq(30, strangers, || resolve(&h1, &client, "db"));
    lab.assert_clean();
}

#[lab::test(full)]
fn no_stranger_answers_for_a_projects_stopped_service() {
    if skip_on_docker("Docker lets the stranger answer") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create shared");
    let options = |project: &str, service: &str| {
        format!(
            "--network shared --network-alias {service} -l com.docker.compose.project={project} -l com.docker.compose.service={service}"
        )
    };
    run(&h1, "blog-db", &options("blog", "db"));
    h1.ok(&format!(
        "docker create --name shop-db --stop-timeout 0 {} busybox sleep 1d",
        options("shop", "db")
    ));
    run(&h1, "shop-app", &options("shop", "app"));
    assert_eq!(resolve(&h1, "shop-app", "db"), BTreeSet::new());
    h1.ok("docker start shop-db");
    let own = BTreeSet::from([address(&h1, "shop-db", "shared")]);
    assert_eq!(resolve(&h1, "shop-app", "db"), own);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_task_that_only_publishes_a_port_resolves_its_own_name() {
    if skip_on_docker("Docker leaves the name out") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web -p 8080:80 busybox httpd -f -h /etc"
    ));
    wait_for_replicas(60, &h1, "web", "1/1");
    let task = task_on(&h1, "web");
    let fetch = format!("docker exec {task} sh -c 'wget -qO- http://$(hostname)/hostname'");
    assert_eq!(
        h1.ok(&fetch),
        h1.ok(&format!("docker exec {task} hostname"))
    );
    lab.assert_clean();
}
