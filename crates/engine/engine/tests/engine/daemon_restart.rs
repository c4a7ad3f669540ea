//! Restarts of the daemon: containers keep running, and remains of a crash are removed.

use std::path::PathBuf;

use engine::LogOptions;
use engine_types::container::{HostConfig, RestartPolicy};

use crate::world::{World, entries, in_world, no_network, text, try_start};

/// Returns the host's path of a running container's `/tmp/go`.
fn go_file(world: &World, id: &str) -> PathBuf {
    let dir = world.config.data_root.join("containers").join(id);
    dir.join("rootfs/tmp/go")
}

#[lab::test(quick)]
fn a_new_daemon_takes_over_running_containers() {
    in_world(async |world| {
        let command = "echo before; until test -e /tmp/go; do sleep 0.02; done; echo after; exit 4";
        let id = world.run(&["sh", "-c", command], no_network()).await;
        let before = world.state(&id).await;
        world.restart_daemon(async || {}).await;
        let after = world.state(&id).await;
        assert_eq!(after, before);
        let (output, code) = world.exec(&id, &["echo", "done"]).await;
        assert_eq!((output.as_str(), code), ("done\n", 0));
        std::fs::write(go_file(world, &id), "").unwrap();
        let options = LogOptions {
            stdout: true,
            follow: true,
            ..LogOptions::default()
        };
        let output = text(world.engine.logs(&id, options).await.unwrap()).await;
        assert_eq!(output, "before\nafter\n");
        assert_eq!(world.exit_code(&id).await, 4);
        assert_eq!(world.state(&id).await.started_at, before.started_at);
    });
}

#[lab::test(quick)]
fn an_exit_without_a_daemon_is_recorded_with_its_time() {
    in_world(async |world| {
        let command = "until test -e /tmp/go; do sleep 0.02; done; sleep 0.1; exit 6";
        let id = world.run(&["sh", "-c", command], no_network()).await;
        let bundle = world.config.exec_root.join("containers").join(&id);
        let go = go_file(world, &id);
        let away = jiff::Timestamp::now();
        let mut seen = away;
        world
            .restart_daemon(async || {
                std::fs::write(&go, "").unwrap();
                while !bundle.join("exit").exists() {
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                }
                seen = jiff::Timestamp::now();
                tokio::time::sleep(std::time::Duration::from_millis(700)).await;
            })
            .await;
        let state = world.state(&id).await;
        assert_eq!((state.status.as_str(), state.exit_code), ("exited", 6));
        let finished: jiff::Timestamp = state.finished_at.parse().unwrap();
        assert!(
            (away..=seen).contains(&finished),
            "{finished} is not between {away} and {seen}"
        );
        world.engine.start_container(&id).await.unwrap();
        assert_eq!(world.exit_code(&id).await, 6);
    });
}

#[lab::test(quick)]
fn restart_policies_apply_when_the_daemon_starts() {
    in_world(async |world| {
        let policy = |name: &str| HostConfig {
            restart_policy: RestartPolicy {
                name: name.to_owned(),
                ..RestartPolicy::default()
            },
            ..no_network()
        };
        let always = world.run(&["sleep", "100"], policy("always")).await;
        let stopped = world.run(&["sleep", "100"], policy("unless-stopped")).await;
        let plain = world.run(&["sleep", "100"], policy("no")).await;
        for id in [&always, &stopped] {
            world.engine.stop(id, None, Some(0)).await.unwrap();
        }
        world.restart_daemon(async || {}).await;
        world.until(&always, |state| state.running).await;
        assert_eq!(world.state(&stopped).await.status, "exited");
        assert_eq!(world.state(&plain).await.status, "running");
    });
}

#[lab::test(quick)]
fn remains_of_a_crash_are_removed() {
    in_world(async |world| {
        let lost = "f".repeat(64);
        let (data, exec) = (
            world.config.data_root.clone(),
            world.config.exec_root.clone(),
        );
        let id = world.run(&["sleep", "100"], no_network()).await;
        world
            .restart_daemon(async || {
                for dir in [
                    data.join("containers").join(&lost).join("rootfs"),
                    exec.join("containers").join(&lost),
                    data.join("layers/tmp-x/diff"),
                    data.join("tmp/load-x"),
                ] {
                    std::fs::create_dir_all(dir).unwrap();
                }
            })
            .await;
        assert_eq!(entries(&data.join("containers")), std::slice::from_ref(&id));
        assert_eq!(entries(&exec.join("containers")), std::slice::from_ref(&id));
        assert_eq!(entries(&data.join("layers")).len(), 1);
        assert!(world.state(&id).await.running);
    });
}

#[lab::test(quick)]
fn nothing_is_removed_when_the_store_cannot_be_read() {
    in_world(async |world| {
        let id = world.run(&["sleep", "100"], no_network()).await;
        let before = world.state(&id).await;
        let (config, networks, netns) = (
            world.config.clone(),
            world.networks.clone(),
            world.netns.clone(),
        );
        let (data, exec) = (config.data_root.clone(), config.exec_root.clone());
        let path = data.join("engine.redb");
        let folders = [
            data.join("containers"),
            data.join("layers"),
            exec.join("containers"),
        ];
        let check_refused = async |reason: &str| {
            let had = folders.each_ref().map(|dir| entries(dir));
            // Twice: a file that was deleted or emptied would be refused for another reason.
            for _ in 0..2 {
                let refused = try_start(&config, &networks, &netns).await;
                let error = refused.err().unwrap().message;
                let named = error.contains("engine.redb") && error.contains(reason);
                assert!(named, "{error}");
                assert_eq!(folders.each_ref().map(|dir| entries(dir)), had);
            }
        };
        world
            .restart_daemon(async || {
                let intact = std::fs::read(&path).unwrap();
                // The number of redb's own layout is the first byte of both commit slots.
                let mut old = intact.clone();
                (old[64], old[64 + 128]) = (2, 2);
                std::fs::write(&path, old).unwrap();
                check_refused("format 2").await;

                std::fs::write(&path, &intact[..intact.len() / 2]).unwrap();
                check_refused("damaged").await;

                std::fs::remove_file(&path).unwrap();
                check_refused("missing").await;

                std::fs::write(&path, &intact).unwrap();
                let store = disk::Database::open(&path, engine::database_options()).unwrap();
                let table = disk::Table::new("containers");
                store.set_json(table, &id, Some("no record")).unwrap();
                drop(store);
                check_refused(&id).await;
                std::fs::write(&path, &intact).unwrap();
            })
            .await;
        assert_eq!(world.state(&id).await, before);
    });
}

#[lab::test(quick)]
fn a_container_is_killed_when_its_monitor_dies() {
    in_world(async |world| {
        let id = world.run(&["sleep", "100"], no_network()).await;
        let bundle = world.config.exec_root.join("containers").join(&id);
        let pid: i32 = std::fs::read_to_string(bundle.join("monitor.pid"))
            .unwrap()
            .parse()
            .unwrap();
        let pid = rustix::process::Pid::from_raw(pid).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        assert_eq!(world.exit_code(&id).await, 137);
        assert_eq!(world.state(&id).await.status, "exited");
    });
}

#[lab::test(quick)]
fn auto_remove_applies_to_exits_without_a_daemon() {
    in_world(async |world| {
        let host = HostConfig {
            auto_remove: true,
            ..no_network()
        };
        let command = "until test -e /tmp/go; do sleep 0.02; done";
        let id = world.run(&["sh", "-c", command], host).await;
        let go = go_file(world, &id);
        let bundle = world.config.exec_root.join("containers").join(&id);
        world
            .restart_daemon(async || {
                std::fs::write(&go, "").unwrap();
                while !bundle.join("exit").exists() {
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                }
            })
            .await;
        // Its directories go after the container is no longer listed.
        let data = world.config.data_root.join("containers").join(&id);
        while world.engine.resolve(&id).is_ok() || data.exists() || bundle.exists() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    });
}

#[lab::test(quick)]
fn remains_of_a_killed_runtime_are_removed() {
    in_world(async |world| {
        let id = world.create(&["sleep", "100"], no_network()).await;
        let (exec, parent) = (
            world.config.exec_root.clone(),
            world.config.cgroup_parent.clone(),
        );
        let group = std::path::Path::new("/sys/fs/cgroup/pids")
            .join(parent.trim_matches('/'))
            .join(&id);
        world
            .restart_daemon(async || {
                std::fs::create_dir_all(exec.join("runtime").join(&id)).unwrap();
                std::fs::create_dir_all(exec.join("containers").join(&id)).unwrap();
                std::fs::create_dir_all(&group).unwrap();
                let stray = std::process::Command::new("sleep")
                    .arg("100")
                    .spawn()
                    .unwrap();
                std::fs::write(group.join("cgroup.procs"), stray.id().to_string()).unwrap();
                // Reap the process once it is killed.
                std::thread::spawn(move || { stray }.wait());
            })
            .await;
        assert!(!group.exists());
        assert_eq!(world.state(&id).await.status, "created");
        world.engine.start_container(&id).await.unwrap();
    });
}

#[lab::test(quick)]
fn a_container_can_be_removed_while_it_starts() {
    in_world(async |world| {
        let id = world.create(&["sleep", "100"], no_network()).await;
        let (started, removed) = tokio::join!(
            world.engine.start_container(&id),
            world.engine.remove(&id, true, false)
        );
        // Either may win. But no container may run without a record.
        removed.unwrap();
        drop(started);
        assert!(world.engine.resolve(&id).is_err());
    });
}
