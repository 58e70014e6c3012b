//! When a schedule ticks: at multiples of an interval, or by five fields of cron in a time zone.
//!
//! The fields are those of crontab(5): minute, hour, day of the month, month, day of the week; each a list of `*`, numbers, names
//! and ranges, with steps. Where both days are named, either will do. A time that a change of clocks leaves out ticks as much later.
//! One that comes twice ticks once, unless the schedule names every hour.
//!
//! The crates for cron need `std`, which the core has not. Calendars and zones are `jiff`'s.

use crate::mutant::{self, Mutant};
use alloc::vec::Vec;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

/// The shortest interval, in milliseconds.
const INTERVAL_MS_MIN: u64 = 10;
/// So far ahead a tick is looked for: a leap day comes within eight years.
const DAYS_AHEAD: usize = 8 * 366;
const MONTHS: &str = "jan feb mar apr may jun jul aug sep oct nov dec";
const WEEKDAYS: &str = "sun mon tue wed thu fri sat";

/// The ticks of a schedule.
pub(super) enum Ticks {
    /// Milliseconds.
    Every(u64),
    Cron(Cron),
}

/// A bit for each number that a field names.
pub(super) struct Cron {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    is_either_day: bool,
    zone: TimeZone,
}

impl Ticks {
    /// None: it can't be read.
    pub(super) fn read(when: &[u8], zone: &[u8]) -> Option<Ticks> {
        let zone = match str::from_utf8(zone).ok()? {
            rule if has_zone(rule) => TimeZone::posix(rule).ok()?,
            _ => TimeZone::UTC,
        };
        match str::from_utf8(when).ok()?.split_whitespace().collect::<Vec<_>>()[..] {
            ["@every", ms] => ms.parse().ok().filter(|ms| *ms >= INTERVAL_MS_MIN).map(Ticks::Every),
            [minutes, hours, days, months, weekdays] => Some(Ticks::Cron(Cron {
                minutes: field(minutes, (0, 59), "")?,
                hours: field(hours, (0, 23), "")?,
                days: field(days, (1, 31), "")?,
                months: field(months, (1, 12), MONTHS)?,
                // Sunday is 7 too.
                weekdays: field(weekdays, (0, 7), WEEKDAYS).map(|bits| bits | bits >> 7)?,
                is_either_day: !days.starts_with('*') && !weekdays.starts_with('*'),
                zone,
            })),
            _ => None,
        }
    }

    /// The first tick after a moment, both in milliseconds since 1970. None: there is none.
    pub(super) fn after(&self, unix_ms: u64) -> Option<u64> {
        let next = match self {
            Ticks::Every(ms) => (unix_ms / ms + 1).checked_mul(*ms)?,
            Ticks::Cron(cron) => {
                let after = Timestamp::from_millisecond(unix_ms.try_into().ok()?).ok()?;
                cron.after(after)?.as_millisecond().try_into().ok()?
            }
        };
        assert!(next > unix_ms, "ticks go on");
        Some(next)
    }
}

impl Cron {
    fn after(&self, after: Timestamp) -> Option<Timestamp> {
        let now = self.zone.to_datetime(after);
        let days = core::iter::successors(Some(now.date()), |day| day.tomorrow().ok());
        days.take(DAYS_AHEAD).filter(|day| self.names(*day)).find_map(|day| {
            // Where clocks change, the hours beside each other are not in order.
            let from = if day == now.date() { (now.hour() - 1).max(0) } else { 0 };
            let hours = (from..24).filter(|hour| has(self.hours, *hour)).take(3);
            hours.flat_map(|hour| self.ticks_in(day, hour)).filter(|tick| *tick > after).min()
        })
    }

    fn names(&self, day: Date) -> bool {
        let (by_month, by_week) =
            (has(self.days, day.day()), has(self.weekdays, day.weekday().to_sunday_zero_offset()));
        has(self.months, day.month())
            && if self.is_either_day { by_month || by_week } else { by_month && by_week }
    }

    fn ticks_in(&self, day: Date, hour: i8) -> impl Iterator<Item = Timestamp> {
        (0..60).filter(|minute| has(self.minutes, *minute)).flat_map(move |minute| {
            let moment = self.zone.to_ambiguous_timestamp(day.at(hour, minute, 0, 0));
            let again = moment.later().ok().filter(|_| self.hours.count_ones() == 24);
            moment.compatible().ok().into_iter().chain(again)
        })
    }
}

fn has(bits: u64, number: i8) -> bool {
    bits >> number & 1 == 1
}

/// The numbers that a field names. `names` stand for those from the lowest on.
fn field(text: &str, (min, max): (usize, usize), names: &str) -> Option<u64> {
    assert!(max < u64::BITS as usize, "each has a bit");
    let number = |word: &str| {
        let named = names.split_whitespace().position(|name| name.eq_ignore_ascii_case(word));
        named.map(|at| min + at).or(word.parse().ok()).filter(|it| (min..=max).contains(it))
    };
    text.split(',').try_fold(0, |bits, part| {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (number(first)?, number(last)?),
            None if range == "*" => (min, max),
            None => (number(range)?, if range == part { number(range)? } else { max }),
        };
        let step = step.parse().ok().filter(|step| *step > 0 && first <= last)?;
        Some((first..=last).step_by(step).fold(bits, |bits, number| bits | 1 << number))
    })
}

/// A schedule that names a zone ticks by it.
fn has_zone(rule: &str) -> bool {
    !rule.is_empty() && !mutant::on(Mutant::ZoneIgnored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::{String, ToString};

    /// The next two ticks in Berlin, as UTC.
    fn ticks(when: &str, after: &str) -> [String; 2] {
        let ticks = Ticks::read(when.as_bytes(), b"CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let mut at = after.parse::<Timestamp>().unwrap().as_millisecond() as u64;
        [(); 2].map(|()| {
            at = ticks.after(at).unwrap();
            Timestamp::from_millisecond(at as i64).unwrap().to_string()[..16].into()
        })
    }

    #[test]
    fn cron_ticks_by_its_zone_and_once_where_clocks_change() {
        assert_eq!(
            ticks("30 6 * * mon-fri", "2026-12-25T05:00Z"),
            ["2026-12-25T05:30", "2026-12-28T05:30"]
        );
        assert_eq!(
            ticks("0 1 29 feb *", "2026-12-25T05:00Z"),
            ["2028-02-29T00:00", "2032-02-29T00:00"]
        );
        assert_eq!(
            ticks("0 1 1 * 7", "2026-12-25T05:00Z"),
            ["2026-12-27T00:00", "2027-01-01T00:00"]
        );
        assert_eq!(
            ticks("30 2 * * *", "2026-03-28T12:00Z"),
            ["2026-03-29T01:30", "2026-03-30T00:30"]
        );
        assert_eq!(
            ticks("30 2 * * *", "2026-10-24T12:00Z"),
            ["2026-10-25T00:30", "2026-10-26T01:30"]
        );
        assert_eq!(
            ticks("*/30 * * * *", "2026-10-25T00:40Z"),
            ["2026-10-25T01:00", "2026-10-25T01:30"]
        );
    }

    #[test]
    fn a_line_that_is_no_cron_or_never_ticks_is_refused() {
        for when in [
            "* * * *",
            "60 * * * *",
            "*/0 * * * *",
            "5-1 * * * *",
            ", * * * *",
            "0 0 30 2 *",
            "@every 0",
        ] {
            assert!(
                Ticks::read(when.as_bytes(), b"").and_then(|it| it.after(0)).is_none(),
                "{when}"
            );
        }
        assert!(Ticks::read(b"* * * * *", b"Europe/Berlin").is_none());
    }
}
