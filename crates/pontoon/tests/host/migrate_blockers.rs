//! `pontoon migrate` refuses whatever is not known to move, before it stops anything.

use serde_json::json;

use crate::common::Shell as _;
use crate::server::{Dockerd, Engine, Server};

pub const RUN: &str = "docker run -d --stop-timeout 0";

/// A host on which Docker runs the container `db`, with the file `/v/f` in a volume.
pub fn with_database(dockerd: Dockerd, settings: &serde_json::Value) -> Option<Server> {
    let server = Server::new(dockerd)?;
    server.start_docker(settings);
    server.ok(&format!("{RUN} --name db --restart always -v rows:/v busybox sleep 1d && docker exec db sh -c 'echo old >/v/f'"));
    Some(server)
}

#[track_caller]
pub fn assert_fails(server: &Server, flags: &str, parts: &[&str]) {
    let output = server.sh(&format!("pontoon migrate {flags} 2>&1"));
    assert_eq!(output.status, 1, "{}", output.stdout);
    for part in parts {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }
}

#[lab::test(full)]
fn blockers_stop_nothing_and_can_be_left_behind() {
    let settings = json!({"storage-driver": "overlay2"});
    let Some(server) = with_database(Dockerd::Installed, &settings) else {
        return;
    };
    server.ok(&format!(
        r#"set -e
        docker create --name future busybox true
        docker create --name shipped --log-driver awslogs --log-opt awslogs-group=g busybox true
        docker run --name renamed busybox mkdir /new
        python3 -c "import os; os.setxattr('$(docker inspect -f '{{{{.GraphDriver.Data.UpperDir}}}}' renamed)/new', 'trusted.overlay.redirect', b'bin')"
        tar -cC /etc passwd | docker import - torn
        truncate -s 20 /var/lib/docker/image/overlay2/layerdb/$(docker inspect -f '{{{{index .RootFS.Layers 0}}}}' torn | tr : /)/tar-split.json.gz
        systemctl stop docker; echo --icc=false >$SERVER_DIR/docker.flags; systemctl start docker
        sed -i 's/^{{/{{"Umask":18,/' /var/lib/docker/containers/$(docker inspect -f '{{{{.Id}}}}' future)/hostconfig.json
        {RUN} --name orphan -v /mnt/gone:/gone busybox sleep 1d; rmdir /mnt/gone
        {RUN} --name brief --rm busybox sleep 1d
        cat /dev/zero >/var/lib/filler || truncate -s -5M /var/lib/filler"#
    ));
    let started =
        || server.ok("docker inspect -f '{{.State.StartedAt}} {{.State.Status}}' db brief");
    let before = started();
    let blockers = [
        "does not know Umask",
        "'awslogs'",
        "option redirect_dir",
        "image torn:latest is damaged",
        "setting icc",
        "/mnt/gone is gone",
        "brief has --rm",
        "make room",
    ];
    assert_fails(&server, "--apply", &blockers);
    assert_eq!(started(), before);

    server.ok("rm /var/lib/filler; docker rm -f brief; echo 'PONTOON_OPTS=\"--icc=false\"' >/etc/default/pontoon");
    server.ok("pontoon migrate --apply --leave image:torn $(printf ' --leave container:%s' future shipped renamed orphan)");
    let names = || server.ok("docker ps -a --format '{{.Names}}' | sort | xargs");
    assert_eq!(names(), "db");
    server.ok(
        r#"cp /etc/docker/daemon.json /mnt && echo '{"flows": true}' >/etc/docker/daemon.json"#,
    );
    assert_fails(
        &server,
        "--undo",
        &["would not start with these keys in its daemon.json: flows"],
    );
    assert_eq!(server.engine(), Some(Engine::Pontoon));
    server.ok("cp /mnt/daemon.json /etc/docker && pontoon migrate --undo");
    assert_eq!(names(), "db future orphan renamed shipped");
}

#[lab::test(full)]
fn another_storage_driver_is_refused() {
    let Some(server) = with_database(Dockerd::Installed, &json!({"storage-driver": "vfs"})) else {
        return;
    };
    assert_fails(&server, "--apply", &["storage driver vfs"]);
    server.ok("docker exec db true && systemctl stop docker");
    assert_fails(&server, "--apply", &["storage driver vfs"]);
}

#[lab::test(full)]
fn a_stale_copy_of_the_root_never_moves() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    server.ok("systemctl stop docker && cp -a /var/lib/docker /var/lib/moved &&
        echo --data-root /var/lib/moved | tee $SERVER_DIR/docker.flags | sed 's/.*/DOCKER_OPTS=\"&\"/' >/etc/default/docker");
    assert_fails(
        &server,
        "--apply",
        &["/etc/default/docker gives dockerd --data-root"],
    );
    server.ok("systemctl start docker && docker exec db sh -c 'echo new >/v/f'");
    assert_fails(
        &server,
        "--apply --from /var/lib/docker",
        &["uses the data root /var/lib/moved"],
    );
    for (flag, engine) in [("--apply", Engine::Pontoon), ("--undo", Engine::Docker)] {
        assert_eq!(
            server.ok(&format!(
                "pontoon migrate {flag} >&2 && docker exec db cat /v/f"
            )),
            "new"
        );
        assert_eq!(server.engine(), Some(engine));
    }
}

#[lab::test(full)]
fn only_the_active_image_store_moves() {
    let store = |is_containerd| json!({"features": {"containerd-snapshotter": is_containerd}});
    let Some(server) = with_database(Dockerd::Current, &store(true)) else {
        return;
    };
    server.ok("systemctl stop docker");
    server.start_docker(&store(false));
    server.ok(&format!(
        "{RUN} --name new --restart always busybox sleep 1d && systemctl stop docker"
    ));
    assert_fails(
        &server,
        "--apply",
        &["several stores (overlay2, overlayfs)"],
    );
    let plan = server.ok("pontoon migrate --from-store containerd");
    assert!(plan.contains("1 container: db"), "{plan}");
    server.ok("systemctl start docker && pontoon migrate --apply");
    assert_eq!(server.ok("docker ps -a --format '{{.Names}}'"), "new");
}
