//! Conversion between Unix timestamps and UTC dates.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::Offset;

const DAY_SECONDS: i64 = 86_400;

fn date(seconds: i64) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(Timestamp::from_second(seconds).ok()?))
}

/// As C's `strftime`.
pub(super) fn format(seconds: i64, format: &str) -> Option<String> {
    strtime::format(format, Timestamp::from_second(seconds).ok()?).ok()
}

/// Like C's `strptime`. The time defaults to midnight.
pub(super) fn parse(text: &str, format: &str) -> Option<i64> {
    let parsed = strtime::parse(format, text).ok()?;
    if let Ok(at) = parsed.to_timestamp() {
        return Some(at.as_second());
    }
    let date = parsed.to_date().ok()?;
    let at = parsed.to_time().map_or(date.at(0, 0, 0, 0), |time| DateTime::from_parts(date, time));
    Some(Offset::UTC.to_timestamp(at).ok()?.as_second())
}

/// Timestamp of the start of the month.
pub(super) fn month_start(seconds: i64) -> Option<i64> {
    let days = i64::from(date(seconds)?.day()) - 1;
    Some(seconds - seconds % DAY_SECONDS - days * DAY_SECONDS)
}

/// Sunday is 0.
pub(super) fn day_of_week(seconds: i64) -> Option<i64> {
    Some(date(seconds)?.weekday().to_sunday_zero_offset().into())
}

/// One-based.
pub(super) fn day_of_month(seconds: i64) -> Option<i64> {
    Some(date(seconds)?.day().into())
}

/// Zero-based.
pub(super) fn day_of_year(seconds: i64) -> Option<i64> {
    Some(i64::from(date(seconds)?.day_of_year()) - 1)
}

pub(super) fn year(seconds: i64) -> Option<i64> {
    Some(date(seconds)?.year().into())
}

/// Zero-based.
pub(super) fn month_of_year(seconds: i64) -> Option<i64> {
    Some(i64::from(date(seconds)?.month()) - 1)
}
