//! Turns Docker's record of a container into ours.

use cnm::ConnectRequest;
use docker_data::Container;
use engine_types::container::{LogConfig, MountPoint};
use engine_types::network::EndpointSettings;
use engine_types::{Error, Result, id};

use super::journal::Addresses;
use crate::config::Defaults;
use crate::image::store::Images;
use crate::log::config::check_log;
use crate::model::legacy_link;
use crate::model::mount::{ContainerMount, Submounts};
use crate::model::record::{Record, State};
use crate::volume::mount_request::{image_mount, tmpfs, tmpfs_mount};

/// Compose creates a container again if this label differs from the id of its image.
const COMPOSE_IMAGE: &str = "com.docker.compose.image";

/// `image` is our id of its image, `others` are all containers, and `running` its addresses if it ran before the move.
pub fn convert(
    docker: &Container,
    images: &Images,
    image: &str,
    others: &[Container],
    running: Option<&Addresses>,
) -> Result<Record> {
    let mut record = Record {
        name: docker.name.clone(),
        created: docker.created.clone(),
        image_id: image.to_owned(),
        layers: images.find(image)?.parsed()?.rootfs.diff_ids,
        config: docker.config.clone(),
        host_config: docker.host_config.clone(),
        restart_count: docker.restart_count,
        state: State {
            oom_killed: docker.state.oom_killed,
            exit_code: docker.state.exit_code,
            started_at: docker.state.started_at.clone(),
            finished_at: docker.state.finished_at.clone(),
            manually_stopped: docker.has_been_manually_stopped && running.is_none(),
            ..State::default()
        },
        ..Record::default()
    };
    let label = record
        .config
        .labels
        .as_mut()
        .and_then(|labels| labels.get_mut(COMPOSE_IMAGE));
    if let Some(label) = label {
        image.clone_into(label);
    }
    if record.config.image == docker.image {
        image.clone_into(&mut record.config.image);
    }
    let host = &mut record.host_config;
    if matches!(host.network_mode.as_str(), "" | "default") {
        "bridge".clone_into(&mut host.network_mode);
    }
    if check_log(&host.log_config).is_err() {
        host.log_config = LogConfig {
            config: Some(Default::default()),
            ..Defaults::default().log
        };
    }
    if host.network_mode == "bridge" {
        for link in host.links.iter_mut().flatten() {
            let (name, alias) = legacy_link::parse(link)?;
            if let Some(other) = others.iter().find(|other| other.name == name) {
                *link = format!("{}:{alias}", other.id);
            }
        }
    }
    for (name, endpoint) in docker.endpoints() {
        let given = endpoint.settings.clone();
        let [ip_address, global_ipv6_address] = running
            .and_then(|r| r.get(name))
            .cloned()
            .unwrap_or_default();
        let mut settings = EndpointSettings {
            ipam_config: given.ipam_config,
            links: given.links,
            aliases: given.aliases,
            driver_opts: given.driver_opts,
            gw_priority: given.gw_priority,
            mac_address: endpoint.desired_mac_address.clone(),
            ip_address,
            global_ipv6_address,
            ..EndpointSettings::default()
        };
        // Before version 25, Docker added this one.
        settings
            .aliases
            .iter_mut()
            .for_each(|all| all.retain(|alias| alias != id::short(&docker.id)));
        let mode = &record.host_config.network_mode;
        if settings.mac_address.is_empty() && (name == mode || given.network_id.starts_with(mode)) {
            settings.mac_address.clone_from(&docker.config.mac_address);
        }
        let request = ConnectRequest {
            network: name.clone(),
            settings,
            ..ConnectRequest::default()
        };
        record.networks.insert(name.clone(), request);
        if !given.network_id.is_empty() {
            record.remember_network(name, &given.network_id);
        }
    }
    let temporary = docker.host_config.tmpfs.clone().unwrap_or_default();
    for (target, point) in docker.mount_points.iter().flatten() {
        if !temporary.contains_key(target) {
            record.mounts.push(mount(point, images)?);
        }
    }
    for (target, options) in temporary {
        let options = options.split(',').filter(|option| !option.is_empty());
        record
            .mounts
            .push(tmpfs(target, options.map(str::to_owned).collect()));
    }
    Ok(record)
}

fn mount(docker: &docker_data::MountPoint, images: &Images) -> Result<ContainerMount> {
    let (spec, target) = (&docker.spec, docker.destination.clone());
    let is_volume = match docker.r#type.as_str() {
        "tmpfs" => return tmpfs_mount(spec, target, &Error::invalid),
        "image" => return image_mount(images, spec, target, &Error::invalid),
        _ => !docker.name.is_empty(),
    };
    let bind = spec.bind_options.clone().unwrap_or_default();
    Ok(ContainerMount {
        point: MountPoint {
            r#type: if is_volume { "volume" } else { "bind" }.to_owned(),
            name: docker.name.clone(),
            // The daemon fills in that of a volume.
            source: if is_volume {
                String::new()
            } else {
                docker.source.clone()
            },
            destination: target,
            driver: docker.driver.clone(),
            mode: docker.mode.clone(),
            rw: docker.rw,
            propagation: docker.propagation.clone(),
        },
        non_recursive: bind.non_recursive,
        submounts: match (bind.read_only_non_recursive, bind.read_only_force_recursive) {
            (true, _) => Submounts::Writable,
            (_, true) => Submounts::ReadOnly,
            _ => Submounts::Inherit,
        },
        anonymous: is_volume && spec.source.is_empty(),
        subpath: spec.volume_options.clone().unwrap_or_default().subpath,
        ..ContainerMount::default()
    })
}
