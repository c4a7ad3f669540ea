//! How often a new endpoint announces its addresses.

use std::time::Duration;

use engine_types::{Error, Result};

use super::Network;
use super::option::{ANNOUNCEMENT_INTERVAL, ANNOUNCEMENTS};

pub(crate) struct Announcements {
    pub count: u64,
    pub interval: Duration,
}

impl Default for Announcements {
    fn default() -> Self {
        Self {
            count: 3,
            interval: Duration::from_secs(1),
        }
    }
}

impl Network {
    /// Reads Docker's options, with its limits.
    pub(crate) fn announcements(&self) -> Result<Announcements> {
        let number = |key, kind, min: u64, max: u64| {
            let parse = |text: &str| {
                let number: i64 = text.parse().map_err(|_| {
                    Error::invalid(format!("value for option {key} {text:?} must be {kind}"))
                })?;
                let number = u64::try_from(number)
                    .ok()
                    .filter(|n| (min..=max).contains(n));
                number.ok_or_else(|| {
                    Error::invalid(format!("{key} must be in the range {min} to {max}"))
                })
            };
            self.option(key).map(parse).transpose()
        };
        let default = Announcements::default();
        let milliseconds = number(ANNOUNCEMENT_INTERVAL, "integer milliseconds", 100, 2000)?;
        Ok(Announcements {
            count: number(ANNOUNCEMENTS, "an integer", 0, 3)?.unwrap_or(default.count),
            interval: milliseconds.map_or(default.interval, Duration::from_millis),
        })
    }
}
