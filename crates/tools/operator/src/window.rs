//! The maintenance window, outside of which working pods are not restarted.

use k8s_openapi::jiff::civil::Time;
use k8s_openapi::jiff::tz::TimeZone;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use crate::resource::Invalid;

const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const DAY_MINUTES: i64 = 24 * 60;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Window {
    /// The days on which it opens; all if empty.
    #[serde(default)]
    days: Vec<String>,
    start: Time,
    duration: SignedDuration,
    time_zone: Option<String>,
}

impl Window {
    pub(crate) fn is_open(&self, now: Timestamp) -> Result<bool, Invalid> {
        let now = now.to_zoned(self.zone()?);
        let minute_of_week = |day: i64, time: Time| {
            day * DAY_MINUTES + i64::from(time.hour()) * 60 + i64::from(time.minute())
        };
        let current = minute_of_week(now.weekday().to_monday_zero_offset().into(), now.time());
        let is_listed =
            |name: &str| self.days.is_empty() || self.days.iter().any(|day| day == name);
        Ok((0..).zip(DAYS).filter(|(_, name)| is_listed(name)).any(|(day, _)| {
            let elapsed = (current - minute_of_week(day, self.start)).rem_euclid(7 * DAY_MINUTES);
            elapsed < self.duration.as_mins()
        }))
    }

    fn zone(&self) -> Result<TimeZone, Invalid> {
        let Some(name) = self.time_zone.as_ref().filter(|name| *name != "UTC") else {
            return Ok(TimeZone::UTC);
        };
        // The schema allows no dots in the name, so the path stays in this directory.
        let rules = std::fs::read(format!("/usr/share/zoneinfo/{name}")).unwrap_or_default();
        TimeZone::tzif(name, &rules)
            .map_err(|_| Invalid(format!("maintenanceWindow.timeZone: unknown time zone '{name}'")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_extends_into_the_next_week() {
        let spec = serde_json::json!({"days": ["Sun"], "start": "23:00", "duration": "2h30m"});
        let mut window = Window::deserialize(spec).unwrap();
        for (time, is_open) in [
            ("2026-11-21T23:30:00Z", false),
            ("2026-11-22T22:59:59Z", false),
            ("2026-11-22T23:00:00Z", true),
            ("2026-11-23T01:29:59Z", true),
            ("2026-11-23T01:30:00Z", false),
        ] {
            assert_eq!(window.is_open(time.parse().unwrap()).unwrap(), is_open, "{time}");
        }
        window.time_zone = Some("Mars/Olympus".to_owned());
        assert!(window.is_open(Timestamp::UNIX_EPOCH).is_err());
    }
}
