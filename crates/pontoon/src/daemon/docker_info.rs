//! The settings that `docker info` and `docker version` show.

use std::path::Path;

use engine_api::system;
use engine_types::system::AddressPool;

use crate::identity::{COMMIT, ENGINE_VERSION};
use crate::settings::Settings;
use crate::settings::proxies::mask_credentials;

pub fn shown_settings(settings: &Settings) -> system::Settings {
    let pools = settings.address_pools.iter().map(|pool| AddressPool {
        base: pool.base.into(),
        size: pool.size,
    });
    system::Settings {
        version: ENGINE_VERSION.into(),
        git_commit: COMMIT.into(),
        data_root: settings.data_root.clone(),
        labels: settings.labels.clone(),
        generic_resources: settings.generic_resources.clone(),
        debug: settings.debug,
        live_restore: true,
        runtimes: settings.runtimes.clone(),
        storage_driver: "overlay2".into(),
        log_drivers: engine::LOG_DRIVERS.iter().map(|d| (*d).into()).collect(),
        default_log_driver: settings.container_defaults.log.r#type.clone(),
        cgroup_driver: if engine::is_systemd_cgroup(&settings.cgroup_parent) {
            "systemd".into()
        } else {
            "cgroupfs".into()
        },
        security_options: security_options(settings),
        http_proxy: mask_credentials(&settings.registries.proxies.http),
        https_proxy: mask_credentials(&settings.registries.proxies.https),
        no_proxy: settings.registries.proxies.no_proxy.clone(),
        insecure_registries: settings.registries.insecure.clone(),
        registry_mirrors: settings.registries.mirrors.clone(),
        default_address_pools: pools.collect(),
        device_specs: settings
            .device_specs
            .iter()
            .map(|dir| dir.display().to_string())
            .collect(),
        cluster_store: settings
            .cluster_store
            .as_ref()
            .map(|store| (store.location.to_string(), store.advertise.to_string())),
        warnings: confinement_warnings(&settings.container_defaults)
            .map(|warning| format!("WARNING: {warning}"))
            .chain(api_warnings(settings))
            .collect(),
        firewall: settings.firewall.ipv4.then(|| "nftables".into()),
        ..Default::default()
    }
}

/// Warns if the host has a security module that does not confine containers. Advice follows a colon.
pub fn confinement_warnings(
    defaults: &engine::Defaults,
) -> impl Iterator<Item = &'static str> + use<> {
    let selinux = std::fs::read("/sys/fs/selinux/enforce").is_ok_and(|mode| mode.starts_with(b"1"));
    let selinux = selinux.then_some(
        "this host enforces SELinux, but containers get no labels, so it does not confine them: run only containers that you trust",
    );
    let lacks_parser = engine::has_apparmor() && engine::apparmor_parser().is_none();
    let apparmor = (lacks_parser && defaults.apparmor.is_empty()).then_some(
        "AppArmor is enabled, but apparmor_parser is missing, so containers do not start: install the package apparmor",
    );
    selinux.into_iter().chain(apparmor)
}

/// Warns about each address where the API is open to the network.
fn api_warnings(settings: &Settings) -> Vec<String> {
    let hosts = settings.hosts.iter();
    let addresses = hosts.filter_map(|host| host.strip_prefix("tcp://"));
    let (scheme, missing) = match &settings.tls {
        None => ("http", "encryption"),
        Some(tls) if !tls.verifies_clients => ("https", "TLS client verification"),
        Some(_) => return Vec::new(),
    };
    let warning = |address| {
        format!(
            "WARNING: API is accessible on {scheme}://{address} without {missing}. Access to the remote API is equivalent to root \
             access on the host."
        )
    };
    addresses.map(warning).collect()
}

/// Lists the default security options of containers.
fn security_options(settings: &Settings) -> Vec<String> {
    let defaults = &settings.container_defaults;
    let mut options = Vec::from_iter(engine::apparmor_parser().map(|_| "name=apparmor".into()));
    options.push(format!("name=seccomp,profile={}", settings.seccomp_profile));
    let has_cgroup_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    if defaults.cgroupns_mode == "private" || (defaults.cgroupns_mode.is_empty() && has_cgroup_v2) {
        options.push("name=cgroupns".into());
    }
    if defaults.no_new_privileges {
        options.push("name=no-new-privileges".into());
    }
    options
}
