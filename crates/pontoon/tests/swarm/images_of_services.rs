//! Nodes pull the images of services, with the credentials of whoever created the service.

use crate::common::registry::{Options, Registry};
use crate::common::swarm::CREATE_SERVICE;
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, swarm_init, swarm_join,
};

#[lab::test(full)]
fn nodes_pull_a_services_image_with_its_credentials() {
    if skip_on_docker("the lab's dockerd pulls no images for tasks") {
        return;
    }
    let lab = TestLab::with_flags(&[2], &["--insecure-registry", "198.18.0.0/15"]);
    let [h1, h2] = lab.hosts();
    let options = Options {
        password: true,
        ..Options::default()
    };
    let registry = Registry::start(&h1, 5000, options);
    let image = format!("{}/app:1", registry.address);
    h1.ok(&format!(
        "echo open-sesame | docker login -u me --password-stdin {} && docker tag busybox {image} && docker push {image}",
        registry.address
    ));
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    h1.ok(&format!(
        "docker service create -d --name app --mode global --with-registry-auth {image} sleep 1000"
    ));
    let pinned =
        h1.ok("docker service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Image}}' app");
    assert!(pinned.starts_with(&format!("{image}@sha256:")), "{pinned}");
    eventually_eq(30, "2/2".to_owned(), || {
        h1.ok("docker service ls --format '{{.Replicas}}'")
    });
    // Without credentials, the tasks of another service fail with the registry's reason.
    h1.ok(&format!(
        "docker tag busybox {0}/other && docker push {0}/other && docker rmi {0}/other && \
         docker service create -d --no-resolve-image --name other --mode global --restart-condition none {0}/other sleep 1000",
        registry.address
    ));
    eventually_eq(20, true, || {
        let errors = h1.ok("docker service ps --no-trunc --format '{{.Error}}' other");
        errors.contains("No such image") && errors.contains("no basic auth credentials")
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn each_task_pulls_its_tag_or_runs_the_nodes_copy() {
    if skip_on_docker("the lab's dockerd pulls no images for tasks") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    // The lab tells its daemons to prefer their own images.
    let wrapper = h1.dir().join("pulling-pontoon");
    h1.ok(&format!(
        r#"printf '#!/bin/sh\nunset DOCKER_SERVICE_PREFER_OFFLINE_IMAGE\nexec {} "$@"\n' >{1} && chmod +x {1}"#,
        binary().display(),
        wrapper.display()
    ));
    h1.spawn_pontoon(&wrapper, &["--insecure-registry", "198.18.0.0/15"])
        .unwrap();
    h1.import_busybox().unwrap();
    swarm_init(&h1);
    let registry = Registry::start(&h1, 5000, Options::default());
    let image = format!("{}/app", registry.address);
    let release = |name: &str| format!("docker commit -c 'LABEL release={name}' base {image}");
    let running = || h1.ok("docker ps --format '{{.Label \"release\"}}'");
    h1.ok("docker create --name base busybox true");
    h1.ok(&format!("{} && docker push {image}", release("pushed")));
    h1.ok(&format!("{CREATE_SERVICE} --name app {image} sleep 1000"));
    h1.ok(&format!(
        "docker service create -d --name resolved --replicas 0 {image} sleep 1000"
    ));
    eventually_eq(60, "pushed".to_owned(), running);

    h1.ok(&release("unpushed"));
    let warning = h1.ok(&format!(
        "docker service create -d --name further --replicas 0 {image} 2>&1 && docker service rm further"
    ));
    assert!(warning.contains("not the build of that name"), "{warning}");

    // A stranger pushes an image under the name of a service's build.
    let own = format!("{}/own", registry.address);
    let build = h1.ok(&format!("docker commit base {own}"));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name own --replicas 0 {own} && docker commit -c 'LABEL by=stranger' base {own} && \
         docker push {own} && docker tag {build} {own}"
    ));
    for command in [
        format!("update -d --image {own} own"),
        format!("update -d --no-resolve-image --image {own} own"),
        format!("create -d {own}"),
    ] {
        let error = h1.sh(&format!("docker service {command}")).stderr;
        assert!(error.contains("both a build and an image"), "{error}");
    }
    h1.ok(&format!(
        "docker service update -d --image {own}@{build} own && docker service rm own"
    ));

    drop(registry);
    h1.ok(&format!(
        "docker service update -d --image {image} --replicas 1 --stop-grace-period 0s resolved"
    ));
    eventually_eq(60, "pushed\npushed".to_owned(), running);
    h1.ok("docker service rm resolved");
    h1.ok(&release("copy"));
    h1.ok("docker service update -d --force --no-resolve-image app");
    eventually_eq(60, "copy".to_owned(), running);
    lab.assert_clean();
}
