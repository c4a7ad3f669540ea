//! The label `pontoon.schedule` of a job: cron's five fields, and a time zone.

use std::time::SystemTime;

use cronexpr::Crontab;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use swarm_wire::pb;

pub const LABEL: &str = "pontoon.schedule";

pub struct Schedule {
    /// In UTC. [`Self::next`] applies the zone.
    times: Crontab,
    zone: TimeZone,
    is_hourly: bool,
}

pub fn text(spec: &pb::ServiceSpec) -> Option<&str> {
    Some(spec.annotations.as_ref()?.labels.get(LABEL)?)
}

impl Schedule {
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = |why: &str| format!("invalid label {LABEL}={text:.200}: {why:.400}");
        let words = Vec::from_iter(text.split_whitespace());
        let (fields, zone) = match words.split_at_checked(5) {
            Some((fields, [])) => (fields, "UTC"),
            Some((fields, [zone])) => (fields, *zone),
            _ => {
                return Err(invalid(
                    "want minute, hour, day, month and day of the week, and optionally a time zone, as in 30 3 * * * Europe/Berlin",
                ));
            }
        };
        let times = cronexpr::parse_crontab(&format!("{} UTC", fields.join(" ")));
        let schedule = Self {
            times: times.map_err(|error| invalid(&error.to_string()))?,
            zone: TimeZone::get(zone).map_err(|_| invalid(&format!("unknown time zone {zone}")))?,
            is_hourly: fields[1] == "*",
        };
        if schedule.next(SystemTime::UNIX_EPOCH).is_none() {
            return Err(invalid("no month has such a day"));
        }
        Ok(schedule)
    }

    /// Returns the first time after `last`. As with cron, a time of day comes once on the days when clocks change.
    pub fn next(&self, last: SystemTime) -> Option<SystemTime> {
        let last = Timestamp::try_from(last).ok()?;
        let zone = if self.is_hourly {
            TimeZone::fixed(self.zone.to_offset(last))
        } else {
            self.zone.clone()
        };
        let on_the_clock = TimeZone::UTC.to_timestamp(zone.to_datetime(last)).ok()?;
        for found in self.times.iter_after(on_the_clock).ok()? {
            let next = zone.to_timestamp(found.ok()?.datetime()).ok()?;
            if next > last {
                return next.try_into().ok();
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(schedule: &str, last: &str) -> String {
        let last: Timestamp = last.parse().unwrap();
        let next = Schedule::parse(schedule)
            .unwrap()
            .next(last.try_into().unwrap());
        Timestamp::try_from(next.unwrap()).unwrap().to_string()
    }

    #[test]
    fn a_nightly_run_comes_once_when_the_clocks_change() {
        let nightly = "30 2 * * * Europe/Berlin";
        assert_eq!(next(nightly, "2027-01-08T12:00Z"), "2027-01-09T01:30:00Z");
        assert_eq!(next(nightly, "2027-03-27T01:30Z"), "2027-03-28T01:30:00Z");
        assert_eq!(next(nightly, "2027-10-30T00:30Z"), "2027-10-31T00:30:00Z");
        assert_eq!(next(nightly, "2027-10-31T00:30Z"), "2027-11-01T01:30:00Z");
        assert_eq!(next(nightly, "2027-10-31T01:10Z"), "2027-11-01T01:30:00Z");
        let hourly = "30 * * * * Europe/Berlin";
        assert_eq!(next(hourly, "2027-10-31T00:30Z"), "2027-10-31T01:30:00Z");
    }

    #[test]
    fn a_bad_schedule_is_refused_with_its_cause() {
        for (text, cause) in [
            ("daily", "want minute"),
            ("61 * * * *", "61"),
            ("0 3 * * * Europe/Atlantis", "unknown time zone"),
            ("0 3 30 2 *", "no month"),
        ] {
            let error = Schedule::parse(text).err().unwrap();
            assert!(error.contains(cause), "{error}");
        }
    }
}
