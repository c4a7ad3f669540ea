//! Legacy links between containers (`docker run --link`).

use crate::common::container::{address, can_ping, inspect, pid, resolve, run};
use crate::common::dns_server::dig_short;
use crate::common::error_table::{assert_errors, row};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_part_on_docker};
use lab::Host;

fn answers(host: &Host, from: &str, at: &str) -> bool {
    !host
        .sh(&format!("docker exec {from} nc -w1 {at} </dev/null"))
        .stdout
        .is_empty()
}

#[lab::test(full)]
fn link_gives_environment_hosts_entry_and_access_without_icc() {
    let lab = TestLab::with_flags(&[1], &["--icc=false"]);
    let [h1] = lab.hosts();
    let serve = || {
        for port in [80, 81] {
            h1.ok(&format!("docker exec -d db nc -ll -p {port} -e echo db"));
        }
    };
    run(&h1, "db", "-h dbhost --expose 80 -e COLOUR=blue");
    run(&h1, "web", "--link db:store");
    run(&h1, "other", "");
    serve();
    let ip = address(&h1, "db", "bridge");
    let env = h1.ok("docker exec web env");
    for line in [
        format!("STORE_PORT=tcp://{ip}:80"),
        format!("STORE_PORT_80_TCP_ADDR={ip}"),
        "STORE_PORT_80_TCP_PROTO=tcp".into(),
        "STORE_NAME=/web/store".into(),
        "STORE_ENV_COLOUR=blue".into(),
    ] {
        assert!(env.lines().any(|l| l == line), "{line} in\n{env}");
    }
    let hosts = || h1.ok("docker exec web cat /etc/hosts");
    assert!(
        hosts().contains(&format!("{ip}\tstore dbhost")),
        "{}",
        hosts()
    );
    // With `--icc=false` containers reach each other only by links, and only on exposed ports.
    eventually_eq(15, true, || answers(&h1, "web", "store 80"));
    assert!(!answers(&h1, "web", "store 81"));
    assert!(!answers(&h1, "other", &format!("{ip} 80")) && !can_ping(&h1, "web", &ip));
    assert!(!answers(
        &h1,
        "db",
        &format!("{} 80", address(&h1, "web", "bridge"))
    ));
    // The link follows the container to its new address.
    h1.ok("docker stop db");
    run(&h1, "squatter", "");
    h1.ok("docker start db");
    serve();
    let moved = address(&h1, "db", "bridge");
    assert_ne!(ip, moved);
    eventually_eq(10, true, || {
        hosts().contains(&format!("{moved}\tstore dbhost"))
    });
    if !skip_part_on_docker() {
        // In 20.10 only the name follows, and the firewall rule does not.
        eventually_eq(15, true, || answers(&h1, "web", "store 80"));
    }
    h1.ok("docker stop db");
    assert_errors(
        &h1,
        &[
            row(
                "docker run --rm --link nope busybox true",
                125,
                "could not get container for nope",
            )
            .in_20_10("could not get container for nope: No such container: nope"),
            row(
                "docker run --rm --name late --link db busybox true",
                125,
                "Cannot link to a non running container: /db AS /late/db",
            ),
            row(
                "docker run --rm --network host --link db busybox true",
                125,
                "conflicting options: host type networking can't be used with links. This would result in undefined behavior",
            ),
            row(
                "docker run --rm --network container:web --link db busybox true",
                125,
                "conflicting options: container type network can't be used with links. This would result in undefined behavior",
            ),
        ],
    );
    // On a user-defined network a link is an alias.
    h1.ok("docker network create net && docker start db && docker network connect net db");
    run(&h1, "named", "--network net --link db:alias");
    let there = address(&h1, "db", "net");
    assert_eq!(resolve(&h1, "named", "alias"), [there].into());
    assert!(can_ping(&h1, "named", "alias"));
    assert_eq!(resolve(&h1, "db", "alias"), [].into());
    lab.assert_clean();
}

#[lab::test(full)]
fn links_can_be_renamed_inspected_and_removed() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "db", "-h host-of-db");
    run(&h1, "app", "--link db:store");
    let names = || {
        h1.ok("docker ps --no-trunc --format '{{.Names}}'")
            .replace('\n', " ")
    };
    let hosts = || h1.ok("docker exec app cat /etc/hosts");
    assert_eq!(names(), "app app/store,db");
    assert_eq!(
        inspect(&h1, "app", "{{.HostConfig.Links}}"),
        "[/db:/app/store]"
    );
    assert!(hosts().contains("\tstore host-of-db db"), "{}", hosts());
    h1.ok("docker rename db data");
    assert_eq!(inspect(&h1, "app/store", "{{.Name}}"), "/data");
    assert_eq!(
        inspect(&h1, "app", "{{.HostConfig.Links}}"),
        "[/data:/app/store]"
    );
    h1.ok("docker restart -t 0 app && docker exec app ping -c1 -W1 store");
    h1.ok("docker rm --link app/store");
    assert_eq!(names(), "app data");
    assert!(!hosts().contains("store"), "{}", hosts());
    assert_ne!(h1.sh("docker rm --link app/store").status, 0);
    if !skip_part_on_docker() {
        // Unlike Docker, a container starts again after the target of its link was removed.
        run(&h1, "late", "--link data");
        h1.ok("docker rm -f data && docker restart -t 0 late");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn link_on_a_user_defined_network_resolves_for_its_container_only() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create front && docker network create back");
    run(&h1, "db", "--network front");
    run(&h1, "c1", "--network front --link db:database");
    run(&h1, "c2", "--network front");
    h1.ok("docker network connect back db && docker network connect --link db:store back c1");
    let (p1, p2) = (pid(&h1, "c1"), pid(&h1, "c2"));
    let (front, back) = (address(&h1, "db", "front"), address(&h1, "db", "back"));
    for (name, expected) in [
        ("database", &front),
        ("database.front", &front),
        ("store", &back),
        ("store.back", &back),
    ] {
        assert_eq!(&dig_short(&h1, &p1, name), expected, "{name}");
    }
    // In Docker, link aliases are case sensitive.
    assert!(skip_part_on_docker() || dig_short(&h1, &p1, "DataBase") == front);
    assert_eq!(dig_short(&h1, &p2, "+time=1 database"), "");
    h1.ok("docker stop -t 0 db");
    assert_eq!(dig_short(&h1, &p1, "+time=1 database"), "");
    h1.ok("docker start db");
    assert_eq!(dig_short(&h1, &p1, "database"), address(&h1, "db", "front"));
    lab.assert_clean();
}
