//! Autolock: after a restart, a manager waits for the unlock key.

use lab::Host;

use crate::common::error_table::error_text;
use crate::common::swarm::{node_id, node_states};
use crate::common::{
    Differences, Shell as _, TestLab, eventually_eq, swarm_init, swarm_join, wait_until,
};

const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";

/// What `docker info` and `/_ping` say of this node.
fn state(host: &Host) -> String {
    let state = host.ok(
        "docker info -f '{{.Swarm.LocalNodeState}}{{if .Swarm.ControlAvailable}} (manager){{end}}'",
    );
    let ping = host.ok("curl -sI --unix-socket ${DOCKER_HOST#unix://} http://docker/_ping");
    let mut headers = ping.lines().filter_map(|line| line.split_once(": "));
    let header = headers.find(|(name, _)| name.eq_ignore_ascii_case("swarm"));
    // Docker 20.10 does not have the header.
    let said = header.map(|(_, value)| value.trim().replace("active/manager", "active (manager)"));
    match said {
        Some(said) if said.replace("/worker", "") != state => format!("{state}, but {said}"),
        _ => state,
    }
}

fn unlock_key(host: &Host) -> String {
    host.ok("docker swarm unlock-key -q")
}

fn unlock(host: &Host, key: &str) -> String {
    let output = host.sh(&format!("echo '{key}' | docker swarm unlock"));
    error_text(&output.stderr)
}

/// Runs a command that changes how the files are encrypted, and waits until that is done.
fn reencrypt(host: &Host, command: &str) -> String {
    let file = host.dir().join("data/swarm/certificates/swarm-node.key");
    let read = || std::fs::read_to_string(&file).unwrap();
    let before = read();
    let output = host.ok(command);
    wait_until(10, "the node's key is encrypted again", || read() != before);
    output
}

#[lab::test(full)]
fn locked_managers_wait_for_their_key() {
    let lab = TestLab::new(&[2]);
    let [manager, worker] = lab.hosts();
    swarm_init(&manager);
    swarm_join(&worker, &manager);
    let said = reencrypt(&manager, "docker swarm update --autolock=true");
    let key = unlock_key(&manager);
    assert!(
        said.contains(&key) && key.starts_with("SWMKEY-1-"),
        "{said}"
    );
    assert_eq!(state(&manager), "active (manager)");

    std::thread::scope(|scope| {
        scope.spawn(|| worker.restart_daemon().unwrap());
        manager.restart_daemon().unwrap();
    });
    let mut differences = Differences::default();
    differences.compare("manager", "locked", &state(&manager));
    // Docker's worker waits for a manager.
    let worker_state = state(&worker).replace("pending", "active");
    differences.compare("worker", "active", &worker_state);
    for (command, text) in [
        ("docker node ls", LOCKED),
        ("docker service ls", LOCKED),
        ("docker swarm join-token worker", LOCKED),
        ("docker swarm update --task-history-limit 3", LOCKED),
        (
            "docker swarm init",
            "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.",
        ),
        (
            "docker swarm leave",
            "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.",
        ),
    ] {
        let output = manager.sh(command);
        differences.compare(command, text, &error_text(&output.stderr));
    }
    let wrong = "SWMKEY-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    let refused = "swarm could not be unlocked: invalid key provided";
    differences.compare("wrong key", refused, &unlock(&manager, wrong));
    differences.compare("no key", "invalid key string", &unlock(&manager, "key"));
    differences.compare("right key", "", &unlock(&manager, &key));
    differences.compare(
        "again",
        "Error: swarm is not locked",
        &unlock(&manager, &key),
    );
    differences.assert_none();
    eventually_eq(30, "Ready Ready".into(), || node_states(&manager));

    reencrypt(&manager, "docker swarm unlock-key --rotate");
    let rotated = unlock_key(&manager);
    assert_ne!(rotated, key);
    manager.restart_daemon().unwrap();
    assert_eq!(unlock(&manager, &key), refused);
    assert_eq!(unlock(&manager, &rotated), "");

    // A node is locked as long as it is a manager.
    let file = worker.dir().join("data/swarm/certificates/swarm-node.key");
    let is_encrypted = || {
        std::fs::read_to_string(&file)
            .unwrap()
            .contains("ENCRYPTED")
    };
    let id = node_id(&worker);
    manager.ok(&format!("docker node promote {id}"));
    wait_until(60, "the new manager is locked", is_encrypted);
    eventually_eq(60, "active (manager)".into(), || state(&worker));
    worker.restart_daemon().unwrap();
    assert_eq!(unlock(&worker, &rotated), "");
    wait_until(60, "the manager can be demoted", || {
        manager.sh(&format!("docker node demote {id}")).status == 0
    });
    wait_until(60, "the worker is not locked", || !is_encrypted());

    reencrypt(&manager, "docker swarm update --autolock=false");
    manager.restart_daemon().unwrap();
    eventually_eq(20, "active (manager)".into(), || state(&manager));
    lab.assert_clean();
}

#[lab::test(full)]
fn swarm_that_starts_with_autolock_never_stores_a_readable_key() {
    let lab = TestLab::new(&[1]);
    let [manager] = lab.hosts();
    let said = manager.ok(&format!(
        "docker swarm init --autolock --advertise-addr={0} --listen-addr={0}:2377",
        manager.addr
    ));
    let key = unlock_key(&manager);
    assert!(said.contains(&key), "{said}");
    let certificates = manager.dir().join("data/swarm/certificates");
    let file = std::fs::read_to_string(certificates.join("swarm-node.key")).unwrap();
    assert!(
        file.starts_with("-----BEGIN ENCRYPTED PRIVATE KEY"),
        "{file}"
    );
    manager.kill_daemon().unwrap();
    manager.start_daemon().unwrap();
    assert_eq!(state(&manager), "locked");
    assert_eq!(unlock(&manager, &key), "");
    eventually_eq(20, "active (manager)".into(), || state(&manager));
    manager.restart_daemon().unwrap();
    manager.ok("docker swarm leave --force");
    assert_eq!(state(&manager), "inactive");
    lab.assert_clean();
}
