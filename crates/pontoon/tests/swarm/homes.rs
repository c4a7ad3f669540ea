//! Services with local volumes, when they change or their node does.

use lab::Host;

use crate::common::background::Background;
use crate::common::swarm::{CREATE_SERVICE, node_id, swarm_join, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

/// A database that takes its time to close.
const DATABASE: &str = r#"--stop-grace-period 30s busybox sh -c 'echo open >>/data/log; trap "sleep 4; echo close >>/data/log; exit" TERM; sleep 1d & wait'"#;

fn log(host: &Host, volume: &str) -> String {
    let line = format!("xargs -a $(docker volume inspect -f '{{{{.Mountpoint}}}}' {volume})/log");
    host.sh(&line).stdout.trim().to_owned()
}

#[lab::test(full)]
fn a_database_stays_with_its_volume_or_says_that_it_has_left() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let mut lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let says = |service: &str, text: &str| {
        wait_until(90, text, || {
            h1.ok(&format!("docker service ps --no-trunc {service}"))
                .contains(text)
        });
    };
    let program = binary();
    let pontoon = program.display();
    h1.ok("docker node update --availability pause h1");
    for (name, options) in [
        ("stays", ""),
        ("freed", ""),
        ("moves", "-l pontoon.stay-with-volumes=false"),
        (
            "tied",
            "-l pontoon.stay-with-volumes=false --constraint node.hostname==h2",
        ),
    ] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --mount src={name},dst=/data {options} {DATABASE}"
        ));
        wait_for_replicas(60, &h1, name, "1/1");
    }
    h1.ok("docker node update --availability active h1");
    assert!(
        h1.sh(&format!("{pontoon} swarm release stays"))
            .stderr
            .contains("does not wait")
    );
    let first = task_on(&h2, "stays");

    lab.network().partition(&["h2"]).unwrap();
    says("stays", "waits for its volumes on node h2");
    wait_for_replicas(10, &h1, "stays", "0/1");
    says("moves", "moved without its volumes, which are on node h2");
    let listed = h1.sh(&format!("{} swarm volumes", binary().display()));
    assert!(listed.stderr.contains("h2 has not listed"), "{listed:?}");
    // The CLI rounds --until down to a whole second.
    crate::common::wait_until(10, "the move is among the events", || {
        h1.ok("docker events --since 1h --until 0s -f event=move")
            .contains("name=moves")
    });
    h1.ok(&format!("{pontoon} swarm release freed.1 --to h1"));
    eventually_eq(60, "open".to_owned(), || log(&h1, "freed"));
    wait_for_replicas(60, &h1, "moves", "1/1");

    lab.network().heal().unwrap();
    eventually_eq(90, "open close open".to_owned(), || log(&h2, "tied"));
    assert_eq!(task_on(&h2, "stays"), first);
    assert_eq!(log(&h1, "stays"), "");

    h1.ok("docker service update -d --label-rm pontoon.stay-with-volumes moves");
    h1.ok("docker node update --availability drain h1");
    says("moves", "waits for its volumes on node h1");
    lab.assert_clean();
}

#[lab::test(quick)]
fn data_belongs_to_its_volume() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let program = binary();
    let pontoon = |line: &str| h1.sh(&format!("{} {line}", program.display())).stdout;
    // The scheduler would choose h1.
    h1.ok(&format!(
        "{CREATE_SERVICE} --name busy --replicas 2 --constraint node.hostname==h2 busybox sleep 1d"
    ));
    h1.ok("docker volume create data");
    h2.ok("docker run --rm -v data:/data busybox sh -c 'echo seed >/data/log'");
    let database = DATABASE.replace("sleep 4", "sleep 1");
    let create = |name: &str| {
        let options = "--update-order start-first --mount src=data,dst=/data";
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} {options} {database} 2>&1"
        ))
    };
    let mut expected = "seed open".to_owned();
    let mut expect = |more: &str| {
        expected += more;
        eventually_eq(90, expected.clone(), || log(&h2, "data"));
    };
    let said = create("db");
    assert!(
        said.contains("stops its old task first") && said.contains("db stays on the node"),
        "{said}"
    );
    expect("");
    h1.ok("docker service update -d --force db");
    expect(" close open");
    h1.ok("docker service rm db");
    create("postgres");
    expect(" close open");

    h1.ok("docker service create -d --no-resolve-image --name backup --mode replicated-job --mount src=data,dst=/data,ro busybox head -1 /data/log");
    eventually_eq(60, "seed".to_owned(), || {
        h1.ok("docker service logs --raw backup")
    });
    // The job counts as a user until its end is reported.
    let rows = "VOLUME NODE DATA USED BY data h1 none data h2 yes postgres.1";
    eventually_eq(30, rows.to_owned(), || {
        Vec::from_iter(pontoon("swarm volumes").split_whitespace()).join(" ")
    });
    assert!(!pontoon("doctor").contains("expects one copy"));
    h1.ok("docker run --rm -v data:/data busybox touch /data/stray");
    assert!(pontoon("doctor").contains("but postgres expects one copy"));

    let former = node_id(&h2);
    h2.ok("docker swarm leave");
    h1.ok(&format!("docker node rm -f {former}"));
    swarm_join(&h2, &h1);
    expect(" close open");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_task_waits_for_the_restore_of_just_the_volumes_that_were_gone() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    let says = |text: &str| {
        wait_until(60, text, || {
            h1.ok("docker service ps --no-trunc -f desired-state=running db")
                .contains(text)
        });
    };
    let restore = "docker run -d --name wal -v wal:/data busybox sleep 1d";
    h1.ok("docker run -d --name certbot -v certs:/certs busybox sleep 1d");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name db --mount src=data,dst=/data --mount src=wal,dst=/wal --mount src=certs,dst=/certs,ro \
         busybox sh -c 'echo open | tee -a /wal/log >>/data/log; sleep 1d'"
    ));
    eventually_eq(60, "open".to_owned(), || log(&h1, "data"));
    wait_for_replicas(60, &h1, "db", "1/1");
    h1.ok("docker node update --availability drain h1");
    wait_until(60, "the volumes are removed", || {
        let line = "docker container prune -f && docker volume rm -f data wal";
        h1.sh(line).status == 0
    });
    h1.ok("docker node update --availability active h1");
    says("volume data is gone");

    h1.ok(restore);
    h1.ok("docker run --rm -v data:/data busybox sh -c 'echo restored >/data/log'");
    says("volume wal is being restored: the task starts when container wal is removed");
    // One restore is aborted while another runs.
    h1.ok("docker run -d --name data -v data:/data busybox sleep 1d");
    says("volume data is being restored");
    h1.ok("docker rm -f wal && docker volume rm wal");
    says("volume wal is gone");
    h1.ok(restore);
    h1.ok("docker run -d --name reader -v wal:/data:ro busybox sleep 1d");
    h1.ok("docker exec wal sh -c 'echo restored >/data/log' && docker rm -f wal data");
    eventually_eq(60, "restored open".to_owned(), || log(&h1, "wal"));
    lab.assert_clean();
}

#[lab::test(full)]
fn no_task_starts_on_a_lost_volume_before_its_restore_has_ended() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    let all_say = |services: &str, count: usize, text: &str| {
        let line = format!(
            "docker service ps --no-trunc --format '{{{{.DesiredState}}}} {{{{.Error}}}}' {services} | grep -v ^Shutdown"
        );
        eventually_eq(60, count, || h1.sh(&line).stdout.matches(text).count());
    };
    let create = |options: &str, command: &str| {
        h1.ok(&format!(
            "docker service create -d --no-resolve-image --stop-grace-period 0s --mount src=data,dst=/data {options} \
             busybox sh -c 'echo $(cat /data/rows) >>/data/log; {command}'"
        ));
    };
    h1.ok("docker run --rm -v data:/data busybox sh -c 'echo old >/data/rows'");
    create("--name db", "sleep 1d");
    wait_for_replicas(60, &h1, "db", "1/1");
    create("--name agent --mode global", "sleep 1d");
    wait_for_replicas(60, &h1, "agent", "1/1");
    h1.ok("docker node update --availability drain h1");
    wait_until(60, "the volume is removed", || {
        let line = "docker container prune -f && docker volume rm data";
        h1.sh(line).status == 0
    });
    create("--name second", "sleep 1d");
    h1.ok("docker node update --availability active h1");
    all_say("db second agent", 3, "volume data is gone");
    h1.ok("docker service rm agent");
    wait_until(60, "the agent's task is removed", || {
        h1.ok("docker node ps -q -f name=agent").is_empty()
    });

    // Neither new tasks nor readers pass an empty volume off as the data.
    h1.ok("docker service scale -d db=2");
    all_say("db second", 3, "volume data is gone");
    h1.ok("docker run --rm -v data:/data:ro busybox ls /data");
    all_say("db second", 3, "is still empty");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name reader --mode global --mount src=data,dst=/data,ro busybox sleep 1d"
    ));
    wait_for_replicas(60, &h1, "reader", "1/1");
    h1.ok("docker service update -d --force second");
    all_say("db second", 3, "is still empty");

    h1.ok("docker run -d --name restore -v data:/data busybox sh -c 'echo first >/data/rows; sleep 1d'");
    all_say("db second", 3, "is being restored");
    // No task that has seen the loss is left, and the daemon is a new one.
    h1.ok("docker service rm second && docker service scale -d db=0");
    eventually_eq(60, String::new(), || h1.ok("docker service ps -q db"));
    h1.restart_daemon().unwrap();
    wait_until(60, "the manager is back", || {
        h1.sh("docker service scale -d db=1").status == 0
    });
    create("--name backup --mode replicated-job", "true");
    all_say("db backup", 2, "is being restored");

    // A stopped container can still restore files.
    h1.ok("docker kill restore && docker wait restore && sleep 3");
    h1.ok(&format!(
        "cd {} && echo first last >rows && docker cp rows restore:/data/ && docker rm restore",
        h1.dir().display()
    ));
    eventually_eq(60, "first last first last".to_owned(), || log(&h1, "data"));

    // From now on, a user's writer holds up nothing.
    h1.ok("docker run -d --name writer -v data:/data busybox sleep 1d");
    create("--name third", "sleep 1d");
    wait_for_replicas(60, &h1, "third", "1/1");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_volume_that_is_gone_is_not_replaced_by_an_empty_one() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let create = format!("{CREATE_SERVICE} --restart-delay 1s");
    let database = DATABASE.replace("sleep 4; ", "");
    h1.ok(
        "docker swarm update --task-history-limit 1 && docker node update --availability pause h1",
    );
    h1.ok(&format!(
        "{create} --name db --mount src=data,dst=/data {database}"
    ));
    wait_for_replicas(60, &h1, "db", "1/1");
    let remove = |host: &Host| {
        wait_until(60, "the volume is removed", || {
            host.sh("docker container prune -f && docker volume rm data")
                .status
                == 0
        });
    };

    h1.ok(
        "docker node update --availability active h1 && docker node update --availability drain h2",
    );
    remove(&h2);
    h1.ok("docker node update --availability active h2");
    let waits = || {
        wait_until(60, "the task waits", || {
            h1.ok("docker service ps --no-trunc -f desired-state=running db")
                .contains("volume data is gone")
        });
    };
    waits();
    // A stray copy does not attract it.
    h1.ok("docker run --rm -v data:/data busybox touch /data/stray && docker service update -d --force db && sleep 3");
    waits();
    h1.ok("docker volume rm data");
    assert_eq!(h2.ok("docker volume ls -q"), "");
    h1.ok("docker service scale -d db=0");
    wait_until(60, "the task is removed", || {
        h1.ok("docker service ps -q -f desired-state=running db")
            .is_empty()
    });
    h1.ok("docker node update --availability pause h1 && docker service scale -d db=1");
    eventually_eq(60, "open".to_owned(), || log(&h2, "data"));
    wait_for_replicas(60, &h1, "db", "1/1");
    h1.ok("docker node update --availability active h1");

    // It is restored while the task waits.
    h1.ok("docker node update --availability drain h2");
    remove(&h2);
    h1.ok("docker node update --availability active h2");
    waits();
    h2.ok("docker run -d --rm --name restore -v data:/data busybox sleep 1d");
    wait_until(60, "the task waits for the restore", || {
        h1.ok("docker service ps --no-trunc -f desired-state=running db")
            .contains("is being restored")
    });
    h2.ok("docker exec restore sh -c 'test ! -e /data/log && echo restored >/data/log' && docker kill restore");
    eventually_eq(60, "restored open".to_owned(), || log(&h2, "data"));

    // It is moved by hand.
    for (from, to) in [(&h2, &h1), (&h1, &h2), (&h2, &h1)] {
        h1.ok("docker service scale -d db=0");
        to.ok("docker run --rm -v data:/data busybox sh -c 'echo moved >/data/log'");
        remove(from);
        let said = h1.ok("docker service scale -d db=1 2>&1");
        let warning = format!("gone from node {}; node {} has one", from.name, to.name);
        assert!(said.contains(&warning), "{said}");
        eventually_eq(60, "moved open".to_owned(), || log(to, "data"));
    }

    // It is emptied on purpose.
    h1.ok("docker service scale -d db=0");
    remove(&h1);
    h1.ok("docker service scale -d db=1");
    eventually_eq(60, "open".to_owned(), || {
        log(&h1, "data") + &log(&h2, "data")
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn an_images_volume_stays_with_its_slot_and_no_prune_takes_a_services_data() {
    if skip_on_docker("Docker gives each task new volumes") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker swarm update --task-history-limit 1");
    h1.ok("id=$(docker create busybox true) && docker commit -c 'VOLUME /state /tmp' $id store && docker rm $id");
    let count = r#"sh -c 'echo x >>/state/n; echo x >>/tmp/n; echo x >>/data/n; sleep 1d'"#;
    h1.ok(&format!(
        "docker service create -d --name db --restart-delay 0s --stop-signal KILL --constraint node.role==worker --mount src=data,dst=/data store {count}"
    ));
    let starts = |expected: &str| {
        eventually_eq(90, expected.to_owned(), || {
            let line = "docker exec $(docker ps -qf name=db) sh -c 'for d in state tmp data; do wc -l </$d/n; done' | xargs";
            h2.sh(line).stdout.trim().to_owned()
        });
    };
    starts("1 1 1");
    h2.ok("docker kill $(docker ps -qf name=db)");
    starts("2 1 2");
    h1.ok("docker service update -d --update-order start-first --env-add V=2 db");
    starts("3 1 3");

    h1.ok("docker service scale -d db=0");
    eventually_eq(60, String::new(), || h2.ok("docker ps -aq"));
    h2.ok("docker volume create unused && docker volume prune -af");
    assert_eq!(h2.ok("docker volume ls -q").lines().count(), 2);
    h1.stop_daemon().unwrap();
    h2.ok("docker volume prune -af");
    h1.start_daemon().unwrap();
    wait_until(90, "the manager answers", || {
        h1.sh("docker service scale -d db=1").status == 0
    });
    starts("4 1 4");

    h1.ok("docker service rm db");
    eventually_eq(60, String::new(), || {
        h2.ok("docker volume prune -af >/dev/null; docker volume ls -q")
    });
    lab.assert_clean_except(|line| line.contains("cannot ask the leader which volumes"));
}

#[lab::test(full)]
fn a_volume_that_was_left_empty_ties_nothing_and_replicas_share_theirs() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker node update --availability pause h1");
    for name in ["empty", "site"] {
        h1.ok(&format!(
            "{CREATE_SERVICE} --name {name} --stop-signal KILL --mount src={name},dst=/data busybox sleep 1d"
        ));
        wait_for_replicas(60, &h1, name, "1/1");
    }
    h2.ok(&format!(
        "docker exec {} touch /data/photo",
        task_on(&h2, "site")
    ));
    h1.ok("docker node update --availability active h1 && docker service scale -d site=3");
    wait_for_replicas(60, &h1, "site", "3/3");
    assert_eq!(h1.ok("docker ps -q"), "");
    let refusal =
        h1.sh("docker service update -d --publish-add mode=host,published=8080,target=80 site");
    assert!(
        refusal.stderr.contains("have to share a node"),
        "{}",
        refusal.stderr
    );

    h1.ok("docker node update --availability drain h2");
    eventually_eq(60, "empty".to_owned(), || {
        h1.ok("docker ps --format '{{.Names}}' | cut -d. -f1")
    });
    wait_for_replicas(60, &h1, "site", "0/3");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_volume_that_is_bound_to_a_share_fails_over_to_a_node_that_has_never_had_it() {
    if skip_on_docker("Docker knows nothing of a task's volumes") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let dir = h1.dir().display().to_string();
    h1.ok(&format!("mkdir -p {dir}/files/app {dir}/nas"));
    let server = format!("bindfs -f -o subtype=sshfs {dir}/files {dir}/nas");
    let server = Background::start(&h1, &server);
    wait_until(5, "the file server answers", || {
        h1.sh(&format!("ls -d {dir}/nas/app")).status == 0
    });
    let options = format!("volume-opt=type=none,volume-opt=o=bind,volume-opt=device={dir}/nas/app");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name db --constraint node.hostname==h2 --mount src=data,dst=/data,{options} {DATABASE}"
    ));
    wait_for_replicas(60, &h1, "db", "1/1");
    h1.ok("docker service update -d --constraint-rm node.hostname==h2 db");
    h1.ok("docker node update --availability drain h2");
    eventually_eq(90, "open close open".to_owned(), || {
        h1.ok(&format!("xargs -a {dir}/files/app/log"))
    });
    assert_eq!(h2.ok("docker ps -q"), "");
    h1.ok("docker service rm db");
    eventually_eq(60, String::new(), || h1.ok("docker ps -aq"));
    h1.ok(&format!("umount {dir}/nas"));
    drop(server);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_volume_that_is_named_after_its_host_outlasts_a_new_host_name() {
    if skip_on_docker("the lab's dockerd keeps its name") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok(&format!(
        "{CREATE_SERVICE} --name db --mount 'src=db-{{{{.Node.Hostname}}}},dst=/data' {DATABASE}"
    ));
    wait_for_replicas(60, &h1, "db", "1/1");
    let daemon = h1.daemon_pid().unwrap();
    h1.ok(&format!("nsenter -t {daemon} -u hostname renamed"));
    h1.ok("docker service rm db");
    eventually_eq(60, String::new(), || h1.ok("docker ps -aq"));
    h1.ok(&format!("nsenter -t {daemon} -u hostname h1"));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name next --mount src=db-h1,dst=/data {DATABASE}"
    ));
    eventually_eq(60, "open close open".to_owned(), || log(&h1, "db-h1"));
    lab.assert_clean();
}
