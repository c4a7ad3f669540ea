//! The host's time zone.

use std::path::Path;

use jiff::tz::TimeZone;

/// Reads the zone that `TZ` names, or else `/etc/localtime`. As in Go and libc, a host without a valid one is in UTC.
pub fn time_zone() -> TimeZone {
    let name = std::env::var("TZ").unwrap_or_else(|_| "/etc/localtime".to_owned());
    // An absolute path replaces the directory.
    let file = Path::new("/usr/share/zoneinfo").join(name.trim_prefix(':'));
    let data = std::fs::read(file).unwrap_or_default();
    TimeZone::tzif(&name, &data).unwrap_or(TimeZone::UTC)
}
