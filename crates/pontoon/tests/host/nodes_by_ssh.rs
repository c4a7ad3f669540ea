//! `pontoon node`, against servers with a real sshd, sudo, apt and systemd.

use lab::{Host, Router};

use crate::admin::Admin;
use crate::common::anywhere::switch_on;
use crate::common::background::{Background, PingMonitor};
use crate::common::last_release;
use crate::common::swarm::{create_overlay, run_overlay_pair, swarm_init, swarm_join};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon, wait_until,
};
use crate::machine::{Machine, pack, run_patiently};

const NODES: &str = "docker node ls --format '{{.Hostname}} {{.Status}} {{.Availability}} {{.ManagerStatus}}' | sort | xargs";

#[lab::test(full, busy)]
fn servers_become_a_swarm_and_are_upgraded_in_order() {
    if skip_on_docker("node add is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let admin = Admin::new(lab.outside());
    let [h1, h2, h3] = lab.hosts();
    let machines = [&h1, &h2, &h3].map(|host| admin.boot(host));
    for machine in &machines {
        machine.ok("dpkg -P runc conmon");
    }
    let add = format!(
        "add --init --timeout 2m {} admin@{}:22 {}",
        h1.addr, h2.addr, h3.addr
    );
    let begin = std::time::Instant::now();
    assert_eq!(
        admin
            .node(&binary(), &add, 0)
            .matches("send a packet")
            .count(),
        2
    );
    println!("three servers are a swarm after {:?}", begin.elapsed());
    assert_eq!(
        h1.ok(NODES),
        "h1 Ready Active Leader h2 Ready Active h3 Ready Active"
    );
    let daemons = || {
        machines
            .each_ref()
            .map(|machine| machine.sh("cat /run/pontoon.pid").stdout)
    };
    let first_daemons = daemons();
    assert!(!admin.node(&binary(), &add, 0).contains("join"));
    assert_eq!(daemons(), first_daemons);
    // Neither sudo nor the daemon has logged a token.
    machines[1].ok("journalctl | grep -q COMMAND= && ! journalctl | grep SWMTKN");

    let manager = format!("--timeout 2m -H ssh://{}", h1.addr);
    admin.node(
        &binary(),
        &format!("add --manager {manager} {}", h2.addr),
        0,
    );
    assert_eq!(h1.ok("docker info -f {{.Swarm.Managers}}"), "2");

    let newer = admin.0.dir().join("pontoon");
    admin.0.ok(&format!(
        "cp {} {1} && echo >>{1}",
        binary().display(),
        newer.display()
    ));
    let upgrade = format!("upgrade {manager}");
    machines[2].ok("cp /usr/local/bin/pontoon /former && printf '[Service]\\nExecStartPre=cmp /former /usr/local/bin/pontoon' >/etc/systemd/system/pontoon.service.d/test.conf");
    assert!(
        admin
            .node(&newer, &upgrade, 1)
            .contains("The previous binary runs again")
    );
    machines[2].ok("cmp /former /proc/$(cat /run/pontoon.pid)/exe && rm /etc/systemd/system/pontoon.service.d/test.conf");
    let working = daemons();
    machines[2].ok("echo PONTOON_OPTS=--nonsense >/etc/default/pontoon");
    assert!(
        admin
            .node(&newer, &upgrade, 1)
            .contains("would not start with its present settings")
    );
    assert_eq!(daemons(), working);
    machines[2].ok("rm /etc/default/pontoon && printf '[Service]\\nExecStartPre=false' >/etc/systemd/system/pontoon.service.d/test.conf");
    assert!(
        admin
            .node(&newer, &upgrade, 1)
            .contains(&format!("stopped at {}", h3.addr))
    );
    assert_eq!(daemons()[..2], first_daemons[..2]);
    // This brings the former program back.
    machines[2]
        .ok("cd /usr/local/bin && head -c -1 pontoon >old && chmod +x old && mv old pontoon");
    machines[2]
        .ok("rm /etc/systemd/system/pontoon.service.d/test.conf && systemctl daemon-reload && systemctl reset-failed && systemctl restart pontoon");

    create_overlay(&h1);
    for host in [&h1, &h2] {
        host.import_busybox().unwrap();
        host.ok(&format!(
            "docker run -d --name {} --network att busybox sleep 1d",
            host.name
        ));
    }
    wait_until(60, "the overlay works", || {
        h1.sh("docker exec h1 ping -c1 -W1 h2").status == 0
    });
    let netns = format!(
        "/proc/{}/root/proc/{}/ns/net",
        machines[0].pid,
        h1.ok("docker inspect -f {{.State.Pid}} h1")
    );
    let pings = PingMonitor::in_netns(&h1, &netns, &h2.ok("docker exec h2 hostname -i"));
    let order = if h1.ok(NODES).contains("h1 Ready Active Leader") {
        [&h3, &h2, &h1]
    } else {
        [&h3, &h1, &h2]
    };
    let output = admin.node(&newer, &upgrade, 0);
    assert!(
        order
            .map(|host| output
                .replace(":22:", ":")
                .find(&format!("{}: ready", host.addr))
                .unwrap())
            .is_sorted()
    );
    assert_eq!(pings.lost(), Vec::<String>::new());
    for machine in &machines {
        let size = machine.ok("stat -Lc %s /proc/$(cat /run/pontoon.pid)/exe");
        assert_eq!(size, newer.metadata().unwrap().len().to_string());
    }
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn a_setting_reaches_all_nodes_or_is_taken_back() {
    if skip_on_docker("node set is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let admin = Admin::new(lab.outside());
    let [h1, h2] = lab.hosts();
    let machines = [&h1, &h2].map(|host| admin.boot(host));
    let add = format!("add --init --timeout 2m {} {}", h1.addr, h2.addr);
    admin.node(&binary(), &add, 0);
    let set = |settings: &str, status| {
        let line = format!("set --timeout 2m -H ssh://{} {settings}", h1.addr);
        admin.node(&binary(), &line, status)
    };
    let each = |line: &str| machines.each_ref().map(|machine| machine.sh(line).stdout);
    let daemons = || each("cat /run/pontoon.pid");
    let files = || each("cat /etc/pontoon/daemon.json /etc/docker/daemon.json");
    let drivers = || [&h1, &h2].map(|host| host.ok("docker info -f {{.LoggingDriver}}"));

    let before = (daemons(), files());
    machines[0].ok("echo PONTOON_OPTS=--mtu=1400 >/etc/default/pontoon");
    for (settings, cause) in [
        ("log-drivr=local", "log-drivr"),
        ("log-driver=awslogs", "awslogs"),
        ("data-root=/srv", "would lose its containers"),
        ("mtu=1300", "both as a flag"),
    ] {
        assert!(set(settings, 1).contains(cause), "{settings}");
        assert_eq!((daemons(), files()), before, "{settings}");
    }

    set("log-driver=local", 0);
    assert_eq!(drivers(), ["local"; 2]);
    let changed = (daemons(), files());
    assert!(set("log-driver=local", 0).contains("has these settings already"));
    assert_eq!(daemons(), changed.0);

    // The worker comes first, and does not start with this one.
    machines[1].ok(
        r#"printf '[Service]\nExecStartPre=sh -c "! grep -rq journald /etc/docker /etc/pontoon"' >/etc/systemd/system/pontoon.service.d/test.conf"#,
    );
    assert!(set("log-driver=journald", 1).contains("previous settings again"));
    assert_eq!(files(), changed.1);
    assert_eq!(drivers(), ["local"; 2]);
    assert_eq!(daemons()[0], changed.0[0]);

    set("--unset log-driver --node h2", 0);
    assert_eq!(drivers(), ["local", "json-file"]);
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn nodes_leave_by_the_context_that_init_has_created() {
    if skip_on_docker("node leave is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let admin = Admin::new(lab.outside());
    let [h1, h2, h3] = lab.hosts();
    let [m1, m2, m3] = [&h1, &h2, &h3].map(|host| admin.boot(host));
    let node = |arguments: String, status| admin.node(&binary(), &arguments, status);
    node(
        format!(
            "add --init --manager --timeout 2m {} {} {}",
            h1.addr, h2.addr, h3.addr
        ),
        0,
    );
    let config = admin.0.dir().join("docker").display().to_string();
    admin.0.ok(&format!(
        "env -u DOCKER_HOST docker --config {config} context use pontoon-h1"
    ));
    let listed = m1.ok("pontoon node ls");
    assert_eq!(listed.matches(" manager ").count(), 3, "{listed}");

    h1.import_busybox().unwrap();
    let create = "docker service create -q --stop-signal KILL";
    h1.ok(&format!(
        "{create} --name web --replicas 3 busybox sleep 1d"
    ));
    h1.ok(&format!("{create} --name db --constraint node.hostname==h2 --mount src=data,dst=/data busybox sh -c 'touch /data/rows; sleep 1d'"));
    h2.ok("docker run -d --name own $(docker images -qa | head -1) sleep 1d");
    let refusal = node(format!("leave {}", h2.addr), 1);
    assert!(refusal.contains("own is no task") && refusal.contains("data of db.1 in data"));
    assert!(node(format!("leave {}", h1.addr), 1).contains("name another one with -H"));
    assert!(node("rm h2".into(), 1).contains("h2 is not down"));
    assert_eq!(h2.ok("docker ps -q | wc -l"), "3");

    h2.ok("docker rm -f own");
    h1.ok("docker service update -q --replicas 0 db");
    assert!(node(format!("leave {}", h2.addr), 1).contains("in data would stay behind"));
    h1.ok("docker service update -q --replicas 1 --mount-rm /data db");
    assert!(node(format!("leave --timeout 15s {}", h2.addr), 1).contains("runs on no other node"));
    eventually_eq(60, "1".to_owned(), || {
        h2.ok("docker ps -qf name=db | wc -l")
    });

    // As after a command that was killed.
    h1.ok("docker node update --availability drain h2");
    wait_until(60, "db waits for a node", || {
        h1.ok("docker service ps db").contains("no suitable node")
    });
    assert!(
        node(format!("leave --timeout 5s {}", h2.addr), 1)
            .contains("service db runs on no other node")
    );

    h1.ok("docker service rm db");
    node(format!("leave {}", h2.addr), 0);
    assert_eq!(h1.ok("docker service ls --format {{.Replicas}}"), "3/3");
    assert!(!h1.ok(NODES).contains("h2"));
    m2.ok("! pgrep 'pontoon|pontmon' && test ! -e /usr/local/bin/pontoon && test -d /var/lib/pontoon/volumes/data");

    h1.ok("docker node demote h3");
    eventually_eq(60, "1".to_owned(), || {
        h1.ok("docker info -f {{.Swarm.Managers}}")
    });
    m3.ok("pontoon install --undo");
    wait_until(90, "h3 is down", || h1.ok(NODES).contains("h3 Down"));
    node(format!("rm admin@{}", h3.addr), 0);
    assert_eq!(h1.ok(NODES), "h1 Ready Active Leader");
    assert!(node(format!("leave {}", h1.addr), 1).contains("the swarm would end"));
    node(format!("leave --force {}", h1.addr), 0);
    m1.ok("! pgrep 'pontoon|pontmon' && test ! -e /usr/local/bin/pontoon");
}

#[lab::test(full, busy)]
fn data_is_moved_off_a_node_that_leaves_or_waits_for_a_release() {
    if skip_on_docker("node leave is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[4]);
    let admin = Admin::new(lab.outside());
    let [h1, h2, h3, h4] = lab.hosts();
    let [m1, m2, _m3, m4] = [&h1, &h2, &h3, &h4].map(|host| admin.boot(host));
    let add = format!(
        "add --init --timeout 2m {} {} {} {}",
        h1.addr, h2.addr, h3.addr, h4.addr
    );
    admin.node(&binary(), &add, 0);
    let node = |arguments: String, status| {
        let line = format!("{arguments} -H ssh://{}", h1.addr);
        admin.node(&binary(), &line, status)
    };
    h1.import_busybox().unwrap();
    // The services get no constraint, so the availability of the nodes places them.
    let activate_only = |name: &str| {
        h1.ok(
            "for id in $(docker node ls -q); do docker node update --availability pause $id; done",
        );
        h1.ok(&format!("docker node update --availability active {name}"));
    };
    let start_on = |host: &Host, name: &str, options: &str| {
        activate_only(&host.name);
        h1.ok(&format!("docker service create -q --stop-signal KILL --name {name} --mount src={name}-data,dst=/data{options} busybox sleep 1d"));
        host.ok(&format!(
            "docker exec $(docker ps -qf name={name}) sh -c 'echo orders >/data/rows'"
        ));
    };
    // The kernel ignores the type of a bind mount, so this share needs no server.
    m1.ok("mkdir /share");
    m2.ok("mkdir /share");
    start_on(
        &h2,
        "shared",
        ",volume-opt=type=nfs,volume-opt=o=bind,volume-opt=device=/share",
    );
    start_on(&h2, "moved", "");
    start_on(&h3, "forced", "");
    start_on(&h4, "lost", "");
    activate_only("h1");

    let refusal = node(format!("leave {}", h2.addr), 1);
    assert!(refusal.contains("the data of moved.1 in moved-data would stay behind on h2"));
    assert!(refusal.contains("--move-to NODE"));
    assert!(!refusal.contains("shared"));
    assert!(node(format!("leave --move-to h2 {}", h2.addr), 1).contains("would leave too"));
    assert!(node(format!("leave --move-to h9 {}", h2.addr), 1).contains("has no node h9"));
    node(format!("leave --move-to h1 {}", h2.addr), 0);
    assert_eq!(
        h1.ok("docker exec $(docker ps -qf name=moved) cat /data/rows"),
        "orders"
    );
    assert_eq!(h1.ok("docker ps -qf name=shared | wc -l"), "1");
    m2.ok("test -d /var/lib/pontoon/volumes/moved-data");

    let output = node(format!("leave --force {}", h3.addr), 0);
    assert!(output.contains("pontoon swarm release forced.1"));
    assert!(!output.contains("runs on no other node"));

    m4.ok("pontoon install --undo");
    wait_until(90, "h4 is down", || h1.ok(NODES).contains("h4 Down"));
    assert!(node("rm h4".into(), 0).contains("pontoon swarm release lost.1"));

    m1.ok("pontoon swarm release forced.1 && pontoon swarm release lost.1");
    eventually_eq(60, "4".to_owned(), || h1.ok("docker ps -q | wc -l"));
}

#[lab::test(full, busy)]
fn a_node_stays_while_a_service_needs_it() {
    if skip_on_docker("node leave is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    start_daemon(&h1, &[]);
    swarm_init(&h1);
    let admin = Admin::new(h1.clone());
    let m2 = admin.boot(&h2);
    let node = |arguments: &str, status| admin.node(&binary(), arguments, status);
    let add = format!("add --timeout 2m {}", h2.addr);
    let leave = format!("leave --timeout 15s {}", h2.addr);
    node(&add, 0);
    h1.import_busybox().unwrap();
    let create = "docker service create -q --stop-signal KILL --constraint node.hostname==h2";

    h1.ok(&format!(
        "{create} --name proxy --mode global busybox sleep 1d"
    ));
    assert!(node(&leave, 1).contains("the global service proxy runs on no other node"));
    h1.ok("docker node update --availability drain h2");
    eventually_eq(60, String::new(), || h2.ok("docker ps -q"));
    assert!(node(&leave, 1).contains("the global service proxy runs on no other node"));
    h1.ok("docker node update --availability active h2");
    h1.ok("docker service rm proxy");

    m2.ok("mkdir -p /rows/1 /empty && touch /rows/1/first && echo row >/table");
    // The machine's root is in memory, so an overlay stands for the disk.
    m2.ok("mkdir /run/disk && mount -t overlay -o lowerdir=/rows:/srv disk /run/disk && ln -s /rows /run/link");
    for (name, folder) in [
        ("db", "/rows/1"),
        ("shards", "/rows/{{.Task.Slot}}"),
        ("file", "/table"),
        ("disk", "/run/disk"),
        ("link", "/run/link"),
        ("unused", "/empty"),
        ("unused-too", "/run"),
    ] {
        h1.ok(&format!("{create} --name {name} --replicas 0 --mount type=bind,src={folder},dst=/data busybox sleep 1d"));
    }
    let refusal = node(&leave, 1);
    assert!(refusal.contains("the data of db.1, shards.1 in /rows/1 would stay behind"));
    assert!(refusal.contains("the data of file.1 in /table would stay behind"));
    assert!(!refusal.contains("unused"));
    assert!(refusal.contains("disk may have data in /run/disk,"));
    assert!(refusal.contains("link may have data in /run/link,"));
    h1.ok("docker service rm db shards file disk link");
    m2.ok("rmdir /empty && ln -s empty /empty");
    assert!(node(&leave, 1).contains("cannot read /empty"));
    m2.ok("rm /empty");

    h1.ok("docker service create -q --name logs --stop-signal KILL --constraint node.hostname==h1 --mount type=bind,src=/etc,dst=/data busybox sleep 1d");
    h1.ok("docker swarm update --task-history-limit 100");
    h1.ok(&format!("{create} --name web --hostname {{{{.Node.Hostname}}}} busybox sh -c '[ $(hostname) = h2 ] && sleep 1d; sleep 2; false'"));
    h1.ok("docker service update -d --constraint-rm node.hostname==h2 web");
    let refusal = node(&leave, 1);
    assert!(refusal.contains("warning: logs uses /etc on other nodes"));
    assert!(refusal.contains("service web runs on no other node, or fails there"));
    // As after a command that was killed.
    h1.ok("docker node update --availability drain h2");
    eventually_eq(60, String::new(), || h2.ok("docker ps -q"));
    assert!(node(&leave, 1).contains("service web runs on no other node, or fails there"));
    // Now nothing tells that the task has run on the drained node.
    h1.ok("docker swarm update --task-history-limit 2");
    wait_until(60, "the history has lost h2", || {
        !h1.ok("docker service ps --format {{.Node}} web")
            .contains("h2")
    });
    h1.ok("docker node update --availability pause h2");
    assert!(node(&leave, 1).contains("service web runs on no other node, or fails there"));
    // With a maximum of attempts, that sets the length of the history.
    h1.ok("docker service update -d --restart-max-attempts 1 --restart-window 1s web");
    h1.ok("docker swarm update --task-history-limit 100");
    assert!(node(&leave, 1).contains("service web runs on no other node, or fails there"));
    h1.ok("docker service rm web logs");

    // A periodic service has succeeded on h2, but its next run lacks a folder on h1.
    h1.ok(
        "docker node update --availability active h2 && docker node update --availability pause h1",
    );
    h1.ok("docker service create -q --name report --restart-delay 1h --mount type=bind,src=/rows,dst=/rows,ro busybox sh -c 'until [ -e /rows/end ]; do sleep 1; done'");
    h1.ok(
        "docker node update --availability active h1 && docker node update --availability pause h2",
    );
    m2.ok("touch /rows/end");
    wait_until(60, "h1 rejects the next run", || {
        h1.ok("docker service ps report").contains("Rejected")
    });
    assert!(node(&leave, 1).contains("service report runs on no other node, or fails there"));
    h1.ok("docker service rm report");

    // A drain would end a task that has no restart attempt left.
    h1.ok("docker node update --availability active h2");
    h1.ok(&format!("{create} --name once --restart-max-attempts 1 --restart-delay 1s --mount type=bind,src=/var/run/docker.sock,dst=/socket --mount type=bind,src=/proc,dst=/host busybox sleep 1d"));
    let killed = h2.ok("docker kill $(docker ps -qf name=once)");
    wait_until(60, "the task is replaced", || {
        let running = h2.ok("docker ps -qf name=once");
        !running.is_empty() && running != killed
    });
    let refusal = node(&leave, 1);
    assert!(refusal.contains("has used its restart attempts"));
    assert!(!refusal.contains("would stay behind"));
    h2.ok("test -n \"$(docker ps -qf name=once)\"");
    h1.ok("docker node update --availability drain h2");
    eventually_eq(60, String::new(), || h2.ok("docker ps -q"));
    assert!(node(&leave, 1).contains("service once runs on no other node"));
    h1.ok("docker service rm once");
    // That holds as well while the last attempt waits for its start.
    h1.ok("docker node update --availability active h2");
    h1.ok(&format!(
        "{create} -d --name late --restart-max-attempts 1 --restart-delay 1h busybox false"
    ));
    wait_until(60, "the last attempt waits", || {
        let tasks = h1.ok("docker service ps --format '{{.Node}} {{.DesiredState}}' late");
        tasks.contains("h2 Ready")
    });
    assert!(node(&leave, 1).contains("has used its restart attempts"));
    h1.ok("docker service rm late");

    // Periodic services are not in the way, although none of their tasks runs.
    h1.ok("docker node update --availability active h2");
    h1.ok("docker service create -d --name prune --mode global --restart-delay 1h busybox true");
    h1.ok("docker service create -d --name backup --replicas 2 --restart-delay 1h busybox true");
    eventually_eq(60, 4, || {
        let states = h1.ok("docker service ps --format {{.CurrentState}} prune backup");
        states.matches("Ready").count()
    });
    node(&leave, 0);
    node(&add, 0);

    let former = h2.ok("docker info -f {{.Swarm.NodeID}} && docker swarm leave >/dev/null");
    wait_until(90, "h2 is down", || h1.ok(NODES).contains("h2 Down"));
    let listed = h1.sh(&format!("{} node ls -a", binary().display()));
    assert!(listed.stdout.contains(&former), "{}", listed.stdout);
    node(&add, 0);
    assert!(node("upgrade", 1).contains(&format!("pontoon node rm {former}")));
    node(&format!("rm {former}"), 0);
    lab.assert_clean();
}

/// The laptop has only `docker`, `curl`, and ssh as `admin`, under names that only its own configuration knows.
#[lab::test(full, busy)]
fn three_bare_servers_run_an_application_that_outlasts_reboots_and_an_upgrade() {
    if skip_on_docker("node add is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let admin = Admin::new(lab.outside());
    let hosts: [Host; 3] = lab.hosts();
    let mut machines = hosts.each_ref().map(|host| admin.boot(host));
    let dir = admin.0.dir().display().to_string();
    let mut config = String::new();
    for machine in &machines {
        machine.ok("dpkg -P runc conmon && : >/home/admin/.bashrc");
        config += &format!(
            "Host server-{}\nHostName {}\nIdentityFile {dir}/key\nUserKnownHostsFile {dir}/known\nStrictHostKeyChecking accept-new\nControlMaster auto\nControlPath {dir}/%n\nControlPersist 5\n",
            machine.host.name, machine.host.addr
        );
    }
    hosts[0].ok("ip address add 172.30.0.1/24 dev eth0");
    let laptop = |line: &str| {
        let line = format!(
            "cd {dir} && unset DOCKER_HOST DOCKER_CONFIG XDG_STATE_HOME && export HOME=$PWD PATH=$PWD/bin:$PATH && {line}"
        );
        let output = run_patiently(&admin.0, &["sh", "-c", &line]);
        assert_eq!(
            output.status, 0,
            "{line}\n{}{}",
            output.stdout, output.stderr
        );
        output.stdout
    };
    laptop(&format!(
        "mkdir bin app && cp {} bin && printf '#!/bin/sh\\nexec /usr/bin/ssh -F {dir}/ssh_config \"$@\"' >bin/ssh && chmod +x bin/ssh",
        binary().display()
    ));
    let write = |name: &str, bytes: &[u8]| std::fs::write(admin.0.dir().join(name), bytes).unwrap();
    write("ssh_config", config.as_bytes());
    write("app/root.tar", &lab::busybox_tar().unwrap());
    write("app/Dockerfile", b"FROM scratch\nADD root.tar /\nRUN mkdir /data\nCMD test -s /data/index.html || hostname >/data/index.html; exec httpd -f -h /data\n");
    write("compose.yml", b"version: '3.8'\nvolumes: {data: {}}\nservices: {web: {image: shop, init: true, ports: ['8080:80'], volumes: ['data:/data'], deploy: {placement: {constraints: [node.hostname==h3]}}}}\n");
    let page = || {
        laptop(&format!(
            "curl -fs -m 2 --retry 90 --retry-delay 1 --retry-all-errors http://{}:8080",
            hosts[1].addr
        ))
    };

    let begin = std::time::Instant::now();
    let said = laptop("pontoon node add --init admin@server-h1 admin@server-h2 admin@server-h3");
    assert!(said.contains("root's rights"), "{said}");
    machines[1].ok("runuser -u admin -- docker ps");
    laptop("DOCKER_BUILDKIT=0 docker --context pontoon-h1 build -t shop app");
    laptop(said.rsplit_once("Next: ").unwrap().1);
    let data = page();
    println!("the application answers after {:?}", begin.elapsed());

    for machine in &mut machines {
        machine.reboot();
        machine.use_socket("/run/docker.sock");
    }
    assert_eq!(page(), data);
    machines[1].assert_is_in_dockers_place();
    laptop("echo >>bin/pontoon && pontoon node upgrade -H ssh://admin@server-h1");
    assert_eq!(page(), data);
    lab.assert_clean();
}

#[lab::test(long, busy)]
fn a_failure_leaves_nothing_behind() {
    if skip_on_docker("node add is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    start_daemon(&h1, &[]);
    let admin = Admin::new(h1.clone());
    let machine = admin.boot(&h2);
    let add = format!("add {}", h2.addr);
    assert!(admin.node(&binary(), &add, 1).contains("--init"));
    swarm_init(&h1);
    machine.ok("dpkg -P runc conmon");
    let tokens = format!("{} swarm token ls", binary().display());
    let state = || (machine.footprint(), h1.ok(NODES), h1.ok(&tokens));
    let before = state();
    let fails = |flags: &str, cause: &str| {
        assert!(
            admin
                .node(&binary(), &format!("{add} {flags}"), 1)
                .contains(cause),
            "{cause}"
        );
        eventually_eq(30, before.clone(), state);
    };

    fails("-o Port=23", "Connection refused");
    machine.ok("echo Defaults requiretty >/etc/sudoers.d/tty");
    fails("-o RemoteCommand=tmux", "Defaults:admin !requiretty");
    machine.ok("rm /etc/sudoers.d/tty");
    machine.ok("touch /usr/bin/dockerd");
    fails("", "pontoon migrate");
    machine.ok("rm /usr/bin/dockerd && mkdir /etc/docker && echo { >/etc/docker/daemon.json");
    fails("", "doctor has found a problem");
    machine.ok("rm -r /etc/docker");
    fails("--advertise-addr nosuch0", "cannot join");
    let block = |rule: &str| {
        h1.ok(&format!(
            "iptables -t raw -F && iptables -t raw -A PREROUTING -i eth0 {rule} -j DROP"
        ))
    };
    block("-p tcp --sport 2377");
    fails("--manager --timeout 20s", "open its port 2377");
    block("-p udp --dport 4789");
    fails("--timeout 10s", "4789/udp");

    // Without the command, the host cleans up by itself. Only the managers' entry stays.
    for signal in ["INT", "KILL"] {
        let command = Background::start_for(300, &h1, &admin.line(&binary(), &add));
        wait_until(120, "the host has joined", || {
            command.output().contains("send a packet")
        });
        h1.ok(&format!("pkill -{signal} -P {}", command.id()));
        eventually_eq(120, before.0.clone(), || machine.footprint());
        assert_eq!(h1.ok(NODES).contains("h2"), signal == "KILL");
    }
    lab.assert_clean();
}

#[lab::test(long, busy)]
fn a_server_behind_nat_is_added_once_the_swarm_is_anywhere() {
    if skip_on_docker("node add is Pontoon's") {
        return;
    }
    let mut lab = TestLab::without_daemons(&[1, 1]);
    lab.network().put_behind(Router::OneToOne, &["h2"]).unwrap();
    let public = lab.network().router_of("h2").unwrap().addr;
    let [h1, h2] = lab.hosts();
    start_daemon(&h1, &[]);
    swarm_init(&h1);
    let admin = Admin::new(h1.clone());
    let _machine = admin.boot(&h2);
    let add = format!("add --timeout 2m {public}");
    let refusal = admin.node(&binary(), &add, 1);
    assert!(refusal.contains("pontoon swarm anywhere on"));
    switch_on(&h1, "");
    assert!(admin.node(&binary(), &add, 0).contains("send a packet"));
    assert_eq!(h1.ok(NODES), "h1 Ready Active Leader h2 Ready Active");
    lab.assert_clean();
}

#[lab::test(long, busy)]
fn a_server_with_the_package_and_a_password_for_sudo() {
    if skip_on_docker("node add is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let admin = Admin::new(lab.outside());
    let machine = admin.boot(&h1);
    machine.add_packages("deb");
    machine.ok(r"dpkg -i /pontoon_*.deb && printf '%s\n' 'admin: $e\cret' | chpasswd && echo 'admin ALL=(ALL) ALL' >/etc/sudoers.d/admin");
    let add = format!("add --init {}", h1.addr);
    assert!(
        admin
            .node(&binary(), &add, 1)
            .contains("there is no terminal")
    );
    for (password, expected) in [
        ("wrong", "sudo has refused"),
        (r" $e\cret", "ready, as a manager"),
    ] {
        let typed = format!(
            r"printf '%s\n' '{password}' | script -qc '{}' /dev/null",
            admin.line(&binary(), &add)
        );
        let output = run_patiently(&admin.0, &["sh", "-c", &typed]);
        assert!(output.stdout.contains(expected), "{output:?}");
    }

    machine
        .ok("cp /usr/bin/pontoon /newer && echo >>/newer && echo '# mine' >>/etc/default/pontoon");
    assert!(
        machine
            .sh("/newer node upgrade")
            .stdout
            .contains(".deb: name its directory with --from")
    );
    pack("deb", &machine.root().join("newer"), &machine.root());
    assert!(
        machine
            .sh("/newer node upgrade --from /tmp")
            .stderr
            .contains("has no file of Pontoon")
    );
    h1.ok("docker swarm update --autolock");
    assert!(
        machine
            .sh("/newer node upgrade --from /")
            .stderr
            .contains("no node was changed, because autolock")
    );
    h1.ok("docker swarm update --autolock=false");
    machine.ok("echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin");
    machine.ok("runuser -u admin -- /newer node upgrade --from / && cmp /newer /proc/$(cat /run/pontoon.pid)/exe && grep mine /etc/default/pontoon");
    assert_eq!(machine.ok("find /usr/local -name '*pontoon*'"), "");
    machine.ok("/newer node leave --force localhost && test ! -e /usr/bin/pontoon && test -d /var/lib/pontoon");
    machine.ok("grep mine /etc/default/pontoon && dpkg -i /pontoon_*.deb");
    lab.assert_clean();
}

#[lab::test(full, busy)]
fn one_run_names_every_obstacle_and_asks_for_one_password() {
    if skip_on_docker("node add is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let admin = Admin::new(lab.outside());
    let [h1, h2] = lab.hosts();
    let machines = [&h1, &h2].map(|host| admin.boot(host));
    for machine in &machines {
        machine.ok("hostname clone && echo 127.0.0.1 clone >>/etc/hosts && echo admin:secret | chpasswd && echo 'admin ALL=(ALL) ALL' >/etc/sudoers.d/admin");
    }
    h1.ok("iptables -A INPUT -i eth0 -p udp --dport 4789 -j DROP");
    h2.ok("iptables -A INPUT -i eth0 -p tcp --dport 7946 -j REJECT && iptables -A INPUT -i eth0 -p udp --dport 4500 -j DROP");
    let type_password = |line: &str| {
        let typed = format!("echo secret | script -qc '{line}' /dev/null");
        let said = run_patiently(&admin.0, &["sh", "-c", &typed]).stdout;
        println!("{said}");
        assert_eq!(said.matches("password for sudo").count(), 1);
        said
    };
    let (one, two) = (h1.addr, h2.addr);
    let said =
        type_password(&admin.line(&binary(), &format!("add --init --timeout 10s {one} {two}")));
    assert!(said.contains("another node has the host name clone"));
    assert!(said.contains(&format!("{one}: nothing arrives from {two} at 4789/udp:")));
    assert!(said.contains(&format!(
        "{two}: nothing arrives from {one} at 7946/tcp, 4500/udp:"
    )));

    // The tunnel needs none of these ports.
    type_password(&admin.line(
        &binary(),
        &format!("add --init --anywhere --timeout 2m {one} {two}"),
    ));
    assert_eq!(h1.ok(NODES), "clone Ready Active clone Ready Active Leader");

    let upgrade = admin.line(&binary(), &format!("upgrade -H ssh://{one}"));
    let (without_options, _) = upgrade.split_once(" -o ").unwrap();
    assert_eq!(
        type_password(without_options)
            .matches("ready, with")
            .count(),
        2
    );
    lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn a_swarm_of_the_last_release_with_its_own_units_is_upgraded() {
    let lab = TestLab::without_daemons(&[2]);
    let admin = Admin::new(lab.outside());
    let [h1, h2] = lab.hosts();
    let machines = [&h1, &h2].map(|host| admin.boot(host));
    let unit = "[Service]\nType=notify\nExecStart=/usr/local/bin/pontoon daemon --data-root /srv/data\nDelegate=yes\nKillMode=process\n";
    for machine in &machines {
        std::fs::copy(
            last_release::program(),
            machine.root().join("usr/local/bin/pontoon"),
        )
        .unwrap();
        std::fs::write(
            machine.root().join("etc/systemd/system/pontoon.service"),
            unit,
        )
        .unwrap();
        machine.ok("systemctl start pontoon");
        machine.use_socket("/run/docker.sock");
        machine.host.import_busybox().unwrap();
    }
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    run_overlay_pair(&h1, &h2);
    admin.node(&binary(), &format!("upgrade -H ssh://{}", h1.addr), 0);
    assert_eq!(
        h1.ok("docker node ls")
            .matches(env!("CARGO_PKG_VERSION"))
            .count(),
        2
    );
    machines.iter().for_each(Machine::assert_runs_this_binary);
    h1.ok("docker exec c1 ping -c1 c2");
    lab.assert_clean();
}
