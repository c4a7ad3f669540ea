//! `--log-driver` and `--log-opt`: which options each driver has, and how much of the log it keeps.

use engine_types::container::LogConfig;
use engine_types::{Error, Result};
use monitor::log_files::Limits;

use crate::log::files::{JSON_FILE, OTHER_FILE};
use crate::log::forward::driver::Driver;
use crate::log::forward::drivers;
use crate::model::log_drivers::{LOG_DRIVERS, is_log_plugin};
use crate::model::log_options::{CACHE, Options, UNLIMITED};
use crate::size::{parse_decimal_size, parse_size};

/// Options of all drivers, besides those of the cache.
const GENERAL: &[&str] = &[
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

const DEFAULT_SIZE: i64 = 20 << 20;
const DEFAULT_FILES: u64 = 5;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    pub limits: Limits,
    /// Compress files that are complete.
    pub compress: bool,
}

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
        return retention(log).map(drop);
    }
    if !LOG_DRIVERS.contains(&driver) {
        return Err(Error::invalid(unknown_driver(driver)));
    }
    let own = match driver {
        "json-file" | "local" => FILES,
        _ => drivers::own_options(driver),
    };
    let known =
        |name: &str| CACHE.contains(&name) || GENERAL.contains(&name) || own.contains(&name);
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
    retention(log).map(drop)
}

/// How the log is sent to a receiver. `None` for plugins, and for drivers that only keep it in files.
pub(crate) fn receiver(log: &LogConfig) -> Result<Option<Driver>> {
    drivers::find(&log.r#type, Options::new(log))
}

/// The name of the file that a container's output goes to. Log shippers take all that end in `log`.
pub fn file_name(id: &str, log: &LogConfig) -> String {
    if log.r#type == "json-file" {
        return format!("{id}{JSON_FILE}");
    }
    OTHER_FILE.to_owned()
}

/// How much of the log is kept. `None` for all of it.
pub(crate) fn retention(log: &LogConfig) -> Result<Option<Retention>> {
    let options = Options::new(log);
    let is_json = log.r#type == "json-file";
    let is_cache = !is_json && log.r#type != "local";
    let prefix = if is_cache { "cache-" } else { "" };
    let name = |option: &str| format!("{prefix}{option}");
    let files: Option<u64> = options.parse(&name("max-file"), |text| {
        let parsed = text.parse().ok();
        parsed.ok_or_else(|| Error::invalid(format!("invalid value for max-file: {text}")))
    })?;
    if files == Some(0) {
        return Err(Error::invalid("max-file cannot be less than 1"));
    }
    let compress = options.bool(&name("compress"))?;
    // The other options may be the daemon's defaults, so they are no contradiction.
    if options.text(&name("max-size")) == UNLIMITED {
        return Ok(None);
    }
    let size = options.parse(&name("max-size"), parse_decimal_size)?;
    if size.is_some_and(|size| size <= 0) {
        return Err(Error::invalid("max-size must be a positive number"));
    }
    // Docker's json-file takes a size without a number of files as the limit of the whole log.
    let is_one_file = is_json && size.is_some();
    let max_files = files.unwrap_or(if is_one_file { 1 } else { DEFAULT_FILES });
    if compress == Some(true) && max_files == 1 {
        return Err(Error::invalid(
            "compress cannot be true when max-file is less than 2",
        ));
    }
    Ok(Some(Retention {
        limits: Limits {
            max_size: size.unwrap_or(DEFAULT_SIZE).unsigned_abs(),
            max_files,
        },
        compress: compress.unwrap_or(!is_json && max_files > 1),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::model::record::Record;

    const DEFAULT: Option<(u64, u64)> = Some((20 << 20, 5));

    fn kept(log: &LogConfig) -> Option<(u64, u64)> {
        let limits = retention(log).unwrap()?.limits;
        Some((limits.max_size, limits.max_files))
    }

    #[test]
    fn logs_of_every_driver_rotate_unless_the_size_is_unlimited() {
        let check = |driver: &str, options: Value, expected: Option<(u64, u64)>| {
            let log = json!({"Type": driver, "Config": options});
            let parsed: LogConfig = serde_json::from_value(log.clone()).unwrap();
            assert_eq!(kept(&parsed), expected, "{log}");
        };
        for driver in ["", "json-file", "local", "syslog", "loki:latest"] {
            check(driver, json!({}), DEFAULT);
            check(driver, json!({"max-size": ""}), DEFAULT);
        }
        check("json-file", json!({"compress": "true"}), DEFAULT);
        check("json-file", json!({"max-file": "2"}), Some((20 << 20, 2)));
        check("json-file", json!({"max-size": "1k"}), Some((1000, 1)));
        check("local", json!({"max-size": "1k"}), Some((1000, 5)));
        check(
            "json-file",
            json!({"max-size": "-1", "max-file": "3", "compress": "true"}),
            None,
        );
        check("local", json!({"max-size": "-1"}), None);
        check("syslog", json!({"cache-max-size": "-1"}), None);
        check("loki", json!({"max-size": "-1"}), DEFAULT);
    }

    #[test]
    fn records_without_the_default_limit_keep_every_line_and_their_copies_rotate() {
        let check = |driver: &str, options: Value, expected: Option<(u64, u64)>| {
            let log = json!({"Type": driver, "Config": options});
            let stored =
                json!([{"host_config": {"LogConfig": log}}, {"exposed": null, "bindings": null}]);
            let record = Record::decode(stored.to_string().as_bytes()).unwrap();
            let record = Record::decode(&record.encode().unwrap()).unwrap();
            assert_eq!(kept(&record.log_config()), expected, "{log}");
            let copy = Record {
                host_config: record.shown_host_config(),
                has_default_log_limit: true,
                ..Record::default()
            };
            assert!(kept(&copy.log_config()).is_some(), "{log}");
        };
        check("json-file", json!({}), None);
        check("json-file", json!({"max-file": "3", "max-size": ""}), None);
        check("json-file", json!({"max-size": "1k"}), Some((1000, 1)));
        check("local", json!({}), DEFAULT);
    }
}
