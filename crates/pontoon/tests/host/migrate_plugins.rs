//! `pontoon migrate` moves managed plugins, with their volumes, networks and logs.

use serde_json::json;

use crate::common::{Shell as _, eventually_eq};
use crate::migrate_blockers::{RUN, assert_fails};
use crate::server::{Dockerd, Engine, Server};

/// Creates `migrate_plugin.py` as a plugin, which runs on the server's own Python.
fn create_plugin(server: &Server, name: &str, types: &[&str]) {
    let bind = |source: &str, destination: &str| json!({"source": source, "destination": destination, "type": "bind", "options": ["rbind"]});
    let config = json!({
        "entrypoint": ["/usr/bin/python3", "/plugin.py"],
        "interface": {"socket": "nas.sock", "types": Vec::from_iter(types.iter().map(|t| format!("docker.{t}/1.0")))},
        "linux": {"capabilities": ["CAP_SYS_ADMIN"]},
        "network": {"type": "host"},
        "propagatedMount": "/data",
        "mounts": [bind("/usr", "/usr"), bind("/mnt/remote", "/remote"), bind("/var/lib/docker/plugins", "/state")],
    });
    server.ok("mkdir -p /opt/plugin/rootfs/data && cd /opt/plugin/rootfs && for dir in bin lib lib64; do ln -sfn usr/$dir $dir; done");
    let write = |path, text: &str| std::fs::write(server.path(path), text).unwrap();
    write("/opt/plugin/config.json", &config.to_string());
    write(
        "/opt/plugin/rootfs/plugin.py",
        include_str!("migrate_plugin.py"),
    );
    // dockerd refuses a second plugin with the same layer.
    write("/opt/plugin/rootfs/name", name);
    server.ok(&format!("docker plugin create {name} /opt/plugin"));
}

/// A host on which the container `db` uses the plugin `nas` in every way. The disabled plugin `old` has a volume too.
fn with_plugins(live_restore: bool) -> Option<Server> {
    let server = Server::new(Dockerd::Current)?;
    server.add_disk("/mnt/remote", 400);
    server.ok("fallocate -l 300M /mnt/remote/large");
    server.start_docker(&json!({"storage-driver": "overlay2", "live-restore": live_restore}));
    create_plugin(
        &server,
        "nas",
        &["volumedriver", "networkdriver", "logdriver"],
    );
    create_plugin(&server, "old", &["volumedriver"]);
    server.ok(&format!(
        "set -e
        docker plugin enable old; docker volume create -d old archive
        docker create --name idle -v archive:/v busybox cat /v/f
        docker run --rm -v archive:/v busybox sh -c 'echo kept >/v/f'; docker plugin disable -f old
        docker plugin enable nas
        docker volume create -d nas --label a=b near; docker volume create -d nas -o remote=1 far
        docker network create -d nas:latest --subnet 10.88.0.0/24 fabric
        {RUN} --name db --log-driver nas --network fabric -v near:/near -v far:/far busybox \
          sh -c 'echo started; echo run >>/near/runs; echo run >>/far/runs; sleep 1d'"
    ));
    Some(server)
}

/// Checks that `db` runs for the n-th time with all that it has written, and that only this engine has the plugin.
#[track_caller]
fn assert_runs(server: &Server, engine: Engine, runs: usize) {
    assert_eq!(server.engine(), Some(engine));
    let (root, other) = match engine {
        Engine::Docker => ("/var/lib/docker", "/var/lib/pontoon"),
        Engine::Pontoon => ("/var/lib/pontoon", "/var/lib/docker"),
    };
    let id = server.ok("docker plugin inspect -f '{{.ID}}' nas");
    for count in [
        "docker exec db cat /near/runs | wc -l".to_owned(),
        "docker exec db cat /far/runs | wc -l".to_owned(),
        "wc -l </mnt/remote/runs".to_owned(),
        format!("grep -ao started {root}/plugins/{id}/rootfs/log | wc -l"),
    ] {
        eventually_eq(20, (&count, runs.to_string()), || {
            (&count, server.ok(&count))
        });
    }
    assert_eq!(server.ok(&format!("grep -l {id} /proc/*/cgroup 2>/dev/null | sed s/cgroup/comm/ | xargs cat | grep -c python")), "1");
    server.ok(&format!(
        "set -e; test ! -e {other}/plugins/{id}; test -z \"$(grep {other}/plugins /proc/mounts)\"
        test -s /mnt/remote/large"
    ));
    assert_eq!(
        server.ok("docker volume inspect -f '{{.Labels}}' near"),
        "map[a:b]"
    );
}

fn move_and_return(server: &Server) {
    assert_runs(server, Engine::Docker, 1);
    let leave = [
        "volume far needs the plugin nas:latest",
        "network fabric needs the plugin nas:latest",
        "container db needs the plugin nas:latest",
    ];
    assert_fails(server, "--apply --leave plugin:nas", &leave);
    let plan = server.ok("pontoon migrate");
    for part in [
        "2 plugins: ",
        "do not delete /var/lib/docker/plugins: plugin nas:latest",
    ] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    assert_runs(server, Engine::Docker, 1);

    server.ok("pontoon migrate --apply");
    assert_runs(server, Engine::Pontoon, 2);
    // The configuration and the layer of each plugin, for `docker plugin push`.
    assert_eq!(
        server.ok("ls /var/lib/pontoon/plugins/*/blobs/* | wc -l"),
        "4"
    );
    let plugins = || server.ok("docker plugin ls --format '{{.Name}} {{.Enabled}}' | sort | xargs");
    assert_eq!(plugins(), "nas:latest true old:latest false");
    server.ok("docker plugin enable old");
    assert_eq!(server.ok("docker start -a idle"), "kept");
    server.ok("docker plugin disable -f old");
    create_plugin(server, "new", &["volumedriver"]);
    server.ok("docker plugin enable new && docker run --rm --volume-driver new -v fresh:/v busybox sh -c 'echo new >/v/f'");

    // This mount propagates into the plugin's, and must not be unmounted with that.
    server.add_disk("/mnt/remote/below", 8);
    server.ok("grep -q propagated-mount/far/below /proc/mounts");
    server.ok("pontoon migrate --undo && mountpoint /mnt/remote/below");
    assert_runs(server, Engine::Docker, 3);
    assert_eq!(
        plugins(),
        "nas:latest true new:latest true old:latest false"
    );
    assert_eq!(
        server.ok("docker run --rm -v fresh:/v busybox cat /v/f"),
        "new"
    );
    assert_eq!(server.ok("find /var/lib/pontoon/plugins/ -type f"), "");

    server.ok("pontoon migrate --apply");
    assert_runs(server, Engine::Pontoon, 4);
    assert_eq!(
        server.ok("ls /var/lib/pontoon/plugins/*/blobs/* | wc -l"),
        "6"
    );
}

#[lab::test(full)]
fn plugins_move_with_their_volumes_networks_and_logs() {
    let Some(server) = with_plugins(false) else {
        return;
    };
    create_plugin(&server, "meter", &["metricscollector"]);
    server.ok("docker plugin enable meter");
    assert_fails(
        &server,
        "--apply",
        &["type docker.metricscollector/1.0", "--leave plugin:meter"],
    );
    server.ok("docker plugin rm -f meter");
    move_and_return(&server);
}

#[lab::test(full)]
fn a_rollback_takes_plugins_from_a_pontoon_that_has_died() {
    let Some(server) = with_plugins(false) else {
        return;
    };
    let output = server.ok("pontoon migrate --apply 2>&1 | while read -r line; do echo \"$line\"; case $line in 'comparing what Pontoon'*)
        sleep 1; echo --no-such-flag >$SERVER_DIR/pontoon.flags; kill -9 $(cat $SERVER_DIR/pontoon.pid) ;; esac; done");
    for part in ["stopping plugin nas:latest", "The move was taken back"] {
        assert!(output.contains(part), "{part}: {output}");
    }
    assert_runs(&server, Engine::Docker, 3);
}

/// With `live-restore`, the plugin outlives dockerd. The remote data would not fit on the new disk.
#[lab::test(full)]
fn plugins_are_copied_to_another_disk_without_their_remote_data() {
    let Some(server) = with_plugins(true) else {
        return;
    };
    server.add_disk("/var/lib/pontoon", 200);
    move_and_return(&server);
}
