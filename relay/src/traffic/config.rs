//! Settings of the traffic limits, and which of them apply at a moment.

use chrono::{Datelike, Months, NaiveDate, NaiveTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Limits of the traffic over time. Days and hours are those of the machine's time zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum bytes of response bodies in a month, to viewers and other nodes together; 0 for no
    /// limit. When it is reached, the shard service drains and serves nothing until the next month.
    /// Packet headers and other traffic of the node come on top, so leave a tenth of what the
    /// provider allows. Default: 0.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub monthly_bytes: u64,
    /// Day on which a month begins, from 1 to 28. Default: 1.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub month_begins: u32,
    /// Another rate at some hours of the day, also after a change to or from daylight saving time.
    pub hours: Hours,
}

/// Another rate at some hours of the day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Hours {
    /// Time of day from which on the rate applies, such as "08:00". Default: "00:00".
    #[serde(with = "time_of_day")]
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub from: NaiveTime,
    /// Time of day at which it ends, such as "18:00"; on the next day if it is before `from`. The
    /// same time as `from` disables the rate. Default: "00:00".
    #[serde(with = "time_of_day")]
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub to: NaiveTime,
    /// Maximum rate of response bodies to all viewers together in these hours, in bytes per second,
    /// instead of `server.bytes_per_second`; 0 for no limit. Default: 0.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub bytes_per_second: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self { monthly_bytes: 0, month_begins: 1, hours: Hours::default() }
    }
}

impl Config {
    /// The month that `day` belongs to: its first day, and that of the next month.
    pub(super) fn month_of(&self, day: NaiveDate) -> Range<NaiveDate> {
        let month = Months::new(1);
        // Every month has these days, and the years of a clock are far from the limits.
        let begin = day.with_day(self.month_begins.clamp(1, 28)).unwrap_or(day);
        let first = match begin <= day {
            true => begin,
            false => begin.checked_sub_months(month).unwrap_or(begin),
        };
        first..first.checked_add_months(month).unwrap_or(first)
    }
}

impl Hours {
    /// The rate that applies at a time of day, where `usual` applies outside of these hours.
    pub(super) fn rate_at(&self, time: NaiveTime, usual: u64) -> u64 {
        let is_within = match self.from <= self.to {
            true => (self.from..self.to).contains(&time),
            false => time >= self.from || time < self.to,
        };
        if is_within { self.bytes_per_second } else { usual }
    }
}

/// Writes a time of day as hours and minutes.
mod time_of_day {
    use chrono::NaiveTime;
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    const FORMAT: &str = "%H:%M";

    pub(super) fn serialize<S: Serializer>(
        time: &NaiveTime,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&time.format(FORMAT))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<NaiveTime, D::Error> {
        let text = String::deserialize(deserializer)?;
        NaiveTime::parse_from_str(&text, FORMAT).map_err(|_| {
            D::Error::custom(format!("{text:?} is no time of day from \"00:00\" to \"23:59\""))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::Days;
    use proptest::prelude::*;

    fn day(text: &str) -> NaiveDate {
        text.parse().unwrap()
    }

    fn time(minute: u32) -> NaiveTime {
        NaiveTime::from_hms_opt(minute / 60, minute % 60, 0).unwrap()
    }

    #[test]
    fn month_begins_on_its_day() {
        let month = |month_begins, date| {
            let Range { start, end } =
                Config { month_begins, ..Config::default() }.month_of(day(date));
            format!("{start} {end}")
        };
        assert_eq!(month(1, "2026-12-31"), "2026-12-01 2027-01-01");
        assert_eq!(month(15, "2027-01-14"), "2026-12-15 2027-01-15");
        assert_eq!(month(15, "2027-01-15"), "2027-01-15 2027-02-15");
        assert_eq!(month(28, "2028-02-29"), "2028-02-28 2028-03-28");
    }

    #[test]
    fn times_are_hours_and_minutes() {
        let hours: Hours = serde_json::from_str(r#"{"from":"22:30","to":"6:00"}"#).unwrap();
        assert_eq!((hours.from, hours.to), (time(22 * 60 + 30), time(6 * 60)));
        assert!(serde_json::to_string(&hours).unwrap().contains(r#""to":"06:00""#));
        for wrong in ["24:00", "8", "8 pm", "08:60", ""] {
            let error = serde_json::from_value::<Hours>(serde_json::json!({ "from": wrong }));
            assert!(error.unwrap_err().to_string().contains("no time of day"), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn each_day_is_in_exactly_one_month(offset in 0u64..40_000, month_begins in 1u32..=28) {
            let config = Config { month_begins, ..Config::default() };
            let date = day("1970-01-01").checked_add_days(Days::new(offset)).unwrap();
            let month = config.month_of(date);
            prop_assert!(month.contains(&date));
            prop_assert_eq!(month.start.day(), month_begins);
            prop_assert!((28..=31).contains(&(month.end - month.start).num_days()));
            prop_assert_eq!(config.month_of(month.start), month.clone());
            prop_assert_eq!(config.month_of(month.end).start, month.end);
        }

        #[test]
        fn hours_may_include_midnight(from in 0u32..1440, to in 0u32..1440, at in 0u32..1440) {
            let hours = Hours { from: time(from), to: time(to), bytes_per_second: 7 };
            let is_within = (at + 1440 - from) % 1440 < (to + 1440 - from) % 1440;
            prop_assert_eq!(hours.rate_at(time(at), 3), if is_within { 7 } else { 3 });
        }
    }
}
