//! SIGHUP: reads flags and daemon.json again, and applies the settings that dockerd would apply without a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use arc_swap::ArcSwap;
use clap::ArgMatches;
use engine_api::{Backend, SystemInfo};
use kv_networks::Member;
use serde_json::json;
use stand_in::StandIn;
use tracing::{error, info, warn};

use super::cluster_store;
use super::docker_info::shown_settings;
use super::engine_config::engine_config;
use crate::logging::LogLevel;
use crate::settings::Settings;

pub struct Reload<'a> {
    pub matches: &'a ArgMatches,
    /// In use now.
    pub settings: Settings,
    pub log_level: LogLevel,
    pub backend: Backend,
    /// What the swarm's managers know about this engine.
    pub swarm_labels: Arc<ArcSwap<Vec<String>>>,
    pub cluster_store: Option<Member>,
    pub stand_in: &'a StandIn,
}

impl Reload<'_> {
    /// After an error, the former settings stay in use.
    pub async fn run(&mut self) {
        match self.apply().await {
            Ok(()) => info!("settings reloaded"),
            Err(error) => error!(
                error = format!("{error:#}"),
                "cannot reload the settings: the previous ones stay in use"
            ),
        }
    }

    async fn apply(&mut self) -> Result<()> {
        let new = Settings::read(self.matches)?;
        anyhow::ensure!(
            new.discovery == self.settings.discovery,
            "a change of swarm-discovery needs a restart"
        );
        for warning in &new.warnings {
            warn!("{warning}");
        }
        let mut settings = Settings {
            debug: new.debug,
            log_level: new.log_level,
            labels: new.labels,
            runtimes: new.runtimes,
            default_runtime: new.default_runtime,
            prefers_crun: new.prefers_crun,
            refuses_escapes: new.refuses_escapes,
            registries: new.registries,
            authorization_plugins: new.authorization_plugins,
            cluster_store: new.cluster_store,
            ..self.settings.clone()
        };
        let defaults = &mut settings.container_defaults;
        defaults.shm_size = new.container_defaults.shm_size;
        defaults.ipc_mode = new.container_defaults.ipc_mode;
        defaults.cgroupns_mode = new.container_defaults.cgroupns_mode;
        defaults.stop_timeout = new.container_defaults.stop_timeout;

        let former = self.settings.cluster_store.as_ref();
        let new = settings.cluster_store.as_ref();
        cluster_store::reload(
            &mut self.cluster_store,
            former,
            new,
            &self.backend,
            self.stand_in,
        )
        .await?;
        let system = SystemInfo::gather(shown_settings(&settings))?;
        let plugins = settings.authorization_plugins.clone();
        self.backend.authorization.replace(plugins).await?;
        self.log_level.set(&settings.log_level)?;
        self.backend.engine.reload(engine_config(&settings));
        self.swarm_labels.store(settings.labels.clone().into());
        let id = system.id.clone();
        self.backend.system.store(system.into());
        let mut attributes = attributes(&settings);
        attributes.insert("name".into(), cnm::host_name());
        let runtime = self.backend.engine.runtime_for_new_containers().await;
        attributes.insert("default-runtime".into(), runtime);
        let events = self.backend.engine.events();
        events.publish("daemon", "reload", &id, attributes, "local");
        self.settings = settings;
        Ok(())
    }
}

/// Returns the settings as Docker writes them into the event.
fn attributes(settings: &Settings) -> BTreeMap<String, String> {
    let defaults = &settings.container_defaults;
    let runtimes = settings.runtimes.iter();
    let runtimes: Vec<_> = runtimes
        .map(|(name, path)| format!("{name}:{path}"))
        .collect();
    [
        ("debug", settings.debug.to_string()),
        ("default-cgroupns-mode", defaults.cgroupns_mode.clone()),
        ("default-ipc-mode", defaults.ipc_mode.clone()),
        ("default-shm-size", defaults.shm_size.to_string()),
        ("default-stop-timeout", defaults.stop_timeout.to_string()),
        (
            "insecure-registries",
            json!(settings.registries.insecure).to_string(),
        ),
        ("labels", json!(settings.labels).to_string()),
        ("live-restore", "true".into()),
        (
            "registry-mirrors",
            json!(settings.registries.mirrors).to_string(),
        ),
        ("runtimes", runtimes.join(" ")),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into()
}
