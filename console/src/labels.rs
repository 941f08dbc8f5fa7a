//! Labels, icons, colours and URL building that all pages share. Pure.

use tresor_vocabulary::human;
use url::form_urlencoded::Serializer;

/// An item's protection state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ItemStatus {
    Ok,
    Damaged,
    Late,
    Failing,
    Never,
    NeedsDrill,
    NoSchedule,
    Unprotected,
}

impl ItemStatus {
    /// All states, worst first.
    pub(crate) const ALL: [Self; 8] = [
        Self::Damaged,
        Self::Failing,
        Self::Never,
        Self::Late,
        Self::NeedsDrill,
        Self::NoSchedule,
        Self::Ok,
        Self::Unprotected,
    ];

    /// Parses `Item.state`. An unknown state from a later version counts as failing.
    pub(crate) fn of(word: &str) -> Self {
        let known = Self::ALL.into_iter().find(|standing| standing.word() == word);
        known.unwrap_or(Self::Failing)
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Late => "late",
            Self::NeedsDrill => "needs drill",
            Self::Damaged => "damaged",
            Self::Failing => "failing",
            Self::Never => "never",
            Self::NoSchedule => "no schedule",
            Self::Unprotected => "unprotected",
        }
    }

    /// The icon, whose shape is distinct without colour.
    pub(crate) fn icon(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Late | Self::NeedsDrill | Self::NoSchedule => "late",
            Self::Damaged | Self::Failing => "failing",
            Self::Never => "never",
            Self::Unprotected => "off",
        }
    }

    /// The CSS class.
    pub(crate) fn tone(self) -> &'static str {
        match self {
            Self::Ok => "good",
            Self::Late | Self::NeedsDrill | Self::NoSchedule => "warn",
            Self::Damaged | Self::Failing | Self::Never => "bad",
            Self::Unprotected => "soft",
        }
    }

    pub(crate) fn is_safe(self) -> bool {
        !matches!(
            self,
            Self::Damaged | Self::Late | Self::Failing | Self::Never | Self::NeedsDrill
        )
    }
}

/// Builds a console URL. Names go into the query, because a name may be `..` or contain slashes.
pub(crate) fn url(path: &str, fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let query = Serializer::new(String::new()).extend_pairs(fields).finish();
    match query.is_empty() {
        true => path.to_owned(),
        false => format!("{path}?{query}"),
    }
}

/// `1 item`, `2,418 items`.
pub(crate) fn many(number: u64, thing: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {thing}{plural}", count(number))
}

/// `2,418`
pub(crate) fn count(number: u64) -> String {
    human::count(number).replace(' ', ",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_lead_an_address_elsewhere() {
        assert_eq!(url("/item", &[("name", ".."), ("vault", "")]), "/item?name=..");
        assert_eq!(
            url("/item", &[("name", "a/b?c=d&e#\"<")]),
            "/item?name=a%2Fb%3Fc%3Dd%26e%23%22%3C"
        );
        assert_eq!(url("/jobs", &[]), "/jobs");
    }

    #[test]
    fn every_state_has_its_word_and_an_unknown_one_is_not_safe() {
        for standing in ItemStatus::ALL {
            assert_eq!(ItemStatus::of(standing.word()), standing);
        }
        assert!(!ItemStatus::of("frozen").is_safe());
    }

    #[test]
    fn counts_have_commas() {
        assert_eq!(
            (many(1, "item"), many(2418, "item")),
            (String::from("1 item"), String::from("2,418 items"))
        );
    }
}
