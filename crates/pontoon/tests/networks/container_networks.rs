//! Networks and aliases that a container gets when it is created, and how it leaves them.

use crate::common::container::{inspect, resolve, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, skip_part_on_docker};
use lab::Host;

const NETWORKS: &str = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}";

/// Creates and starts a container through the API. `config` has more fields of the request's JSON.
fn create(host: &Host, name: &str, config: &str) {
    let body = format!(r#"{{"Image":"busybox","Cmd":["sleep","3600"],"StopTimeout":0,{config}}}"#);
    host.ok(&format!(
        "curl -sf --unix-socket ${{DOCKER_HOST#unix://}} -H 'Content-Type: application/json' -d '{body}' \
         'http://docker/containers/create?name={name}' && docker start {name}"
    ));
}

#[lab::test(full)]
fn container_joins_the_networks_of_its_create_request() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let id = h1.ok("docker network create front");
    h1.ok("docker network create back");
    let endpoints = r#""NetworkingConfig":{"EndpointsConfig":{"front":{"Aliases":["first"]}}}"#;
    create(&h1, "c1", endpoints);
    let mode = format!(r#""HostConfig":{{"NetworkMode":"{id}"}}"#);
    create(&h1, "c2", &format!("{mode},{endpoints}"));
    let mode = format!(r#""HostConfig":{{"NetworkMode":"{}"}}"#, &id[..12]);
    create(&h1, "c3", &mode);
    // docker-compose 1 sets the container's MAC address, disconnects it, and connects it again.
    let mac = r#""MacAddress":"02:42:ac:11:77:77","HostConfig":{"NetworkMode":"front"}"#;
    create(&h1, "c5", mac);
    h1.ok("docker network disconnect front c5 && docker network connect front c5");
    let mac = "{{.NetworkSettings.Networks.front.MacAddress}}";
    assert_eq!(inspect(&h1, "c5", mac), "02:42:ac:11:77:77");
    h1.ok("docker create --name c4 --network front --network-alias fourth busybox sleep 3600");
    h1.ok("docker network connect front c4 && docker network connect back c4 && docker start c4");
    for (container, networks) in [
        ("c1", "front"),
        ("c2", "front"),
        ("c3", "front"),
        ("c4", "back front"),
    ] {
        assert_eq!(inspect(&h1, container, NETWORKS), networks, "{container}");
    }
    assert_eq!(resolve(&h1, "c3", "fourth").len(), 1);
    let short = inspect(&h1, "c1", "{{.Id}}")[..12].to_owned();
    assert_eq!(resolve(&h1, "c3", &short).len(), 1);
    let aliases = "{{json .NetworkSettings.Networks.front.Aliases}}";
    if !skip_part_on_docker() {
        // Up to API 1.44 the short id is among the aliases.
        assert_eq!(inspect(&h1, "c1", aliases), r#"["first"]"#);
        let old = h1.json("DOCKER_API_VERSION=1.44 docker inspect c1");
        let old = &old[0]["NetworkSettings"]["Networks"]["front"]["Aliases"];
        assert_eq!(*old, serde_json::json!(["first", short]));
    }
    let rows =
        h1.json("curl -s --unix-socket ${DOCKER_HOST#unix://} http://docker/containers/json");
    let image = h1.json("docker image inspect busybox");
    assert!(image[0]["ContainerConfig"].is_object());
    assert_eq!(rows[0]["HostConfig"]["NetworkMode"], "front");

    assert_eq!(
        h1.ok("docker run --rm --network container:c1 busybox hostname"),
        short
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn container_does_not_join_a_new_network_of_the_same_name() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let id_of = |container| {
        inspect(
            &h1,
            container,
            "{{.NetworkSettings.Networks.app.NetworkID}}",
        )
    };
    let old = h1.ok("docker network create app");
    h1.ok("docker run --name ran --network app busybox true");
    h1.ok("docker create --name never --network app busybox true");
    assert_eq!(id_of("ran"), old);
    h1.ok("docker network rm app");
    let new = h1.ok("docker network create app");
    h1.restart_daemon().unwrap();

    let refused = h1.sh("docker start ran").stderr;
    assert!(
        refused.contains(&format!("network {old} not found")),
        "{refused}"
    );
    h1.ok("docker network connect app ran");
    for container in ["ran", "never"] {
        h1.ok(&format!("docker start -a {container}"));
        assert_eq!(id_of(container), new, "{container}");
    }
    h1.ok("docker network rm app && docker network disconnect app ran");
    assert_eq!(inspect(&h1, "ran", NETWORKS), "");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_container_leaves_its_gateway_although_its_other_link_is_down() {
    if skip_on_docker("Docker 20.10 may choose another gateway") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create a && docker network create b");
    run(&h1, "c1", "--network a --cap-add NET_ADMIN");
    h1.ok("docker network connect b c1 && docker exec c1 ip link set eth1 down");
    h1.ok("docker network disconnect a c1");
    assert!(!h1.ok("docker exec c1 ip -o link").contains("eth0"));
    assert_eq!(inspect(&h1, "c1", NETWORKS).trim(), "b");
    let has_default_route = || h1.ok("docker exec c1 ip route").contains("default via");
    h1.ok("docker network connect a c1");
    assert!(has_default_route());
    h1.ok("docker network disconnect a c1");
    h1.kill_daemon().unwrap();
    h1.restart_daemon().unwrap();
    // The link stays as the container has set it.
    assert!(!has_default_route());
    h1.ok("docker restart c1");
    assert!(has_default_route());
    lab.assert_clean();
}
