//! The settings that the engine needs.

use crate::settings::Settings;

pub fn engine_config(settings: &Settings) -> engine::Config {
    engine::Config {
        data_root: settings.data_root.clone(),
        exec_root: settings.exec_root.clone(),
        cgroup_parent: settings.cgroup_parent.clone(),
        runtimes: settings.runtimes.clone(),
        default_runtime: settings.default_runtime.clone(),
        prefers_crun: settings.prefers_crun,
        refuses_escapes: settings.refuses_escapes,
        crun_under_systemd: settings.crun_under_systemd,
        api_sockets: Vec::new(),
        labels: settings.labels.clone(),
        device_specs: settings.device_specs.clone(),
        defaults: settings.container_defaults.clone(),
        registries: settings.registries.clone(),
        transfers: settings.transfers,
    }
}
