//! A manager of one engine runs services on a worker of the other.

use crate::common::container::inspect;
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{
    Engine, TIMEOUT, container_of, create_service, running_tasks, swarm, wait_for_service,
};
use crate::common::{Shell as _, eventually_eq};

#[lab::test(full)]
fn pontoon_manager_runs_services_on_a_docker_worker() {
    assert_services_work([Pontoon, Docker]);
}

#[lab::test(full)]
fn docker_manager_runs_services_on_a_pontoon_worker() {
    assert_services_work([Docker, Pontoon]);
}

/// Secrets, configs, health checks, ports in host mode, exit codes, logs, scaling, updates, rollback and draining.
fn assert_services_work(engines: [Engine; 2]) {
    let (lab, [manager, worker]) = swarm(engines);
    let (manager, worker) = (&manager, &worker);
    manager.ok("docker node update --label-add zone=b h2");
    manager.ok("echo secret | docker secret create s -; echo config | docker config create k -");
    let there = "--constraint node.labels.zone==b";
    create_service(
        manager,
        "files",
        &format!(
            "{there} --secret source=s,target=renamed,mode=0400 --config source=k,target=/etc/k --hostname '{{{{.Node.Hostname}}}}-x' \
             --env SLOT={{{{.Task.Slot}}}} --health-cmd 'test -f /tmp/ok' --health-interval 1s --health-retries 20"
        ),
        "sh -c 'echo begins; echo wrong >&2; sleep 2; touch /tmp/ok; exec sleep 1d'",
    );
    create_service(
        manager,
        "web",
        &format!("{there} --publish mode=host,target=80,published=8080"),
        "sh -c 'echo hello >/tmp/index.html; exec httpd -f -h /tmp'",
    );
    create_service(
        manager,
        "exits",
        &format!("{there} --restart-condition none"),
        "sh -c 'exit 3'",
    );
    let options = "--replicas 3 --rollback-parallelism 0";
    create_service(manager, "many", options, "sleep 1d");
    for (name, replicas) in [("files", "1/1"), ("web", "1/1"), ("many", "3/3")] {
        wait_for_service(manager, name, replicas);
    }
    assert_eq!(running_tasks(manager, "files"), ["h2 Running"]);

    let files = container_of(worker, "files");
    assert_eq!(
        inspect(worker, &files, "{{.State.Health.Status}}"),
        "healthy"
    );
    let exec = |command: &str| worker.ok(&format!("docker exec {files} {command}"));
    assert_eq!(exec("cat /run/secrets/renamed /etc/k"), "secret\nconfig");
    assert_eq!(exec("stat -c %a /run/secrets/renamed"), "400");
    assert_eq!(exec("sh -c 'echo $SLOT; hostname'"), "1\nh2-x");

    let fetch = format!("curl -s -m 3 http://{}:8080/", worker.addr);
    eventually_eq(TIMEOUT, "hello\n".to_owned(), || manager.sh(&fetch).stdout);
    let status = |name: &str| {
        let id = manager.ok(&format!("docker service ps -q {name}"));
        manager.json(&format!(
            "docker inspect --type task -f '{{{{json .Status}}}}' {id}"
        ))
    };
    let port = status("web")["PortStatus"]["Ports"][0].clone();
    assert_eq!(
        (port["PublishedPort"].as_u64(), port["PublishMode"].as_str()),
        (Some(8080), Some("host"))
    );
    eventually_eq(TIMEOUT, Some("failed".to_owned()), || {
        status("exits")["State"].as_str().map(str::to_owned)
    });
    let exited = status("exits");
    assert_eq!(exited["ContainerStatus"]["ExitCode"], 3);
    assert_eq!(exited["Err"], "task: non-zero exit (3)");

    // The manager shows logs of tasks on the worker.
    let logs = |options: &str| {
        let output = manager.sh(&format!(
            "timeout 10 docker service logs --raw {options} files"
        ));
        assert_eq!(output.status, 0, "{}", output.stderr);
        (output.stdout, output.stderr)
    };
    assert_eq!(logs(""), ("begins\n".to_owned(), "wrong\n".to_owned()));
    assert_eq!(logs("--tail 0"), (String::new(), String::new()));
    let named = manager.ok("timeout 10 docker service logs -t files 2>/dev/null");
    assert!(
        named.contains("files.1.") && named.contains("@h2    | begins"),
        "{named}"
    );
    let task = manager.ok("docker service ps -q files");
    assert!(
        manager
            .ok(&format!(
                "timeout 10 docker service logs {task} 2>/dev/null"
            ))
            .ends_with("| begins")
    );

    manager.ok("docker service scale -d many=6");
    wait_for_service(manager, "many", "6/6");
    assert_eq!(
        running_tasks(manager, "many"),
        [["h1 Running"; 3], ["h2 Running"; 3]].concat()
    );
    manager.ok("docker service update -d --env-add NEW=1 --update-parallelism 0 many");
    let new = "docker ps -q -f label=com.docker.swarm.service.name=many | xargs -n1 docker inspect -f '{{.Config.Env}}' | grep -c NEW=1";
    eventually_eq(TIMEOUT, "3".to_owned(), || {
        worker.sh(new).stdout.trim().to_owned()
    });
    manager.ok("docker service rollback -d many");
    eventually_eq(TIMEOUT, "0".to_owned(), || {
        worker.sh(new).stdout.trim().to_owned()
    });
    manager.ok("docker node update --availability drain h2");
    eventually_eq(
        TIMEOUT,
        ["h1 Running"; 6].map(str::to_owned).to_vec(),
        || running_tasks(manager, "many"),
    );
    eventually_eq(TIMEOUT, String::new(), || worker.ok("docker ps -q"));
    assert_ne!(manager.sh(&fetch).status, 0);
    manager.ok("docker node update --availability active h2");
    wait_for_service(manager, "files", "1/1");
    wait_for_service(manager, "web", "1/1");
    manager.ok("docker node ps h2");
    manager.ok("docker service rm files web exits many");
    eventually_eq(TIMEOUT, String::new(), || worker.ok("docker ps -aq"));
    lab.assert_clean();
}
