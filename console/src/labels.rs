//! Labels, icons, colours and URL building that all pages share. Pure.

use tresor_vocabulary::human;
use tresor_vocabulary::values::{ConditionState, ItemState, JobKind};
use url::form_urlencoded::Serializer;

/// Parses `Item.state`. An unknown state from a later version counts as failing.
pub(crate) fn item_state(word: &str) -> ItemState {
    ItemState::of(word).unwrap_or(ItemState::Failing)
}

/// How a page draws a state.
pub(crate) trait Appearance: Copy {
    /// The icon, whose shape is distinct without colour.
    fn icon(self) -> &'static str;
    /// The CSS class.
    fn tone(self) -> &'static str;
}

impl Appearance for ItemState {
    fn icon(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Late | Self::NeedsDrill | Self::NoSchedule => "late",
            Self::Damaged | Self::Failing | Self::AtRisk => "failing",
            Self::Never => "never",
            Self::Unprotected => "off",
        }
    }

    fn tone(self) -> &'static str {
        match self {
            Self::Ok => "good",
            Self::Late | Self::NeedsDrill | Self::NoSchedule => "warn",
            Self::Failing => "bad",
            Self::Damaged => "lost",
            Self::AtRisk => "risk",
            Self::Never => "unsaved",
            Self::Unprotected => "soft",
        }
    }
}

/// The word for a state on a page, where it differs from the API's.
pub(crate) trait Label {
    fn label(self) -> &'static str;
}

impl Label for ConditionState {
    fn label(self) -> &'static str {
        match self {
            Self::True => "met",
            Self::False => "not met",
            Self::Unknown => "unknown",
        }
    }
}

impl Appearance for ConditionState {
    fn icon(self) -> &'static str {
        match self {
            Self::True => "ok",
            Self::False => "failing",
            Self::Unknown => "late",
        }
    }

    fn tone(self) -> &'static str {
        match self {
            Self::True => "good",
            Self::False => "bad",
            Self::Unknown => "warn",
        }
    }
}

/// A job's kind, in the words of the manual.
pub(crate) fn job_kind(word: &str) -> &str {
    match JobKind::of(word) {
        Some(JobKind::Claim) => "setup",
        Some(JobKind::Keys) => "key operation",
        Some(JobKind::Delete) => "deletion",
        Some(JobKind::Sweep) => "garbage collection",
        Some(JobKind::Copy) => "replication",
        Some(JobKind::Serve) => "NBD export",
        Some(JobKind::Files) => "file-level restore",
        Some(JobKind::Recovery) => "site recovery",
        Some(JobKind::Locks) => "object locks",
        Some(
            JobKind::Backup
            | JobKind::Restore
            | JobKind::Verify
            | JobKind::Catalogue
            | JobKind::Drill
            | JobKind::BackupCopy
            | JobKind::Move,
        )
        | None => word,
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
        for standing in ItemState::WORST_FIRST {
            assert_eq!(item_state(standing.word()), standing);
        }
        assert!(item_state("frozen").is_unsafe());
    }

    #[test]
    fn counts_have_commas() {
        assert_eq!(
            (many(1, "item"), many(2418, "item")),
            (String::from("1 item"), String::from("2,418 items"))
        );
    }
}
