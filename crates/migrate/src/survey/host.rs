//! Checks the engines, their units and the swarm's node.

use anyhow::Result;

use crate::engines::Engines;
use crate::inventory::Side;
use crate::plan::Plan;
use crate::request::Host;
use crate::units;

pub fn check(engines: &Engines<'_, impl Host>, plan: &mut Plan) -> Result<()> {
    let to = engines.request.to;
    let from = to.other();
    let node = match to {
        Side::Pontoon => engines.roots.node().plan(),
        Side::Docker => engines.roots.node().plan_undo(),
    };
    plan.node = node.node;
    plan.refused.extend(node.refused);
    if engines.request.is_in_mesh && to == Side::Pontoon {
        plan.first.push("this host is in a mesh beside Docker, which would keep Pontoon from starting: run pontoon mesh leave".to_owned());
    }
    let keys = engines.request.pontoons_keys.join(", ");
    if !keys.is_empty() && to == Side::Docker {
        plan.first.push(format!("dockerd would not start with these keys in its daemon.json: {keys}; remove them, and take a host out of its mesh with pontoon mesh leave"));
    }
    for side in [from, to] {
        let names = engines.processes(side)?.join(", ");
        let stops_them = engines.request.manages_units && side == from;
        if !names.is_empty() && !engines.is_running(side) {
            plan.first.push(format!("containers run although {side} does not: {names}; start {side}, so that they can be stopped cleanly"));
        } else if !names.is_empty() && !stops_them {
            plan.first.push(format!(
                "containers still run under {side}: {names}; stop them"
            ));
        }
    }
    if engines.request.manages_units {
        check_units(engines, plan);
    } else {
        describe_manual_steps(engines, plan);
    }
    plan.steps.push(format!(
        "removes {from}'s bridges, routes and firewall rules"
    ));
    Ok(())
}

fn describe_manual_steps(engines: &Engines<'_, impl Host>, plan: &mut Plan) {
    let docker = engines.roots.docker.display();
    let pontoon = engines.roots.pontoon.display();
    if engines.is_running(Side::Docker) {
        plan.first.push(format!(
            "dockerd runs on {docker}: stop it last (systemctl stop docker.socket docker)"
        ));
    }
    if engines.is_running(Side::Pontoon) {
        plan.first.push(format!("Pontoon runs on {pontoon}: stop it (SIGTERM to pontoon daemon), and ask for the plan again"));
    }
    plan.then.push(match engines.request.to {
        Side::Docker => "start dockerd: systemctl enable --now docker.socket docker".to_owned(),
        Side::Pontoon => format!(
            "keep dockerd from starting again: systemctl disable docker.socket docker; start Pontoon: pontoon daemon --data-root {pontoon}"
        ),
    });
}

fn check_units(engines: &Engines<'_, impl Host>, plan: &mut Plan) {
    let to = engines.request.to;
    let from = to.other();
    plan.steps.push(format!("stops the containers and {from}, and starts {to} and the containers; {to} starts at boot from then on"));
    plan.steps.push(format!(
        "compares what {to} shows with what {from} showed, and goes back if they differ"
    ));
    if engines.is_running(Side::Docker) && (to == Side::Docker || units::is_docker_inactive()) {
        plan.first
            .push("a dockerd runs that is not the unit docker.service: stop it".to_owned());
    }
    for unit in units::dependents(from) {
        plan.first.push(format!(
            "systemd would stop {unit} together with {from}, which may remove containers: stop it yourself, and start it after the move"
        ));
    }
    if to == Side::Docker {
        if !units::can_start_docker() {
            plan.then
                .push("install Docker again: apt install docker-ce, or docker.io".to_owned());
        }
        return;
    }
    for file in units::overrides() {
        plan.first.push(format!(
            "{} would start dockerd in Pontoon's place: copy its flags to PONTOON_OPTS in /etc/default/pontoon, and remove it. \
             Docker has to start without it: if daemon.json has \"hosts\", move those there too, as -H",
            file.display()
        ));
    }
    if let Some(Ok(daemon)) = &engines.request.daemon
        && let Some(parent) = &engines.request.dockers_cgroup_parent
        && *parent != daemon.cgroup_parent
    {
        plan.then.push(format!("containers leave the cgroup {parent} and its limits, unless PONTOON_OPTS has the same --cgroup-parent"));
    }
    if let Some(Err(error)) = &engines.request.daemon {
        plan.first.push(format!("Pontoon would not start: {error}"));
    }
}
