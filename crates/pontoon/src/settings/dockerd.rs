//! The settings of dockerd and of Pontoon's unit, as other commands read them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use install::host::MeshSettings;

use super::environment_file::{EnvironmentFile, OWN_ENVIRONMENT};
use super::flags::{self, FLAGS, Kind, Support};
use super::options::Options;
use super::{
    CONFIG_FILES, DATA_ROOT, Settings, default_file, file, hosts, is_switched_off, tls, unit,
};

const DOCKERS_ENVIRONMENT: &str = "/etc/default/docker";
/// Each engine has its own values for these keys. Pontoon takes none from dockerd's flags.
const OWN_KEYS: [&str; 10] = [
    "cgroup-parent",
    "config-file",
    "data-root",
    "debug",
    "exec-opts",
    "exec-root",
    "features",
    "graph",
    "log-level",
    "pidfile",
];

fn environment(path: &str) -> BTreeMap<String, String> {
    EnvironmentFile::read(path).variables
}

fn words(path: &str, variable: &str) -> Vec<String> {
    EnvironmentFile::read(path).words(variable)
}

/// The data root and the exec root of `pontoon.service`, even if other settings are wrong. A folder without Pontoon's files may
/// be Docker's, so the default stands in for it.
pub fn unit_roots() -> [PathBuf; 2] {
    let own = Given::of_unit();
    let roots = [
        ("data-root", DATA_ROOT, "engine.redb"),
        ("exec-root", "/run/pontoon", "networks.lock"),
    ];
    roots.map(|(key, default, sign)| {
        let root = own.options.path(key, default);
        if root.join(sign).exists() {
            root
        } else {
            default.into()
        }
    })
}

/// Fails if the unit's daemon would not start again.
pub fn unit_settings() -> anyhow::Result<Settings> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let settings = Settings::with_flags(unit::flags().iter().map(String::as_str));
    settings.context("the daemon would not start with its present settings")
}

/// Checks the unit's settings, unless its flags have specifiers such as `%d`, which only systemd can expand.
pub fn check_unit_settings() -> anyhow::Result<()> {
    if unit::flags().iter().any(|flag| flag.contains('%')) {
        println!(
            "The settings are not checked, because a flag of the unit has a specifier of systemd's (%)"
        );
        return Ok(());
    }
    unit_settings().map(drop)
}

/// Also fails if the unit's daemon can be in no mesh.
pub fn unit_mesh() -> anyhow::Result<MeshSettings> {
    let settings = unit_settings()?;
    let own = Given::of_unit();
    ensure!(
        ["cluster-store", "swarm-discovery"]
            .iter()
            .all(|key| own.options.non_empty(key).is_none()),
        "its settings have cluster-store or swarm-discovery, which exclude a mesh"
    );
    let (file, hides_dockers_file) = unit_file();
    Ok(MeshSettings {
        hides_dockers_file,
        hosts: own.options.comma_list("mesh"),
        password_file: settings.mesh.map(|mesh| mesh.password_file),
        data_root: settings.data_root,
        file,
    })
}

/// Returns the unit's `daemon.json`, and whether the daemon would read the settings in Docker's file if that one had none.
pub(super) fn unit_file() -> (PathBuf, bool) {
    let own = Given::of_unit();
    let mut hidden = Vec::new();
    default_file(CONFIG_FILES, &mut hidden);
    let is_hiding = !hidden.is_empty() && !own.options.is_set("config-file");
    (own.file, is_hiding)
}

/// A daemon's flags together with its `daemon.json`.
pub struct Given {
    options: Options,
    file: PathBuf,
    /// The names of the flags that Pontoon does not know.
    unknown: Vec<String>,
    /// The file's settings without effect, or the reason why it cannot be read.
    warnings: anyhow::Result<Vec<String>>,
}

impl Given {
    /// Reads the settings of the dockerd with this process id, or else those of its unit.
    pub fn of_dockerd(process: Option<&str>) -> Self {
        let arguments =
            match process.map(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline"))) {
                Some(Ok(line)) => line
                    .split_terminator('\0')
                    .skip(1)
                    .map(str::to_owned)
                    .collect(),
                _ => words(DOCKERS_ENVIRONMENT, "DOCKER_OPTS"),
            };
        Self::read(arguments, CONFIG_FILES[1])
    }

    fn of_unit() -> Self {
        Self::read(unit::flags(), default_file(CONFIG_FILES, &mut Vec::new()))
    }

    fn read(arguments: Vec<String>, default_file: &str) -> Self {
        let mut options = Options::default();
        let mut unknown = Vec::new();
        // One flag at a time, so that an unknown one hides no other.
        let is_value = |word: &String| !word.starts_with('-') || word.parse::<i64>().is_ok();
        for flag in arguments.chunk_by(|_, next| is_value(next)) {
            let Ok(matches) = flags::command()
                .no_binary_name(true)
                .try_get_matches_from(flag)
            else {
                unknown.extend(
                    flag[0]
                        .trim_start_matches('-')
                        .split('=')
                        .next()
                        .map(str::to_owned),
                );
                continue;
            };
            for (key, values) in flags::given(&matches).0 {
                options.0.entry(key).or_default().extend(values);
            }
        }
        let path = options
            .value("config-file")
            .unwrap_or(default_file.to_owned());
        let warnings = file::merge(&mut options, Path::new(&path), false);
        Self {
            options,
            file: path.into(),
            unknown,
            warnings,
        }
    }

    /// The keys that only Pontoon knows. dockerd does not start with one.
    pub fn pontoons_keys(&self) -> Vec<&'static str> {
        let keys = FLAGS
            .iter()
            .filter(|flag| flag.is_pontoons())
            .map(|flag| flag.key_name());
        keys.filter(|key| self.options.is_set(key)).collect()
    }

    pub fn exec_root(&self) -> PathBuf {
        self.options.path("exec-root", "/run/docker")
    }

    pub fn cgroup_parent(&self) -> Option<String> {
        self.options.non_empty("cgroup-parent")
    }

    fn addresses(&self) -> Vec<String> {
        let usual = |host: String| match host.as_str() {
            "fd://" | "unix:///var/run/docker.sock" => "unix:///run/docker.sock".to_owned(),
            _ => host,
        };
        hosts(&self.options)
            .unwrap_or_default()
            .into_iter()
            .map(usual)
            .collect()
    }

    /// An address of the API that needs no TLS.
    pub fn plain_address(&self) -> Option<String> {
        let find = |scheme| {
            self.addresses()
                .into_iter()
                .find(|host| host.starts_with(scheme))
        };
        if tls::is_enabled(&self.options) {
            find("unix:")
        } else {
            find("unix:").or_else(|| find("tcp:"))
        }
    }

    /// The settings of this dockerd that Pontoon's unit would not have, by name, with remedies.
    /// Values are left out, because they may hold passwords.
    pub fn dropped(&self) -> BTreeMap<String, String> {
        let own = Self::of_unit();
        let mut dropped = BTreeMap::new();
        let mut add = |name: &str, remedy: String| {
            dropped.insert(
                name.to_owned(),
                format!("of dockerd would be dropped: {remedy}"),
            )
        };
        for name in &self.unknown {
            add(
                name,
                "Pontoon does not know it; start Docker without it".to_owned(),
            );
        }
        for flag in FLAGS
            .iter()
            .filter(|flag| self.options.is_set(flag.key_name()))
        {
            let key = flag.key_name();
            let is_kept = match (key, flag.kind) {
                ("hosts", _) => self
                    .addresses()
                    .iter()
                    .all(|host| own.addresses().contains(host)),
                (_, Kind::List) => self
                    .options
                    .list(key)
                    .iter()
                    .all(|value| own.options.list(key).contains(value)),
                _ => self.options.value(key) == own.options.value(key),
            };
            let has_quota = key == "storage-opts"
                && self
                    .options
                    .list(key)
                    .iter()
                    .any(|option| option.contains(".size="));
            let remedy = match flag.support {
                Support::Full if !is_kept && !OWN_KEYS.contains(&key) => {
                    format!(
                        "give Pontoon the same --{} in PONTOON_OPTS of {OWN_ENVIRONMENT}",
                        flag.name
                    )
                }
                Support::Refused(why) if !is_switched_off(flag, &self.options) => {
                    format!("{why}; start Docker without it")
                }
                _ if has_quota => "Pontoon has no quotas; start Docker without it".to_owned(),
                _ => continue,
            };
            add(flag.name, remedy);
        }
        match &self.warnings {
            Ok(warnings) => {
                if let Some(warning) = warnings
                    .iter()
                    .find(|warning| warning.starts_with("runtimeArgs"))
                {
                    add("runtimeArgs", warning.clone());
                }
            }
            Err(error) if own.warnings.is_ok() => {
                add(
                    "config-file",
                    format!("Pontoon cannot read the file: {error:#}"),
                );
            }
            // The plan says that Pontoon would not start.
            Err(_) => {}
        }
        let own_variables = environment(OWN_ENVIRONMENT);
        for name in environment(DOCKERS_ENVIRONMENT).keys() {
            let is_proxy = matches!(
                &*name.to_lowercase(),
                "http_proxy" | "https_proxy" | "no_proxy"
            );
            if is_proxy
                && !own_variables
                    .keys()
                    .any(|own| own.eq_ignore_ascii_case(name))
            {
                add(
                    name,
                    format!("copy it from {DOCKERS_ENVIRONMENT} to {OWN_ENVIRONMENT}"),
                );
            }
        }
        dropped
    }
}
