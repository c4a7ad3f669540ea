//! Random commands and faults under steady traffic, with an audit after each round. `SEED` repeats them.
//!
//! After each command, a container that is not on the mesh has to work, and Docker has to start another one.

use std::time::{Duration, Instant};

use super::harm::BROKEN_STATES;
use super::{address, assert_clean, lab, mesh, on_all, pings, server};
use crate::common::random::Random;
use crate::common::{lasting_faults, wait_until};
use crate::machine::soak_minutes;

/// `small` has so few addresses that they are soon used again.
const NETWORKS: [&str; 4] = ["net", "small", "small", "local"];
/// The number of usable addresses in a /28, without the gateway and two anchors.
const SMALL: usize = 11;
/// Begins the line with the container's id and the network of a connect that has left no endpoint.
const FAILED_CONNECT: &str = "failed-connect:";
/// Each fault has whether it may lose packets.
const FAULTS: [(&str, bool); 9] = [
    ("true", false),
    (
        "docker network prune -f; docker network create local",
        false,
    ),
    ("pontoon mesh add localhost", false),
    (
        "systemctl set-property --runtime pontoon-mesh TasksMax=1; sleep 3; systemctl set-property --runtime pontoon-mesh TasksMax=infinity",
        true,
    ),
    ("systemctl restart pontoon-mesh", false),
    ("systemctl kill --kill-who=main -s KILL pontoon-mesh", false),
    ("systemctl kill -s KILL pontoon-mesh", true),
    ("wait; systemctl restart docker", true),
    (
        "wait; systemctl kill --kill-who=main -s KILL docker; systemctl restart docker",
        true,
    ),
];

/// Begins a line of output that tells of harm to Docker.
const HARM: &str = "harm:";
/// The invariant. The container `bystander` is on the network `own`, with a published port.
const CHECK: &str = "check() { set +x
    test \"$(timeout 40 docker run --rm --network own busybox nc -w9 bystander 80)\" = bystander || echo harm: its name, after \"$1\"
    test \"$(timeout 10 docker exec bystander nc -w9 $(docker network inspect -f '{{(index .IPAM.Config 0).Gateway}}' own) 8080)\" = bystander || echo harm: its port, after \"$1\"
    set -x; }";

/// Returns a fault's script, and whether it may lose packets.
fn fault(random: &mut Random) -> (String, bool) {
    if random.one_in(2) {
        let (fault, is_lossy) = random.pick(&FAULTS);
        return (fault.into(), is_lossy);
    }
    let (state, cause, end) = random.pick(&BROKEN_STATES);
    let restart = random.pick(&["true", "systemctl restart docker"]);
    let script = format!(
        "({cause}); wait; {restart}; check '{state}'; {end}; systemctl restart pontoon-mesh"
    );
    (script, restart != "true")
}

fn command(random: &mut Random, host: &str) -> String {
    let name = format!("{host}-{}", random.below(3));
    let network = random.pick(&NETWORKS);
    let alias = format!("on-{network}");
    match random.below(11) {
        0..3 => server(
            &name,
            &format!(
                "--network {network} --network-alias {alias} -p 80 --restart {}",
                random.pick(&["no", "always"])
            ),
        ),
        3 | 4 => format!(
            "docker network connect --alias {alias} {network} {name} || {{
                 id=$(docker inspect -f {{{{.Id}}}} {name}) && ! docker network inspect {network} | grep -q $id &&
                 echo {FAILED_CONNECT}$id {network}; }}"
        ),
        5 => format!("docker network disconnect {network} {name}"),
        6 => format!("docker rename {name} {host}-{}", random.below(3)),
        7 => format!("pontoon network {} net", random.pick(&["expose", "hide"])),
        // Watchtower copies a container with its MAC address.
        8 => format!(
            "mac=$(docker inspect -f '{{{{.NetworkSettings.Networks.{network}.MacAddress}}}}' {name}) && docker rm -f {name} && {}",
            server(&name, &format!("--network name={network},alias={alias},mac-address=$mac"))
        ),
        _ => format!(
            "docker {} {name}",
            random.pick(&["stop", "restart", "rm -f", "rm -f"])
        ),
    }
}

fn play(duration: Duration) {
    let Some(mut lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, mut m2] = mesh([&h1, &h2]);
    m1.ok(r#"echo '{"live-restore": true}' >/etc/docker/daemon.json && systemctl restart docker"#);
    m2.ok("pontoon network create small --subnet 172.31.0.0/28");
    let mut scope = audit::Scope {
        names: NETWORKS.map(|network| format!("on-{network}")).into(),
        ..Default::default()
    };
    for machine in [&m1, &m2] {
        let host = &machine.host.name;
        machine.ok("docker network create local && docker network create own");
        machine.ok(&server(
            "bystander",
            "--network own --restart always -p 8080:80",
        ));
        machine.ok(&server(
            &format!("steady-{host}"),
            "--network net --restart always",
        ));
        scope
            .names
            .extend((0..3).map(|number| format!("{host}-{number}")));
    }
    let mut random = Random::seeded();
    let begin = Instant::now();
    while begin.elapsed() < duration {
        if random.one_in(5) {
            let (state, cause, end) = random.pick(&BROKEN_STATES);
            println!("h2 boots with {state}");
            m2.sh(cause);
            m2.reboot();
            m2.use_socket("/run/docker.sock");
            assert_eq!(m2.ok(&format!("{CHECK}; check 'a boot'")), "");
            m2.ok(end);
            wait_until(90, "its container on the mesh runs", || {
                m2.sh("docker exec steady-h2 true").status == 0
            });
        }
        let machines = [&m1, &m2];
        let monitor = pings(&m1, "steady-h1", &address(&h2, "steady-h2"));
        let is_parted = random.one_in(6);
        if is_parted {
            println!("partition");
            lab.network().partition(&["h2"]).unwrap();
        }
        let mut may_lose = is_parted;
        let scripts = machines.map(|machine| {
            let commands = [(); 6]
                .map(|()| command(&mut random, &machine.host.name))
                .map(|command| format!("{command}; check 'a command'"))
                .join("; ");
            let (fault, is_lossy) = fault(&mut random);
            may_lose |= is_lossy;
            (
                machine,
                format!(
                    "{CHECK}; systemctl reset-failed; set -x; ({commands}) & sleep 0.{}; {fault}; wait; check 'the round'",
                    random.below(10)
                ),
            )
        });
        let outputs = on_all(scripts, |(machine, script)| machine.sh(script));
        for (machine, output) in machines.iter().zip(outputs) {
            println!("--- {}\n{}", machine.host.name, output.stderr);
            for line in output.stdout.lines() {
                assert!(!line.starts_with(HARM), "{line}");
                if let Some(connect) = line.strip_prefix(FAILED_CONNECT)
                    && let Some((id, network)) = connect.split_once(' ')
                {
                    scope.failed_connects.push((id.into(), network.into()));
                }
            }
        }
        lab.network().heal().unwrap();
        let mut audit = || lasting_faults(|| audit::Site::observe(lab.network(), &scope)?.faults());
        let mut faults = audit();
        // If the service stops between `CreateEndpoint` and `Join`, it keeps the record for a minute, as `Join` may still come.
        if !faults.is_empty() && faults.iter().all(|fault| fault.contains(" records for ")) {
            std::thread::sleep(Duration::from_secs(30));
            faults = audit();
        }
        assert!(faults.is_empty(), "{faults:#?}");
        if !may_lose {
            assert_eq!(monitor.lost(), Vec::<String>::new());
        }
    }
    let machines = [&m1, &m2];
    // A restart forgets leaked leases, so the last commands have none.
    let last = machines.map(|machine| {
        (
            machine,
            [(); 20]
                .map(|()| command(&mut random, &machine.host.name))
                .join("; "),
        )
    });
    on_all(last, |(machine, script)| machine.sh(script));
    // No lease has leaked if one host can get all addresses.
    on_all(machines, |machine| {
        machine.ok("docker rm -f $(docker ps -aq)")
    });
    for _ in 0..SMALL {
        wait_until(90, "an address is free", || {
            m1.sh("docker run -d --rm --network small busybox sleep 1d")
                .status
                == 0
        });
    }
    assert_clean(lab, &machines);
}

#[lab::test(full, busy)]
fn random_histories_pass_the_audit() {
    play(Duration::from_secs(90));
}

#[test]
#[ignore = "make test-all PARTS=soak runs it"]
fn beside_docker() {
    play(Duration::from_secs(60) * soak_minutes());
}
