//! The names of log drivers.

/// The log drivers, as `docker info` lists them.
pub const LOG_DRIVERS: &[&str] = &[
    "fluentd",
    "gelf",
    "journald",
    "json-file",
    "local",
    "syslog",
];

/// Docker's other built-in drivers, whose names are not those of plugins.
const UNSUPPORTED: &[&str] = &["awslogs", "etwlogs", "gcplogs", "logentries", "splunk"];

/// Whether a log driver's name stands for a plugin.
pub fn is_log_plugin(driver: &str) -> bool {
    !matches!(driver, "" | "none")
        && !LOG_DRIVERS.contains(&driver)
        && !UNSUPPORTED.contains(&driver)
}
