//! Names, addresses, policies and Compose.

use super::{address, answer, assert_clean, assert_refused, lab, mesh, on_all, server};
use crate::common::mesh::join_mesh;
use crate::common::{Shell as _, binary, connect, eventually_eq, wait_until};

#[lab::test(full, busy)]
fn containers_of_both_engines_share_names_and_addresses() {
    let Some(lab) = lab(3) else { return };
    let [h1, h2, h3] = lab.hosts();
    let [m1, m2] = mesh([&h1, &h2]);
    join_mesh(&h3, &h1, &m1.ok("cat /etc/pontoon-mesh/password"));
    wait_until(60, "the engine has the network", || {
        h3.sh("docker network inspect net").status == 0
    });
    h3.ok(&server("own", "--network net"));
    h2.ok(&server(
        "db",
        "--network net --network-alias data -p 8080:80",
    ));
    eventually_eq(30, "db".to_owned(), || answer(&h3, "own", "data 80"));
    for _ in 0..5 {
        assert_eq!(
            h1.ok("docker run --rm --network net busybox sh -c 'nc data 80; nc own 80'"),
            "db\nown"
        );
    }
    assert_eq!(connect(&lab.outside(), &format!("{} 8080", h2.addr)), "db");

    h1.ok("docker network create local");
    h1.ok(&server("neighbour", "--network local"));
    h1.ok(&server("app", "--network local --network net"));
    assert_eq!(answer(&h1, "app", "neighbour 80"), "neighbour");
    assert_eq!(answer(&h1, "app", &format!("{} 8080", h2.addr)), "db");
    assert_eq!(
        answer(&h1, "neighbour", &format!("{} 80", address(&h2, "db"))),
        ""
    );

    m2.ok("pontoon network create six --internal --ipv6 --subnet 172.31.0.0/24 --ip-range 172.31.0.128/25 --subnet fd09::/64");
    let fixed = server("fixed", "--network six --ip 172.31.0.9 --ip6 fd09::9");
    h1.ok(&fixed);
    assert_refused(&m2, &fixed, "in use");
    h2.ok("docker network connect six db");
    for to in ["172.31.0.9 80", "fd09::9 80"] {
        eventually_eq(20, "fixed".to_owned(), || answer(&h2, "db", to));
    }
    h2.ok("docker network disconnect six db");
    assert_refused(&m2, "pontoon network rm six", "active endpoints on h1");
    assert_refused(
        &m2,
        "docker network create -d pontoon-mesh --ipam-driver pontoon-mesh --ipam-opt mesh=wrong -o pontoon.allow.from=none wrong",
        "IPAM options",
    );
    m2.ok("! pontoon network ls | grep wrong");

    let compose = "services: {a: {image: busybox, command: nc -ll -p 80 -e echo HOST, stop_signal: KILL, container_name: HOST}}
networks: {default: {driver: pontoon-mesh, ipam: {driver: pontoon-mesh, options: {mesh: shop}}}}";
    on_all([&m1, &m2], |machine| {
        machine.ok(&format!(
            "echo '{}' >compose.yml && docker compose -p shop up -d",
            compose.replace("HOST", &format!("on-{}", machine.host.name))
        ))
    });
    eventually_eq(20, "on-h2".to_owned(), || answer(&h1, "on-h1", "on-h2 80"));
    assert_eq!(m1.ok("pontoon network ls | grep -c shop"), "1");
    m1.ok("docker compose -p shop down");
    h3.ok(&server("buyer", "--network shop"));
    eventually_eq(20, "on-h2".to_owned(), || answer(&h3, "buyer", "a 80"));
    m1.ok("pontoon doctor");
    let program = binary().display().to_string();
    h3.ok(&format!(
        "{program} policy ls --all-hosts | grep ^db && ! {program} policy ls | grep ^db"
    ));
    assert_refused(&m1, "pontoon network create 'a b'", "DNS names");
    m1.ok(
        "pontoon network create lan --subnet 198.18.1.0/24 2>&1 | tee /dev/stderr | grep overlaps",
    );
    m1.ok("pontoon network rm lan && pontoon network expose net");
    assert_refused(&m1, "pontoon network rm net", "network hide");
    assert_clean(lab, &[&m1, &m2]);
}

#[lab::test(full, busy)]
fn a_policy_beside_docker_holds_on_all_links_or_is_refused() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = mesh([&h1, &h2]);
    h2.ok("docker network create local");
    h2.ok(&server("neighbour", "--network local"));
    h2.ok(&server("db", "--restart always --network net --network local -p 8080:80 -p 8081:81 -l 'pontoon.allow.from=label team=shop on 80; outside on 81'"));
    h1.ok("docker network create local");
    h1.ok(&server(
        "app",
        "--network net --network local -p 81 -l team=shop",
    ));
    h1.ok("docker commit app liar");
    h1.ok(&server("stranger", "--network net").replace("busybox", "liar"));
    for command in ["true", "systemctl restart docker && docker start neighbour"] {
        m2.ok(command);
        eventually_eq(30, "db".to_owned(), || answer(&h1, "app", "db 80"));
        assert_eq!(connect(&lab.outside(), &format!("{} 8081", h2.addr)), "db");
        assert_eq!(connect(&lab.outside(), &format!("{} 8080", h2.addr)), "");
        for (host, client, to) in [
            (&h1, "app", "db 81"),
            (&h1, "stranger", "db 80"),
            (&h2, "neighbour", "db 80"),
            (&h2, "neighbour", "db 81"),
        ] {
            assert_eq!(answer(host, client, to), "", "{client} to {to}");
        }
        assert_eq!(answer(&h2, "db", "neighbour 80"), "neighbour");
    }
    assert_eq!(
        h1.ok("docker run --rm --network net -l team=shop busybox nc -w9 db 80"),
        "db"
    );
    m1.ok("pontoon flows --dropped | tee /dev/stderr | grep 'stranger on h1 .* db on h2'");
    m1.ok("pontoon policy ls | tee /dev/stderr | grep 'db .*enforce'");
    m1.ok("pontoon policy suggest | tee /dev/stderr | grep -A2 'keep your present rules for: 172.*outside' | grep 'from: .*container app' | grep -v outside");
    m1.ok("pontoon policy suggest | grep 'from: .172.*/16; outside on 81'");
    assert_refused(&m1, "pontoon network explain db app", "--node");
    assert_refused(
        &m1,
        "pontoon policy suggest --outgoing",
        "cannot be enforced",
    );
    m1.ok("pontoon network explain app db 80");
    assert_refused(
        &m2,
        "pontoon network explain --node h1 stranger db 80",
        "no rule",
    );

    assert_refused(
        &m1,
        &server("out", "--network net -l pontoon.allow.to=none"),
        "cannot be enforced",
    );
    assert_refused(
        &m1,
        &server("typo", "--network net -l pontoon.alow.from=none"),
        "pontoon.allow.from",
    );

    m2.ok("systemctl stop pontoon-mesh.socket pontoon-mesh && docker network create later && docker network connect later db");
    h2.ok(&server("late", "--network later"));
    assert_eq!(answer(&h2, "late", "db 81"), "");
    // Without Docker's API, the service knows no labels.
    m2.ok("echo PONTOON_OPTS=--docker-socket=/run/api >/etc/pontoon-mesh/flags && systemctl start pontoon-mesh");
    h2.ok(&server("open", "--network net --network later"));
    h2.ok(&server(
        "out",
        "--network net --network later -l pontoon.allow.to=none",
    ));
    assert_eq!(answer(&h2, "late", "open 80"), "");
    m2.ok("ln -s docker.sock /run/api");
    eventually_eq(20, "open".to_owned(), || answer(&h2, "late", "open 80"));
    eventually_eq(20, String::new(), || answer(&h2, "out", "late 80"));
    h2.ok("docker rm -f out");

    assert_refused(
        &m1,
        "trap 'systemctl kill -s CONT docker' EXIT; systemctl kill --kill-who=main -s STOP docker; pontoon doctor",
        "Docker does not answer in time",
    );
    h1.ok(&server("apart", "-l pontoon.allow.from=none"));
    assert_refused(
        &m1,
        "pontoon doctor",
        "nothing enforces the policy of container apart",
    );
    assert_clean(lab, &[&m1, &m2]);
}
