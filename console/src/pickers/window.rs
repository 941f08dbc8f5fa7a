//! The picker for the hours in which jobs may start.

use askama::Template;

use super::days::{Days, time_of_day};
use super::{Boxes, Select};
use crate::ask::Fields;

/// The days, the opening and the end of a window.
type Window = (Days, String, String);

fn parse(text: &str) -> Option<Window> {
    let (days, hours) = text.split_once(' ')?;
    let (from, to) = hours.split_once('-')?;
    Some((Days::parse(days)?, time_of_day(from)?, time_of_day(to)?))
}

#[derive(Template)]
#[template(path = "pickers/window.html")]
pub(crate) struct WindowPicker {
    name: &'static str,
    windows: Vec<String>,
    kind: Select,
    days: Boxes,
    from: String,
    to: String,
}

impl WindowPicker {
    pub(crate) fn new((label, name): (&str, &'static str), windows: &[String]) -> Self {
        let one = windows
            .first()
            .filter(|_| windows.len() == 1)
            .and_then(|text| parse(text));
        let kind = match (windows, &one) {
            ([], _) => "none",
            (_, Some(_)) => "one",
            (_, None) => "text",
        };
        let (days, from, to) = one.unwrap_or_else(|| (Days::ALL, String::from("20:00"), String::from("06:00")));
        let kinds = [
            ("none", "At any time"),
            ("one", "Only within a window"),
            ("text", "Several windows"),
        ];
        Self {
            name,
            windows: windows.to_vec(),
            kind: Select::new(label, format!("{name}_kind"), kind).options(kinds),
            days: days.boxes(format!("{name}_days")),
            from,
            to,
        }
    }

    pub(crate) fn read(fields: &Fields, name: &str) -> Vec<String> {
        let part = |part: &str| fields.text(&format!("{name}_{part}"));
        let picked = (Days::read(fields, &format!("{name}_days")), part("from"), part("to"));
        match part("kind").as_str() {
            "none" => Vec::new(),
            "one" if parse(&part("before")).as_ref() == Some(&picked) => vec![part("before")],
            "one" => vec![format!("{} {}-{}", picked.0.text(), picked.1, picked.2)],
            _ => fields.lines(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::submitted;

    #[test]
    fn an_untouched_picker_keeps_all_windows() {
        for windows in [
            &[][..],
            &["mon-fri 20:00-06:00"],
            &["sat 00:00-24:00"],
            &["mon 01:00-02:00", "sun 03:00-04:00"],
        ] {
            let windows = Vec::from_iter(windows.iter().map(|text| (*text).to_owned()));
            let form = submitted(&WindowPicker::new(("Start", "windows"), &windows).to_string());
            assert_eq!(WindowPicker::read(&form, "windows"), windows);
        }
    }
}
