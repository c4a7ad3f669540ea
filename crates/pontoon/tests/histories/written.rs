//! Histories around the faults that were found.

use crate::common::skip_on_docker;
use crate::player::play;
use crate::typos::TYPOS;

fn passes(hosts: usize, history: &str) {
    if skip_on_docker("the audit is for Pontoon's hosts") {
        return;
    }
    let steps = Vec::from_iter(history.lines().map(|line| line.trim().to_owned()));
    if let Err(failure) = play(hosts, &steps, true) {
        panic!(
            "after {}:\n{}",
            steps[failure.steps - 1],
            failure.faults.join("\n")
        );
    }
}

#[lab::test(full)]
fn whatever_ends_a_task_stops_its_container() {
    passes(1, "h1 docker network create -d overlay n1
         h1 docker service create $SERVICE --name s1 --network n1 --health-cmd 'test ! -e /sick' --health-interval 1s --health-retries 1 $SERVER
         h1 sicken $(task s1)
         h1 docker restart $(task s1)
         h1 ! docker rename $(task s1) c1");
}

#[lab::test(full)]
fn a_restarted_container_stays_its_task() {
    passes(1, "h1 docker network create -d overlay n1
         h1 docker service create $SERVICE --name s1 --network n1 --restart-condition none -p 8011:80 $SERVER
         h1 docker restart $(task s1)");
}

#[lab::test(full)]
fn a_daemon_is_killed_while_it_stops_an_unhealthy_task() {
    passes(1, "h1 docker service create $SERVICE --name s1 --restart-condition on-failure --stop-grace-period 30s \
            --health-cmd 'test ! -e /sick' --health-interval 1s --health-retries 1 busybox sh -c 'trap \"touch /told\" TERM; sleep 1d & wait; sleep 3'
         h1 t=$(task s1); sicken $t; until test -e /proc/$(pid $t)/root/told; do sleep 0.1; done; kill-daemon");
}

#[lab::test(full)]
fn a_daemon_is_killed_while_it_removes_a_task() {
    passes(2, "h1 docker service create $SERVICE --name s1 --stop-grace-period 15s --constraint node.role==worker $SERVER
         h2 docker inspect -f '{{.Config.StopTimeout}}' $(task s1) | grep -x 15
         h2 docker swarm leave >/dev/null 2>&1 & sleep 2; kill-daemon");
}

#[lab::test(full)]
fn a_paused_task_outlasts_its_daemon() {
    passes(
        1,
        "h1 docker service create $SERVICE --name s1 $SERVER
         h1 docker pause $(task s1); restart-daemon
         h1 sleep 3; docker service ps s1 --format '{{.CurrentState}}' | cut -d' ' -f1 | xargs | grep -x Running
         h1 docker unpause $(task s1)",
    );
}

#[lab::test(full)]
fn route_and_port_follow_the_present_networks() {
    passes(
        1,
        "h1 docker network create -d overlay --attachable n1
         h1 docker run -d --name c1 -p 8001:80 $SERVER
         h1 docker network connect n1 c1
         h1 docker network disconnect bridge c1
         h1 docker network connect bridge c1
         h1 docker network disconnect bridge c1
         h1 docker network connect bridge c1
         h1 docker network disconnect bridge c1
         h1 docker network connect bridge c1
         h1 docker network disconnect bridge c1
         h1 docker network connect bridge c1",
    );
}

#[lab::test(full)]
fn ports_with_one_target_are_listed_once() {
    passes(1, "h1 docker network create n1
         h1 docker run -d --name c1 -p 80 -p 80 -p 8001:80 -p 8001-8004:80 $SERVER
         h1 docker network connect n1 c1
         h1 docker service create $SERVICE --name s1 -p mode=host,target=80 -p mode=host,target=80,published=8011 $SERVER");
}

#[lab::test(full)]
fn a_bridge_keeps_its_mtu_without_containers() {
    passes(
        1,
        "h1 docker network create -o com.docker.network.driver.mtu=1300 n1
         h1 docker run -d --name c1 --network n1 $SERVER
         h1 docker kill c1; sleep 1",
    );
}

#[lab::test(full)]
fn a_pause_that_was_not_stored_is_found() {
    passes(1, "h1 docker run -d --name c1 $SERVER
         h1 cd /sys/fs/cgroup; own=/proc/$(pid c1)/cgroup; \
            echo FROZEN >freezer$(sed -n s/.*:freezer://p $own)/freezer.state || echo 1 >.$(cut -d: -f3 $own)/cgroup.freeze; kill-daemon
         h1 docker unpause c1");
}

#[lab::test(full)]
fn mistyped_values_work_or_are_refused_by_name() {
    let step = |(number, (line, refusal)): (usize, &(&str, &str))| {
        let line = line.replace("NAME", &format!("typo{number}"));
        match *refusal {
            "" => format!("h1 {line}"),
            _ => format!("h1 ! answer=$( ({line}) 2>&1) && echo \"$answer\" | grep -F '{refusal}'"),
        }
    };
    let steps = Vec::from_iter(TYPOS.iter().enumerate().map(step));
    passes(1, &steps.join("\n"));
}
