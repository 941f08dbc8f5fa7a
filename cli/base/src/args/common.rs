//! Arguments that several verbs share.

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// How much a list shows.
#[derive(Debug, Args)]
pub struct CountArgs {
    /// Show only the first N; 0 means all [default: 200 on a terminal, else all]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

/// The default row limit on a terminal.
const LIMIT_FOR_PEOPLE: usize = 200;

impl CountArgs {
    /// The row limit; `None` means all rows. `by_person` says whether the output is text on a terminal.
    pub fn most(&self, by_person: bool) -> Option<usize> {
        match self.limit {
            Some(0) => None,
            Some(limit) => Some(limit),
            None => by_person.then_some(LIMIT_FOR_PEOPLE),
        }
    }
}

/// A job: waited for, or not.
#[derive(Debug, Args)]
pub struct DetachArgs {
    /// In a cluster: print the job's number, and do not wait for the job
    #[arg(long)]
    pub detach: bool,
}

/// A parser that accepts one of these values, each given with its help.
pub(super) fn word_of(words: impl IntoIterator<Item = (&'static str, &'static str)>) -> PossibleValuesParser {
    let possible = words
        .into_iter()
        .map(|(word, help)| PossibleValue::new(word).help(help));
    possible.into()
}

/// A parser that maps each of these values to a `T`. The tuples are (value, help, result).
pub(super) fn one_of<T: Copy + Send + Sync + 'static>(
    words: &'static [(&'static str, &'static str, T)],
) -> impl TypedValueParser<Value = T> {
    word_of(words.iter().map(|(word, help, _)| (*word, *help))).map(move |given| {
        let known = words.iter().find(|(word, ..)| *word == given);
        known.expect("no other word is possible").2
    })
}

/// `KEY=VALUE`.
pub(super) fn parse_label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(String::from("write KEY=VALUE")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_asks_for_no_limit_gets_all() {
        let most = |limit, by_person| CountArgs { limit }.most(by_person);
        assert_eq!((most(None, false), most(None, true)), (None, Some(LIMIT_FOR_PEOPLE)));
        assert_eq!((most(Some(0), true), most(Some(7), false)), (None, Some(7)));
    }

    #[test]
    fn a_label_has_a_key_and_may_have_an_empty_value() {
        let pair = |key: &str, value: &str| Ok((key.to_owned(), value.to_owned()));
        assert_eq!(parse_label("tier=gold"), pair("tier", "gold"));
        assert_eq!(parse_label("a=b=c"), pair("a", "b=c"));
        assert_eq!(parse_label("spare="), pair("spare", ""));
        assert!(parse_label("tier").is_err());
        assert!(parse_label("=gold").is_err());
    }
}
