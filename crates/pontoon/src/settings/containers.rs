//! Parses the options about containers: what they get unless they ask for something else.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr as _;

use anyhow::{Context as _, Result, bail};
use engine_types::container::LogConfig;

use super::options::Options;
use crate::ulimits;

pub fn defaults(options: &Options) -> Result<engine::Defaults> {
    let builtin = engine::Defaults::default();
    let ipc_mode = options
        .non_empty("default-ipc-mode")
        .unwrap_or(builtin.ipc_mode);
    if !matches!(ipc_mode.as_str(), "private" | "shareable") {
        bail!(
            "IPC mode \"{ipc_mode}\" is not supported as default value; use \"shareable\" or \"private\""
        );
    }
    let cgroupns_mode = options.value("default-cgroupns-mode").unwrap_or_default();
    if !matches!(cgroupns_mode.as_str(), "" | "private" | "host") {
        bail!("invalid default cgroup namespace ({cgroupns_mode}): use \"host\" or \"private\"");
    }
    let shm_size = match options.non_empty("default-shm-size") {
        Some(size) => engine::parse_size(&size).context("invalid --default-shm-size")?,
        None => builtin.shm_size,
    };
    let ulimits = options.list("default-ulimits");
    Ok(engine::Defaults {
        ulimits: ulimits
            .iter()
            .map(|text| ulimits::parse(text))
            .collect::<Result<_>>()?,
        init: options.bool("init", false),
        init_path: options.non_empty("init-path").map(PathBuf::from),
        ipc_mode,
        cgroupns_mode,
        shm_size,
        stop_timeout: match options.non_empty("default-stop-timeout") {
            Some(seconds) => u32::from_str(&seconds)
                .with_context(|| format!("invalid default stop timeout: {seconds}"))?
                .into(),
            None => builtin.stop_timeout,
        },
        no_new_privileges: options.bool("no-new-privileges", false),
        seccomp: match options.non_empty("seccomp-profile").as_deref() {
            None => builtin.seccomp,
            Some(name @ ("builtin" | "unconfined")) => name.into(),
            Some(path) => disk::read_text(path)
                .with_context(|| format!("opening seccomp profile ({path}) failed"))?,
        },
        apparmor: options.value("apparmor-profile").unwrap_or_default(),
        log: log(options)?,
    })
}

pub fn cgroup_parent(
    options: &Options,
    exec_root: &std::path::Path,
    warnings: &mut Vec<String>,
) -> String {
    let mut driver = None;
    for option in options.list("exec-opts") {
        match option.to_lowercase().replace(' ', "").as_str() {
            "native.cgroupdriver=cgroupfs" => driver = Some("cgroupfs"),
            "native.cgroupdriver=systemd" => driver = Some("systemd"),
            _ => warnings.push(format!("--exec-opt {option} has no effect")),
        }
    }
    let default = || engine::default_cgroup_parent(driver != Some("cgroupfs"), exec_root).into();
    let parent = options.non_empty("cgroup-parent").unwrap_or_else(default);
    if let Some(driver) = driver
        && (driver == "systemd") != engine::is_systemd_cgroup(&parent)
    {
        warnings.push(format!(
            "--exec-opt native.cgroupdriver={driver} has no effect: the cgroup parent is {parent}"
        ));
    }
    parent
}

fn log(options: &Options) -> Result<LogConfig> {
    let default = engine::Defaults::default().log;
    let driver = options.non_empty("log-driver");
    let driver_options = options.list("log-opts").into_iter().map(|option| {
        let (key, value) = option.split_once('=').unwrap_or((&option, ""));
        (key.to_owned(), value.to_owned())
    });
    let log = LogConfig {
        r#type: driver.unwrap_or(default.r#type),
        config: Some(driver_options.collect()),
    };
    // dockerd has more drivers.
    let driver = log.r#type.as_str();
    if driver != "none" && !engine::LOG_DRIVERS.contains(&driver) && !engine::is_log_plugin(driver)
    {
        bail!(
            "log driver {driver} is not supported: use a log plugin, or one of {}",
            engine::LOG_DRIVERS.join(", ")
        );
    }
    engine::check_log(&log).context("failed to set log opts")?;
    engine::check_log_details(&log).context("failed to set log opts")?;
    Ok(log)
}

/// Returns the OCI runtimes, name to path: those that are always known, and those of `--add-runtime`.
pub fn runtimes(options: &Options) -> Result<BTreeMap<String, String>> {
    let known = ["runc", "crun", "youki"];
    let mut runtimes = BTreeMap::from(known.map(|name| (name.to_owned(), name.to_owned())));
    let is_named = options.value("default-runtime").as_deref() == Some("runc");
    let is_unsafe = |program: PathBuf| !is_named && !engine::runc_escapes(&program).is_empty();
    if let Some(own) = engine::own_runc()
        && engine::find_program("runc").is_none_or(is_unsafe)
    {
        runtimes.insert("runc".to_owned(), own.to_string_lossy().into());
    }
    // Docker's other name for runc.
    runtimes.insert("io.containerd.runc.v2".to_owned(), runtimes["runc"].clone());
    for text in options.list("runtimes") {
        let Some((name, path)) = text.split_once('=') else {
            bail!("invalid runtime \"{text}\": want name=path")
        };
        runtimes.insert(name.to_owned(), path.to_owned());
    }
    Ok(runtimes)
}

/// RHEL 10 has only crun.
pub fn default_runtime() -> &'static str {
    let has_runc = engine::own_runc()
        .or_else(|| engine::find_program("runc"))
        .is_some();
    if !has_runc && engine::find_program("crun").is_some() {
        return "crun";
    }
    "runc"
}
