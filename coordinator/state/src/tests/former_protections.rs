//! Protections across the removal of a vault and its takeover by the same cluster.

use tresor_proto::stored_texts::Hold;

use super::*;
use crate::access::AccessChange;
use crate::damage::DAMAGE_FORM;
use crate::protections::Carried;

const QUOTA: u64 = 1 << 30;

/// Point 1 has a hold, point 2 a keep-until date, and the vault a quota. No catalogue has them yet.
fn protected(log_version: u16) -> (Bench, WorkerId) {
    let (mut bench, worker) = Bench::with_points(3);
    bench.raise_version(log_version);
    bench.does(Command::Hold {
        point: point_id(1),
        reason: String::from("lawsuit"),
    });
    bench
        .state
        .change_point(point_id(2), |row| row.keep_until = Some(Time(START + 365 * DAY)));
    bench.does(Command::Access(AccessChange::Quota(VAULT, Some(QUOTA))));
    (bench, worker)
}

fn write_catalogue(bench: &mut Bench, worker: WorkerId) {
    let job = bench.queue(catalogue());
    let leased = bench.lease(job, worker);
    bench.completes(leased, Outcome::Done { counts: counts(0) });
    assert!(!bench.state.has_unwritten_protection(VAULT));
}

/// Removes the vault, and takes it over from a store whose catalogue has no protections.
fn remove_and_take_over(bench: &mut Bench, worker: WorkerId) {
    let leased = remove_and_adopt(bench, worker);
    bench.completes(leased, Outcome::Claimed(claim(2)));
}

fn remove_and_adopt(bench: &mut Bench, worker: WorkerId) -> Leased {
    if bench.state.items_in(VAULT) > 0 {
        bench.does(Command::Unprotect { item: ITEM });
    }
    bench.does(Command::RemoveVault { vault: VAULT });
    let job = JobId(bench.made(PERSON, Command::AddVault(vault_spec(VAULT, "main"))));
    let leased = bench.lease(job, worker);
    let found = |number: u64| AdoptedPoint {
        point: point_id(number),
        item: ITEM,
        item_name: String::from("web"),
        time: Time(START),
        keep_until: None,
        manifest: [8; 32],
        consistency: Consistency::Crash,
        hidden: None,
    };
    bench.does(Command::AdoptPoints {
        vault: VAULT,
        points: [1, 2, 3].map(found).to_vec(),
    });
    leased
}

fn has_protections(bench: &Bench) -> [bool; 3] {
    let records = bench.state.carried(VAULT, &[point_id(2)]);
    [
        bench.state.points().get(&point_id(1)).unwrap().held.as_deref() == Some("lawsuit"),
        records.contains(&Carried::KeepUntil(point_id(2), Time(START + 365 * DAY))),
        records.contains(&Carried::Quota(QUOTA)),
    ]
}

#[test]
fn a_takeover_restores_the_protections_that_no_catalogue_has() {
    let (mut bench, worker) = protected(DAMAGE_FORM);
    // The second removal comes before a catalogue has the restored protections.
    for _ in 0..2 {
        remove_and_take_over(&mut bench, worker);
        assert_eq!(has_protections(&bench), [true; 3]);
        assert!(bench.state.former_points.is_empty() && bench.state.former_vaults.is_empty());
    }
}

#[test]
fn a_takeover_restores_the_protections_whose_catalogue_was_lost_unnoticed() {
    let (mut bench, worker) = protected(DAMAGE_FORM);
    write_catalogue(&mut bench, worker);
    remove_and_take_over(&mut bench, worker);
    assert_eq!(has_protections(&bench), [true; 3]);
}

#[test]
fn after_another_owner_only_the_points_get_their_protections_back() {
    let (mut bench, worker) = protected(DAMAGE_FORM);
    let leased = remove_and_adopt(&mut bench, worker);
    // A failed attempt withdraws its claim.
    bench.fails(leased, failure::Kind::Retry);
    let leased = remove_and_adopt(&mut bench, worker);
    bench.completes(leased, Outcome::Claimed(claim(3)));
    assert_eq!(has_protections(&bench), [true, true, false]);
}

#[test]
fn a_released_log_version_gets_no_former_protections() {
    let (mut bench, _) = protected(DAMAGE_FORM - 1);
    bench.does(Command::Unprotect { item: ITEM });
    bench.does(Command::RemoveVault { vault: VAULT });
    assert!(bench.state.former_points.is_empty() && bench.state.former_vaults.is_empty());
}

#[test]
fn a_persons_hold_outlasts_an_automatic_one_and_the_catalogues_reason_counts() {
    for (in_catalogue, expected) in [(Hold::LastClean.text(), "lawsuit"), ("audit", "audit")] {
        let (mut bench, worker) = protected(DAMAGE_FORM);
        let leased = remove_and_adopt(&mut bench, worker);
        bench
            .state
            .change_point(point_id(1), |row| row.held = Some(in_catalogue.into()));
        bench.completes(leased, Outcome::Claimed(claim(2)));
        assert_eq!(
            bench.state.points().get(&point_id(1)).unwrap().held.as_deref(),
            Some(expected)
        );
    }
}

#[test]
fn a_failed_takeover_loses_no_former_protection() {
    let (mut bench, worker) = protected(DAMAGE_FORM);
    let leased = remove_and_adopt(&mut bench, worker);
    let expiry = Command::ExpireLease {
        job: leased.job,
        epoch: leased.epoch,
        retry_at: None,
    };
    bench.by(Actor::Cluster, expiry);
    // The lost attempt has left claim 2 behind.
    let leased = remove_and_adopt(&mut bench, worker);
    bench.completes(leased, Outcome::Claimed(claim(3)));
    assert_eq!(has_protections(&bench), [true; 3]);
}

#[test]
fn a_withdrawn_claim_does_not_hide_another_owner() {
    let (mut bench, worker) = protected(DAMAGE_FORM);
    let leased = remove_and_adopt(&mut bench, worker);
    // A stopping worker reports this after it has withdrawn its claim. So claim 2 is another cluster's.
    bench.fails(leased, failure::Kind::Lost);
    let leased = remove_and_adopt(&mut bench, worker);
    bench.completes(leased, Outcome::Claimed(claim(3)));
    assert_eq!(has_protections(&bench), [true, true, false]);
}

#[test]
fn a_protected_point_is_shown_although_an_older_catalogue_lists_it_as_removed() {
    let (mut bench, worker) = protected(DAMAGE_FORM);
    let leased = remove_and_adopt(&mut bench, worker);
    for point in [2, 3].map(point_id) {
        bench.state.change_point(point, |row| row.hidden = Some(Time(START)));
    }
    bench.completes(leased, Outcome::Claimed(claim(2)));
    assert_eq!([2, 3].map(|number| bench.is_visible(point_id(number))), [true, false]);
}
