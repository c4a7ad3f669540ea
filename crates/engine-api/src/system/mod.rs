//! What `GET /info` and `GET /version` report about the engine and its host.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use engine_types::Time;
use engine_types::address::Prefix;
use engine_types::swarm::GenericResource;
use engine_types::system::{
    AddressPool, FirewallInfo, IndexInfo, Info, PluginsInfo, RegistryConfig, Runtime, Version,
    VersionComponent, VersionPlatform,
};

use crate::version::{MAX_VERSION, MIN_VERSION};

mod host;

pub use host::Cgroups;
use host::go_arch;
use host::{engine_id, os_release, total_memory};

/// The daemon's settings and build information.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub version: String,
    pub git_commit: String,
    /// RFC 3339, or empty.
    pub build_time: String,
    pub data_root: PathBuf,
    pub labels: Vec<String>,
    pub generic_resources: Vec<GenericResource>,
    pub debug: bool,
    pub live_restore: bool,
    /// OCI runtimes, name to path.
    pub runtimes: BTreeMap<String, String>,
    pub storage_driver: String,
    pub log_drivers: Vec<String>,
    pub default_log_driver: String,
    pub cgroup_driver: String,
    /// `name=seccomp,profile=builtin` …
    pub security_options: Vec<String>,
    pub default_address_pools: Vec<AddressPool>,
    pub http_proxy: String,
    pub https_proxy: String,
    pub no_proxy: String,
    pub insecure_registries: Vec<String>,
    pub registry_mirrors: Vec<String>,
    /// Folders with specifications of devices (CDI).
    pub device_specs: Vec<String>,
    /// As the user gave it, and where other hosts reach this one.
    pub cluster_store: Option<(String, String)>,
    /// Warnings for `docker info`, in addition to those about the host.
    pub warnings: Vec<String>,
    /// The firewall that the daemon uses (`nftables`), if it manages rules at all.
    pub firewall: Option<String>,
}

/// The settings, and what is known about the host.
#[derive(Clone, Debug)]
pub struct SystemInfo {
    pub settings: Settings,
    /// A UUID, kept in the data root.
    pub id: String,
    /// The name at the start, which the host keeps in a cluster store.
    pub hostname: String,
    pub kernel: String,
    pub operating_system: String,
    pub os_version: String,
    pub cgroups: Cgroups,
}

impl SystemInfo {
    /// Reads `/proc`, `/etc/os-release`, the cgroup mounts, and `<data-root>/engine-id`, which is created if missing.
    pub fn gather(settings: Settings) -> io::Result<Self> {
        let release = ["/etc/os-release", "/usr/lib/os-release"]
            .iter()
            .find_map(|path| disk::read_text(path).ok())
            .unwrap_or_default();
        let field = |name| os_release(&release, name).unwrap_or_default();
        let line = |path| std::fs::read_to_string(path).map(|s| s.trim().to_owned());
        Ok(Self {
            id: engine_id(&settings.data_root)?,
            hostname: cnm::host_name(),
            kernel: line("/proc/sys/kernel/osrelease")?,
            operating_system: field("PRETTY_NAME"),
            os_version: field("VERSION_ID"),
            cgroups: Cgroups::detect(Path::new("/sys/fs/cgroup")),
            settings,
        })
    }

    /// Returns the value of the `Server` header.
    pub(crate) fn server_header(&self) -> String {
        format!("Docker/{} (linux)", self.settings.version)
    }

    /// Returns all but the fields that change at run time, such as the number of containers.
    pub(crate) fn info(&self) -> Info {
        let Settings {
            labels,
            default_address_pools,
            log_drivers,
            ..
        } = self.settings.clone();
        let settings = &self.settings;
        let cgroups = &self.cgroups;
        let runtimes = settings.runtimes.iter().map(|(name, path)| {
            let path = path.clone();
            let runtime_args = None;
            (name.clone(), Runtime { path, runtime_args })
        });
        let (cluster_store, cluster_advertise) = settings.cluster_store.clone().unwrap_or_default();
        Info {
            cluster_store,
            cluster_advertise,
            id: self.id.clone(),
            driver: settings.storage_driver.clone(),
            plugins: PluginsInfo {
                log: log_drivers,
                ..Default::default()
            },
            memory_limit: cgroups.memory,
            swap_limit: cgroups.swap,
            cpu_cfs_period: cgroups.cpu_quota,
            cpu_cfs_quota: cgroups.cpu_quota,
            cpu_shares: cgroups.cpu_shares,
            cpu_set: cgroups.cpuset,
            pids_limit: cgroups.pids,
            ipv4_forwarding: std::fs::read("/proc/sys/net/ipv4/ip_forward")
                .is_ok_and(|text| text.starts_with(b"1")),
            debug: settings.debug,
            n_fd: std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count),
            oom_kill_disable: cgroups.oom_kill_disable,
            n_goroutines: tokio::runtime::Handle::try_current()
                .map_or(0, |runtime| runtime.metrics().num_alive_tasks()),
            system_time: Time::now().0,
            logging_driver: settings.default_log_driver.clone(),
            cgroup_driver: settings.cgroup_driver.clone(),
            cgroup_version: if cgroups.v2 { "2" } else { "1" }.into(),
            kernel_version: self.kernel.clone(),
            operating_system: self.operating_system.clone(),
            os_version: self.os_version.clone(),
            os_type: "linux".into(),
            architecture: std::env::consts::ARCH.into(),
            index_server_address: "https://index.docker.io/v1/".into(),
            registry_config: self.registries(),
            n_cpu: cpus(),
            mem_total: memory(),
            docker_root_dir: settings.data_root.display().to_string(),
            name: cnm::host_name(),
            labels,
            generic_resources: Some(settings.generic_resources.clone()).filter(|r| !r.is_empty()),
            server_version: settings.version.clone(),
            runtimes: runtimes.collect(),
            live_restore_enabled: settings.live_restore,
            security_options: settings.security_options.clone(),
            http_proxy: settings.http_proxy.clone(),
            https_proxy: settings.https_proxy.clone(),
            no_proxy: settings.no_proxy.clone(),
            default_address_pools: Some(default_address_pools),
            cdi_spec_dirs: settings.device_specs.clone(),
            firewall_backend: settings
                .firewall
                .clone()
                .map(|driver| FirewallInfo { driver, info: None }),
            warnings: Some([cgroups.warnings(), settings.warnings.clone()].concat())
                .filter(|warnings| !warnings.is_empty()),
            ..Default::default()
        }
    }

    fn registries(&self) -> RegistryConfig {
        let mirrors = &self.settings.registry_mirrors;
        let (cidrs, names): (Vec<String>, Vec<String>) = (self.settings.insecure_registries.iter())
            .cloned()
            .partition(|registry| Prefix::from(registry.as_str()).is_valid());
        let index = |name: String, mirrors: &[String], official| IndexInfo {
            name,
            mirrors: mirrors.to_vec(),
            secure: official,
            official,
        };
        let hub = index("docker.io".into(), mirrors, true);
        let insecure = names.into_iter().map(|name| index(name, &[], false));
        RegistryConfig {
            insecure_registry_cidrs: cidrs
                .iter()
                .map(|cidr| Prefix::from(cidr.as_str()))
                .collect(),
            index_configs: insecure
                .chain([hub])
                .map(|index| (index.name.clone(), index))
                .collect(),
            mirrors: Some(mirrors.clone()),
        }
    }

    pub(crate) fn version_response(&self) -> Version {
        let settings = &self.settings;
        let version = Version {
            platform: VersionPlatform {
                name: "Pontoon".into(),
            },
            version: settings.version.clone(),
            api_version: MAX_VERSION.to_string(),
            min_api_version: MIN_VERSION.to_string(),
            git_commit: settings.git_commit.clone(),
            // Clients print this text as it is.
            go_version: concat!("rust", env!("CARGO_PKG_RUST_VERSION")).into(),
            os: "linux".into(),
            arch: go_arch().into(),
            kernel_version: self.kernel.clone(),
            build_time: settings.build_time.clone(),
            ..Default::default()
        };
        let details = [
            ("ApiVersion", &version.api_version),
            ("Arch", &version.arch),
            ("BuildTime", &version.build_time),
            ("Experimental", &"false".to_owned()),
            ("GitCommit", &version.git_commit),
            ("GoVersion", &version.go_version),
            ("KernelVersion", &version.kernel_version),
            ("MinAPIVersion", &version.min_api_version),
            ("Os", &version.os),
        ];
        let engine = VersionComponent {
            name: "Engine".into(),
            version: version.version.clone(),
            details: details
                .map(|(key, value)| (key.to_owned(), value.clone()))
                .into(),
        };
        Version {
            components: vec![engine],
            ..version
        }
    }
}

/// A virtual machine can get more CPUs and memory while it runs.
pub(crate) fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn memory() -> i64 {
    total_memory(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_engine_id() {
        let dir = tempfile::tempdir().unwrap();
        let settings = || Settings {
            data_root: dir.path().into(),
            ..Default::default()
        };
        let first = SystemInfo::gather(settings()).unwrap();
        let second = SystemInfo::gather(settings()).unwrap();
        assert_eq!(first.id.len(), 36);
        assert_eq!(first.id, second.id);
        assert!(memory() > 0 && !first.kernel.is_empty());
    }

    #[test]
    fn separates_registry_names_from_address_ranges() {
        let dir = tempfile::tempdir().unwrap();
        let system = SystemInfo::gather(Settings {
            data_root: dir.path().into(),
            insecure_registries: vec!["10.0.0.0/8".into(), "reg:5000".into(), "reg/path".into()],
            ..Default::default()
        })
        .unwrap();
        let config = system.info().registry_config;
        assert_eq!(config.insecure_registry_cidrs, ["10.0.0.0/8"]);
        assert!(!config.index_configs["reg:5000"].secure);
        assert!(config.index_configs["docker.io"].official);
    }
}
