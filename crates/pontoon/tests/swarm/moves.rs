//! `pontoon swarm move`.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Instant;

use lab::Host;

use crate::common::small_server::{small_servers, with_roots};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, swarm_init, swarm_join_all,
    wait_until,
};

/// It counts its starts, and takes its time to close.
const DATABASE: &str = r#"--restart-delay 1s --stop-grace-period 30s --mount dst=/state --mount src=data,dst=/data --mount src=empty,dst=/empty busybox sh -c 'echo open >>/data/log; echo x >>/state/n; trap "sleep 2; echo close >>/data/log; exit" TERM; sleep 1d & wait'"#;

fn pontoon(line: &str) -> String {
    format!("{} {line}", binary().display())
}

fn folder(host: &Host) -> String {
    host.ok("docker volume inspect -f '{{.Mountpoint}}' data")
}

/// Starts `db` on h2.
fn create_database(h1: &Host) {
    h1.ok(&format!(
        "{CREATE_SERVICE} --name db --constraint node.hostname==h2 {DATABASE}"
    ));
    wait_for_replicas(60, h1, "db", "1/1");
    h1.ok("docker service update -d --constraint-rm node.hostname==h2 db");
}

/// Waits until the database runs on `host` after so many starts, each of which it remembers in both volumes.
fn runs_on(host: &Host, starts: usize) {
    let log = vec!["open"; starts].join(" close ");
    eventually_eq(120, format!("{log} {starts}"), || {
        let read =
            "docker exec $(docker ps -qf name=db.1) sh -c 'cat /data/log; wc -l </state/n' | xargs";
        host.sh(read).stdout.trim().to_owned()
    });
}

#[lab::test(quick)]
fn a_database_moves_with_all_that_its_files_have() {
    if skip_on_docker("Docker cannot move volumes") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    create_database(&h1);
    h1.ok(&format!("{CREATE_SERVICE} --name reader --stop-signal KILL --mount src=data,dst=/data,ro busybox sleep 1d"));
    wait_for_replicas(60, &h1, "reader", "1/1");
    h2.ok(&format!(
        "cd {} && mkdir -m 2750 base && echo rows >base/rows && ln base/rows link && truncate -s 1G sparse && chown -R 999:998 .",
        folder(&h2)
    ));
    let files = |host: &Host| {
        host.ok(&format!(
            "cd {} && stat -c '%n %u:%g %a %h' . base link && stat -c '%s %b' sparse && cat link",
            folder(host)
        ))
    };
    let before = files(&h2);

    let said = h1.ok(&pontoon("swarm move db.1 --to h1"));
    assert!(said.contains("Moving db.1, reader.1 to node h1"), "{said}");
    assert_eq!(h2.ok("docker ps -q"), "");
    task_on(&h1, "reader");
    runs_on(&h1, 2);
    assert_eq!(files(&h1), before);
    assert_eq!(files(&h2), before);
    h1.ok(&pontoon("swarm volumes | grep 'data  *h2  *old'"));
    h1.ok(&pontoon("swarm volumes | grep -E '^[0-9a-f]{64} +h2 +old'"));
    assert!(h1.ok(&pontoon("swarm move db --to h1")).contains("already"));

    let said = h1.ok(&pontoon("swarm move db --to h2"));
    assert!(said.contains("which is now data-before-"), "{said}");
    runs_on(&h2, 3);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_move_misses_no_linked_folder_and_carries_no_disk_away() {
    if skip_on_docker("Docker cannot move volumes") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    // The hosts' own folders are in `/run`, which ties no task.
    let outside = tempfile::tempdir().unwrap();
    let dir = outside.path().display();
    let create = format!("{CREATE_SERVICE} --stop-signal KILL --constraint node.hostname==h2");
    h2.ok(&format!(
        "mkdir {dir}/app {dir}/big && touch {dir}/big/rows && ln -s {dir}/big {dir}/app/db"
    ));
    h1.ok(&format!(
        "{create} --name app --mount type=bind,src={dir}/app,dst=/app --mount type=bind,src={dir}/app/db,dst=/db busybox sleep 1d"
    ));
    wait_for_replicas(60, &h1, "app", "1/1");
    h1.ok("docker service update -d --constraint-rm node.hostname==h2 app");
    let refusal = h1.sh(&pontoon("swarm move app --to h1")).stderr;
    assert!(
        refusal.contains("outside the directory that moves"),
        "{refusal}"
    );

    // Another service knows the folder by another name.
    h1.ok("docker service rm app");
    h1.ok(&format!(
        "{create} --name other --mount type=bind,src={dir}/big,dst=/data busybox sleep 1d"
    ));
    wait_for_replicas(60, &h1, "other", "1/1");
    h2.ok(&format!(
        "docker volume create -o type=none -o o=bind -o device={dir}/app/db bound"
    ));
    h1.ok(&format!(
        "{create} --name bound --mount src=bound,dst=/data busybox sleep 1d"
    ));
    wait_for_replicas(60, &h1, "bound", "1/1");
    h1.ok("docker service update -d --constraint-rm node.hostname==h2 bound");
    let refusal = h1.sh(&pontoon("swarm move bound --to h1")).stderr;
    assert!(refusal.contains("create it on node h1 first"), "{refusal}");
    h1.ok(&format!(
        "mkdir {dir}/new && docker volume create -o type=none -o o=bind -o device={dir}/new bound"
    ));
    let refusal = h1.sh(&pontoon("swarm move bound --to h1")).stderr;
    assert!(refusal.contains("container other.1."), "{refusal}");
    h1.ok("docker service rm other bound");

    h1.ok("docker volume create data");
    let old = folder(&h1);
    h1.ok(&format!(
        "{create} --name db --mount src=data,dst=/data busybox sh -c 'touch /data/new; sleep 1d'"
    ));
    wait_for_replicas(60, &h1, "db", "1/1");
    h1.ok("docker service update -d --constraint-rm node.hostname==h2 db");
    h1.ok(&format!("mount -t tmpfs disk {old} && touch {old}/old"));
    let refusal = h1.sh(&pontoon("swarm move db --to h1")).stderr;
    assert!(refusal.contains("unmount it first"), "{refusal}");
    h1.ok(&format!("test -e {old}/old && umount {old}"));
    h1.ok(&pontoon("swarm move db --to h1"));
    h1.ok(&format!("test -e {old}/new"));

    h1.ok(&format!("truncate -s 16M {dir}/image && mkfs.ext4 -q {dir}/image && mkdir {old}/wal && mount -o loop {dir}/image {old}/wal"));
    h1.ok("docker service scale -d db=0 && docker run --rm -v data:/data busybox true");
    eventually_eq(60, String::new(), || h1.ok("docker ps -aq"));
    h1.ok(&format!("umount {old}/wal"));
    let refusal = h1.sh(&pontoon("swarm move db --to h2")).stderr;
    assert!(refusal.contains("wal is not mounted"), "{refusal}");
    lab.assert_clean();
}

/// Starts a move to h3, and calls `mishap` with the command's process when the tasks are told to stop. Returns whether it succeeds.
fn move_with(h1: &Host, mishap: impl FnOnce(&mut std::process::Child)) -> bool {
    let mut command = h1.command(&binary().to_string_lossy());
    command.args(["swarm", "move", "db", "--to", "h3", "-H"]);
    command.arg(format!("unix://{}", h1.socket().display()));
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "Stopping the tasks"));
    wait_until(30, "the task is told to stop", || {
        h1.ok("docker service ps --no-trunc db")
            .contains("waits while its volumes move")
    });
    mishap(&mut child);
    child.wait().unwrap().success()
}

#[lab::test(full)]
fn a_move_that_breaks_off_leaves_the_old_copy_in_use() {
    if skip_on_docker("Docker cannot move volumes") {
        return;
    }
    let mut lab = small_servers(3);
    let [h1, h2, h3] = lab.hosts();
    swarm_init(&h1);
    swarm_join_all(&[h2.clone(), h3.clone()], &h1);
    create_database(&h1);
    let restart = |host: &Host| {
        host.kill_daemon().unwrap();
        host.start_daemon().unwrap();
    };
    let all_answer = || {
        wait_until(120, "all nodes answer", || {
            h1.sh(&pontoon("ps 2>&1 >/dev/null")).stdout.is_empty()
                && h1.sh("docker node ls | grep -c Ready").stdout.trim() == "3"
        });
    };

    h2.ok(&format!("head -c 40M /dev/urandom >{}/rows", folder(&h2)));
    h3.ok(&with_roots(
        &h3,
        "fallocate -l $(($(df --output=avail -B1 $DATA | tail -1) - 30000000)) $DATA/ballast",
    ));
    let refusal = h1.sh(&pontoon("swarm move db --to h3"));
    assert!(
        refusal.stderr.contains("The data stays where it was"),
        "{}",
        refusal.stderr
    );
    h3.ok(&with_roots(&h3, "rm $DATA/ballast"));
    runs_on(&h2, 1);

    assert!(!move_with(&h1, |command| command.kill().unwrap()));
    runs_on(&h2, 2);
    for (starts, victim) in [(3, &h3), (4, &h1)] {
        assert!(!move_with(&h1, |_| restart(victim)));
        runs_on(&h2, starts);
        all_answer();
    }
    assert!(!move_with(&h1, |_| lab
        .network()
        .partition(&["h3"])
        .unwrap()));
    runs_on(&h2, 5);
    lab.network().heal().unwrap();
    all_answer();

    assert!(move_with(&h1, |_| {}));
    h3.power_off().unwrap();
    h3.start_daemon().unwrap();
    let rows = |host: &Host| host.ok(&format!("md5sum <{}/rows", folder(host)));
    assert_eq!(rows(&h3), rows(&h2));
    wait_until(120, "the database runs on h3", || {
        !h3.ok("docker ps -q").is_empty()
    });
    lab.assert_clean_except(|line| !line.contains("panicked"));
}

#[lab::test(full)]
fn managers_from_a_backup_before_a_move_find_the_newest_copy() {
    if skip_on_docker("Docker cannot move volumes") {
        return;
    }
    let lab = TestLab::swarm(&[3]);
    let [h1, h2, h3] = lab.hosts();
    h1.ok(&pontoon("swarm anywhere on"));
    create_database(&h1);
    let while_stopped = |line: &str| {
        h1.stop_daemon().unwrap();
        h1.ok(&with_roots(&h1, line));
        h1.start_daemon().unwrap();
    };
    while_stopped("cp -a $DATA/swarm $DATA/../backup");
    wait_until(120, "the move", || {
        h1.sh(&pontoon("swarm move db --to h3")).status == 0
    });
    runs_on(&h3, 2);

    while_stopped("rm -r $DATA/swarm && cp -a $DATA/../backup $DATA/swarm");
    h1.ok(&format!(
        "docker swarm init --force-new-cluster --advertise-addr {}",
        h1.addr
    ));
    runs_on(&h3, 3);
    assert_eq!(
        h2.ok(&format!("xargs -a {}/log", folder(&h2))),
        "open close"
    );
    lab.assert_clean_except(|line| !line.contains("panicked"));
}

/// Prints the rate of a move beside that of `tar` through a TCP pipe, and the pause. `MEGABYTES` and `RATE` set the size and the link.
#[test]
#[ignore = "make bench PARTS=moves"]
fn beside_tar() {
    let setting =
        |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.into());
    let megabytes: u64 = setting("MEGABYTES", "5000").parse().unwrap();
    let lab = TestLab::without_daemons(&[3]);
    let [h1, h2, h3] = lab.hosts();
    for host in [&h1, &h2, &h3] {
        host.add_disk_of(3 * (megabytes << 20) + (1 << 30)).unwrap();
        crate::common::start_pontoon(host, &[]);
        host.ok(&format!(
            "tc qdisc add dev eth0 root tbf rate {} burst 1m latency 20ms",
            setting("RATE", "1gbit")
        ));
    }
    crate::common::share_busybox(&lab.all_hosts());
    swarm_init(&h1);
    swarm_join_all(&[h2.clone(), h3.clone()], &h1);
    // It changes 50 MB in scattered places as it stops.
    let change = format!(
        "for i in $(seq 0 49); do dd if=/dev/urandom of=/data/rows bs=1M count=1 seek=$((i * {megabytes} / 50)) conv=notrunc; done"
    );
    h1.ok(&format!(
        "{CREATE_SERVICE} --name db --stop-grace-period 30s --constraint node.hostname==h2 --mount src=data,dst=/data busybox sh -c 'change() {{ {change}; exit; }}; trap change TERM; sleep 1d & wait'"
    ));
    wait_for_replicas(60, &h1, "db", "1/1");
    h1.ok("docker service update -d --constraint-rm node.hostname==h2 db");
    let source = folder(&h2);
    let run = |host: &Host, line: &str| host.command("bash").args(["-c", line]).spawn().unwrap();
    let finish = |mut child: std::process::Child| assert!(child.wait().unwrap().success());
    finish(run(
        &h2,
        &format!("head -c {megabytes}M /dev/urandom >{source}/rows && sync"),
    ));

    let receiver = run(
        &h3,
        &with_roots(
            &h3,
            "busybox nc -l -p 9000 -e $(which tar) -xC $DATA && sync -f $DATA",
        ),
    );
    wait_until(10, "tar listens", || h3.ok("ss -ltn").contains(":9000"));
    let begin = Instant::now();
    finish(run(
        &h2,
        &format!("tar -cC {source} rows >/dev/tcp/{}/9000", h3.addr),
    ));
    finish(receiver);
    let by_tar = begin.elapsed().as_secs_f64();
    h3.ok(&with_roots(&h3, "rm $DATA/rows"));

    let begin = Instant::now();
    finish(run(
        &h1,
        &pontoon(&format!(
            "swarm move db --to h3 -H unix://{}",
            h1.socket().display()
        )),
    ));
    let by_move = begin.elapsed().as_secs_f64();
    println!(
        "tar: {by_tar:.1} s, the whole move: {by_move:.1} s, ratio of the rates: {:.2}",
        by_tar / by_move
    );
    lab.assert_clean();
}
