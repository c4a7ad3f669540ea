//! `pontoon migrate`: nodes of a Docker swarm change to Pontoon and back, and stay the same nodes.

use crate::common::container::run;
use crate::common::mixed_swarm::Engine::Docker;
use crate::common::mixed_swarm::{
    TIMEOUT, create_dnsrr_service, create_service, hosts, swarm_join_as, wait_for_connectivity,
    wait_for_same_view, wait_for_service,
};
use crate::common::{
    Shell as _, binary, dockerd, eventually_eq, swarm_init, swarm_join, wait_until,
};
use lab::Host;
use serde_json::Value;

/// Flags for Pontoon's directories, which are beside dockerd's.
fn pontoon_directories(host: &Host) -> [String; 4] {
    let dir = |name: &str| host.dir().join(name).display().to_string();
    [
        "--data-root".into(),
        dir("p"),
        "--exec-root".into(),
        dir("px"),
    ]
}

/// Starts Pontoon on a host that was migrated.
fn start_pontoon(host: &Host) {
    let flags = pontoon_directories(host);
    let flags = flags.each_ref().map(String::as_str);
    host.spawn_pontoon(&binary(), &flags).unwrap();
    host.import_busybox().unwrap();
}

/// Runs `pontoon migrate`; returns whether it succeeded, its plan, and its standard error.
fn migrate(host: &Host, options: &str) -> (bool, Value, String) {
    let output = host.sh(&format!(
        "{} migrate --from {} --from-exec-root {} {} --format json {options}",
        binary().display(),
        host.dir().join("data").display(),
        host.dir().join("exec").display(),
        pontoon_directories(host).join(" ")
    ));
    let plan = serde_json::from_str(&output.stdout);
    let plan = plan.unwrap_or_else(|e| panic!("{e}: {}{}", output.stdout, output.stderr));
    (output.status == 0, plan, output.stderr)
}

/// The lines of one field of the plan.
fn lines(plan: &Value, key: &str) -> String {
    let lines = plan[key].as_array().unwrap().iter();
    lines
        .map(|line| line.as_str().unwrap())
        .collect::<Vec<_>>()
        .join("\n")
}

/// All swarm files of both engines with their modification times.
fn swarm_files(host: &Host) -> String {
    host.ok(&format!(
        "cd {}; find data/swarm* p -type f -printf '%p %T@\n' 2>/dev/null | sort",
        host.dir().display()
    ))
}

fn id_and_status(manager: &Host, name: &str) -> String {
    manager.ok(&format!(
        "docker node ls -f name={name} --format '{{{{.ID}}}} {{{{.Status}}}}'"
    ))
}

fn set_availability(manager: &Host, availability: &str) {
    manager.ok(&format!(
        "docker node update --availability {availability} h2"
    ));
}

#[lab::test(full)]
fn docker_worker_migrates_to_pontoon_and_back() {
    let (lab, nodes) = hosts([Docker, Docker]);
    let [manager, host] = &nodes;
    swarm_init(manager);
    // Join without `--advertise-addr`, as most users do: Docker then determines its addresses at each start.
    let token = manager.ok("docker swarm join-token -q worker");
    host.ok(&format!(
        "docker swarm join --token {token} {}:2377",
        manager.addr
    ));
    manager.ok("docker network create -d overlay --attachable net");
    create_dnsrr_service(manager);
    run(manager, "c1", "--network net");
    host.ok("docker volume create vol");
    run(host, "own", "");
    wait_for_service(manager, "rr", "2/2");
    let id = host.ok("docker info -f '{{.Swarm.NodeID}}'");
    let ready = format!("{id} Ready");

    // While dockerd runs, the command only prints its plan.
    let before = swarm_files(host);
    let (succeeded, plan, _) = migrate(host, "");
    assert!(succeeded, "{plan}");
    assert_eq!(plan["Node"]["ID"], id.as_str());
    assert_eq!(plan["Node"]["AdvertiseAddr"], format!("{}:2377", host.addr));
    assert_eq!(plan["Node"]["DataPathAddr"], host.addr.to_string());
    assert_eq!(
        plan["Node"]["Managers"][0],
        format!("{}:2377", manager.addr)
    );
    let moves = plan["Moves"].as_array().unwrap().iter();
    let moves: Vec<_> = moves
        .map(|l| {
            format!(
                "{} {}",
                l["Kind"].as_str().unwrap(),
                l["Name"].as_str().unwrap()
            )
        })
        .collect();
    assert_eq!(
        moves,
        [
            "image busybox:latest",
            "volume vol",
            "network docker_gwbridge",
            "container own"
        ]
    );
    let first = lines(&plan, "First");
    for part in [
        "tasks still run under Docker: rr.",
        "--availability drain",
        "containers still run under Docker: ",
        "dockerd runs on",
    ] {
        assert!(first.contains(part), "{first}");
    }
    let (succeeded, _, error) = migrate(host, "--apply");
    assert!(
        !succeeded && error.contains("the host was not moved"),
        "{error}"
    );
    assert_eq!(swarm_files(host), before);

    // Follow the plan's steps in order.
    set_availability(manager, "drain");
    host.ok("docker rm -f own");
    eventually_eq(TIMEOUT, String::new(), || host.ok("docker ps -q"));
    // It leaves the namespaces of the ingress network behind, as one does that stops on a busy host.
    host.kill_daemon().unwrap();
    // Sometimes it also leaves the VXLAN device of `net` on the host. Add one, unless its VNI is still taken.
    host.sh("ip link add vx-001001-abcde type vxlan id 4097 dstport 4789");
    host.ok("ip link add vx-users type vxlan id 7 dstport 4789");
    let (succeeded, plan, error) = migrate(host, "--apply");
    assert!(succeeded && plan["Done"] == true, "{plan} {error}");
    assert_eq!(
        host.ok("ip -br link show type vxlan | cut -d' ' -f1"),
        "vx-users"
    );
    let (succeeded, again, _) = migrate(host, "--apply");
    assert!(
        !succeeded && lines(&again, "Refused").contains("was moved before"),
        "{again}"
    );
    start_pontoon(host);
    set_availability(manager, "active");
    // The node may still be ready from the former engine's session.
    let engine = "docker node inspect -f '{{.Description.Engine.EngineVersion}}' h2";
    let runs_pontoon = || manager.ok(engine).contains("pontoon");
    eventually_eq(TIMEOUT, true, runs_pontoon);
    eventually_eq(TIMEOUT, ready.clone(), || id_and_status(manager, "h2"));
    assert_eq!(manager.ok("docker node ls -q").lines().count(), 2);
    wait_for_service(manager, "rr", "2/2");
    run(host, "c2", "--network net");
    wait_for_connectivity(&nodes, "net", &["rr"]);
    wait_for_same_view(&nodes, "net");
    // A CA rotation makes Docker's old copy of the node's certificate invalid.
    manager.ok("timeout 30 docker swarm ca --rotate --quiet");

    // Migrate back to Docker.
    let (succeeded, plan, _) = migrate(host, "--undo");
    let first = lines(&plan, "First");
    assert!(
        !succeeded
            && first.contains("containers still run under Pontoon")
            && first.contains("Pontoon runs on"),
        "{plan}"
    );
    set_availability(manager, "drain");
    host.ok("docker rm -f c2");
    eventually_eq(TIMEOUT, String::new(), || host.ok("docker ps -q"));
    host.stop_daemon().unwrap();
    let (succeeded, plan, _) = migrate(host, "--undo --dry-run");
    assert!(
        succeeded && plan["Done"] == false && plan["Node"]["ID"] == id.as_str(),
        "{plan}"
    );
    let (succeeded, plan, error) = migrate(host, "--undo");
    assert!(succeeded && plan["Done"] == true, "{plan} {error}");
    assert_eq!(host.ok("nft list tables | grep -c pontoon || true"), "0");
    assert_eq!(
        host.ok(&format!("ls {}", host.dir().join("px/netns").display())),
        ""
    );
    dockerd::start(host, &[]);
    set_availability(manager, "active");
    eventually_eq(TIMEOUT, false, runs_pontoon);
    eventually_eq(TIMEOUT, ready, || id_and_status(manager, "h2"));
    wait_for_service(manager, "rr", "2/2");
    run(host, "c2", "--network net");
    wait_for_connectivity(&nodes, "net", &["rr"]);
    wait_for_same_view(&nodes, "net");
    lab.assert_clean();
}

/// What users have created, as a manager lists it.
fn objects(manager: &Host) -> String {
    let list = |what: &str| manager.sh(&format!("docker {what} | sort")).stdout;
    [
        "service ls --format '{{.ID}} {{.Name}} {{.Replicas}}'",
        "network ls -f scope=swarm --format '{{.ID}} {{.Name}}'",
        "secret ls --format '{{.ID}} {{.Name}}'",
        "config ls --format '{{.ID}} {{.Name}}'",
        "node ls --format '{{.ID}} {{.Hostname}} {{.Status}} {{.ManagerStatus}}'",
    ]
    .map(list)
    .join("")
}

#[lab::test(full)]
fn only_manager_of_a_docker_swarm_migrates_to_pontoon_and_back() {
    let (lab, [manager, worker]) = hosts([Docker, Docker]);
    swarm_init(&manager);
    swarm_join(&worker, &manager);
    manager.ok("docker network create -d overlay --attachable net");
    manager.ok("echo text | docker secret create secret -");
    manager.ok("echo text | docker config create config -");
    let availability =
        |value: &str| manager.ok(&format!("docker node update --availability {value} h1"));
    availability("drain");
    create_service(
        &manager,
        "old",
        "--network net --replicas 2 --secret secret",
        "sleep 1d",
    );
    wait_for_service(&manager, "old", "2/2");
    let tasks =
        || worker.ok("docker ps --no-trunc -q -f label=com.docker.swarm.service.name=old | sort");
    let (before, running) = (objects(&manager), tasks());

    let (succeeded, plan, _) = migrate(&manager, "");
    assert!(succeeded && plan["Node"]["IsManager"] == true, "{plan}");
    manager.stop_daemon().unwrap();
    let (succeeded, plan, error) = migrate(&manager, "--apply");
    assert!(succeeded, "{plan} {error}");
    start_pontoon(&manager);
    eventually_eq(TIMEOUT, before, || objects(&manager));
    assert!(
        manager
            .ok("docker version -f '{{.Server.Version}}'")
            .contains("pontoon")
    );

    // Pontoon changes the swarm.
    manager.ok("docker service update -d --label-add by=pontoon old");
    manager.ok("docker network create -d overlay --attachable new-net");
    create_service(
        &manager,
        "new",
        "--network new-net --config config",
        "sleep 1d",
    );
    availability("active");
    manager.ok("docker service scale -d new=3");
    wait_for_service(&manager, "new", "3/3");
    availability("drain");
    eventually_eq(TIMEOUT, String::new(), || manager.ok("docker ps -q"));
    wait_for_service(&manager, "new", "3/3");
    let changed = objects(&manager);

    manager.stop_daemon().unwrap();
    let (succeeded, plan, error) = migrate(&manager, "--undo");
    assert!(succeeded, "{plan} {error}");
    dockerd::start(&manager, &[]);
    eventually_eq(TIMEOUT, changed, || objects(&manager));
    assert!(
        !manager
            .ok("docker version -f '{{.Server.Version}}'")
            .contains("pontoon")
    );
    let label = "docker service inspect -f '{{.Spec.Labels.by}}' old";
    assert_eq!(manager.ok(label), "pontoon");
    // Docker can change it, too, and no task was replaced meanwhile.
    manager.ok("docker service scale -d new=1");
    wait_for_service(&manager, "new", "1/1");
    assert_eq!(tasks(), running);
    lab.assert_clean();
}

#[lab::test(full)]
fn one_of_three_docker_managers_migrates_to_pontoon_and_back() {
    let (lab, [h1, h2, h3]) = hosts([Docker, Docker, Docker]);
    swarm_init(&h1);
    for manager in [&h2, &h3] {
        swarm_join_as("manager", manager, &h1).ok().unwrap();
    }
    h1.ok("docker network create -d overlay net");
    eventually_eq(TIMEOUT, 3, || objects(&h1).matches(" Ready ").count());
    let before = objects(&h1);

    h3.stop_daemon().unwrap();
    let (succeeded, plan, error) = migrate(&h3, "--apply");
    assert!(succeeded, "{plan} {error}");
    start_pontoon(&h3);
    for manager in [&h1, &h3] {
        eventually_eq(TIMEOUT, before.clone(), || objects(manager));
    }
    let secrets = |manager: &Host| {
        let list = "docker secret ls --format '{{.Name}}' | sort";
        manager.sh(list).stdout.trim_end().to_owned()
    };
    // Without the second manager, nothing is committed unless the third one takes part.
    let agree = |secret: &str| {
        h2.stop_daemon().unwrap();
        let create = format!("echo text | docker secret create {secret} -");
        wait_until(TIMEOUT, "both engines agree on a change", || {
            // If the answer was lost, the next attempt fails.
            h3.sh(&create);
            secrets(&h3).contains(secret)
        });
        h2.start_daemon().unwrap();
    };
    agree("one");

    h3.stop_daemon().unwrap();
    let (succeeded, plan, error) = migrate(&h3, "--undo");
    assert!(succeeded, "{plan} {error}");
    dockerd::start(&h3, &[]);
    agree("two");
    for manager in [&h1, &h2, &h3] {
        eventually_eq(TIMEOUT, "one\ntwo".to_owned(), || secrets(manager));
    }
    lab.assert_clean();
}
