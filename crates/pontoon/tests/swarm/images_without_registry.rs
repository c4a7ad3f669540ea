//! Nodes get the images that no registry has from the managers.

use lab::Host;

use crate::common::swarm::{swarm_join_as, update_state, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, swarm_init, swarm_join, wait_until,
};

/// Nothing listens on this port, so each look-up fails at once.
const APP: &str = "127.0.0.1:1/app:latest";
const CREATE: &str = "docker service create -d --stop-grace-period 0s --update-parallelism 0 --rollback-parallelism 0";
const ON_WORKER: &str = "--constraint node.role==worker";

/// Makes [`APP`] from `base` and a layer of random bytes. Returns its id.
fn build(host: &Host, base: &str, bytes: u64) -> String {
    host.ok(&format!(
        "docker run --name step --network none {base} sh -c 'head -c {bytes} /dev/urandom >/random-{bytes}' && \
         docker commit step {APP} && docker rm step >/dev/null"
    ))
}

fn image_id(host: &Host, name: &str) -> String {
    let id = host.sh(&format!("docker image inspect -f '{{{{.Id}}}}' {name}"));
    id.stdout.trim().to_owned()
}

fn top_layer(host: &Host, id: &str) -> String {
    host.ok(&format!(
        "docker image inspect -f '{{{{join .RootFS.Layers \"\\n\"}}}}' {id} | tail -1"
    ))
}

fn wait_for_tasks(host: &Host, service: &str, images: &[&String]) {
    let list = format!("docker inspect -f '{{{{.Image}}}}' $(docker ps -qf name={service})");
    let expected: String = images.iter().map(|id| format!("{id}\n")).collect();
    eventually_eq(90, expected, || host.sh(&list).stdout);
}

fn wait_for_error(manager: &Host, service: &str, text: &str) {
    let errors = format!("docker service ps --no-trunc --format '{{{{.Error}}}}' {service}");
    wait_until(60, text, || manager.ok(&errors).contains(text));
}

/// Tasks are replaced when this changes.
fn template(manager: &Host, service: &str) -> String {
    let service = &manager.json(&format!("docker inspect --type service {service}"))[0];
    format!(
        "{} {}",
        service["Spec"]["TaskTemplate"]["ContainerSpec"], service["PinnedImage"]
    )
}

/// Returns the size of each complete transfer to a host, in whole megabytes.
fn transfers(host: &Host) -> Vec<u64> {
    let log = std::fs::read_to_string(host.log()).unwrap();
    let lines = log
        .lines()
        .filter(|line| line.contains("received an image"));
    let sizes = lines.map(|line| line.rsplit_once("bytes=").unwrap().1.parse::<u64>());
    sizes.map(|bytes| bytes.unwrap() / 1_000_000).collect()
}

/// Asks for an image or layer with a node's certificate. Returns the gRPC status of a refusal.
fn refusal(node: &Host, manager: &Host, path: &str) -> String {
    let dir = node.dir().display().to_string();
    // curl reads no PEM headers.
    let headers = node.ok(&format!(
        "cd {dir}/data/swarm/certificates && sed '/:/d; /^$/d' swarm-node.key >{dir}/key && \
         curl -sk --http2 -m 60 -X POST --cert swarm-node.crt --key {dir}/key -o /dev/null -D - \
         https://{}:2377/pontoon.Images/{path}",
        manager.addr
    ));
    let status = headers
        .lines()
        .find_map(|line| line.strip_prefix("grpc-status: "));
    status.unwrap_or("none").to_owned()
}

#[lab::test(full)]
fn a_worker_gets_each_build_that_is_deployed_and_no_other() {
    if skip_on_docker("Docker's nodes need a registry") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let own = build(&h2, "busybox", 1);
    let first = build(&h1, "busybox", 2_000_000);
    h1.ok(&format!(
        "{CREATE} {ON_WORKER} --name web --replicas 2 {APP} sleep 1000"
    ));
    wait_for_tasks(&h2, "web", &[&first, &first]);
    assert_eq!(transfers(&h2), [2]);
    assert_eq!(image_id(&h2, APP), own);
    assert_eq!(h1.ok("docker service ls --format '{{.Image}}'"), APP);
    assert_eq!(h2.ok("docker ps --format '{{.Image}}' | uniq"), APP);

    // Scaling deploys no new build.
    let second = build(&h1, APP, 2);
    let before = template(&h1, "web");
    let warning = h1.ok("docker service scale -d web=1 2>&1");
    assert!(warning.contains("is a newer image"), "{warning}");
    let ask = format!(
        "curl -fs --unix-socket {} http://docker/distribution/{APP}/json",
        h1.socket().display()
    );
    assert_ne!(h1.sh(&ask).status, 0, "a script would skip its push");
    h1.ok(&format!(
        "{ask} -A Docker-Client/28 && docker service scale -d web=1"
    ));
    assert_eq!(template(&h1, "web"), before);

    // The worker gets no image of another node's task. 5 is NOT_FOUND, 7 PERMISSION_DENIED.
    h1.ok(&format!(
        "{CREATE} --constraint node.role==manager --name other {APP} sleep 1000"
    ));
    let layer = |id: &str, of: &str| refusal(&h2, &h1, &format!("{id}/{}", top_layer(&h1, of)));
    assert_eq!(layer(&first, &first), "none");
    assert_eq!(layer(&first, &second), "5");
    assert_eq!(layer(&second, &second), "7");
    assert_eq!(refusal(&h2, &h1, &second), "7");

    h1.ok(&format!("docker service update -d --image {APP} web"));
    wait_for_tasks(&h2, "web", &[&second]);
    let third = build(&h1, APP, 3);
    h1.ok(&format!(
        "docker service update -d --no-resolve-image --image {APP} web"
    ));
    wait_for_tasks(&h2, "web", &[&third]);
    assert_eq!(transfers(&h2), [2, 0, 0]);
    h1.ok("docker service update -d --container-label-add pontoon.image=local web");
    wait_for_tasks(&h2, "web", &[&own]);

    // A service without a pin, as from an earlier release, gets one only with a new build.
    wait_for_replicas(60, &h1, "web", "1/1");
    h1.ok("docker service update -d --container-label-rm pontoon.image --force web");
    assert!(!template(&h1, "web").contains("sha256:"));

    // A layer that has changed on the manager's disk is refused.
    let damaged = build(&h1, APP, 4);
    let folder = top_layer(&h1, &damaged).replace("sha256:", "data/layers/");
    std::fs::write(h1.dir().join(folder).join("diff/random-4"), "oops").unwrap();
    h1.ok(&format!(
        "docker service update -d --restart-condition none --image {APP} web"
    ));
    wait_for_error(&h1, "web", "invalid diffID");
    assert_eq!(image_id(&h2, &damaged), "");

    // A node of another architecture is chosen only if it has a build of its own.
    h1.ok(&format!(
        "tar -cT /dev/null | docker import --platform linux/s390x - {APP}-s390x"
    ));
    h1.ok(&format!("{CREATE} --name foreign {APP}-s390x sleep 1000"));
    wait_for_error(&h1, "foreign", "unsupported platform on 2 nodes");
    h2.ok(&format!("docker tag {APP} {APP}-s390x"));
    h1.ok(&format!(
        "{CREATE} {ON_WORKER} --name mixed {APP}-s390x sleep 1000"
    ));
    wait_for_tasks(&h2, "mixed", &[&own]);

    // If the managers have lost an image, a node does not run its own of that name.
    let lost = build(&h1, "busybox", 5);
    h1.ok(&format!(
        "{CREATE} {ON_WORKER} --name lost --replicas 0 {APP} sleep 1000 && ! docker rmi {lost} && \
         docker rmi -f {lost}"
    ));
    h1.ok("docker service scale -d lost=1");
    wait_for_error(&h1, "lost", "No such image");
    assert_eq!(h2.ok("docker ps -aqf name=lost"), "");
    lab.assert_clean();
}

#[lab::test(full)]
fn transfers_and_rollbacks_outlast_the_manager_that_built_the_image() {
    if skip_on_docker("Docker's nodes need a registry") {
        return;
    }
    let lab = TestLab::new(&[4]);
    let [h1, h2, h3, h4] = lab.hosts();
    swarm_init(&h1);
    swarm_join(&h4, &h1);
    swarm_join_as("manager", &h2, &h1);
    swarm_join_as("manager", &h3, &h1);
    let file = h1.dir().join("shop.yml").display().to_string();
    h1.ok(&format!(
            r#"echo '{{version: "3.8", services: {{web: {{image: "{APP}", command: sleep 1000, stop_grace_period: 0s,
               deploy: {{placement: {{constraints: [node.labels.web==1]}}}}}}}}}}' >{file}"#));
    let deploy = |manager: &Host, flags: &str| {
        manager.ok(&format!("docker stack deploy {flags} -c {file} shop"));
        template(manager, "shop_web")
    };
    // One manager has an older image of that name, and one has none.
    build(&h2, "busybox", 1);
    let first = build(&h1, "busybox", 2);
    let deployed = deploy(&h1, "");
    assert!(deployed.contains(&first), "{deployed}");
    for manager in [&h1, &h2, &h3] {
        assert_eq!(deploy(manager, ""), deployed);
    }
    let base = build(&h1, "busybox", 1_000_000);
    let second = build(&h1, APP, 16_000_000);
    assert!(deploy(&h1, "--resolve-image never").contains(&second));
    let base_layer = top_layer(&h1, &base).replace("sha256:", "data/layers/");
    for manager in [&h2, &h3] {
        let copies = || [&first, &second].map(|id| image_id(manager, id) == *id);
        eventually_eq(90, [true; 2], copies);
        let pruned = manager.ok("docker image prune -af");
        assert!(
            !pruned.contains(&first) && !pruned.contains(&second),
            "{pruned}"
        );
    }
    h3.ok(&format!("{CREATE} --name second --replicas 0 {APP}"));
    assert!(template(&h3, "second").contains(&second));

    // The worker can connect only to h1, and a connection stalls after 9 MB. Its session goes on.
    h4.ok(&format!(
        "nft 'add table ip stall; add chain ip stall in {{ type filter hook input priority 0; }}; \
         add rule ip stall in tcp sport 2377 ip saddr != {} tcp flags syn drop; \
         add rule ip stall in tcp sport 2377 ct bytes > 9000000 drop'",
        h1.addr
    ));
    h1.ok("docker node update --label-add web=1 $(docker node ls -qf role=worker)");
    wait_for_error(&h2, "shop_web", "/18 MB");
    wait_until(60, "the small layer has arrived", || {
        h4.dir().join(&base_layer).exists()
    });
    h1.kill_daemon().unwrap();
    h4.ok("nft delete table ip stall");
    wait_for_tasks(&h4, "shop_web", &[&second]);
    assert_eq!(transfers(&h4), [16]);

    let state = "docker service ps -f desired-state=running --format '{{.Error}}{{.CurrentState}}' shop_web";
    wait_until(90, "the new leader sees the task run", || {
        h2.sh(state).stdout.starts_with("Running")
    });
    h2.ok("docker service rollback -d shop_web");
    wait_for_tasks(&h4, "shop_web", &[&first]);
    h1.start_daemon().unwrap();
    lab.assert_clean();
}

fn pinned(manager: &Host, service: &str) -> String {
    manager.ok(&format!(
        "docker inspect -f '{{{{.PinnedImage}}}}' {service}"
    ))
}

/// Sends a spec without a runtime, as Ansible does, after a change by `jq`.
fn rewrite(manager: &Host, service: &str, change: &str) {
    let curl = format!("curl -fs --unix-socket {}", manager.socket().display());
    let url = format!("http://docker/services/{service}");
    manager.ok(&format!(
        "version=$({curl} {url} | jq .Version.Index) && {curl} {url} | jq '.Spec | del(.TaskTemplate.Runtime) | {change}' | \
         {curl} -H Content-Type:application/json -d @- {url}/update?version=$version"
    ));
}

#[lab::test(full)]
fn only_a_request_for_a_build_deploys_it() {
    if skip_on_docker("Docker's nodes need a registry") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    let update = |flags: &str, expected: &String| {
        let said = h1.ok(&format!("docker service update -d {flags} web 2>&1"));
        assert_eq!(pinned(&h1, "web"), *expected, "{flags}");
        wait_for_tasks(&h1, "web", &[expected]);
        said
    };
    let first = build(&h1, "busybox", 1);
    h1.ok(&format!("{CREATE} --name web {APP} sleep 1000"));
    h1.ok(&format!(
        "{CREATE} --name worker --replicas 0 {APP} sleep 1000"
    ));
    let second = build(&h1, "busybox", 2);
    for flags in ["--replicas 1", "--with-registry-auth", "--force"] {
        assert!(update(flags, &first).contains(&format!("--image {APP}")));
    }
    update(&format!("--image {APP} --env-add SCHEMA=2"), &second);
    let shown = "docker inspect -f '{{with .Spec.TaskTemplate}}{{.ContainerSpec.Image}} {{len .Placement.Platforms}}{{end}}' web";
    assert_eq!(h1.ok(shown), format!("{APP}@{second} 0"));

    update("--rollback", &first);
    update("--force", &first);
    rewrite(&h1, "worker", ".");
    assert_eq!(pinned(&h1, "worker"), first);
    let bare = format!(".TaskTemplate.ContainerSpec.Image = \"{APP}\"");
    rewrite(&h1, "worker", &bare);
    assert_eq!(pinned(&h1, "worker"), second);
    h1.ok("docker service rm worker");
    update(&format!("--no-resolve-image --image {APP}"), &second);
    update(&format!("--image {APP}@{first}"), &first);

    h1.ok(&format!("tar -cT /dev/null | docker import - {APP}"));
    h1.ok(&format!(
        "docker service update -d --update-failure-action rollback --image {APP} web"
    ));
    eventually_eq(90, "rollback_completed".to_owned(), || {
        update_state(&h1, "web")
    });
    update("--force", &first);
    let third = build(&h1, "busybox", 3);
    update(&format!("--image {APP}"), &third);

    h1.ok("echo a | docker secret create old -");
    update("--secret-add old", &third);
    update("--secret-rm old", &third);
    h1.ok("docker secret rm old");
    let refused = h1.sh("docker service rollback -d web").stderr;
    assert!(refused.contains("secret not found: old"), "{refused}");

    let network = h1.ok("docker network create -d overlay old");
    update("--network-add old", &third);
    update("--network-rm old", &third);
    wait_until(60, "the network is removed", || {
        h1.sh("docker network rm old").status == 0
    });
    let refused = h1.sh("docker service rollback -d web").stderr;
    assert!(
        refused.contains(&format!("network {network} not found")),
        "{refused}"
    );

    let deploy = format!(
        "echo 'services: {{w: {{image: \"{APP}@{third}\", deploy: {{replicas: 0}}}}}}' | docker stack deploy -d -c - named"
    );
    h1.ok(&deploy);
    build(&h1, "busybox", 4);
    h1.ok(&format!("{deploy} --resolve-image changed"));
    h1.ok("docker service update -d --force named_w");
    assert_eq!(pinned(&h1, "named_w"), third);
    lab.assert_clean();
}

#[lab::test(full)]
fn any_manager_deploys_a_build_and_gets_it_back_from_a_worker() {
    if skip_on_docker("Docker's nodes need a registry") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join_as("manager", &h2, &h1);
    swarm_join(&h3, &h1);
    let doctor = || h1.sh(&format!("{} doctor", binary().display())).stdout;
    let first = build(&h1, "busybox", 1);
    h1.ok("docker volume create mark");
    wait_until(60, "h2 reaches h1", || {
        h2.sh(&format!("{} swarm volumes", binary().display()))
            .stdout
            .contains("mark")
    });
    h2.ok(&format!("{CREATE} {ON_WORKER} --name web {APP} sleep 1000"));
    wait_for_tasks(&h3, "web", &[&first]);
    let second = build(&h1, "busybox", 2);
    h2.ok(&format!("{CREATE} --name late --replicas 0 {APP}"));
    assert_eq!(pinned(&h2, "late"), first);
    h1.ok(&format!("docker service update -d --image {APP} late"));
    assert_eq!(pinned(&h1, "late"), second);
    h1.ok("docker service rm late");
    h1.ok(&format!("docker tag {APP} {APP}-2 && docker rmi {APP} && docker service update -d --image {APP}-2 web"));
    wait_for_tasks(&h3, "web", &[&second]);
    h2.ok(&format!("docker service update -d --image {APP} web"));
    wait_for_tasks(&h3, "web", &[&first]);

    // Only the worker is left with the image, and at first it is out of reach.
    let copies = || [&h1, &h2].map(|host| image_id(host, &first) == first);
    eventually_eq(90, [true; 2], copies);
    h3.stop_daemon().unwrap();
    wait_until(60, "the managers have lost it", || {
        for host in [&h1, &h2] {
            host.sh(&format!("docker rmi -f {first}"));
        }
        doctor().contains("manager h2 could not take over yet: it lacks images of web")
            && copies() == [false; 2]
    });
    h3.start_daemon().unwrap();
    eventually_eq(120, [true; 2], copies);
    assert!(!doctor().contains("could not take over"));
    lab.assert_clean_except(|line| line.contains("failed to copy"));
}
