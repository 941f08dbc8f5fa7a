//! Resolves names of points and items, in a vault that the command reads directly. Pure. `view::resolve` has the same rules for a node's vaults.
//!
//! The forms, in order: an item's name (its newest point), a point's id, an item's id, `ITEM@TIME` (the newest point up to that time),
//! or a point id prefix of at least four digits. Names come first, so an item called `beef` can be restored. A soft-deleted point needs its id.

use std::collections::HashSet;

use jiff::tz::TimeZone;
use tresor_coordinator::view::fields::parse_moment;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_worker::home::KnownPoint;

/// The minimum length of an id prefix.
const PREFIX_MIN: usize = 4;
/// How many candidates an ambiguity error names.
const NAMED_MAX: usize = 8;

/// The newest point of an item that is not soft-deleted. `points` must be sorted newest first.
fn newest_of(points: &[KnownPoint], item: ItemId) -> Option<&KnownPoint> {
    of_item(points, item).next()
}

fn of_item(points: &[KnownPoint], item: ItemId) -> impl Iterator<Item = &KnownPoint> {
    points
        .iter()
        .filter(move |point| point.manifest.item == item && point.removed_at.is_none())
}

/// The item with this name or id, unless all its points are soft-deleted. Fails with [`VaultError::Ambiguous`] if two items have the name.
pub fn find_item(points: &[KnownPoint], text: &str) -> Result<Option<ItemId>, VaultError> {
    // An item takes its name from its newest point that is not soft-deleted.
    let mut seen = HashSet::new();
    let newest = points
        .iter()
        .filter(|point| point.removed_at.is_none() && seen.insert(point.manifest.item));
    let named: Vec<&KnownPoint> = newest.filter(|point| point.manifest.item_name == text).collect();
    match named.as_slice() {
        [] => {}
        [only] => return Ok(Some(only.manifest.item)),
        several => {
            let shown = several
                .iter()
                .map(|p| format!("item {} (newest {})", p.manifest.item, p.manifest.time));
            return Err(ambiguous("item", text, shown));
        }
    }
    let id = text.parse().ok();
    Ok(id.filter(|id| newest_of(points, *id).is_some()))
}

/// The point that `text` names. `points` must be sorted newest first. `zone` applies to times without a zone.
/// Fails with [`VaultError::NotThere`], or with [`VaultError::Ambiguous`] and the candidates.
pub(crate) fn resolve_point<'a>(
    points: &'a [KnownPoint],
    text: &str,
    zone: &TimeZone,
) -> Result<&'a KnownPoint, VaultError> {
    let missing = || VaultError::NotThere("point", text.chars().take(300).collect());
    // An item's id never equals a point's id: both are 128 random bits.
    if let Some(item) = find_item(points, text)? {
        return newest_of(points, item).ok_or_else(missing);
    }
    if let Ok(id) = text.parse::<PointId>() {
        return points
            .iter()
            .find(|point| point.manifest.point == id)
            .ok_or_else(missing);
    }
    // Split at the last @, because names may contain one.
    if let Some((name, time)) = text.rsplit_once('@') {
        let Some(latest) = parse_moment(time, zone) else {
            return Err(VaultError::Name(
                "time",
                time.chars().take(80).collect(),
                "RFC 3339, or a date with or without a time: 2026-11-22, 2026-11-22 03:00",
            ));
        };
        let item =
            find_item(points, name)?.ok_or_else(|| VaultError::NotThere("item", name.chars().take(300).collect()))?;
        return of_item(points, item)
            .find(|point| point.time() <= latest)
            .ok_or_else(missing);
    }
    if text.len() < PREFIX_MIN || !text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
        return Err(missing());
    }
    let found: Vec<&KnownPoint> = points
        .iter()
        .filter(|point| point.manifest.point.to_string().starts_with(text))
        .collect();
    match found.as_slice() {
        [] => Err(missing()),
        [only] => Ok(only),
        several => {
            let shown = several
                .iter()
                .map(|p| format!("{} ({} at {})", p.manifest.point, p.manifest.item_name, p.manifest.time));
            Err(ambiguous("point", text, shown))
        }
    }
}

fn ambiguous(what: &'static str, name: &str, shown: impl ExactSizeIterator<Item = String>) -> VaultError {
    let count = shown.len();
    let mut found: Vec<String> = shown.take(NAMED_MAX).collect();
    if count > NAMED_MAX {
        found.push(format!("and {} more", count - NAMED_MAX));
    }
    VaultError::Ambiguous(what, name.chars().take(300).collect(), found.join(", "))
}

/// Whether `text` names the second of `chosen`, and its item has more points in it. Manifests have whole seconds, so no fraction tells them apart.
pub(crate) fn is_tied(points: &[KnownPoint], text: &str, chosen: &KnownPoint) -> bool {
    let named = text
        .rsplit_once('@')
        .and_then(|(_, time)| time.parse::<jiff::Timestamp>().ok());
    let tied = of_item(points, chosen.manifest.item).filter(|point| point.time() == chosen.time());
    named.is_some_and(|named| named.as_second() == chosen.time().as_second()) && tied.count() > 1
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_storage::manifest::Manifest;
    use tresor_vocabulary::consistency::Consistency;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    fn point(item: u8, name: &str, id: &str, time: &str) -> KnownPoint {
        let id = format!("{id:0<32}");
        let manifest = Manifest {
            vault: VaultId([0; 16]),
            item: ItemId([item; 16]),
            item_name: name.into(),
            point: id.parse().unwrap(),
            writer: Writer::new(ClusterId(1), SessionId(1), PartId(1)),
            parent: None,
            time: time.into(),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            live: false,
            disks: Vec::new(),
            attachments: Vec::new(),
            bytes_read: 0,
            bytes_new: 0,
            bytes_stored: 0,
            lineage: Default::default(),
        };
        KnownPoint {
            manifest,
            removed_at: None,
            held: None,
        }
    }

    /// Newest first, as they are loaded.
    fn points() -> Vec<KnownPoint> {
        vec![
            point(1, "web", "aaaa1", "2026-11-23T02:00:00Z"),
            point(2, "db", "aaaa2", "2026-11-22T23:30:00Z"),
            point(1, "web", "bbbb", "2026-11-22T02:00:00Z"),
            point(3, "a@b", "cccc", "2026-11-21T02:00:00Z"),
            point(1, "old-web", "dddd", "2026-11-20T02:00:00Z"),
            point(4, "bbbb", "eeee", "2026-11-19T02:00:00Z"),
        ]
    }

    fn resolved(points: &[KnownPoint], text: &str) -> Result<String, VaultError> {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        resolve_point(points, text, &zone).map(|p| p.manifest.point.to_string().trim_end_matches('0').to_owned())
    }

    #[test]
    fn a_name_means_the_newest_point_of_its_item() {
        let points = points();
        assert_eq!(resolved(&points, "web").unwrap(), "aaaa1");
        assert_eq!(resolved(&points, "a@b").unwrap(), "cccc");
        assert_eq!(resolved(&points, &ItemId([2; 16]).to_string()).unwrap(), "aaaa2");
        assert!(
            matches!(resolved(&points, "old-web"), Err(VaultError::NotThere(..))),
            "a name that the item has no more"
        );
        assert!(matches!(resolved(&points, ""), Err(VaultError::NotThere(..))));
    }

    #[test]
    fn only_a_second_with_several_points_is_a_tie() {
        let mut points = points();
        let exact = "web@2026-11-23T02:00:00.4Z";
        assert!(!is_tied(&points, exact, &points[0]));
        points.insert(0, point(1, "web", "ffff", "2026-11-23T02:00:00Z"));
        assert!(is_tied(&points, exact, &points[0]));
        for text in ["web", "web@2026-11-23", "web@2026-11-23T02:00:01Z"] {
            assert!(!is_tied(&points, text, &points[0]), "{text}");
        }
    }

    #[test]
    fn a_name_goes_before_a_prefix() {
        assert_eq!(resolved(&points(), "bbbb").unwrap(), "eeee");
    }

    #[test]
    fn a_prefix_of_four_digits_is_enough_if_one_point_has_it() {
        let points = points();
        assert_eq!(resolved(&points, "cccc").unwrap(), "cccc");
        assert_eq!(resolved(&points, "aaaa2").unwrap(), "aaaa2");
        assert!(
            matches!(resolved(&points, "ccc"), Err(VaultError::NotThere(..))),
            "too short"
        );
        assert!(matches!(resolved(&points, "ffff"), Err(VaultError::NotThere(..))));
        let Err(VaultError::Ambiguous(_, _, found)) = resolved(&points, "aaaa") else {
            panic!("two answer")
        };
        assert!(
            found.contains("web at 2026-11-23") && found.contains("db at 2026-11-22"),
            "{found}"
        );
    }

    #[test]
    fn a_time_means_the_newest_point_at_it_or_before() {
        let points = points();
        for (text, expected) in [
            ("web@2026-11-22T02:00:00Z", "bbbb"),
            ("web@2026-11-23T03:00:00+01:00", "aaaa1"),
            ("web@2026-11-22 03:00", "bbbb"),
            ("web@2026-11-22T03:00", "bbbb"),
            ("web@2026-11-23 02:59:59", "bbbb"),
            ("web@2026-11-22", "bbbb"),
            ("web@2026-11-21", "dddd"),
            ("web@2030-01-01", "aaaa1"),
            ("a@b@2026-11-21", "cccc"),
        ] {
            assert_eq!(resolved(&points, text).unwrap(), expected, "{text}");
        }
        // In the zone of the caller this was on the 23rd.
        assert!(matches!(
            resolved(&points, "db@2026-11-22"),
            Err(VaultError::NotThere(..))
        ));
        assert!(matches!(
            resolved(&points, "web@2026-11-19"),
            Err(VaultError::NotThere(..))
        ));
        assert!(matches!(
            resolved(&points, "mail@2026-11-22"),
            Err(VaultError::NotThere("item", ..))
        ));
        for bad in ["web@", "web@yesterday", "web@2026-13-01", "web@2026-11-22 25:00"] {
            assert!(matches!(resolved(&points, bad), Err(VaultError::Name(..))), "{bad}");
        }
    }

    #[test]
    fn removed_points_answer_to_their_ids_only() {
        let mut points = points();
        points[0].removed_at = Some("2026-11-23T05:00:00Z".into());
        assert_eq!(resolved(&points, "web").unwrap(), "bbbb");
        assert_eq!(resolved(&points, "web@2030-01-01").unwrap(), "bbbb");
        assert_eq!(resolved(&points, "aaaa1").unwrap(), "aaaa1");
        assert_eq!(
            resolved(&points, &points[0].manifest.point.to_string()).unwrap(),
            "aaaa1"
        );
        points[1].removed_at = Some("2026-11-23T05:00:00Z".into());
        assert_eq!(find_item(&points, "db").unwrap(), None);
    }

    #[test]
    fn two_items_of_one_name_are_told_apart_by_their_ids() {
        let mut points = points();
        points[1].manifest.item_name = "web".into();
        let Err(VaultError::Ambiguous(_, _, found)) = resolved(&points, "web") else {
            panic!("two answer")
        };
        assert!(
            found.contains(&ItemId([1; 16]).to_string()) && found.contains(&ItemId([2; 16]).to_string()),
            "{found}"
        );
        assert_eq!(
            find_item(&points, &ItemId([2; 16]).to_string()).unwrap(),
            Some(ItemId([2; 16]))
        );
        assert_eq!(
            resolved(&points, &format!("{}@2026-11-23", ItemId([2; 16]))).unwrap(),
            "aaaa2"
        );
    }

    #[test]
    fn ambiguity_names_a_bounded_number_of_answers() {
        let many: Vec<KnownPoint> = (0..20)
            .map(|n| point(n, "web", &format!("abcd{n:x}f"), "2026-11-22T02:00:00Z"))
            .collect();
        let Err(VaultError::Ambiguous(_, _, found)) = resolved(&many, "abcd") else {
            panic!("twenty answer")
        };
        assert!(found.ends_with("and 12 more"), "{found}");
    }
}
