//! Looks at the disks and the host for whatever could stop a move. Writes nothing.

mod containers;
mod findings;
pub mod host;
mod images;
mod plugins;
mod space;
pub mod volumes;

use anyhow::Result;

pub use self::findings::Survey;
use crate::convert::networks;
use crate::data::reserve::Reserve;
use crate::inventory::{Kind, Side};
use crate::planner::Obstacles;

/// Returns the obstacles of single objects, and adds all other findings to the plan.
pub fn run(mut survey: Survey<'_>) -> Result<Obstacles> {
    let roots = survey.roots;
    if survey.request.to == Side::Pontoon {
        for (name, remedy) in &survey.request.dropped_settings {
            survey.obstacles.add(Kind::Setting, name, remedy);
        }
        images::check(&mut survey);
        volumes::check(&mut survey);
        check_networks(&mut survey)?;
        containers::check(&mut survey)?;
    } else {
        volumes::check_return(&mut survey);
        containers::check_return(&mut survey);
    }
    plugins::check(&mut survey)?;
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

fn check_networks(survey: &mut Survey<'_>) -> Result<()> {
    let obstacles = &mut survey.obstacles;
    let stored = networks::dockers(survey.roots)?;
    let drivers = drivers::all();
    for id in survey.moving.networks.iter().map(|network| &network.id) {
        let Some(network) = stored.iter().find(|network| network.id == *id) else {
            obstacles.add(Kind::Network, id, "is not in this host's database of networks: remove it, and create it again after the move");
            continue;
        };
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
