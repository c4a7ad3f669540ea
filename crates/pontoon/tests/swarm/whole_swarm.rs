//! The endpoint of the whole swarm: listings, names, events, and nodes that do not answer.

use lab::Host;
use serde_json::{Value, json};

use super::encryption_failures::{capture, packets};
use crate::common::background::Background;
use crate::common::registry::{Options, Registry};
use crate::common::swarm::{CREATE_SERVICE, swarm_join_as, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, eventually_eq, skip_on_docker, start_daemon, swarm_init, swarm_join,
    wait_until,
};

const RUN: &str = "docker run -d --pull never --stop-timeout 0";
const EVENT: &str = r#"--format '{{.Type}} {{.Actor.Attributes.name}} on {{index .Actor.Attributes "node.name"}}.'"#;

#[lab::test(full)]
fn three_nodes_are_one_engine() {
    if skip_on_docker("Docker has no endpoint for a whole swarm") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let hosts = lab.hosts();
    let [h1, h2, h3] = &hosts;
    let [all, second, worker] = hosts.each_ref().map(start);
    refuses(&all, "docker ps", "only a manager serves the whole swarm");
    swarm_init(h1);
    swarm_join_as("manager", h2, h1);
    let events = Background::start(&all, &format!("docker events -f event=create {EVENT}"));
    wait_until(60, "the client has subscribed", || {
        h1.ok("docker volume create probe && docker volume rm probe");
        events.output().contains("on h1.")
    });
    swarm_join(h3, h1);
    refuses(
        &worker,
        "docker ps",
        "only a manager serves the whole swarm",
    );
    wait_for_nodes(&all);
    wait_for_nodes(&second);

    all.ok("docker network create -d bridge app");
    all.ok(&format!(
        "{RUN} --name h2/db --network app -p 8080:80 busybox sleep 600"
    ));
    h3.ok("docker create --name twin busybox true");
    h1.ok("docker create --name twin busybox true");
    all.ok(&format!("{RUN} --name h3/web busybox sleep 600"));
    assert_eq!(second.ok("docker exec web echo hello"), "hello");
    check_listings(&all, h2);
    check_names(&all, h3);
    check_volumes(&all, &hosts);
    check_images(&all, &hosts);
    check_image_versions(&all, &hosts);
    check_silent_node(&all, h3);
    check_events(&all, h3, &events);
    check_networks(&all, h3);
    lists(
        &all,
        "docker system prune -f >/dev/null && docker ps -aq",
        "",
    );
    drop(events);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_container_runs_on_a_node_that_has_what_it_needs() {
    if skip_on_docker("Docker has no endpoint for a whole swarm") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let hosts = lab.hosts();
    let [h1, h2, h3] = &hosts;
    let [all, ..] = hosts.each_ref().map(start);
    swarm_init(h1);
    swarm_join(h2, h1);
    swarm_join(h3, h1);
    wait_for_nodes(&all);

    // Two nodes have data in a volume of that name, and the service's copy counts.
    h1.ok(&format!(
        "{CREATE_SERVICE} --name db --constraint node.hostname==h3 --mount src=data,dst=/data \
         busybox sh -c 'echo rows >/data/rows; sleep 1d'"
    ));
    wait_for_replicas(60, h1, "db", "1/1");
    h2.ok("docker run --rm -v data:/data busybox sh -c 'echo stray >/data/rows'");
    lists(
        &all,
        "docker run --rm -v data:/data busybox cat /data/rows",
        "rows",
    );

    // Every node has this folder.
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().display();
    h3.ok(&format!("mkdir -p {folder}/photos"));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name files --constraint node.hostname==h3 \
         --mount type=bind,src={folder},dst=/data busybox sleep 1d"
    ));
    wait_for_replicas(60, h1, "files", "1/1");
    all.ok(&format!(
        "{RUN} --name backup -v {folder}/photos:/data:ro busybox sleep 600"
    ));
    h3.ok("docker inspect backup");

    let registry = Registry::start(h1, 5000, Options::default());
    let name = format!("{}/cache", registry.address);
    h1.ok(&format!("docker tag busybox {name} && docker push {name}"));
    let digest = h1.ok(&format!(
        "docker image inspect -f '{{{{index .RepoDigests 0}}}}' {name}"
    ));
    all.ok(&format!("{RUN} --name h2/cache {digest} sleep 600"));
    assert_eq!(h2.ok("docker inspect -f '{{.Config.Image}}' cache"), digest);

    refuses(
        &all,
        "docker run --rm --device /dev/no-stick busybox true",
        "/dev/no-stick",
    );
    all.ok("docker run --rm --device /dev/zero:/dev/stick busybox test -c /dev/stick");
    drop(registry);
    lab.assert_clean();
}

/// Starts a daemon, and returns a client of its second endpoint.
fn start(host: &Host) -> Host {
    let socket = host.dir().join("all.sock");
    start_daemon(
        host,
        &[
            &format!("--swarm-endpoint=unix://{}", socket.display()),
            "--insecure-registry=198.18.0.0/15",
        ],
    );
    host.import_busybox().unwrap();
    host.with_socket(socket)
}

fn wait_for_nodes(all: &Host) {
    eventually_eq(60, 3, || {
        all.sh("docker info")
            .stdout
            .matches("Status: ready")
            .count()
    });
}

#[track_caller]
fn refuses(host: &Host, line: &str, reason: &str) {
    let output = host.sh(line);
    assert!(
        output.status != 0 && output.stderr.contains(reason),
        "{line}: {}",
        output.stderr
    );
}

/// Repeats a listing, which leaves out a node that is slow.
fn lists(all: &Host, line: &str, expected: &str) {
    eventually_eq(60, (line, 0, expected.to_owned()), || {
        let output = all.sh(line);
        (line, output.status, output.stdout.trim_end().to_owned())
    });
}

fn curl(all: &Host, options: &str, path: &str) -> String {
    all.ok(&format!(
        "curl -s {options} --unix-socket {} 'http://docker{path}'",
        all.socket().display()
    ))
}

fn check_listings(all: &Host, h2: &Host) {
    for (options, names) in [
        ("-l", "h3/web"),
        ("-s -f node=h2", "h2/db"),
        ("-a -f name=h3/twin", "h3/twin"),
        ("-f since=h1/twin", "h3/web"),
        ("-n 1 -f before=h1/twin", "h3/twin"),
    ] {
        let ps = "docker ps --no-trunc --format '{{.Names}}'";
        lists(all, &format!("{ps} {options} | cut -d, -f1"), names);
    }
    refuses(all, "docker ps -f colour=red", "invalid filter");
    for (agent, names) in [
        ("Docker-Client/20.10.24", json!(["/h3/web"])),
        ("Docker-Client/29.4.0", json!(["/h3/web", "/web"])),
        ("compose/v5.0.0", json!(["/web"])),
    ] {
        eventually_eq(60, names, || {
            let rows = curl(all, &format!("-A {agent}"), "/containers/json?limit=1");
            serde_json::from_str::<Value>(&rows).unwrap()[0]["Names"].clone()
        });
    }
    let address = h2.ok("docker info -f '{{.Swarm.NodeAddr}}'");
    lists(
        all,
        &format!("docker ps | grep -c '{address}:8080->80'"),
        "1",
    );
    assert_eq!(all.ok("docker port db 80"), format!("{address}:8080"));
    lists(
        all,
        "docker info -f '{{.Containers}} {{.ContainersRunning}}'",
        "4 2",
    );
    lists(
        all,
        "docker system df | awk '/^Containers/ { print $2 }'",
        "4",
    );
    assert!(curl(all, "", "/containers/db/stats?stream=0&one-shot=1").contains("\"/h2/db\""));
}

fn check_names(all: &Host, h3: &Host) {
    refuses(all, "docker rm twin", "use h1/twin or h3/twin");
    refuses(all, "docker logs h2/web", "No such container");
    refuses(all, "docker rename web db", "already in use");
    refuses(all, "docker rename web h2/www", "cannot move");
    all.ok("docker rename h3/web www && docker rename www web");
    refuses(all, "docker rename web h3//db", "already in use");
    lists(
        all,
        "docker inspect -f '{{.Node.Name}}' $(docker ps -lq) h1/twin",
        "h3\nh1",
    );
    let id = all.ok("docker inspect -f '{{.Id}}' db");
    h3.ok(&format!("docker rename twin {id}"));
    refuses(all, &format!("docker rm {id}"), "ambiguous");
    all.ok(&format!("docker rename h3/{id} other"));
    h3.ok("docker rename other twin");
    wait_until(60, "the index has the name on h3 again", || {
        all.sh("docker logs twin").stderr.contains("ambiguous")
    });
}

fn check_volumes(all: &Host, [h1, h2, h3]: &[Host; 3]) {
    let create = "docker volume create -d local --label com.docker.compose.project=shop";
    h3.ok(&format!("{create} data"));
    all.ok(&format!(
        "{create} data && {create} more && docker volume create own"
    ));
    lists(all, "docker volume ls -q | xargs", "h1/own h3/data h3/more");
    all.ok("docker volume create h2/own");
    h2.ok("docker volume inspect own");
    refuses(all, "docker volume rm own", "ambiguous");
    all.ok("docker volume rm h2/own more && docker volume inspect own && docker volume rm -f none");
    assert_eq!(h1.ok("docker volume ls -q"), "own");
}

fn check_images(all: &Host, [h1, h2, h3]: &[Host; 3]) {
    let id = all.ok("docker commit h3/twin team/made");
    all.ok("docker save team/made >/dev/null && docker tag team/made again");
    assert_eq!(h3.ok("docker images -q --no-trunc again"), id);
    all.ok(&format!(
        "docker save again | docker -H unix://{} load",
        h1.socket().display()
    ));
    lists(all, "docker images -q --no-trunc again", &id);
    let registry = Registry::start(h1, 5000, Options::default());
    let name = format!("{}/made", registry.address);
    h3.ok(&format!("docker tag again {name}"));
    h1.ok("docker node update --availability pause h3");
    let pulled = all.ok(&format!("docker push {name} && docker pull {name}"));
    assert!(pulled.contains("h2: Downloaded"), "{pulled}");
    assert!(!pulled.contains("h3"), "{pulled}");
    h1.ok("docker node update --availability active h3");
    assert_eq!(h2.ok(&format!("docker images -q --no-trunc {name}")), id);
    all.ok(&format!("docker rmi again team/made {name}"));
    refuses(all, &format!("docker image inspect {id}"), "No such image");
}

#[lab::test(full)]
fn a_pull_and_a_push_keep_the_registry_password_on_the_manager() {
    if skip_on_docker("Docker has no endpoint for a whole swarm") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let hosts = lab.hosts();
    let [h1, h2] = &hosts;
    let [all, _] = hosts.each_ref().map(start);
    swarm_init(h1);
    swarm_join(h2, h1);
    let options = Options {
        password: true,
        ..Options::default()
    };
    let registry = Registry::start(h1, 5000, options);
    let address = &registry.address;
    let name = format!("{address}/private:1");
    let id = h2.ok(&format!(
        "echo x >{0}/f && tar cC {0} f | docker import - {name}",
        h2.dir().display()
    ));
    let from_worker = capture(h2, "", "-i eth0 'tcp port 5000'");
    let docker = format!("docker --config {}/client", h1.dir().display());
    all.ok(&format!(
        "echo open-sesame | {docker} login -u me --password-stdin {address} 2>&1"
    ));
    wait_until(60, "the manager sees the worker's image", || {
        all.sh(&format!("docker image inspect {name}")).status == 0
    });
    all.ok(&format!("{docker} push {name} && docker rmi -f {id}"));
    let pulled = all.ok(&format!("{docker} pull {name}"));
    assert!(pulled.contains("h2: Got"), "{pulled}");
    let facts = format!("docker image inspect -f '{{{{.Id}}}} {{{{.RepoDigests}}}}' {name}");
    assert_eq!(h2.ok(&facts), h1.ok(&facts));
    assert_eq!(packets(&from_worker), Vec::<String>::new());
    drop(from_worker);
    lab.assert_clean();
}

/// One name stands for different images, and one image has a name on only some nodes.
fn check_image_versions(all: &Host, [h1, h2, h3]: &[Host; 3]) {
    let import = |host: &Host, name: &str| {
        let label = format!("LABEL made={name}-on-{}", host.name);
        host.ok(&format!(
            "tar c -T /dev/null | docker import -c '{label}' - {name}"
        ))
    };
    import(h2, "app");
    import(h3, "app");
    refuses(all, "docker tag app copy", "different images");
    refuses(all, "docker save app", "different images");
    let id = import(h1, "app");
    import(h2, "tool");
    refuses(all, "docker save app tool", "no node has all");

    let socket = h2.socket();
    h1.ok(&format!(
        "docker save {id} | docker -H unix://{} load",
        socket.display()
    ));
    let unnamed = import(h2, "");
    let dangling = "docker images -q --no-trunc -f dangling=true -f label=made";
    assert!(h2.ok(dangling).contains(&id));
    lists(all, dangling, &unnamed);
}

fn check_silent_node(all: &Host, h3: &Host) {
    let image = all.ok("docker image inspect -f '{{slice .Id 7 15}}' tool");
    let remove_image = format!("docker rmi {image}");
    let id = all.ok("docker network create h2/spare");
    let pid = h3.daemon_pid().unwrap();
    h3.ok(&format!("kill -STOP {pid}"));
    wait_until(60, "a listing that warns of h3", || {
        let listing = curl(all, "-i", "/containers/json").to_lowercase();
        listing.contains("pontoon-warning: node h3") && listing.contains("/h2/db")
    });
    std::thread::scope(|scope| {
        for line in [
            "docker start twin",
            "docker volume create data",
            "docker create --pull never --name web busybox true",
            &remove_image,
        ] {
            scope.spawn(move || refuses(all, line, "node h3"));
        }
        assert!(all.sh("docker info").stderr.contains("WARNING: node h3"));
    });
    all.ok("docker exec db true && docker volume rm own && docker volume create new");
    all.ok(&format!("docker network rm {id}"));
    h3.ok(&format!("kill -CONT {pid}"));
}

fn check_events(all: &Host, h3: &Host, events: &Background) {
    wait_for_nodes(all);
    let past =
        format!("docker events --since 1h --until 0s -f type=container -f event=create {EVENT}");
    let mut expected = vec![
        "container db on h2.",
        "container twin on h3.",
        "container twin on h1.",
        "container web on h3.",
    ];
    lists(all, &past, &expected.join("\n"));
    h3.restart_daemon().unwrap();
    h3.ok("docker create --name late busybox true");
    wait_until(60, "the events of h3 go on", || {
        events.output().contains("late on h3.")
    });
    expected.push("network app on .");
    let output = events.output();
    for event in expected {
        assert_eq!(output.matches(event).count(), 1, "{event} in {output}");
    }
}

fn check_networks(all: &Host, h3: &Host) {
    wait_for_nodes(all);
    all.ok("docker start web && docker network connect app web && docker network create h3/side");
    lists(
        all,
        "docker network ls -f name=app -f name=side --format '{{.Name}} {{.Driver}}'",
        "app overlay\nh3/side bridge",
    );
    lists(all, "docker network ls -q -f name=app -f dangling=true", "");
    lists(
        all,
        "docker network inspect -f '{{len .Containers}}' app side",
        "2\n0",
    );
    refuses(
        all,
        "docker network connect h3/side db",
        "not on the container's node",
    );
    refuses(all, "docker network rm app", "active endpoints");
    all.ok(
        "docker network disconnect app h3/web && docker rm -f db web && docker network rm app side",
    );
    assert_eq!(h3.ok("docker network ls -q -f name=side"), "");
}
