//! `pontoon migrate` checks its result, goes back by itself, and leaves no trap behind.

use serde_json::json;

use crate::common::Shell as _;
use crate::migrate_blockers::{RUN, assert_fails, with_database};
use crate::server::{Dockerd, Engine, Server};

const STATES: &str = "docker ps -a --format '{{.Names}}={{.State}}' | sort | xargs";
const TAKEN_BACK: &str = "The move was taken back";

/// Runs a command once, before the first call of `systemctl` that has these words.
fn before_systemctl(server: &Server, words: &str, command: &str) {
    let path = server.host.dir().join("bin/systemctl");
    let once = format!(
        "\n[[ $* = *'{words}'* ]] && mkdir '/run/{words}' 2>/dev/null && {{ {command}; }}\n"
    );
    let script = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, script.replacen('\n', &once, 1)).unwrap();
}

#[lab::test(full)]
fn a_container_that_does_not_stay_up_takes_the_host_back() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    server.ok(&format!(
        "{RUN} --name picky -v rows:/v busybox sh -c 'grep -q /lib/pontoon /proc/self/mountinfo || sleep 1d; echo once >>/v/f'
         {RUN} --name retired --restart always busybox sleep 1d; docker stop retired"
    ));
    assert_fails(
        &server,
        "--apply --wait 5",
        &["picky was running, and is exited", TAKEN_BACK],
    );
    assert_eq!(server.engine(), Some(Engine::Docker));
    assert_eq!(server.ok(STATES), "db=running picky=running retired=exited");
    assert_eq!(server.ok("docker exec db cat /v/f"), "old\nonce");
    assert_eq!(
        server.ok("cd /var/lib/pontoon; find containers layers volumes -mindepth 1"),
        ""
    );
}

#[lab::test(full)]
fn a_full_disk_or_an_engine_that_does_not_start_takes_the_host_back() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    let assert_runs = |engine| {
        assert_eq!(server.engine(), Some(engine));
        assert_eq!(server.ok("docker exec db cat /v/f"), "old");
    };
    before_systemctl(
        &server,
        "--now pontoon",
        "cat /dev/zero >/var/lib/filler; exit 1",
    );
    assert_fails(&server, "--apply", &["Pontoon does not start", TAKEN_BACK]);
    assert_runs(Engine::Docker);
    server.ok("rm /var/lib/filler && pontoon migrate --apply && echo --no-such-flag >$SERVER_DIR/docker.flags");
    assert_fails(&server, "--undo", &["Docker does not start", TAKEN_BACK]);
    assert_runs(Engine::Pontoon);
}

#[lab::test(full)]
fn a_container_that_comes_after_the_plan_is_not_stopped() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    before_systemctl(
        &server,
        "stop pontoon",
        &format!("{RUN} --rm --name late busybox sleep 1d"),
    );
    assert_fails(
        &server,
        "--apply",
        &["container late has changed", TAKEN_BACK],
    );
    assert_eq!(server.ok(STATES), "db=running late=running");
}

#[lab::test(full)]
fn data_inside_dockers_root_outlives_a_purge() {
    const PURGE: &str = "/usr/share/docker.io/contrib/nuke-graph-directory.sh";
    if !std::path::Path::new(PURGE).exists() {
        return lab::skip("this package of Docker has no script that empties its root");
    }
    let Some(server) = Server::new(Dockerd::Installed) else {
        return;
    };
    server.add_disk("/var/lib/docker", 100);
    server.start_docker(&json!({}));
    server.ok("docker run --rm -v rows:/v busybox touch /v/f && pontoon migrate --apply");
    let purge = format!(
        "cd /var/lib/docker; cp {PURGE} .; ./nuke-graph-directory.sh /var/lib/docker; docker run --rm -v rows:/v busybox cat /v/f"
    );
    server.ok(&purge);
    // Release 0f95895 left the data without this protection.
    server.ok("rm /var/lib/docker/nuke-graph-directory.sh && systemctl stop pontoon && systemctl start pontoon");
    server.ok(&purge);
}

#[lab::test(full)]
fn logs_of_both_drivers_move_and_return_despite_a_torn_file() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    server.ok("docker run --name local --log-driver local busybox sh -c 'echo out; echo err >&2'
        docker run --name torn --log-opt compress=true --log-opt max-file=9 --log-opt max-size=20k busybox sh -c 'seq 700; sleep 1'
        truncate -s 100 $(docker inspect -f '{{.LogPath}}' torn).1.gz && pontoon migrate --apply");
    assert_eq!(server.ok("docker logs torn | sed -n '1p;$p'"), "1\n700");
    assert_eq!(server.ok("docker logs local"), "out");
    server.ok("docker start -a local && pontoon migrate --undo");
    assert_eq!(server.ok("docker logs local 2>&1 >/dev/null"), "err\nerr");
}

/// Release 0f95895 left the same folders, and this journal.
#[lab::test(full)]
fn a_move_with_a_journal_of_format_1_is_undone() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    let id = server.ok("docker inspect -f '{{.Id}}' db");
    for is_complete in [true, false] {
        server.ok("pontoon migrate --apply && docker volume create own");
        if !is_complete {
            server.ok("docker update --restart no db && docker stop db && systemctl stop pontoon");
        }
        let journal = json!({
            "pontoon_format": 1,
            "complete": is_complete,
            "running": {&id: {"bridge": ["172.17.0.2", ""]}},
            "own_volumes": ["own"],
        });
        server.ok(&format!(
            "echo '{journal}' >/var/lib/pontoon/migration.json && pontoon migrate --undo"
        ));
        assert_eq!(server.engine(), Some(Engine::Docker));
        assert_eq!(
            server.ok("docker volume ls -q; docker exec db cat /v/f"),
            "rows\nold"
        );
    }
}

#[lab::test(full)]
fn the_daemons_folders_may_be_links() {
    let Some(server) = Server::new(Dockerd::Installed) else {
        return;
    };
    server.ok("ln -s /mnt/data/root /var/lib/pontoon; mkdir /mnt/run; ln -s /mnt/run /run/pontoon");
    let refusal = server.sh("systemctl start pontoon").stderr;
    assert!(refusal.contains("mount its disk"), "{refusal}");
    server.add_disk("/mnt/data", 100);
    server.ok("cd /mnt/data; mkdir root; for name in containers layers volumes; do mkdir $name; ln -s ../$name root; done");
    server.ok("systemctl start pontoon");
    server.host.import_busybox().unwrap();
    server.ok("printf 'FROM busybox\\nEXPOSE 80\\nRUN echo built >/f' | DOCKER_BUILDKIT=0 docker build -t app -");
    server.ok(&format!("{RUN} --name db -v rows:/v app sleep 1d && systemctl stop pontoon && systemctl start pontoon"));
    assert_eq!(
        server.ok("docker run --rm --network container:db --volumes-from db app cat /f"),
        "built"
    );
    server.ok("docker exec db ping -c 1 172.17.0.1 && docker rm -f db");
}

#[lab::test(full)]
fn an_old_interruption_starts_no_container_that_a_user_has_replaced() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    before_systemctl(
        &server,
        "--now docker",
        "kill -9 $(cat /run/migrate.pid); exit",
    );
    server.sh("echo $$ >/run/migrate.pid; exec pontoon migrate --apply");
    server.ok(&format!(
        "{RUN} --name successor --restart always -v rows:/v busybox sleep 1d"
    ));
    server.ok("systemctl stop docker && echo --no-such-flag >$SERVER_DIR/docker.flags");
    assert_fails(&server, "--apply", &["container successor is newer"]);
    server.ok(": >$SERVER_DIR/docker.flags");
    assert_fails(
        &server,
        "--apply",
        &["has been used since", "db was running, and is exited"],
    );
    server.ok("pontoon migrate --apply");
    assert_eq!(server.ok(STATES), "db=exited successor=running");
}

#[lab::test(full)]
fn a_rollback_does_not_need_a_pontoon_that_has_died() {
    let Some(server) = Server::new(Dockerd::Installed) else {
        return;
    };
    server.start_docker(&json!({}));
    server.ok(&format!(
        "{RUN} --name db busybox sh -c 'trap exit TERM; sleep 1d & wait'"
    ));
    let output = server.ok("pontoon migrate --apply 2>&1 | while read -r line; do echo \"$line\"; case $line in 'comparing what Pontoon'*)
        echo --no-such-flag >$SERVER_DIR/pontoon.flags; kill -9 $(cat $SERVER_DIR/pontoon.pid) ;; esac; done");
    assert!(
        output.contains("without its engine") && output.contains(TAKEN_BACK),
        "{output}"
    );
    assert_eq!(server.engine(), Some(Engine::Docker));
    assert_eq!(server.ok(STATES), "db=running");
}

#[lab::test(full)]
fn a_container_that_fails_once_keeps_its_port_and_a_replaced_volume_loses_its_device() {
    let Some(server) = with_database(Dockerd::Installed, &json!({})) else {
        return;
    };
    server.ok(&format!(
        "docker volume create -o type=none -o o=bind -o device=/etc replaced &&
         {RUN} --name app -p 80 busybox sh -c 'rm /not-yet && exit 1; touch /not-yet; sleep 1d'"
    ));
    let port = || server.ok("docker port app 80 | head -n 1");
    let before = port();
    server.ok("pontoon migrate --apply");
    assert_eq!(port(), before);
    server.ok("docker rm -f app && docker volume rm replaced && docker run --rm -v replaced:/v busybox touch /v/new");
    server.ok("pontoon migrate --undo && pontoon migrate --apply");
    assert_eq!(
        server.ok("docker run --rm -v replaced:/v busybox ls /v"),
        "new"
    );
}

#[lab::test(full)]
fn containers_stop_and_start_in_the_order_of_their_needs() {
    let Some(server) = Server::new(Dockerd::Installed) else {
        return;
    };
    server.start_docker(&json!({}));
    server.ok(&format!(
        r#"set -e; compose='docker run -d -v order:/v -l com.docker.compose.project=shop -l com.docker.compose.'
        ${{compose}}service=db --health-cmd 'ls /v/ready' --health-interval 300ms busybox \
          sh -c 'trap "rm /v/ready; exit" TERM; sleep 2; touch /v/ready; sleep 1d & wait'
        until [ -e /var/lib/docker/volumes/order/_data/ready ]; do sleep 0.2; done
        ${{compose}}depends_on=db:service_healthy:false busybox \
          sh -c 'use() {{ ls /v/ready >>/v/uses 2>&1; }}; trap "sleep 1; use; exit" TERM; use; sleep 1d & wait'
        docker network create --subnet 10.60.0.0/24 fixed
        {RUN} --name backup --network fixed --ip 10.60.0.2 -v /var/lib:/host busybox sleep 1d
        {RUN} --network fixed --restart always busybox sleep 1d; docker restart backup"#
    ));
    for (flag, uses) in [("--apply", 3), ("--undo", 5)] {
        server.ok(&format!("pontoon migrate {flag}"));
        let found = server.ok("docker exec backup cat /host/docker/volumes/order/_data/uses");
        assert_eq!(found, vec!["/v/ready"; uses].join("\n"));
    }
}
