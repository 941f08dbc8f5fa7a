//! Resolves names and ids that a user typed. Pure.
//!
//! A text for a point may be, in this order: an item's name (its newest point), a point's id, an item's id, `ITEM@TIME` (the
//! newest point up to that time), or a unique id prefix of at least four digits. Names come first, so an item called `beef`
//! can always be restored. Only its id names a removed point. A command that reads a vault directly has the same rules.

use jiff::tz::TimeZone;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Item, Vault};
use tresor_coordinator_state::stores::FIRST_STORE;
use tresor_vocabulary::ids::{ItemId, JobId, MemberId, PointId, PolicyId, TokenId, VaultId, WorkerId};
use tresor_vocabulary::shell;

use super::error::{RequestError, found, shown};
use super::fields::{MOMENT_RULE, parse_moment, parse_point_time};

/// Shortest id prefix, digits.
const PREFIX_MIN: usize = 4;
/// Most candidates that an ambiguity error lists.
const NAMED_MAX: usize = 8;
/// Most points that an ambiguity error counts. Beyond that, it says "many more".
const COUNTED_MAX: usize = 1000;

/// The vault of that name or id.
pub fn vault(state: &State, name: &str) -> Result<VaultId, RequestError> {
    let by_id = || name.parse().ok().filter(|id| state.vaults().contains(id));
    found(state.vault_named(name).or_else(by_id), "vault", name)
}

/// As [`vault`], but an empty name means `main`, or else the only vault.
pub fn usual_vault(state: &State, name: &str) -> Result<VaultId, RequestError> {
    if !name.is_empty() {
        return vault(state, name);
    }
    let mut vaults = state.vaults_by_name();
    let only = vaults.next().filter(|_| vaults.next().is_none()).map(|(_, only)| only);
    let usual = state.vault_named("main").or(only);
    usual.ok_or_else(|| {
        RequestError::invalid(
            "spec.vault",
            "must name a vault, because there is not exactly one; commands take --vault NAME",
        )
    })
}

/// The store of a vault with that URL or number.
pub fn store(state: &State, vault: VaultId, name: &str) -> Result<u16, RequestError> {
    let url = name.trim_end_matches('/');
    let Some(row) = state.stores().get(&vault) else {
        // A vault's only store has no row until a second store is added.
        let is_it = |row: &Vault| row.spec.url == url || FIRST_STORE.to_string() == name;
        let only = state.vaults().get(&vault).filter(|row| is_it(row));
        return found(only.map(|_| FIRST_STORE), "store", name);
    };
    let stores = row.stores.iter();
    let by_url = stores.clone().find(|(_, store)| store.url == url);
    let by_number = || stores.clone().find(|(number, _)| number.to_string() == name);
    found(by_url.or_else(by_number), "store", name).map(|(number, _)| *number)
}

/// The policy of that name or id.
pub fn policy(state: &State, name: &str) -> Result<PolicyId, RequestError> {
    let by_id = || name.parse().ok().filter(|id| state.policies().contains(id));
    found(state.policy_named(name).or_else(by_id), "policy", name)
}

/// The worker of that name or number, unless it was removed.
pub fn worker(state: &State, name: &str) -> Result<WorkerId, RequestError> {
    let present = |id: &WorkerId| state.workers().get(id).is_some_and(|worker| !worker.removed);
    let by_number = || name.parse().ok().filter(present);
    found(state.worker_named(name).or_else(by_number), "worker", name)
}

/// The coordinator of that name or number, unless it was removed.
pub fn member(state: &State, name: &str) -> Result<MemberId, RequestError> {
    let mut present = state.members().iter().filter(|(_, member)| !member.removed);
    let named = present.clone().find(|(_, member)| member.name == name);
    let by_number = || {
        let number = name.parse().ok()?;
        present.find(|(id, _)| **id == number)
    };
    found(named.or_else(by_number), "coordinator", name).map(|(id, _)| *id)
}

/// The token of that id, even if it is no longer valid.
pub fn token(state: &State, id: &str) -> Result<TokenId, RequestError> {
    let token = id.parse().ok().filter(|id| state.tokens().contains(id));
    found(token, "token", id)
}

pub fn job(state: &State, number: u64) -> Result<JobId, RequestError> {
    let id = Some(JobId(number)).filter(|id| state.jobs().contains(id));
    found(id, "job", number)
}

/// The item of that name or id. A non-empty `vault_name` restricts the search to that vault.
pub fn item(state: &State, name: &str, vault_name: &str) -> Result<ItemId, RequestError> {
    item_within(state, &Scope::default(), name, vault_name)
}

/// As [`item`], but other items than those of `scope` do not exist.
pub fn item_within(state: &State, scope: &Scope, name: &str, vault_name: &str) -> Result<ItemId, RequestError> {
    let of = named(vault_name, |name| vault(state, name))?;
    item_in(state, name, of, |item| scope.has_item(&item.spec))?.ok_or_else(|| missing_item(state, name, of))
}

/// As [`item`], but only for protected items. These can be backed up, changed and unprotected.
pub fn protected_item(state: &State, name: &str, vault_name: &str) -> Result<ItemId, RequestError> {
    let of = named(vault_name, |name| vault(state, name))?;
    if let Some(id) = item_in(state, name, of, |item| item.protected)? {
        return Ok(id);
    }
    let left = item_in(state, name, of, |_| true)?.and_then(|id| Some((id, state.items().get(&id)?)));
    Err(match left {
        Some((id, item)) => {
            let typed = shell::word(&item.spec.name);
            // An item that came with a vault has no source.
            let has_source = !item.spec.disks.is_empty() || state.machines().contains(&id);
            RequestError::Held {
                why: format!("item {} is not protected", item.spec.name),
                hint: match has_source {
                    true => format!("run `tresor item protect {typed}`"),
                    false => format!("run `tresor item protect {typed} DISK`, or name its VM with --machine"),
                },
            }
        }
        None => missing_item(state, name, of),
    })
}

/// Resolves an optional name; empty gives `None`.
pub fn named<T>(name: &str, find: impl FnOnce(&str) -> Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    Some(name).filter(|name| !name.is_empty()).map(find).transpose()
}

fn missing_item(state: &State, name: &str, of: Option<VaultId>) -> RequestError {
    let vault = of.and_then(|id| state.vaults().get(&id));
    match vault {
        Some(vault) => RequestError::missing("item", format!("{} in vault {}", shown(name), vault.spec.name)),
        None => RequestError::missing("item", name),
    }
}

/// The one item of that name or id for which `passes` is true.
fn item_in(
    state: &State,
    name: &str,
    of: Option<VaultId>,
    passes: impl Fn(&Item) -> bool,
) -> Result<Option<ItemId>, RequestError> {
    let fits = |id: &ItemId| {
        state
            .items()
            .get(id)
            .is_some_and(|item| of.is_none_or(|of| item.spec.vault == of) && passes(item))
    };
    // A name means the source, and not its copies.
    let is_shadowed = |id: &ItemId| state.source_of(*id).is_some_and(|source| fits(&source));
    let named: Vec<ItemId> = state
        .items_named(name)
        .filter(|id| fits(id) && !is_shadowed(id))
        .collect();
    match named.as_slice() {
        [] => Ok(name.parse().ok().filter(fits)),
        [only] => Ok(Some(*only)),
        // Each move out of a vault leaves an item there. They all stand for one source.
        [first, others @ ..]
            if state.source_of(*first).is_some()
                && others.iter().all(|id| state.source_of(*id) == state.source_of(*first)) =>
        {
            let newest = |id: &ItemId| Some(state.points().get(&state.newest_point(*id)?)?.time);
            Ok(named.iter().copied().max_by_key(newest))
        }
        several => Err(RequestError::Ambiguous {
            what: "item",
            name: shown(name),
            found: listed(several.iter().map(|id| {
                let vault = state
                    .items()
                    .get(id)
                    .and_then(|item| state.vaults().get(&item.spec.vault));
                format!("item {id} in vault {}", vault.map_or("?", |vault| &vault.spec.name))
            })),
        }),
    }
}

/// Resolves a point. Times without a zone are in `zone`.
pub fn point(state: &State, text: &str, zone: &TimeZone) -> Result<PointId, RequestError> {
    point_within(state, &Scope::default(), text, zone)
}

/// As [`point`], but only the points of the items of `scope` exist.
pub fn point_within(state: &State, scope: &Scope, text: &str, zone: &TimeZone) -> Result<PointId, RequestError> {
    let missing = || RequestError::missing("point", text);
    let has = |item: &Item| scope.has_item(&item.spec);
    let has_item = |id: &ItemId| !scope.is_limited() || state.items().get(id).is_some_and(has);
    let has_point = |id: &PointId| state.points().get(id).is_some_and(|point| has_item(&point.item));
    let newest_copy = |item: ItemId, latest: Time| newest_of(state, state.copy_items_of(item).filter(has_item), latest);
    let newest = |item: ItemId| state.newest_point(item).or_else(|| newest_copy(item, Time(i64::MAX)));
    let visible = |item: &ItemId| has_item(item) && newest(*item).is_some();
    let is_shadowed = |id: &ItemId| state.source_of(*id).is_some_and(|source| has_item(&source));
    // If all points of an item were removed, its name matches none of them. The text may then be an id prefix.
    let item_of = |name: &str| match item_in(state, name, None, has) {
        Err(RequestError::Ambiguous { .. }) => {
            let left: Vec<ItemId> = state
                .items_named(name)
                .filter(|id| visible(id) && !is_shadowed(id))
                .collect();
            match left.as_slice() {
                [] => Ok(None),
                [only] => Ok(Some(*only)),
                _ => item_in(state, name, None, has),
            }
        }
        found => found.map(|id| id.filter(visible)),
    };
    // An item's id never equals a point's id: both are 128 random bits.
    if let Some(newest) = item_of(text)?.and_then(newest) {
        return Ok(newest);
    }
    if let Ok(id) = text.parse::<PointId>() {
        return has_point(&id).then_some(id).ok_or_else(missing);
    }
    // Split at the last @, because names may contain one.
    if let Some((name, time)) = text.rsplit_once('@') {
        let latest = parse_point_time(time, zone)
            .ok_or_else(|| RequestError::invalid("name", format!("the time after @ {MOMENT_RULE}")))?;
        let item = found(item_of(name)?, "item", name)?;
        let newest = |latest: Time| {
            let items = std::iter::once(item).chain(state.copy_items_of(item).filter(has_item));
            newest_of(state, items, latest)
        };
        // A point's exact time may have no fraction, too. It never selects a later point of that second.
        let moment = parse_moment(time, zone).map(Time::from);
        let exact = moment
            .and_then(newest)
            .filter(|id| state.points().get(id).map(|row| row.time) == moment);
        return exact.or_else(|| newest(latest.into())).ok_or_else(missing);
    }
    if let Some((first, last)) = prefix_range(text) {
        let found: Vec<PointId> = state
            .points()
            .range(first..=last)
            .map(|(id, _)| *id)
            .filter(|id| has_point(id) && !state.is_replaced_copy(*id))
            .take(COUNTED_MAX)
            .collect();
        match found.as_slice() {
            [] => {}
            [only] => return Ok(*only),
            several => {
                let found = listed(several.iter().map(|id| point_words(state, *id)));
                return Err(RequestError::Ambiguous {
                    what: "point",
                    name: shown(text),
                    found,
                });
            }
        }
    }
    match state.items_named(text).find(has_item) {
        Some(_) => Err(RequestError::Missing {
            what: "point",
            name: format!("of item {} yet", shown(text)),
        }),
        None => Err(missing()),
    }
}

/// The newest visible point of these items at or before `latest`. Of a point and its copies, the first undamaged one wins.
fn newest_of(state: &State, items: impl Iterator<Item = ItemId>, latest: Time) -> Option<PointId> {
    let points = items.filter_map(|item| newest_up_to(state, item, latest));
    points.min_by_key(|id| {
        state
            .points()
            .get(id)
            .map(|row| (std::cmp::Reverse(row.time), row.harmed))
    })
}

/// An item's newest visible point at or before `latest`.
fn newest_up_to(state: &State, item: ItemId, latest: Time) -> Option<PointId> {
    let visible = |id: &PointId| state.is_current(*id);
    state.points_up_to(item, latest, PointId([255; 16])).find(visible)
}

/// The ids that begin with these digits. None if the text is too short or has other characters.
fn prefix_range(text: &str) -> Option<(PointId, PointId)> {
    let digits = text.len();
    let plain = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if !plain || !(PREFIX_MIN..32).contains(&digits) {
        return None;
    }
    let filled = |with: &str| format!("{text}{}", with.repeat(32 - digits)).parse().ok();
    Some((filled("0")?, filled("f")?))
}

fn point_words(state: &State, id: PointId) -> String {
    let Some(point) = state.points().get(&id) else {
        return id.to_string();
    };
    let item = state.items().get(&point.item);
    format!("{id} ({} at {})", item.map_or("?", |item| &item.spec.name), point.time)
}

fn listed(found: impl ExactSizeIterator<Item = String>) -> String {
    let count = found.len();
    let mut named: Vec<String> = found.take(NAMED_MAX).collect();
    if count > NAMED_MAX {
        named.push(match count {
            COUNTED_MAX => String::from("and many more"),
            count => format!("and {} more", count - NAMED_MAX),
        });
    }
    named.join(", ")
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_coordinator_state::command::{AdoptedPoint, Command};
    use tresor_coordinator_state::testing::{Acts, MAIN, Story, at};
    use tresor_vocabulary::consistency::Consistency;

    const ARCHIVE: VaultId = VaultId([0x22; 16]);

    fn adopt(story: &mut Story, vault: VaultId, item: u8, name: &str, id: &str, time: &str) {
        story.does(Command::AdoptPoints {
            vault,
            points: vec![AdoptedPoint {
                point: format!("{id:0<32}").parse().unwrap(),
                item: ItemId([item; 16]),
                item_name: name.to_owned(),
                time: at(time),
                keep_until: None,
                manifest: [0; 32],
                consistency: Consistency::Crash,
                hidden: None,
            }],
        });
    }

    fn story() -> Story {
        let mut story = Story::new();
        // After all of its points.
        story.now = at("2026-11-25T00:00:00Z");
        let worker = story.worker;
        story.makes_vault(ARCHIVE, "archive", worker);
        for (item, name, id, time) in [
            (1, "web", "aaaa1", "2026-11-23T02:00:00Z"),
            (2, "db", "aaaa2", "2026-11-22T23:30:00Z"),
            (1, "web", "bbbb", "2026-11-22T02:00:00Z"),
            (3, "a@b", "cccc", "2026-11-21T02:00:00Z"),
            (4, "bbbb", "eeee", "2026-11-19T02:00:00Z"),
        ] {
            adopt(&mut story, MAIN, item, name, id, time);
        }
        story
    }

    fn resolved(story: &Story, text: &str) -> Result<String, RequestError> {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        point(&story.state, text, &zone).map(|id| id.to_string().trim_end_matches('0').to_owned())
    }

    fn is_missing(found: &Result<String, RequestError>) -> bool {
        matches!(found, Err(RequestError::Missing { .. }))
    }

    #[test]
    fn a_name_means_the_newest_point_of_its_item() {
        let story = story();
        assert_eq!(resolved(&story, "web").unwrap(), "aaaa1");
        assert_eq!(resolved(&story, "a@b").unwrap(), "cccc");
        assert_eq!(resolved(&story, &ItemId([2; 16]).to_string()).unwrap(), "aaaa2");
        assert!(is_missing(&resolved(&story, "")));
        assert!(is_missing(&resolved(&story, "mail")));
    }

    #[test]
    fn a_name_goes_before_a_prefix() {
        assert_eq!(resolved(&story(), "bbbb").unwrap(), "eeee");
    }

    #[test]
    fn a_prefix_of_four_digits_is_enough_if_one_point_has_it() {
        let story = story();
        assert_eq!(resolved(&story, "cccc").unwrap(), "cccc");
        assert_eq!(resolved(&story, "aaaa2").unwrap(), "aaaa2");
        for none in ["ccc", "ffff", "CCCC", "ccccg"] {
            assert!(is_missing(&resolved(&story, none)), "{none}");
        }
        let Err(RequestError::Ambiguous { found, .. }) = resolved(&story, "aaaa") else {
            panic!("two answer")
        };
        assert!(
            found.contains("(web at 2026-11-23") && found.contains("(db at 2026-11-22"),
            "{found}"
        );
    }

    #[test]
    fn a_time_covers_its_second_unless_a_point_has_it_exactly() {
        let mut story = story();
        adopt(&mut story, MAIN, 1, "web", "dddd1", "2026-11-23T02:00:00.5Z");
        adopt(&mut story, MAIN, 1, "web", "dddd2", "2026-11-23T02:00:01.5Z");
        for (second, id) in [("00", "aaaa1"), ("00.5", "dddd1"), ("01.0", "dddd1"), ("01", "dddd2")] {
            assert_eq!(
                resolved(&story, &format!("web@2026-11-23T02:00:{second}Z")).unwrap(),
                id
            );
        }
    }

    #[test]
    fn a_time_means_the_newest_point_at_it_or_before() {
        let story = story();
        for (text, expected) in [
            ("web@2026-11-22T02:00:00Z", "bbbb"),
            ("web@2026-11-23T03:00:00+01:00", "aaaa1"),
            ("web@2026-11-22 03:00", "bbbb"),
            ("web@2026-11-23 02:59:59", "bbbb"),
            ("web@2026-11-22", "bbbb"),
            ("web@2030-01-01", "aaaa1"),
            ("a@b@2026-11-21", "cccc"),
        ] {
            assert_eq!(resolved(&story, text).unwrap(), expected, "{text}");
        }
        // In the zone of the caller this was on the 23rd.
        assert!(is_missing(&resolved(&story, "db@2026-11-22")));
        assert!(is_missing(&resolved(&story, "web@2026-11-19")));
        assert!(matches!(
            resolved(&story, "mail@2026-11-22"),
            Err(RequestError::Missing { what: "item", .. })
        ));
        for bad in ["web@", "web@yesterday", "web@2026-13-01"] {
            assert!(
                matches!(resolved(&story, bad), Err(RequestError::Invalid { .. })),
                "{bad}"
            );
        }
    }

    #[test]
    fn removed_points_answer_to_their_ids_only() {
        let mut story = story();
        let newest = point(&story.state, "web", &TimeZone::UTC).unwrap();
        story.does(Command::HidePoints {
            points: vec![newest],
            by_retention: false,
        });
        assert_eq!(resolved(&story, "web").unwrap(), "bbbb");
        assert_eq!(resolved(&story, "web@2030-01-01").unwrap(), "bbbb");
        assert_eq!(resolved(&story, "aaaa1").unwrap(), "aaaa1");
        assert_eq!(resolved(&story, &newest.to_string()).unwrap(), "aaaa1");
    }

    #[test]
    fn an_item_without_points_says_so_unless_its_name_is_a_prefix() {
        let mut story = story();
        story.protect("fresh", None);
        story.protect("cccc", None);
        let error = resolved(&story, "fresh").unwrap_err();
        assert_eq!(error.to_string(), "there is no point of item fresh yet");
        assert_eq!(resolved(&story, "cccc").unwrap(), "cccc");
    }

    #[test]
    fn two_items_of_one_name_are_told_apart_by_vault_or_id() {
        let mut story = story();
        adopt(&mut story, ARCHIVE, 9, "web", "dddd", "2026-11-24T02:00:00Z");
        let Err(RequestError::Ambiguous { found, .. }) = resolved(&story, "web") else {
            panic!("two answer")
        };
        assert!(
            found.contains("in vault main") && found.contains("in vault archive"),
            "{found}"
        );
        assert!(item(&story.state, "web", "").is_err());
        assert_eq!(item(&story.state, "web", "archive").unwrap(), ItemId([9; 16]));
        let id = ItemId([9; 16]).to_string();
        assert_eq!(item(&story.state, &id, "").unwrap(), ItemId([9; 16]));
        assert_eq!(resolved(&story, &format!("{id}@2026-11-24")).unwrap(), "dddd");
        assert!(item(&story.state, &id, "main").is_err(), "not in that vault");
        assert!(matches!(
            item(&story.state, "web", "none"),
            Err(RequestError::Missing { what: "vault", .. })
        ));
    }

    #[test]
    fn of_two_items_of_one_name_the_protected_one_is_backed_up() {
        let mut story = story();
        assert!(matches!(
            protected_item(&story.state, "web", ""),
            Err(RequestError::Held { .. })
        ));
        let protected = story.protects("web", ARCHIVE, None);
        assert_eq!(protected_item(&story.state, "web", "").unwrap(), protected);
        assert!(matches!(
            protected_item(&story.state, "mail", ""),
            Err(RequestError::Missing { .. })
        ));
    }

    #[test]
    fn ambiguity_names_a_bounded_number_of_answers() {
        let mut story = Story::new();
        for n in 0..20_u8 {
            let id = format!("abcd{n:02x}f");
            adopt(
                &mut story,
                MAIN,
                n + 1,
                &format!("item-{n}"),
                &id,
                "2026-11-22T02:00:00Z",
            );
        }
        let Err(RequestError::Ambiguous { found, .. }) = resolved(&story, "abcd") else {
            panic!("twenty answer")
        };
        assert!(found.ends_with("and 12 more"), "{found}");
    }

    #[test]
    fn nodes_and_policies_are_found_by_name_or_number_unless_they_are_gone() {
        let mut story = story();
        let id = story.worker;
        assert_eq!(worker(&story.state, "w1").unwrap(), id);
        assert_eq!(worker(&story.state, &id.to_string()).unwrap(), id);
        assert_eq!(member(&story.state, "c1").unwrap(), MemberId(1));
        assert_eq!(member(&story.state, "1").unwrap(), MemberId(1));
        assert_eq!(vault(&story.state, &MAIN.to_string()).unwrap(), MAIN);
        story.does(Command::RemoveWorker { worker: id });
        for name in ["w1", &id.to_string()] {
            assert!(worker(&story.state, name).is_err(), "{name}");
        }
        assert!(member(&story.state, "2").is_err());
        assert!(policy(&story.state, "gold").is_err());
        assert!(token(&story.state, "x").is_err());
        assert!(job(&story.state, 9999).is_err());
    }
}
