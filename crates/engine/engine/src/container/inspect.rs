//! `docker inspect`.

use std::collections::BTreeMap;
use std::time::Duration;

use engine_types::Result;
use engine_types::container::{ContainerJSONBase, DriverData, InspectResponse};

use crate::engine::Engine;
use crate::runtime::apparmor;
use crate::spec::security::hidden_paths;
use crate::volume::mount_points;

/// A start that takes longer waits for something else, such as a plugin that hangs.
const START_WAIT: Duration = Duration::from_secs(10);

impl Engine {
    /// Waits for a start that is under way. Plugins and other programs see a container on its network, inspect it once, and
    /// expect its process.
    pub async fn await_start(&self, id: &str) {
        if let Ok(container) = self.inner.containers.find(id) {
            let _ = tokio::time::timeout(START_WAIT, container.starting.read()).await;
        }
    }

    pub async fn inspect(&self, id: &str, size: bool) -> Result<InspectResponse> {
        let inner = &self.inner;
        let container = inner.containers.find(id)?;
        let record = container.record();
        let dir = inner.data_dir(&container.id);
        let started = !record.state.started_at.is_zero();
        let network_dir = inner.data_dir(&inner.network_owner(&container.id));
        let file = |name: &str| {
            let dir = if name == "hostname" {
                &dir
            } else {
                &network_dir
            };
            if started {
                dir.join(name).to_string_lossy().into_owned()
            } else {
                String::new()
            }
        };
        let mut argv = record.argv().into_iter();
        let path = argv.next().unwrap_or_default();
        let execs = inner.execs.running(&container.id);
        let written = match size {
            true => {
                Some(i64::try_from(inner.writable_size(&container.id).await).unwrap_or(i64::MAX))
            }
            false => None,
        };
        let log_path = inner.log_files(&container).current();
        let show_log = started && record.host_config.log_config.r#type == "json-file";
        let layers = inner.lower_layers(&container.id, &record);
        let layers: Vec<_> = layers.iter().map(|dir| dir.to_string_lossy()).collect();
        let mut host = record.shown_host_config();
        host.links = inner.shown_links(&record);
        (host.masked_paths, host.readonly_paths) = hidden_paths(&record.host_config);
        let text = |path: &str| dir.join(path).to_string_lossy().into_owned();
        let base = ContainerJSONBase {
            id: container.id.clone(),
            created: record.created.as_str().to_owned(),
            path,
            args: Some(argv.collect()),
            state: Some(record.state.for_api()),
            image: record.image_id.clone(),
            resolv_conf_path: file("resolv.conf"),
            hostname_path: file("hostname"),
            hosts_path: file("hosts"),
            log_path: if show_log {
                log_path.to_string_lossy().into_owned()
            } else {
                String::new()
            },
            name: format!("/{}", record.name),
            restart_count: record.restart_count,
            driver: "overlay2".to_owned(),
            platform: "linux".to_owned(),
            app_armor_profile: apparmor::profile_in(&inner.bundle(&container.id)).unwrap_or_else(
                || apparmor::profile(&record.host_config, &inner.config.defaults).to_owned(),
            ),
            exec_ids: Some(execs).filter(|execs| !execs.is_empty()),
            host_config: Some(host),
            graph_driver: DriverData {
                data: Some(BTreeMap::from([
                    ("LowerDir".to_owned(), layers.join(":")),
                    ("MergedDir".to_owned(), text("rootfs")),
                    ("UpperDir".to_owned(), text("upper")),
                    ("WorkDir".to_owned(), text("work")),
                ])),
                name: "overlay2".to_owned(),
            },
            size_rw: written,
            size_root_fs: written.map(|written| written + inner.image_size(&record)),
            ..ContainerJSONBase::default()
        };
        let mut config = record.config.clone();
        let main = record.networks.get(&record.host_config.network_mode);
        if let Some(request) = main.filter(|_| config.mac_address.is_empty()) {
            config.mac_address.clone_from(&request.settings.mac_address);
        }
        Ok(InspectResponse {
            base,
            mounts: Some(mount_points::for_api(&record)),
            network_settings: Some(inner.network_settings(&container, &record)),
            config: Some(config),
            ..InspectResponse::default()
        })
    }
}
