//! A stack with what releases have stored since 0.7.0: the node of a service's data, a slot's unnamed volume, the versions
//! of a config, a service's changes and a schedule.

use crate::common::swarm::wait_for_replicas;
use crate::common::{Shell as _, binary, eventually_eq};
use crate::site::{Site, succeeds};

const STACK: &str = r#"
version: "3.8"
services:
  db:
    image: pages
    command: busybox sh -c 'busybox cat /page | busybox tee -a /state/log >>/data/log; exec busybox sleep 1d'
    stop_signal: KILL
    volumes: ["/bin/busybox:/bin/busybox:ro", "data:/data", /state]
    configs: [page]
    deploy:
      restart_policy: {delay: 0s}
  report:
    image: pages
    command: busybox true
    volumes: ["/bin/busybox:/bin/busybox:ro"]
    deploy:
      mode: replicated-job
      labels: {pontoon.schedule: "30 3 * * * Europe/Berlin"}
volumes:
  data:
configs:
  page: {file: page}
"#;

/// Waits until the database has written these pages to both of its volumes on the second host, one at each start.
fn assert_logged(site: &Site, pages: &str) {
    let read = "docker exec $(docker ps -qf name=blog_db) busybox cat /data/log /state/log | xargs";
    eventually_eq(60, format!("{pages} {pages}"), || {
        site.hosts[1].sh(read).stdout.trim().to_owned()
    });
}

pub fn fill(site: &Site) {
    let h1 = &site.hosts[0];
    std::fs::write(h1.dir().join("blog.yaml"), STACK).unwrap();
    let deploy = |page: &str| {
        h1.ok(&format!(
            "cd {} && echo {page} >page && docker stack deploy -d --resolve-image never -c blog.yaml blog",
            h1.dir().display()
        ))
    };
    h1.ok("docker node update --availability pause h1");
    deploy("winter");
    assert_logged(site, "winter");
    wait_for_replicas(60, h1, "blog_db", "1/1");
    h1.ok("docker node update --availability active h1");
    deploy("spring");
    assert_logged(site, "winter spring");
    succeeds(
        h1,
        "docker service inspect -f {{.UpdateStatus.State}} blog_db | grep completed",
    );
}

pub fn assert_works(site: &Site) {
    let h1 = &site.hosts[0];
    let pontoon = |line: &str| h1.ok(&format!("{} {line}", binary().display()));
    assert_logged(site, "winter spring spring");
    assert!(pontoon("swarm changes blog_db").contains("ContainerSpec.Configs"));
    assert!(pontoon("swarm schedules").contains("30 3 * * * Europe/Berlin"));
    h1.ok("docker service rollback -d blog_db");
    assert_logged(site, "winter spring spring winter");
    h1.ok("docker node update --availability drain h2");
    succeeds(
        h1,
        "docker service ps --no-trunc blog_db | grep 'waits for its volumes on node h2'",
    );
}
