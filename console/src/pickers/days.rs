//! Days of the week and times of day, as schedules and windows write them. Pure.

use super::Boxes;
use crate::ask::Fields;

const WORDS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const LABELS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Days([bool; 7]);

impl Days {
    pub(super) const SUNDAY: Self = Self([false, false, false, false, false, false, true]);
    pub(super) const ALL: Self = Self([true; 7]);

    /// Parses `mon-fri,sun`. An empty text has no days.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let number = |word| WORDS.iter().position(|known| *known == word);
        let mut days = Self::default();
        for range in text.split_terminator(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (number(first)?, number(last)?);
            days.0.get_mut(first..=last).filter(|days| !days.is_empty())?.fill(true);
        }
        Some(days)
    }

    pub(super) fn read(fields: &Fields, name: &str) -> Self {
        Self(WORDS.map(|word| fields.is(name, word)))
    }

    pub(super) fn text(self) -> String {
        let chosen = WORDS.into_iter().zip(self.0).filter(|(_, is_on)| *is_on);
        Vec::from_iter(chosen.map(|(word, _)| word)).join(",")
    }

    pub(super) fn boxes(self, name: String) -> Boxes {
        let option = |day: usize| (WORDS[day].to_owned(), LABELS[day].to_owned(), self.0[day]);
        Boxes::with_texts("Days", name, (0..WORDS.len()).map(option).collect())
    }
}

/// The text, if a time field can show it. That rules out `24:00`, and several times.
pub(super) fn time_of_day(text: &str) -> Option<String> {
    (text.len() == "00:00".len() && text.parse::<jiff::civil::Time>().is_ok()).then(|| text.to_owned())
}
