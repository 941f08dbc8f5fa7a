//! The picker for a schedule.

use askama::Template;

use super::days::{Days, time_of_day};
use super::{Boxes, Select};
use crate::ask::Fields;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Schedule {
    None,
    Every(String),
    Daily(String),
    Weekly(Days, String),
    /// The day of the month or `last`, and the time.
    Monthly(String, String),
    /// A schedule that only its text can show, such as a cron expression.
    Text(String),
}

impl Schedule {
    fn parse(text: &str) -> Self {
        let is_day = |day: &str| day == "last" || day.parse::<u8>().is_ok();
        let known = || match Vec::from_iter(text.split(' '))[..] {
            [""] => Some(Self::None),
            ["every", span] => Some(Self::Every(span.to_owned())),
            ["daily", time] => Some(Self::Daily(time_of_day(time)?)),
            ["weekly", days, time] => Some(Self::Weekly(Days::parse(days)?, time_of_day(time)?)),
            ["monthly", day, time] if is_day(day) => Some(Self::Monthly(day.to_owned(), time_of_day(time)?)),
            _ => None,
        };
        known().unwrap_or_else(|| Self::Text(text.to_owned()))
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Every(_) => "every",
            Self::Daily(_) => "daily",
            Self::Weekly(..) => "weekly",
            Self::Monthly(..) => "monthly",
            Self::Text(_) => "text",
        }
    }

    fn text(self) -> String {
        match self {
            Self::None => String::new(),
            Self::Every(span) => format!("every {span}"),
            Self::Daily(time) => format!("daily {time}"),
            Self::Weekly(days, time) => format!("weekly {} {time}", days.text()),
            Self::Monthly(day, time) => format!("monthly {day} {time}"),
            Self::Text(text) => text,
        }
    }
}

#[derive(Template)]
#[template(path = "pickers/schedule.html")]
pub(crate) struct SchedulePicker {
    name: &'static str,
    text: String,
    kind: Select,
    every: Select,
    days: Boxes,
    day: Select,
    time: String,
}

impl SchedulePicker {
    /// `none` is the text of the choice without a schedule.
    pub(crate) fn new((label, name): (&str, &'static str), none: &str, text: &str) -> Self {
        let schedule = Schedule::parse(text);
        let (mut every, mut days, mut day, mut time) = ("4h", Days::SUNDAY, "1", "02:00");
        match &schedule {
            Schedule::Every(span) => every = span,
            Schedule::Daily(at) => time = at,
            Schedule::Weekly(on, at) => (days, time) = (*on, at),
            Schedule::Monthly(on, at) => (day, time) = (on, at),
            Schedule::None | Schedule::Text(_) => {}
        }
        let kinds = [
            ("none", none),
            ("every", "At an interval"),
            ("daily", "Daily"),
            ("weekly", "Weekly"),
            ("monthly", "Monthly"),
            ("text", "Custom"),
        ];
        Self {
            name,
            text: text.to_owned(),
            kind: Select::new(label, format!("{name}_kind"), schedule.kind()).options(kinds),
            every: Select::new("Every", format!("{name}_every"), every)
                .spans(&["15m", "30m", "1h", "2h", "4h", "6h", "12h"]),
            days: days.boxes(format!("{name}_days")),
            day: Select::new("Day of the month", format!("{name}_day"), day)
                .names((1..=28).map(|day| day.to_string()))
                .option("last", "the last"),
            time: time.to_owned(),
        }
    }

    pub(crate) fn read(fields: &Fields, name: &str) -> String {
        let part = |part: &str| fields.text(&format!("{name}_{part}"));
        let picked = match part("kind").as_str() {
            "none" => Schedule::None,
            "every" => Schedule::Every(part("every")),
            "daily" => Schedule::Daily(part("time")),
            "weekly" => Schedule::Weekly(Days::read(fields, &format!("{name}_days")), part("time")),
            "monthly" => Schedule::Monthly(part("day"), part("time")),
            _ => return fields.text(name),
        };
        // An unchanged schedule keeps its spelling.
        Some(part("before"))
            .filter(|before| Schedule::parse(before) == picked)
            .unwrap_or_else(|| picked.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::submitted;

    #[test]
    fn an_untouched_picker_keeps_every_schedule() {
        for text in [
            "",
            "every 1h30m",
            "daily 02:30",
            "daily 02:00,14:30",
            "weekly mon-fri,sun 03:30",
            "weekly fri-mon 03:30",
            "monthly 31 04:00",
            "monthly 1,last 04:00",
            "hourly :15",
            "cron 0 2 * * 1-5",
        ] {
            let form = submitted(&SchedulePicker::new(("Schedule", "schedule"), "None", text).to_string());
            assert_eq!(SchedulePicker::read(&form, "schedule"), text);
        }
    }

    #[test]
    fn the_chosen_days_become_a_schedule() {
        let form = Fields::parse(b"at_kind=weekly&at_days=sat&at_days=mon&at_time=22:15&at_before=daily+02:00");
        assert_eq!(SchedulePicker::read(&form, "at"), "weekly mon,sat 22:15");
    }
}
