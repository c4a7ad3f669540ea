//! An OCI runtime that hangs is killed at its deadline, and leaves nothing.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use engine::Engine;
use engine_types::Error;

use crate::world::{TIMEOUT, in_world, no_network};

const POLL: Duration = Duration::from_millis(20);

#[lab::test(quick)]
fn a_runtime_that_hangs_in_create_is_killed() {
    // runc writes `state.json` only after it has started the container's first process.
    let half_created = r#"runc "$@"; rm "$exec_root/runtime/$id/state.json""#;
    check(
        "create",
        half_created,
        "did not start the process within 60 s",
    );
}

#[lab::test(quick)]
fn a_runtime_that_hangs_in_start_is_killed() {
    check("start", "", "did not end within 60 s");
}

/// Starts a container with a stand-in for runc, whose `command` runs `before_hang` and then hangs.
fn check(command: &'static str, before_hang: &'static str, expected: &'static str) {
    in_world(async move |world| {
        let id = world.create(&["true"], no_network()).await;
        let exec_root = world.config.exec_root.clone();
        let script = format!(
            r#"#!/bin/sh
            case " $* " in *" {command} "*) ;; *) exec runc "$@" ;; esac
            exec_root={exec_root:?} id={id}
            {before_hang}
            cd "$exec_root"
            echo $$ $(cat containers/$id/pid) $(cat containers/$id/monitor.pid) > pids
            touch hangs
            exec sleep 40
            "#
        );
        let stand_in = exec_root.join("hanging-runc");
        std::fs::write(&stand_in, script).unwrap();
        std::fs::set_permissions(&stand_in, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut config = world.config.clone();
        config
            .runtimes
            .insert("runc".into(), stand_in.display().to_string());
        world.engine.reload(config);

        let engine = world.engine.clone();
        let container = id.clone();
        let marker = exec_root.join("hangs");
        let start = move || start_past_deadline(&engine, &container, &marker);
        let error = tokio::task::spawn_blocking(start).await.unwrap();
        assert!(error.message.contains(expected), "{error}");

        // The stand-in, the container's process and monitor end. A zombie has no `exe`.
        let pids = std::fs::read_to_string(exec_root.join("pids")).unwrap();
        assert_eq!(pids.split_whitespace().count(), 3, "{pids}");
        for pid in pids.split_whitespace() {
            while std::fs::read_link(format!("/proc/{pid}/exe")).is_ok() {
                tokio::time::sleep(POLL).await;
            }
        }

        world.engine.reload(world.config.clone());
        world.engine.start_container(&id).await.unwrap();
        assert_eq!(world.exit_code(&id).await, 0);
    });
}

/// Starts a container with a clock of its own, which jumps past the deadline once `marker` exists.
#[tokio::main(flavor = "current_thread")]
async fn start_past_deadline(engine: &Engine, id: &str, marker: &Path) -> Error {
    let jump = async {
        while !marker.exists() {
            tokio::time::sleep(POLL).await;
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(61)).await;
        tokio::time::resume();
        tokio::time::sleep(TIMEOUT).await;
    };
    tokio::select! {
        started = engine.start_container(id) => started.unwrap_err(),
        () = jump => panic!("the start goes on after its deadline"),
    }
}
