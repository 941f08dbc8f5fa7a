//! The picker for a retention: one count for each period.

use askama::Template;

use crate::ask::Fields;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) word: &'static str,
    pub(crate) label: &'static str,
    /// Its usual length; 0 for the rule that keeps the newest points.
    pub(crate) hours: u32,
}

const fn period(word: &'static str, label: &'static str, hours: u32) -> Period {
    Period { word, label, hours }
}

const PERIODS: [Period; 6] = [
    period("last", "Newest", 0),
    period("hourly", "Hourly", 1),
    period("daily", "Daily", 24),
    period("weekly", "Weekly", 168),
    period("monthly", "Monthly", 730),
    period("yearly", "Yearly", 8766),
];

#[derive(Template)]
#[template(path = "pickers/retention.html")]
pub(crate) struct RetentionPicker {
    legend: &'static str,
    name: &'static str,
    text: String,
    /// None if only the text can show the retention.
    counts: Option<Vec<(Period, String)>>,
}

impl RetentionPicker {
    pub(crate) fn new((legend, name): (&'static str, &'static str), text: &str) -> Self {
        let counts = Self::rules(text).map(|rules| {
            let count = |period| {
                rules
                    .iter()
                    .find(|(known, _)| *known == period)
                    .map(|(_, count)| count.to_string())
            };
            PERIODS
                .map(|period| (period, count(period).unwrap_or_default()))
                .to_vec()
        });
        Self {
            legend,
            name,
            text: text.to_owned(),
            counts,
        }
    }

    /// The rules of a retention, the shortest period first. None for a text that this version cannot read.
    pub(crate) fn rules(text: &str) -> Option<Vec<(Period, u32)>> {
        let rule = |rule: &str| {
            let (word, count) = rule.trim().split_once(' ')?;
            Some((
                PERIODS.into_iter().find(|period| period.word == word)?,
                count.parse().ok()?,
            ))
        };
        let mut rules: Vec<(Period, u32)> = text.split_terminator(',').map(rule).collect::<Option<_>>()?;
        rules.sort_by_key(|(period, _)| period.hours);
        Some(rules)
    }

    pub(crate) fn read(fields: &Fields, name: &str) -> String {
        if fields.has(name) {
            return fields.text(name);
        }
        let counts = PERIODS
            .iter()
            .map(|period| (period.word, fields.text(&format!("{name}_{}", period.word))));
        let rules = counts.filter(|(_, count)| !matches!(count.as_str(), "" | "0"));
        Vec::from_iter(rules.map(|(word, count)| format!("{word} {count}"))).join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::submitted;

    #[test]
    fn an_untouched_picker_keeps_every_retention() {
        for text in ["", "last 3, daily 14, yearly 2", "daily 7, quarterly 4"] {
            let form = submitted(&RetentionPicker::new(("Keep", "retention"), text).to_string());
            assert_eq!(RetentionPicker::read(&form, "retention"), text);
        }
    }
}
