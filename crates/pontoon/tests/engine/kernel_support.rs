//! Kernel features that a host may lack: cgroup versions and VXLAN. Each test covers both cases; `make test-all PARTS=vm` runs them in a
//! virtual machine whose kernel differs from this machine's.

use crate::common::container::{can_ping, inspect, run};
use crate::common::{
    Shell as _, TestLab, eventually_eq, footprint, is_docker, skip_on_docker, skip_part_on_docker,
    wait_until,
};
use lab::Host;

/// Whether the host has cgroup version 2 alone.
fn has_cgroup_v2() -> bool {
    std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

#[lab::test(full)]
fn crun_runs_containers_or_reports_why_not() {
    if skip_on_docker("Docker would need crun in its configuration") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let before = footprint(&h1);
    if has_cgroup_v2() {
        assert_limits_and_lifecycle(&h1, "crun");
    } else {
        lab::skip("crun needs cgroup v2: only the error was checked");
        // crun rejects hosts that mix cgroup versions 1 and 2: its message reaches the user.
        let refused = h1.sh("docker run -d --name c1 --runtime crun busybox sleep 60");
        assert_eq!(refused.status, 125, "{}", refused.stderr);
        assert!(refused.stderr.contains("cgroup"), "{}", refused.stderr);
        h1.ok("docker rm c1");
    }
    assert_eq!(footprint(&h1), before);
    lab.assert_clean();
}

#[lab::test(full)]
fn limits_apply_with_the_hosts_cgroup_version() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let version = if has_cgroup_v2() { "2" } else { "1" };
    assert_eq!(h1.ok("docker info -f '{{.CgroupVersion}}'"), version);
    assert_limits_and_lifecycle(&h1, "runc");
    lab.assert_clean();
}

/// Runs a container with limits through its whole life: update, exec, pause, daemon restart, stop, out of memory.
fn assert_limits_and_lifecycle(host: &Host, runtime: &str) {
    let id = run(
        host,
        "c1",
        &format!("--runtime {runtime} -m 64m --cpus 0.5 --pids-limit 50"),
    );
    let limit = |controller: &str, v1: &str, v2: &str| {
        let (root, file) = match has_cgroup_v2() {
            true => ("/sys/fs/cgroup".to_string(), v2),
            false => (format!("/sys/fs/cgroup/{controller}"), v1),
        };
        host.ok(&format!("cat {root}{}/{id}/{file}", host.cgroup()))
    };
    let memory = || limit("memory", "memory.limit_in_bytes", "memory.max");
    assert_eq!(memory(), (64 << 20).to_string());
    assert_eq!(limit("pids", "pids.max", "pids.max"), "50");
    let quota = limit("cpu", "cpu.cfs_quota_us", "cpu.max");
    assert_eq!(quota.split(' ').next(), Some("50000"), "{quota}");
    host.ok("docker update -m 96m --memory-swap 96m c1");
    assert_eq!(memory(), (96 << 20).to_string());

    assert_eq!(host.ok("docker exec c1 sh -c 'echo $((6 * 7))'"), "42");
    host.ok("docker pause c1");
    assert_eq!(inspect(host, "c1", "{{.State.Status}}"), "paused");
    host.ok("docker unpause c1");
    assert!(host.ok("docker top c1").contains("sleep 3600"));
    // The container survives its daemon, which finds it again.
    let started = inspect(host, "c1", "{{.State.StartedAt}}");
    if !skip_part_on_docker() {
        host.kill_daemon().unwrap();
        host.restart_daemon().unwrap();
    }
    assert_eq!(inspect(host, "c1", "{{.State.StartedAt}}"), started);
    assert!(can_ping(host, "c1", &host.addr.to_string()));
    host.ok("docker stop c1");
    assert_eq!(inspect(host, "c1", "{{.State.ExitCode}}"), "137");
    // A container that uses too much memory is killed and reported as such.
    host.ok(&format!(
        "docker run -d --name greedy --runtime {runtime} -m 16m --memory-swap 16m busybox sh -c 'tail -c 64m /dev/zero'"
    ));
    eventually_eq(20, "exited true".to_string(), || {
        inspect(host, "greedy", "{{.State.Status}} {{.State.OOMKilled}}")
    });
    // So is one that outlives its worker, and only once.
    host.ok(&format!(
        "docker run -d --name parent --runtime {runtime} -m 16m --memory-swap 16m busybox \
         sh -c 'dd if=/dev/zero of=/dev/null bs=100M count=1; exec sleep 1d'"
    ));
    // Docker 20.10 sets the field only when a container ends.
    eventually_eq(20, format!("running {}", !is_docker()), || {
        inspect(host, "parent", "{{.State.Status}} {{.State.OOMKilled}}")
    });
    host.ok("docker rm -f c1 greedy parent");
    let events = "docker events --since 1 --until $(date +%s.%N) -f event=oom --format '{{.Actor.Attributes.name}}'";
    // Docker 20.10 repeats the event.
    let once = if is_docker() { "| uniq" } else { "" };
    assert_eq!(host.ok(&format!("{events} {once}")), "greedy\nparent");
    let group = format!("{}/{id}", host.cgroup());
    assert_eq!(
        host.ok(&format!("find /sys/fs/cgroup -path '*{group}'")),
        ""
    );
}

#[lab::test(full)]
fn overlay_networks_need_vxlan() {
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable att");
    let before = footprint(&h1);
    let has_vxlan = !h1
        .sh("ip link add probe type vxlan")
        .stderr
        .contains("Unknown device type");
    let attach = h1.sh("docker run -d --name c1 --stop-timeout 0 --network att busybox sleep 3600");
    assert_eq!(attach.status == 0, has_vxlan, "{}", attach.stderr);
    let doctor = h1.sh(&format!("{} doctor", crate::common::binary().display()));
    assert_eq!(
        doctor.stdout.contains("the module vxlan is missing"),
        !has_vxlan
    );
    if !has_vxlan {
        let reason =
            "this kernel has no vxlan devices: load the module vxlan or use a kernel built with it";
        assert!(attach.stderr.contains(reason), "{}", attach.stderr);
        // A task fails with the same reason.
        h1.ok("docker service create -d --name s --network att --restart-condition none busybox sleep 3600");
        wait_until(20, "the task reports the reason", || {
            h1.ok("docker service ps --no-trunc --format '{{.CurrentState}} {{.Error}}' s")
                .contains(reason)
        });
        h1.ok("docker service rm s");
        // Other networks still work.
        run(&h1, "c2", "");
        assert!(can_ping(&h1, "c2", &h1.addr.to_string()));
        h1.ok("docker rm -f c2");
    }
    h1.ok("docker rm -f c1");
    // `before` may have been read during an attempt to join the ingress network.
    // dockerd joins that network only after `swarm init` has returned.
    if !skip_part_on_docker() {
        wait_until(10, "nothing is left on the host", || {
            footprint(&h1).iter().all(|line| before.contains(line))
        });
    }
    // The ingress network needs VXLAN, too: the daemon logs that it is missing.
    lab.assert_clean_except(|error| {
        !has_vxlan && error.contains("this kernel has no vxlan devices")
    });
}
