//! Parameters of the API take effect or are refused.

use lab::Host;
use serde_json::Value;

use crate::common::engine_lab::EngineLab;
use crate::common::{Shell as _, TestLab, skip_on_docker};

/// Sends a request such as `GET /info`, and returns the answer.
fn call(host: &Host, request: &str, body: &str) -> Value {
    let (method, path) = request.split_once(' ').unwrap();
    host.json(&format!(
        "curl -sg --unix-socket {} -X {method} -H 'Content-Type: application/json' -d '{body}' 'http://d{path}'",
        host.socket().display()
    ))
}

fn assert_refused(host: &Host, request: &str, body: &str, reason: &str) {
    let answer = call(host, request, body);
    let message = answer["message"].as_str().unwrap_or_default();
    assert!(message.contains(reason), "{request} {body}: {answer}");
}

#[lab::test(full)]
fn parameters_of_images_take_effect() {
    if skip_on_docker("the lab's dockerd is older than these parameters") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let commit = |from: &str, name: &str| {
        h1.ok(&format!(
            "docker create --name c1 {from} true >/dev/null && docker commit c1 {name} && docker rm c1 >/dev/null"
        ))
    };
    let parent = commit("busybox", "");
    let lists_parent = |flags: &str| {
        h1.ok(&format!("docker images -q --no-trunc {flags}"))
            .contains(&parent)
    };
    commit(&parent, "child");
    let dangling = commit("child", "");
    commit(&dangling, "");
    let pruned = h1.ok("docker image prune -f");
    assert!(pruned.contains(&dangling), "{pruned}");
    assert!(lists_parent("-a") && !lists_parent(""));
    let images = call(&h1, "GET /images/json?shared-size=1", "");
    assert!(images[0]["SharedSize"].as_i64() > Some(0), "{images}");

    let s390x = "%7B%22os%22:%22linux%22,%22architecture%22:%22s390x%22%7D";
    assert_refused(
        &h1,
        &format!("DELETE /images/child?platforms={s390x}"),
        "",
        "does not match the specified platform",
    );
    h1.ok("docker rmi --no-prune child");
    assert!(lists_parent(""));
    commit(&parent, "first");
    commit(&parent, "second");
    h1.ok("docker rmi first");
    assert!(lists_parent("-a"));
    h1.ok("docker rmi second");
    assert_eq!(
        h1.ok("docker images -a --format '{{.Repository}}'"),
        "busybox"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn fields_of_containers_and_volumes_take_effect_or_are_refused() {
    if skip_on_docker("it ignores some of these fields") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let body = r#"{"Image": "busybox", "Cmd": ["ip", "link"], "NetworkDisabled": true,
        "HostConfig": {"NetworkMode": "bridge", "KernelMemoryTCP": 9000000, "DeviceCgroupRules": ["c 1:3 r"]}}"#;
    let created = call(&h1, "POST /v1.51/containers/create?name=c1", body);
    let links = h1.ok("docker start -a c1");
    assert!(links.contains("lo:") && !links.contains("eth0"), "{links}");
    assert!(created.to_string().contains("Kernel memory"), "{created}");

    let update = "POST /containers/c1/update";
    let unchanged = h1.ok("docker inspect -f '{{json .HostConfig}}' c1");
    assert_eq!(call(&h1, update, &unchanged)["message"], Value::Null);
    assert_refused(
        &h1,
        update,
        r#"{"DeviceCgroupRules": ["c 1:5 r"]}"#,
        "DeviceCgroupRules cannot be updated",
    );
    let body = r#"{"Image": "busybox", "Cmd": ["true"],
        "HostConfig": {"Mounts": [{"Type": "tmpfs", "Target": "/a", "VolumeOptions": {"Subpath": "b"}}]}}"#;
    assert_refused(
        &h1,
        "POST /containers/create",
        body,
        "VolumeOptions must not be specified",
    );
    assert_refused(
        &h1,
        "POST /volumes/create",
        r#"{"ClusterVolumeSpec": {}}"#,
        "cluster volumes are not supported",
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_container_without_a_config_is_refused() {
    if skip_on_docker("Docker 20.10 words this error differently") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let reason = "config cannot be empty";
    for body in ["{}", r#"{"HostConfig": {}}"#] {
        assert_refused(&h1, "POST /containers/create", body, reason);
    }
    lab.assert_clean();
}

#[lab::test(quick, swarm_endpoint)]
fn a_mistyped_host_address_does_not_publish_a_port_everywhere() {
    if skip_on_docker("Docker 20.10 ignores such an address") {
        return;
    }
    let (lab, host) = EngineLab::start();
    let body = |address: &str| {
        let ports = format!(r#"{{"80":[{{"HostIp":"{address}","HostPort":"8080"}}]}}"#);
        format!(
            r#"{{"Image":"busybox","Cmd":["httpd","-f"],"HostConfig":{{"PortBindings":{ports}}}}}"#
        )
    };
    let create = "POST /containers/create?name=web";
    assert_refused(
        &host,
        create,
        &body("localhost"),
        "invalid IP address in port binding: localhost",
    );
    call(&host, create, &body("[127.0.0.1]"));
    host.ok("docker start web");
    assert_eq!(host.ok("docker port web"), "80/tcp -> 127.0.0.1:8080");
    host.ok("curl -s -m 5 --retry 10 --retry-all-errors --retry-delay 1 127.0.0.1:8080");
    assert_ne!(host.sh("curl -s -m 5 127.0.0.2:8080").status, 0);
    host.ok("docker rm -f web");
    lab.assert_clean();
}
