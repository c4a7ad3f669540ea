//! `--log-driver` and `--log-opt`: which options each driver has, and how much of the log it keeps.

use engine_types::container::LogConfig;
use engine_types::{Error, Result};

use crate::log::files::Limits;
use crate::log::forward::driver::Driver;
use crate::log::forward::drivers;
use crate::model::log_drivers::{LOG_DRIVERS, is_log_plugin};
use crate::model::log_options::Options;
use crate::size::{parse_decimal_size, parse_size};

/// Options of all drivers. Those with `cache` are for the files of drivers that send the log elsewhere.
const GENERAL: &[&str] = &[
    "cache-compress",
    "cache-disabled",
    "cache-max-file",
    "cache-max-size",
    "env",
    "env-regex",
    "labels",
    "labels-regex",
    "max-buffer-size",
    "mode",
    "tag",
];
/// Options of `json-file` and `local`.
const FILES: &[&str] = &["compress", "max-file", "max-size"];

pub(crate) fn unknown_driver(driver: &str) -> String {
    format!("logger: no log driver named '{driver}' is registered")
}

/// Checks a log configuration, but not whether its plugin is there. The errors are Docker's.
pub fn check_log(log: &LogConfig) -> Result<()> {
    let driver = log.r#type.as_str();
    if driver == "none" {
        return Ok(());
    }
    let options = Options::new(log);
    let mode = options.text("mode");
    if !matches!(mode, "" | "blocking" | "non-blocking") {
        let text = format!("logger: logging mode not supported: {mode}");
        return Err(Error::invalid(text));
    }
    if let Some(size) = options.get("max-buffer-size") {
        if mode != "non-blocking" {
            return Err(Error::invalid(
                "logger: max-buffer-size option is only supported with 'mode=non-blocking'",
            ));
        }
        parse_size(size).map_err(|error| error.context("error parsing option max-buffer-size"))?;
    }
    options.bool("cache-disabled")?;
    if is_log_plugin(driver) {
        // The plugin checks its own options at the container's start.
        return limits(log).map(drop);
    }
    if !LOG_DRIVERS.contains(&driver) {
        return Err(Error::invalid(unknown_driver(driver)));
    }
    let own = match driver {
        "json-file" | "local" => FILES,
        _ => drivers::own_options(driver),
    };
    let known = |name: &str| GENERAL.contains(&name) || own.contains(&name);
    if let Some(unknown) = options.names().find(|name| !known(name)) {
        return Err(Error::invalid(match driver {
            "local" => format!("unknown log opt '{unknown}' for log driver local"),
            "gelf" => format!("unknown log opt {unknown:?} for gelf log driver"),
            _ => format!("unknown log opt '{unknown}' for {driver} log driver"),
        }));
    }
    // Later, the socket may be missing for a while.
    if let Some(receiver) = receiver(log)?
        && let Some(socket) = receiver.address.socket()
        && driver == "syslog"
        && let Err(error) = socket.metadata()
    {
        let text = format!("stat {}: {error}", socket.display());
        return Err(Error::invalid(text));
    }
    limits(log).map(drop)
}

/// How the log is sent to a receiver. `None` for plugins, and for drivers that only keep it in files.
pub(crate) fn receiver(log: &LogConfig) -> Result<Option<Driver>> {
    drivers::find(&log.r#type, Options::new(log))
}

/// How much of the log is kept. `None` for all of it.
pub(crate) fn limits(log: &LogConfig) -> Result<Option<Limits>> {
    let options = Options::new(log);
    let (prefix, defaults) = match log.r#type.as_str() {
        "json-file" => ("", (None, 1, false)),
        "local" => ("", (Some(20 << 20), 5, true)),
        _ => ("cache-", (Some(20 << 20), 5, true)),
    };
    let name = |option: &str| format!("{prefix}{option}");
    let size = options.parse(&name("max-size"), parse_decimal_size)?;
    let files = options.parse(&name("max-file"), |text| {
        let parsed = text.parse().ok();
        parsed.ok_or_else(|| Error::invalid(format!("invalid value for max-file: {text}")))
    })?;
    if size.is_some_and(|size| size <= 0) {
        return Err(Error::invalid("max-size must be a positive number"));
    }
    if files == Some(0) {
        return Err(Error::invalid("max-file cannot be less than 1"));
    }
    let (size, max_files) = (size.or(defaults.0), files.unwrap_or(defaults.1));
    let compress = options.bool(&name("compress"))?;
    if compress == Some(true) && (size.is_none() || max_files == 1) {
        return Err(Error::invalid(
            "compress cannot be true when max-file is less than 2 or max-size is not set",
        ));
    }
    Ok(size.map(|size| Limits {
        max_size: size.unsigned_abs(),
        max_files,
        compress: compress.unwrap_or(defaults.2 && max_files > 1),
    }))
}
