//! Docker's and SwarmKit's error messages and exit codes for swarms, services and nodes.

use crate::common::background::Background;
use crate::common::container::run;
use crate::common::error_table::{assert_errors, error_text, row};
use crate::common::swarm::wait_for_replicas;
use crate::common::{
    Differences, Shell as _, TestLab, footprint, skip_part_on_docker, swarm_init, swarm_join,
    wait_until,
};

const NOT_PART: &str = "This node is not part of a swarm";
const NO_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";
const MEMBER: &str = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.";
const ADVERTISE: &str = "advertise address must be a non-zero IP address or network interface (with optional port number)";

#[lab::test(full)]
fn swarm_commands_fail_outside_a_swarm_and_on_workers() {
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    let before = footprint(&h3);
    assert_errors(
        &h3,
        &[
            row("docker service ls", 1, NO_SWARM),
            row("docker node ls", 1, NO_SWARM),
            row("docker swarm join-token worker", 1, NO_SWARM),
            row("docker network create -d overlay x", 1, NO_SWARM),
            row("docker swarm leave", 1, NOT_PART),
            row("docker swarm leave --force", 1, NOT_PART),
            row("docker swarm init --advertise-addr 1.2.3.4.5", 1, ADVERTISE),
            row("docker swarm init --advertise-addr 0.0.0.0", 1, ADVERTISE),
            row("docker swarm init --advertise-addr nope0", 1, ADVERTISE),
            row(
                "docker swarm init --listen-addr nope",
                1,
                "listen address must be an IP address or network interface (with optional port number)",
            ),
            row(
                "docker swarm init --data-path-addr nope0",
                1,
                "data path address must be a non-zero IP address or network interface (without a port number)",
            ),
            row(
                "docker swarm init --data-path-port 80",
                1,
                "Datapath port number is not in valid range (1024-49151) : 80",
            ),
            row(
                "docker swarm init --default-addr-pool 10.0.0.0/8 --default-addr-pool-mask-length 7",
                1,
                "invalid CIDR: \"10.0.0.0/8\". Subnet size is too small for pool: 7",
            ),
            row(
                "docker swarm init --default-addr-pool 10.0.0.0/8 --default-addr-pool-mask-length 30",
                1,
                "subnet size is out of range: 30",
            ),
            row(
                "docker swarm join --token nope 198.18.1.11:2377",
                1,
                "invalid join token",
            ),
            row(
                "docker swarm join --token SWMTKN-1-short-short 198.18.1.11:2377",
                1,
                "invalid join token",
            ),
        ],
    );
    assert_errors(
        &h2,
        &[
            row("docker service ls", 1, WORKER),
            row("docker node ls", 1, WORKER),
            row("docker swarm join-token worker", 1, WORKER),
            row("docker swarm init", 1, MEMBER),
            row("docker swarm join --token nope 198.18.1.11:2377", 1, MEMBER),
            row("docker network create -d overlay x", 1, NO_SWARM).in_20_10(
                "Cannot create a multi-host network from a worker node. Please create the network from a manager node.",
            ),
        ],
    );
    assert_errors(
        &h1,
        &[row(
            "docker node rm $(docker node ls -f role=worker -q)",
            1,
            "rpc error: code = FailedPrecondition desc = node <id> is not down and can't be removed",
        )],
    );
    assert_eq!(footprint(&h3), before);
    assert_eq!(
        h3.ok("docker info -f '{{.Swarm.LocalNodeState}}{{.Swarm.Error}}'"),
        "inactive"
    );
    lab.assert_clean();
}

/// Docker tries for ten seconds in each of these cases.
#[lab::test(full, idle)]
fn join_fails_with_a_wrong_token_or_address() {
    let lab = TestLab::new(&[6]);
    let hosts = lab.all_hosts();
    let manager = &hosts[0];
    swarm_init(manager);
    let token = manager.ok("docker swarm join-token -q worker");
    let parts: Vec<&str> = token.split('-').collect();
    let (digest, secret) = (parts[2], parts[3]);
    let other = |text: &str| {
        let first = if text.starts_with('0') { "1" } else { "0" };
        format!("{first}{}", &text[1..])
    };
    let wrong_secret = format!("SWMTKN-1-{digest}-{}", other(secret));
    let wrong_digest = format!("SWMTKN-1-{}-{secret}", other(digest));
    let timeout = "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the \"docker info\" command to see the current swarm status of your node.";
    let cases = [
        (
            format!("--token {wrong_secret} {}:2377", manager.addr),
            "rpc error: code = InvalidArgument desc = A valid join token is necessary to join this cluster",
        ),
        (
            format!("--token {wrong_digest} {}:2377", manager.addr),
            "remote CA does not match fingerprint. Expected: ",
        ),
        (
            format!("--token {token} {}:2378", manager.addr),
            "connection refused",
        ),
        (format!("--token {token} 198.18.1.99:2377"), timeout),
        (
            format!("--token {token} nowhere.invalid:2377"),
            "lookup nowhere.invalid",
        ),
    ];
    std::thread::scope(|scope| {
        for (host, (arguments, text)) in hosts[1..].iter().zip(&cases) {
            scope.spawn(move || {
                let before = footprint(host);
                let output = host.sh(&format!("docker swarm join {arguments}"));
                assert_eq!(output.status, 1, "{arguments}");
                assert!(
                    output.stderr.contains(text),
                    "{arguments}: {}",
                    output.stderr
                );
                if text.starts_with("Timeout") {
                    host.ok("docker swarm leave --force");
                }
                assert_eq!(
                    host.ok("docker info -f '{{.Swarm.LocalNodeState}}{{.Swarm.Error}}'"),
                    "inactive",
                    "{arguments}"
                );
                assert_eq!(footprint(host), before, "{arguments}");
                // The host can still join with the right token.
                swarm_join(host, manager);
            });
        }
    });
    assert_eq!(manager.ok("docker node ls -q | wc -l"), "6");
    lab.assert_clean();
}

#[lab::test(full)]
fn commands_on_a_manager_fail_like_dockers() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let listener = Background::start(&h1, "busybox nc -l -p 2377");
    wait_until(5, "the port is in use", || {
        h1.sh("grep -q :0949 /proc/net/tcp6 /proc/net/tcp").status == 0
    });
    assert_errors(
        &h1,
        &[row(
            "docker swarm init --advertise-addr 198.18.1.11",
            1,
            "manager stopped: failed to listen on remote API address: listen tcp 0.0.0.0:2377: bind: address already in use",
        )],
    );
    assert_eq!(
        h1.ok("docker info -f '{{.Swarm.LocalNodeState}}{{.Swarm.Error}}'"),
        "inactive"
    );
    drop(listener);
    swarm_init(&h1);
    h1.ok("docker network create -d overlay ov && docker network create -d overlay --attachable --subnet 10.99.7.0/24 att");
    h1.ok("docker service create --no-resolve-image --detach --name used --network ov busybox sleep 600");
    h1.ok("docker network create loc");
    run(&h1, "c1", "--network att --ip 10.99.7.50");
    if !skip_part_on_docker() {
        // On Docker's networks each node uses an address, too, so a network of this size could have no container.
        h1.ok("docker network create -d overlay --attachable --subnet 10.99.8.0/30 tiny");
        run(&h1, "c2", "--network tiny");
    }
    wait_for_replicas(10, &h1, "used", "1/1");
    let before = footprint(&h1);
    let create = "docker service create --no-resolve-image --detach";
    let services = [
        (
            "--name used busybox",
            "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service used already exists",
        ),
        ("--network nope busybox", "network nope not found"),
        ("--network loc busybox", "network loc not found"),
        (
            "--network ingress busybox",
            "rpc error: code = InvalidArgument desc = Service cannot be explicitly attached to the ingress network \"ingress\"",
        ),
        (
            "--name 'a b' busybox",
            "rpc error: code = InvalidArgument desc = name must be valid as a DNS name component",
        ),
        (
            "--endpoint-mode dnsrr -p 80:80 busybox",
            "rpc error: code = InvalidArgument desc = EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
        ),
        (
            "-p 82:80 -p 82:81 busybox",
            "rpc error: code = InvalidArgument desc = EndpointSpec: duplicate published ports provided",
        ),
    ];
    let mut differences = Differences::default();
    for (arguments, text) in services {
        let output = h1.sh(&format!("{create} {arguments}"));
        differences.compare(
            arguments,
            &format!("1: {text}"),
            &format!("{}: {}", output.status, error_text(&output.stderr)),
        );
    }
    differences.assert_none();
    assert_errors(
        &h1,
        &[
            row("docker swarm init", 1, MEMBER),
            row("docker swarm leave", 1,
                "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message."),
            row("docker network create -d overlay ov", 1, "network with name ov already exists"),
            row("docker network create -d overlay --ingress ing", 1,
                "rpc error: code = AlreadyExists desc = ingress network (<id>) is already present"),
            row("docker network rm ov", 1,
                "rpc error: code = FailedPrecondition desc = network <id> is in use by service <id>"),
            row("docker network rm att", 1, "rpc error: code = FailedPrecondition desc = network <id> is in use by task <id>"),
            row("docker run --rm --network ov busybox true", 125,
                "failed to set up container networking: Could not attach to network ov: rpc error: code = PermissionDenied desc = network ov not manually attachable")
                .in_20_10("Could not attach to network ov: rpc error: code = PermissionDenied desc = network ov not manually attachable"),
            row("docker service inspect nope", 1, "Error: no such service: nope"),
            row("docker service ps nope", 1, "no such service: nope"),
            row("docker service rm nope", 1, "service nope not found"),
            row("docker service scale nope=3", 1, "nope: Error response from daemon: service nope not found"),
            row("docker service update --image busybox nope", 1, "service nope not found"),
            row("docker service logs nope", 1, "no such task or service: nope"),
            row("docker node inspect nope", 1, "node nope not found"),
            row("docker node rm nope", 1, "node nope not found"),
            row("docker node rm --force $(docker node ls -q)", 1,
                "rpc error: code = FailedPrecondition desc = node <id> is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"),
            row("docker node demote $(docker node ls -q)", 1,
                "rpc error: code = FailedPrecondition desc = attempting to demote the last manager of the swarm"),
            row("docker swarm unlock-key", 1, "no unlock key is set"),
            row("docker swarm unlock", 1, "Error: swarm is not locked"),
        ],
    );
    if !skip_part_on_docker() {
        let start = std::time::Instant::now();
        assert_errors(
            &h1,
            &[
                row(
                    "docker run --rm --network att --ip 10.99.7.50 busybox true",
                    125,
                    "failed to set up container networking: Could not attach to network att: rpc error: code = ResourceExhausted desc = Address already in use: 10.99.7.50 on network att (<id>)",
                ),
                row(
                    "docker run --rm --network att --ip 10.1.1.1 busybox true",
                    125,
                    "failed to set up container networking: Could not attach to network att: rpc error: code = ResourceExhausted desc = invalid address 10.1.1.1: It does not belong to any of this network's subnets",
                ),
                row(
                    "docker run --rm --network tiny busybox true",
                    125,
                    "failed to set up container networking: Could not attach to network tiny: rpc error: code = ResourceExhausted desc = no available IPv4 addresses on this network's address pools: tiny (<id>)…",
                ),
            ],
        );
        assert!(
            start.elapsed().as_secs() < 10,
            "managers must refuse at once"
        );
    }
    assert_eq!(footprint(&h1), before);
    lab.assert_clean();
}

const CREATE: &str = "docker service create --no-resolve-image --detach";

/// Docker's texts for wrong service, node and swarm settings, and for names that are taken. Names are compared in lower case.
#[lab::test(full)]
fn wrong_settings_are_refused_like_dockers() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    swarm_init(&h1);
    h1.ok("echo 1 | docker secret create sec - && echo 1 | docker config create conf -");
    h1.ok("docker network create loc && docker network create -d overlay ov");
    h1.ok(&format!(
        "{CREATE} --name web -p mode=host,published=81,target=80 --secret sec --config conf busybox sleep 600"
    ));
    h1.ok(&format!(
        "{CREATE} --name mesh -p 82:80 --replicas 0 busybox sleep 600"
    ));
    let long_name = format!("--name {}", "a".repeat(64));
    let invalid = "rpc error: code = InvalidArgument desc =";
    let mut differences = Differences::default();
    for (arguments, text) in [
        (
            "--name WEB",
            "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service WEB already exists",
        ),
        (&long_name, "~name must be 63 characters or fewer"),
        (
            "-p 81:80",
            "~port '81' is already in use by service 'web' (<id>) as a host-published port",
        ),
        (
            "-p 82:80",
            "~port '82' is already in use by service 'mesh' (<id>) as an ingress port",
        ),
        (
            "-p mode=host,published=82,target=80",
            "~port '82' is already in use by service 'mesh' (<id>) as an ingress port",
        ),
        (
            "--limit-cpu 0.0001",
            "~invalid cpu value 0.0001: Must be at least 0.001",
        ),
        (
            "--limit-memory 1m",
            "~invalid memory value 1048576: Must be at least 4MiB",
        ),
        (
            "--restart-delay -1s",
            "~TaskSpec: restart-delay cannot be negative",
        ),
        (
            "--restart-window -1s",
            "~TaskSpec: restart-window cannot be negative",
        ),
        (
            "--restart-condition nope",
            "invalid RestartCondition: \"nope\"",
        ),
        (
            "--update-delay -1s",
            "~TaskSpec: update-delay cannot be negative",
        ),
        (
            "--update-monitor -1s",
            "~TaskSpec: update-monitor cannot be negative",
        ),
        (
            "--update-max-failure-ratio 2",
            "~TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1",
        ),
        (
            "--update-failure-action nope",
            "unrecognized update failure action nope",
        ),
        ("--update-order nope", "unrecognized update order nope"),
        (
            "--health-cmd true --health-interval 1us",
            "~ContainerSpec: Interval in HealthConfig cannot be less than 1ms",
        ),
        (
            "--health-cmd true --health-retries -1",
            "~ContainerSpec: Retries in HealthConfig cannot be negative",
        ),
        (
            "--constraint nope",
            "rpc error: code = Unknown desc = constraint expected one operator from ==, !=",
        ),
        (
            "--constraint 'no de==1'",
            "rpc error: code = Unknown desc = key 'no de' is invalid",
        ),
        (
            "--mount type=tmpfs,target=/a --mount type=tmpfs,target=/a",
            "~ContainerSpec: duplicate mount point: /a",
        ),
        ("--mount type=nope,target=/a", "invalid MountType: \"nope\""),
        ("--endpoint-mode nope", "invalid resolution mode: \"nope\""),
    ] {
        let text = text.replacen('~', &format!("{invalid} "), 1);
        let output = h1.sh(&format!("{CREATE} {arguments} busybox"));
        differences.compare(arguments, &text, &error_text(&output.stderr));
    }
    let post =
        "curl -s --unix-socket ${DOCKER_HOST#unix://} -H 'Content-Type: application/json' http://d";
    for (path, body, text) in [
        (
            "services/create",
            "{}",
            "mismatched Runtime and *Spec fields",
        ),
        (
            "services/create",
            r#"{"TaskTemplate":{"ContainerSpec":{},"Runtime":"nope"}}"#,
            "unsupported runtime",
        ),
        (
            "services/create",
            r#"{"TaskTemplate":{"ContainerSpec":{}}}"#,
            "~ContainerSpec: image reference must be provided",
        ),
        (
            "services/create",
            r#"{"TaskTemplate":{"ContainerSpec":{"Image":"busybox"},"Networks":[{"Target":"loc"}]}}"#,
            "The network loc cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver.",
        ),
        (
            "services/create",
            r#"{"TaskTemplate":{"ContainerSpec":{"Image":"busybox"}},"Mode":{"Global":{},"GlobalJob":{}}}"#,
            "must specify only one service mode",
        ),
        (
            "services/create",
            r#"{"TaskTemplate":{"ContainerSpec":{"Image":"busybox","Configs":[{"ConfigID":"x","ConfigName":"y"}]}}}"#,
            "invalid Config: either File or Runtime should be set",
        ),
        (
            "services/create",
            r#"{"TaskTemplate":{"ContainerSpec":{"Image":"busybox","Secrets":[{"SecretID":"x","SecretName":"y","File":{"Name":"f"}}]}}}"#,
            "~secret not found: y",
        ),
        (
            "swarm/update?version=1",
            r#"{"Name":"x"}"#,
            "swarm spec must be named \"default\"",
        ),
        (
            "swarm/update?version=1",
            "{}",
            "rpc error: code = Unknown desc = update out of sequence",
        ),
        ("nodes/nope/update?version=1", "{}", "invalid Role: \"\""),
    ] {
        let text = text.replacen('~', &format!("{invalid} "), 1);
        let answer = h1.json(&format!("{post}/{path} -d '{body}'"));
        let message = answer["message"].as_str().unwrap_or_default();
        differences.compare(&format!("{path} {body}"), &text, &error_text(message));
    }
    differences.assert_none();
    assert_errors(
        &h1,
        &[
            row(
                "docker network create -d overlay OV",
                1,
                "rpc error: code = Unknown desc = name conflicts with an existing object",
            ),
            row(
                "docker network create -d overlay --ingress --attachable in",
                1,
                "rpc error: code = InvalidArgument desc = ingress network cannot be attachable",
            ),
            row(
                "echo 1 | docker secret create SEC -",
                1,
                "rpc error: code = AlreadyExists desc = secret SEC already exists",
            ),
            row(
                "echo 1 | docker config create CONF -",
                1,
                "rpc error: code = AlreadyExists desc = config CONF already exists",
            ),
            row(
                "docker secret rm sec",
                1,
                "rpc error: code = InvalidArgument desc = secret 'sec' is in use by the following service: web",
            ),
            row(
                "docker config rm conf",
                1,
                "rpc error: code = InvalidArgument desc = config 'conf' is in use by the following service: web",
            ),
            row(
                "docker service inspect WEB",
                1,
                "Error: no such service: WEB",
            ),
            row(
                "docker service update -d --publish-add 82:80 web",
                1,
                "rpc error: code = InvalidArgument desc = port '82' is already in use by service 'mesh' (<id>) as an ingress port",
            ),
            row(
                "docker service rollback web",
                1,
                "rpc error: code = FailedPrecondition desc = service <id> does not have a previous spec",
            ),
            row("docker node ps nope", 1, "node nope not found"),
            row(
                "docker node ls -f role=nope",
                1,
                "Invalid role filter: 'nope'",
            ),
            row(
                "docker service ps -f desired-state=nope web",
                1,
                "Invalid desired-state filter: 'nope'",
            ),
            row(
                "docker swarm update --cert-expiry 1m",
                1,
                "rpc error: code = InvalidArgument desc = minimum certificate expiry time is: 1h0m0s",
            ),
            row(
                "docker swarm update --dispatcher-heartbeat -1s",
                1,
                "rpc error: code = InvalidArgument desc = heartbeat time period cannot be a negative duration",
            ),
        ],
    );
    lab.assert_clean();
}
