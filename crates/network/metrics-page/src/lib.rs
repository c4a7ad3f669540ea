//! Writes Prometheus' text format, and the counters of `netstate` that both the daemon and
//! flannel's agent show.

#![forbid(unsafe_code)]

use std::fmt::{Display, Write as _};

use netstate::Stats;

#[derive(Clone, Copy)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A family's samples follow its header.
#[derive(Default)]
pub struct Page {
    pub text: String,
    family: String,
}

impl Page {
    pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

    pub fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        self.family = name.to_owned();
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Kind::Gauge, help);
        self.sample(&[], value);
    }

    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Kind::Counter, help);
        self.sample(&[], value);
    }

    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.line("", labels, value);
    }

    /// The counters of each manager of kernel state, with its labels.
    pub fn kernel(&mut self, all: &[(&[(&str, &str)], Stats)]) {
        let mut family = |name, kind, help, value: fn(&Stats) -> u64| {
            self.family(name, kind, help);
            for (labels, stats) in all {
                self.sample(labels, value(stats));
            }
        };
        family(
            "pontoon_kernel_objects",
            Kind::Gauge,
            "Links, addresses, routes, rules … that should exist",
            |stats| stats.rows,
        );
        family(
            "pontoon_kernel_changes_total",
            Kind::Counter,
            "Changes that the daemon made on request",
            |stats| stats.applied,
        );
        family(
            "pontoon_kernel_repairs_total",
            Kind::Counter,
            "Changes of others that the daemon found and undid",
            |stats| stats.healed,
        );
        family(
            "pontoon_kernel_failures_total",
            Kind::Counter,
            "Changes and repairs that failed",
            |stats| stats.failed,
        );
    }

    /// Adds a sample whose name is the name of the family with a suffix, such as `_sum`.
    pub fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        let quoted = |(name, value): &(&str, &str)| {
            let value = value
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            format!("{name}=\"{value}\"")
        };
        let labels: Vec<String> = labels.iter().map(quoted).collect();
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", labels.join(","))
        };
        let _ = writeln!(self.text, "{}{suffix}{labels} {value}", self.family);
    }
}
