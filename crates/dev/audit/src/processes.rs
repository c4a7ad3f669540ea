//! Exactly the containers that should run do, and a slot has one process.

use std::collections::BTreeSet;

use crate::kernel::{cgroup_dir, cgroup_of, is_id, names_in};
use crate::site::{Node, Site};

pub fn check_containers(node: &Node, faults: &mut Vec<String>) {
    let host = &node.host.name;
    let running = || node.containers.iter().filter(|container| container.runs());
    for id in names_in(&cgroup_dir("pids", &node.host.cgroup())) {
        let is_plugin = is_id(&id, 64)
            && node
                .host
                .dir()
                .join("exec/plugins")
                .join(&id[..12])
                .exists();
        if is_id(&id, 64) && !is_plugin && running().all(|container| container.id != id) {
            faults.push(format!("{host}: no running container has the cgroup {id}"));
        }
    }
    // A host with a system of its own has only cgroup v2.
    let has_system = node.host.system_pid().is_some();
    let hierarchy = if has_system { "unified" } else { "freezer" };
    for container in running() {
        let name = container.name();
        let status = &container.state.status;
        let cgroup = cgroup_of(&node.process_of(container), hierarchy).unwrap_or_default();
        let has = |file, text| {
            std::fs::read_to_string(cgroup.join(file)).is_ok_and(|found| found.contains(text))
        };
        let is_frozen = has("freezer.state", "FROZEN") || has("cgroup.events", "frozen 1");
        if !cgroup.to_string_lossy().contains(&container.id) {
            faults.push(format!(
                "{host}/{name} is {status}, but its process is not in its cgroup"
            ));
        } else if is_frozen != (status == "paused") {
            faults.push(format!(
                "{host}/{name} is {status}, but its freezer says otherwise"
            ));
        }
        if container.task_id().is_some() && container.state.health.status == "unhealthy" {
            faults.push(format!(
                "{host}/{name} is an unhealthy task, and still runs"
            ));
        }
    }
}

pub fn check_tasks(site: &Site, faults: &mut Vec<String>) {
    if !site.has_manager {
        return;
    }
    let containers = site.present_nodes().flat_map(|node| &node.containers);
    let running = containers.filter(|container| container.runs());
    let mut unclaimed = BTreeSet::from_iter(running.filter_map(|container| container.task_id()));
    let mut slots = BTreeSet::new();
    for task in site.tasks.iter().filter(|task| !task.service_id.is_empty()) {
        let id = &task.id;
        let state = &*task.status.state;
        if !unclaimed.remove(id) {
            // A node that has left reports no more states.
            if state == "running"
                && site
                    .present_nodes()
                    .any(|node| node.membership.node_id == task.node_id)
            {
                faults.push(format!("task {id} is running, but has no process"));
            }
            continue;
        }
        let desired = &*task.desired_state;
        if !matches!(state, "starting" | "running") || !matches!(desired, "running" | "complete") {
            faults.push(format!(
                "task {id} is {state} and should be {desired}, but has a process"
            ));
        }
        let node_of_global = (task.slot == 0).then_some(&task.node_id);
        if !slots.insert((&task.service_id, task.slot, node_of_global)) {
            faults.push(format!("the slot of task {id} has two processes"));
        }
        let ports = &task.status.port_status.ports;
        if BTreeSet::from_iter(
            ports
                .iter()
                .map(|port| (port.published_port, &port.protocol)),
        )
        .len()
            < ports.len()
        {
            faults.push(format!("task {id} lists a port twice"));
        }
    }
    for id in unclaimed {
        faults.push(format!("task {id} was removed, but has a process"));
    }
}
