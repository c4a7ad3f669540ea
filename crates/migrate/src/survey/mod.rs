//! Looks at the disks and the host for whatever could stop a move. Writes nothing.

mod containers;
mod findings;
pub mod host;
mod images;
mod space;
pub mod volumes;

use anyhow::Result;

pub use self::findings::Survey;
use crate::data::networks;
use crate::data::reserve::Reserve;
use crate::docker;
use crate::planner::Obstacles;
use crate::planner::inventory::{Kind, Side};

/// Returns the obstacles of single objects, and adds all other findings to the plan.
pub fn run(mut survey: Survey<'_>) -> Result<Obstacles> {
    let roots = survey.roots;
    if survey.request.to == Side::Pontoon {
        for (name, remedy) in &survey.request.dropped_settings {
            survey.obstacles.add(Kind::Setting, name, remedy);
        }
        images::check(&mut survey);
        volumes::check(&mut survey);
        check_networks_and_plugins(&mut survey)?;
        containers::check(&mut survey)?;
    } else {
        volumes::check_return(&mut survey);
        containers::check_return(&mut survey);
    }
    let reserve = Reserve::size(&survey.current.source);
    for root in [&roots.docker, &roots.pontoon] {
        survey.space.add(root, reserve, 1);
    }
    // The new engine's databases, and the files that it creates for each container.
    let target = if survey.request.to == Side::Pontoon {
        &roots.pontoon
    } else {
        &roots.docker
    };
    survey.space.add(
        target,
        2 * reserve,
        64 + 32 * survey.moving.containers.len() as u64,
    );
    if survey.plan.node.is_some() {
        let node = engine::offline::Layer::examine(&survey.plan.from.join("swarm"));
        survey
            .space
            .add(target, node.map_or(0, |node| node.file_bytes), 16);
    }
    survey.space.check(survey.plan);
    Ok(survey.obstacles)
}

fn check_networks_and_plugins(survey: &mut Survey<'_>) -> Result<()> {
    let plugins = docker::managed_plugins(&survey.roots.docker)?;
    let is_managed = |driver: &str| {
        plugins
            .iter()
            .any(|name| name == driver || *name == format!("{driver}:latest"))
    };
    let obstacles = &mut survey.obstacles;
    for name in &plugins {
        obstacles.add(Kind::Plugin, name, "is run by Docker, which Pontoon cannot do: run it as a service of the host, and disable it");
    }
    let needs_plugin = "needs a plugin that Docker runs: create it again with another driver";
    for volume in survey
        .moving
        .volumes
        .iter()
        .filter(|volume| is_managed(&volume.driver))
    {
        obstacles.add(Kind::Volume, &volume.name, needs_plugin);
    }
    let stored = networks::dockers(survey.roots)?;
    let drivers = drivers::all();
    for id in survey.moving.networks.iter().map(|network| &network.id) {
        let Some(network) = stored.iter().find(|network| network.id == *id) else {
            obstacles.add(Kind::Network, id, "is not in this host's database of networks: remove it, and create it again after the move");
            continue;
        };
        if is_managed(&network.driver) || is_managed(&network.ipam.driver) {
            obstacles.add(Kind::Network, id, needs_plugin);
        }
        if let Some(driver) = drivers
            .iter()
            .find(|driver| driver.name() == network.driver)
            && !network.config_only
            && let Err(error) = driver.validate(network, &[])
        {
            obstacles.add(
                Kind::Network,
                id,
                format!(
                    "has a setting that Pontoon refuses ({error}): create it again without that"
                ),
            );
        }
    }
    Ok(())
}
