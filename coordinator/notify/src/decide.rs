//! Decides which messages to send now. Pure.
//!
//! One message covers all events with the same cause. It waits a minute for more, and the next message of that cause waits five minutes.
//! So an offline store gives one message, not one per item. The state remembers a reported problem until it ends, and a lasting problem
//! is reported again after a day at the earliest. A failed restore or verify is a single event, and is reported once.

use std::collections::BTreeMap;

use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_raft::store::ENTRY_BYTES_MAX;
use tresor_coordinator_schedule::{Calendar, CalendarError, CompiledCalendar, Schedule};
use tresor_coordinator_state::channels::{
    Cause, Channel, ChannelSpec, DigestSpec, MESSAGES_MAX, Message, MessageEntry, NOTES_MAX, NotificationBatch,
    NotifiedKind, ReportKey, ReportRecord, SENTENCE_MAX,
};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Item, JobFailure, JobState, Vault};
use tresor_coordinator_state::work::Notice;
use tresor_coordinator_state::{BATCH_MAX, State};
use tresor_coordinator_view::compliance::{ComplianceEvaluator, ItemState, count};
use tresor_coordinator_view::convert::item_of;
use tresor_coordinator_view::verdict::{self, verdict};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{ItemId, JobId, VaultId};

use super::audience::Audience;
use super::outages::{self, Outages};
use super::text::{DRILLS_FAILED, OUTAGES, RESTORES_FAILED, VERIFIES_FAILED, WARNINGS};

/// How long the first event waits for others to be grouped with it, in milliseconds.
pub(crate) const GROUP_MS: i64 = 60 * 1000;
/// Minimum interval between messages of one cause, in milliseconds. The jobs of one night fail one after another.
pub(crate) const QUIET_MS: i64 = 5 * 60 * 1000;
/// Minimum interval between reports of an item that keeps failing, in milliseconds.
pub(crate) const REPEAT_MS: i64 = 24 * 3600 * 1000;
/// Maximum updates of reported problems per log entry, about 30 bytes each. The rest come with the next message.
const TOLD_MAX: usize = 6000;
/// Size budget for the messages of one log entry. With many channels and events, each message names fewer events.
const MESSAGES_BYTES_MAX: usize = 600 << 10;
// An entry that is too large would be refused again and again, and nobody would get a message.
const _: () = assert!(TOLD_MAX * 40 + MESSAGES_BYTES_MAX < ENTRY_BYTES_MAX);
const _: () = assert!(TOLD_MAX <= BATCH_MAX);
/// Maximum stale problems dropped per log entry.
const GONE_MAX: usize = 1000;
/// Maximum overhead of a note or message beyond its texts.
const NOTE_BYTES: usize = 64;
/// Maximum jobs that a digest counts while it holds the state lock: a day of a full cluster.
const JOBS_MAX: usize = 200_000;

/// Compiles a digest's schedule. Intervals count from `anchor`.
pub fn compile(digest: &DigestSpec, anchor: Time) -> Result<CompiledCalendar, CalendarError> {
    let schedule: Schedule = digest.schedule.parse()?;
    let calendar = Calendar {
        schedule,
        zone: digest.zone.clone(),
        jitter: std::time::Duration::ZERO,
        windows: None,
    };
    calendar.compile(anchor.timestamp())
}

/// The compiled digest schedules, by channel.
#[derive(Debug, Clone, Default)]
pub struct Digests(BTreeMap<String, (u64, Option<CompiledCalendar>)>);

impl Digests {
    pub fn refresh(&mut self, state: &State) {
        self.0.retain(|name, _| state.channels().contains(name));
        for (name, channel) in state.channels().iter() {
            if self.0.get(name).is_some_and(|(version, _)| *version == channel.version) {
                continue;
            }
            let compiled = channel.spec.digest.as_ref().and_then(|digest| {
                let compiled = compile(digest, channel.since);
                // The schedule was validated when set, but a newer time zone database may lack the zone.
                compiled
                    .inspect_err(|error| tracing::error!(channel = %name, %error, "cannot use the time of a digest"))
                    .ok()
            });
            self.0.insert(name.clone(), (channel.version, compiled));
        }
    }

    /// The scheduled time of the digest that is due. If several were missed, only the newest is due.
    fn due(&self, name: &str, channel: &Channel, now: Time) -> Option<Time> {
        let (_, compiled) = self.0.get(name)?;
        let newest = Time::from(compiled.as_ref()?.newest_at(now.timestamp())?);
        (newest > channel.digest_at).then_some(newest)
    }
}

struct PendingNotice {
    /// The start of the grouping delay.
    since: Time,
    /// None if the event concerns all vaults.
    vault: Option<VaultId>,
    note: MessageEntry,
    told: Vec<(ReportKey, Option<ReportRecord>)>,
    /// The counter under which a message tallies this event. Backups have none.
    counted: Option<&'static str>,
}

impl PendingNotice {
    /// An event whose grouping delay starts at its note's time.
    fn new(
        vault: impl Into<Option<VaultId>>,
        note: MessageEntry,
        told: Vec<(ReportKey, Option<ReportRecord>)>,
    ) -> Self {
        Self {
            since: note.since,
            vault: vault.into(),
            note,
            told,
            counted: None,
        }
    }

    /// Skips the grouping delay.
    fn at_once(self) -> Self {
        Self {
            since: Time::default(),
            ..self
        }
    }
}

/// The notifications due now, if any. `now` is the cluster's clock. Without `outages`, workers, coordinators and stores are not reported.
///
/// Cost: scans every item, as a report does, and every job that ended within a day.
pub fn due(
    state: &State,
    plans: &Plans,
    digests: &Digests,
    outages: Option<&Outages>,
    now: Time,
) -> Option<NotificationBatch> {
    if state.channels().is_empty() {
        return None;
    }
    let board = ComplianceEvaluator::new(state, plans, now);
    let mut found: BTreeMap<Cause, Vec<PendingNotice>> = BTreeMap::new();
    let mut take = |cause: Cause, thing: PendingNotice| found.entry(cause).or_default().push(thing);
    // Jobs come before items: events truncated below must be found again, and job events would not be.
    look_at_jobs(state, now, &mut take);
    for (id, item) in state.items().iter().filter(|(_, item)| item.protected) {
        look_at_item(state, &board, *id, item, now, &mut take);
    }
    let mut told = gone(state);
    if let Some(outages) = outages {
        told.extend(look_at_outages(state, outages, now, &mut take));
    }
    for (id, vault) in state.vaults().iter() {
        told.extend(look_at_vault(state, *id, vault, now, &mut take));
    }
    let mut telling = NotificationBatch {
        seen: state.told_newest(),
        told,
        messages: Vec::new(),
        digests: Vec::new(),
    };
    for (cause, mut things) in found {
        let oldest = things.iter().map(|thing| thing.since).min().unwrap_or(now);
        let last = state.told().get(&ReportKey::Cause(cause)).map(|told| told.at);
        let is_quiet = last.is_some_and(|last| now.since(last) < QUIET_MS);
        if now.since(oldest) < GROUP_MS || is_quiet {
            continue;
        }
        // One row is for the cause itself.
        let mut room = (TOLD_MAX - Cause::ALL.len()).saturating_sub(telling.told.len());
        let fit = things.iter().take_while(|thing| {
            let fits = thing.told.len() <= room;
            room = room.saturating_sub(thing.told.len());
            fits
        });
        things.truncate(fit.count());
        if things.is_empty() {
            continue;
        }
        things.sort_by(|a, b| (&a.note.name, &a.note.vault).cmp(&(&b.note.name, &b.note.vault)));
        for (name, channel) in state.channels().iter() {
            if let Some(message) = message(state, cause, &channel.spec, &things, now) {
                telling.messages.push((name.clone(), message));
            }
        }
        telling.told.extend(things.into_iter().flat_map(|thing| thing.told));
        telling
            .told
            .push((ReportKey::Cause(cause), Some(ReportRecord::new(now, 0, 0))));
    }
    for (name, channel) in state.channels().iter() {
        if let Some(at) = digests.due(name, channel, now) {
            telling
                .messages
                .push((name.clone(), digest(state, &board, channel, at, now)));
            telling.digests.push((name.clone(), at));
        }
    }
    telling.messages.truncate(MESSAGES_MAX);
    let share = MESSAGES_BYTES_MAX / telling.messages.len().max(1);
    for (_, message) in &mut telling.messages {
        fit(message, share);
    }
    let is_nothing = telling.told.is_empty() && telling.messages.is_empty() && telling.digests.is_empty();
    (!is_nothing).then_some(telling)
}

/// Drops notes until a message fits in `bytes`, but keeps at least one.
fn fit(message: &mut Message, bytes: usize) {
    let size = |note: &MessageEntry| {
        let texts = [&note.name, &note.vault, &note.policy, &note.why, &note.hint];
        NOTE_BYTES + texts.iter().map(|text| text.len()).sum::<usize>()
    };
    let counts: usize = message.counts.iter().map(|(word, _)| word.len() + 16).sum();
    let mut room = bytes.saturating_sub(NOTE_BYTES + counts);
    let fits = message.notes.iter().take_while(|note| {
        let fits = size(note) <= room;
        room = room.saturating_sub(size(note));
        fits
    });
    let kept = fits.count().max(1).min(message.notes.len());
    message.more += (message.notes.len() - kept) as u64;
    message.notes.truncate(kept);
}

/// Drops the reported problems of unprotected items and removed vaults, which need no recovery message.
fn gone(state: &State) -> Vec<(ReportKey, Option<ReportRecord>)> {
    let is_protected = |id: &ItemId| state.items().get(id).is_some_and(|item| item.protected);
    let told = state.told().iter().map(|(of, _)| *of);
    let gone = told.filter(|of| match of {
        ReportKey::Failing(id) | ReportKey::Late(id) => !is_protected(id),
        ReportKey::Finding(id) => !state.vaults().contains(id),
        _ => false,
    });
    gone.take(GONE_MAX).map(|of| (of, None)).collect()
}

/// Reports each outage once, and its end. Returns the records to drop without a message.
fn look_at_outages(
    state: &State,
    outages: &Outages,
    now: Time,
    take: &mut impl FnMut(Cause, PendingNotice),
) -> Vec<(ReportKey, Option<ReportRecord>)> {
    let vault_of = |of: ReportKey| match of {
        ReportKey::Store(vault, _) | ReportKey::Locks(vault, _) | ReportKey::Key(vault) => Some(vault),
        ReportKey::Secret(item) | ReportKey::Suspect(item) => Some(state.items().get(&item)?.spec.vault),
        _ => None,
    };
    // ◆ A missing key breaks nothing until the day of a restore, so its warning is repeated daily.
    let is_untold = |of: &ReportKey| {
        state
            .told()
            .get(of)
            .is_none_or(|told| of.is_warning() && now.since(told.at) >= REPEAT_MS)
    };
    let untold = outages.0.iter().filter(|(of, _)| is_untold(of));
    // Job failures do not shorten the delay, because a new leader has no heartbeats yet.
    // Other outages do: a site loses its store before its workers count as offline.
    let is_due = untold.clone().any(|(_, note)| now.since(note.since) >= GROUP_MS);
    for (of, note) in untold {
        if is_due && now.since(note.since) >= GROUP_MS / 4 {
            let found = PendingNotice::new(
                vault_of(*of),
                note.clone(),
                vec![(*of, Some(ReportRecord::new(now, 0, 0)))],
            );
            let counted = Some(if of.is_warning() { WARNINGS } else { OUTAGES });
            take(Cause::Failure, PendingNotice { counted, ..found });
        }
    }
    let mut gone = Vec::new();
    let told = state.told().range(ReportKey::Newest..);
    for (of, told) in told.filter(|(of, _)| of.is_outage() && !outages.0.contains_key(of)) {
        match outages::ended(state, *of, told.at) {
            Some(note) => take(
                Cause::Recovery,
                PendingNotice::new(vault_of(*of), note, vec![(*of, None)]).at_once(),
            ),
            None => gone.push((*of, None)),
        }
    }
    gone
}

/// Finds restores, verifies and drills that failed for good. No per-job record is kept. Instead, each time range is scanned once: from a minute
/// before the last failure message up to a minute ago. A job's end has its proposal time, and may be applied less than a minute late.
///
/// Catalogue jobs are skipped because the cluster repeats them. Claim jobs are skipped because the vault's creator waits for them.
fn look_at_jobs(state: &State, now: Time, take: &mut impl FnMut(Cause, PendingNotice)) {
    let told = state.told().get(&ReportKey::Cause(Cause::Failure));
    let told = told.map(|told| told.at.plus(-GROUP_MS));
    // Ignore failures from before the first channel existed.
    let heard = state.channels().iter().map(|(_, channel)| channel.since).min();
    let from = told.max(heard).unwrap_or(now).max(now.plus(-REPEAT_MS));
    let until = now.plus(-GROUP_MS);
    for (ended, id) in state.ended_since(from).take_while(|(ended, _)| *ended < until) {
        let Some(job) = state.jobs().get(&id).filter(|job| job.state == JobState::Failed) else {
            continue;
        };
        let (kind, counted) = match job.spec.work.profile().notice {
            Some(Notice::RestoreFailed) => ("restore", RESTORES_FAILED),
            Some(Notice::VerifyFailed) => ("verify", VERIFIES_FAILED),
            Some(Notice::DrillFailed) => ("drill", DRILLS_FAILED),
            None => continue,
        };
        let Some(vault) = state.vaults().get(&job.spec.vault) else {
            continue;
        };
        let of_attempt = job.attempts.last().and_then(|attempt| attempt.failure.as_ref());
        let failure = job.failure.as_ref().or(of_attempt);
        let why = failure.map_or("the reason is unknown", |failure| failure.message.as_str());
        let item = item_of(state, job).and_then(|item| state.items().get(&item));
        let note = MessageEntry {
            since: ended,
            job: id.0,
            why: sentence(&format!("{kind}: {why}")),
            hint: failure.map(|failure| sentence(&failure.hint)).unwrap_or_default(),
            ..item.map_or_else(|| vault_note(vault), |item| item_note(state, item))
        };
        let found = PendingNotice {
            counted: Some(counted),
            ..PendingNotice::new(job.spec.vault, note, Vec::new())
        };
        take(Cause::Failure, found);
    }
}

fn look_at_item(
    state: &State,
    board: &ComplianceEvaluator<'_>,
    id: ItemId,
    item: &Item,
    now: Time,
    take: &mut impl FnMut(Cause, PendingNotice),
) {
    let (failing, late) = (ReportKey::Failing(id), ReportKey::Late(id));
    let (told_failing, told_late) = (state.told().get(&failing), state.told().get(&late));
    let vault = item.spec.vault;
    let late_since = board.late_at(state, item).filter(|at| *at <= now);
    let mut ended = Vec::new();
    match &item.last_failure {
        Some(failed) if item.failures > 0 => {
            let is_new = told_failing.is_none_or(|told| told.number != failed.job.0 && now.since(told.at) >= REPEAT_MS);
            if is_new {
                let told = vec![(failing, Some(ReportRecord::new(now, failed.job.0, 0)))];
                take(
                    Cause::Failure,
                    PendingNotice::new(vault, failing_note(state, item, failed), told),
                );
            }
        }
        _ if told_failing.is_some() => ended.push(failing),
        _ => {}
    }
    match late_since {
        Some(since) if told_late.is_none() => {
            let note = late_note(state, board, item, since);
            let told = vec![(late, Some(ReportRecord::new(now, 0, 0)))];
            take(Cause::Late, PendingNotice::new(vault, note, told));
        }
        None if told_late.is_some() => ended.push(late),
        _ => {}
    }
    // An item that still fails, or is still late after a failure, has not recovered.
    let is_well = item.failures == 0 && late_since.is_none();
    if !is_well || ended.is_empty() || board.item(state, id, item).is(ItemState::Damaged) {
        return;
    }
    let since = told_failing.into_iter().chain(told_late).map(|told| told.at).min();
    let note = MessageEntry {
        since: since.unwrap_or(now),
        why: match item.last_success {
            Some(last) if Some(last) >= since => format!("backed up again at {last}"),
            _ => String::from("no longer late"),
        },
        ..item_note(state, item)
    };
    let found = PendingNotice {
        since: item
            .last_success
            .filter(|last| Some(*last) >= since)
            .unwrap_or_default(),
        ..PendingNotice::new(vault, note, ended.into_iter().map(|of| (of, None)).collect())
    };
    take(Cause::Recovery, found);
}

/// Reports a vault's damage and recovery. If damage has shrunk, returns a silent update, so that new damage is reported again.
fn look_at_vault(
    state: &State,
    id: VaultId,
    vault: &Vault,
    now: Time,
    take: &mut impl FnMut(Cause, PendingNotice),
) -> Option<(ReportKey, Option<ReportRecord>)> {
    let of = ReportKey::Finding(id);
    let told = state.told().get(&of);
    let harmed = state.points_in(id).harmed;
    let verified = state.found_wrong(id);
    let job = verified.map_or(0, |verified| verified.job.0);
    let damaged = format!(
        "{harmed} {} damaged",
        if harmed == 1 { "point is" } else { "points are" }
    );
    let mut note = MessageEntry {
        since: verified.map_or(now, |verified| verified.at),
        job,
        count: harmed,
        why: match verified {
            Some(verified) => format!(
                "a verify found {}; {damaged}",
                human::many(verified.findings as usize, "problem")
            ),
            None => damaged,
        },
        hint: String::from("back up the items of damaged points again, and check the store"),
        ..vault_note(vault)
    };
    if harmed > 0 || verified.is_some() {
        // Only a later job is news. The current result may be the remainder of what an earlier job reported.
        let is_new = told.is_none_or(|told| harmed > told.count || job > told.number);
        if is_new {
            let told = vec![(of, Some(ReportRecord::new(now, job, harmed)))];
            take(Cause::Finding, PendingNotice::new(id, note, told).at_once());
            return None;
        }
        let told = told.filter(|told| harmed < told.count)?;
        return Some((of, Some(ReportRecord { count: harmed, ..*told })));
    }
    if let Some(told) = told {
        note.since = told.at;
        note.why = String::from("there is no known damage any more");
        note.hint = String::new();
        take(
            Cause::Recovery,
            PendingNotice::new(id, note, vec![(of, None)]).at_once(),
        );
    }
    None
}

fn vault_note(vault: &Vault) -> MessageEntry {
    MessageEntry {
        thing: NotifiedKind::Vault,
        name: vault.spec.name.clone(),
        vault: vault.spec.name.clone(),
        ..MessageEntry::default()
    }
}

fn item_note(state: &State, item: &Item) -> MessageEntry {
    let vault = state.vaults().get(&item.spec.vault);
    let policy = item.spec.policy.and_then(|policy| state.policies().get(&policy));
    MessageEntry {
        thing: NotifiedKind::Item,
        name: item.spec.name.clone(),
        vault: vault.map(|vault| vault.spec.name.clone()).unwrap_or_default(),
        policy: policy.map(|policy| policy.spec.name.clone()).unwrap_or_default(),
        last_good: item.last_success,
        ..MessageEntry::default()
    }
}

fn failing_note(state: &State, item: &Item, failed: &JobFailure) -> MessageEntry {
    MessageEntry {
        since: failed.time,
        job: failed.job.0,
        count: u64::from(item.failures),
        why: sentence(&failed.failure.message),
        hint: sentence(&failed.failure.hint),
        ..item_note(state, item)
    }
}

fn late_note(state: &State, board: &ComplianceEvaluator<'_>, item: &Item, since: Time) -> MessageEntry {
    MessageEntry {
        since,
        why: sentence(&board.late_because(state, item, since)),
        ..item_note(state, item)
    }
}

/// Makes a text one line, and truncates it to `SENTENCE_MAX` bytes.
pub(crate) fn sentence(text: &str) -> String {
    let mut line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if line.len() > SENTENCE_MAX {
        let mut end = SENTENCE_MAX - '…'.len_utf8();
        while !line.is_char_boundary(end) {
            end -= 1;
        }
        line.truncate(end);
        line.push('…');
    }
    line
}

/// The message of a cause for one channel, if the channel subscribes to any of the events.
fn message(state: &State, cause: Cause, channel: &ChannelSpec, things: &[PendingNotice], now: Time) -> Option<Message> {
    if !channel.on.contains(&cause) {
        return None;
    }
    let audience = Audience::of(state, channel);
    let things = things.iter().filter(|thing| match thing.told.first() {
        Some((key, _)) => audience.hears(*key, thing.vault),
        None => state
            .jobs()
            .get(&JobId(thing.note.job))
            .is_some_and(|job| audience.has_job(job)),
    });
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for word in things.clone().filter_map(|thing| thing.counted) {
        *counts.entry(word).or_default() += 1;
    }
    let mut notes = things.map(|thing| &thing.note);
    let named: Vec<MessageEntry> = notes.by_ref().take(NOTES_MAX).cloned().collect();
    let message = Message {
        cause,
        at: now,
        more: notes.count() as u64,
        notes: audience.redacted(named),
        counts: counts
            .into_iter()
            .map(|(word, count)| (word.to_owned(), count))
            .collect(),
    };
    (!message.notes.is_empty()).then_some(message)
}

/// Builds a channel's digest: the status of its items, and the backups between the previous digest and `at`.
fn digest(state: &State, board: &ComplianceEvaluator<'_>, channel: &Channel, at: Time, now: Time) -> Message {
    let audience = Audience::of(state, &channel.spec);
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let mut by_state = tresor_proto::v1::ItemCounts::default();
    let mut warnings = tresor_coordinator_view::intruder::warnings(state, now)
        .into_iter()
        .filter(|found| audience.hears(found.key, found.vault));
    let mut wrong = Vec::from_iter(
        warnings
            .by_ref()
            .take(NOTES_MAX)
            .map(|found| outages::shortened(found.note)),
    );
    let mut more = warnings.count() as u64;
    for (_, id) in state.items_by_name_from("", ItemId([0; 16])) {
        let Some(item) = state.items().get(&id).filter(|item| audience.has_item(item)) else {
            continue;
        };
        if !item.protected {
            continue;
        }
        let standing = board.item(state, id, item);
        count(&mut by_state, standing.state, 1);
        *counts.entry("protected").or_default() += 1;
        for (word, is_so) in [
            ("ok", standing.is(ItemState::Ok)),
            ("failing", standing.failing),
            ("late", standing.late_since.is_some()),
            ("never backed up", standing.newest.is_none()),
            ("without a schedule", standing.unscheduled),
        ] {
            *counts.entry(word).or_default() += u64::from(is_so);
        }
        if !standing.failing && standing.late_since.is_none() {
            continue;
        }
        if wrong.len() >= NOTES_MAX {
            more += 1;
            continue;
        }
        wrong.push(match &item.last_failure {
            Some(failed) if standing.failing => failing_note(state, item, failed),
            _ => late_note(state, board, item, standing.late_since.unwrap_or(now)),
        });
    }
    let (mut done, mut failed, mut stored) = (0, 0, 0);
    let ended = state.ended_since(channel.digest_at).take_while(|(time, _)| *time < at);
    for (_, id) in ended.take(JOBS_MAX) {
        let job = state.jobs().get(&id);
        let Some(job) = job.filter(|job| audience.has_job(job) && job.spec.work.is_backup()) else {
            continue;
        };
        match job.state {
            JobState::Done { .. } => done += 1,
            JobState::Failed => failed += 1,
            _ => {}
        }
        stored += job.counts.bytes_stored;
    }
    let harmed = state.vaults().iter().filter(|(id, _)| audience.has_whole_vault(**id));
    let harmed: u64 = harmed.map(|(id, _)| state.points_in(*id).harmed).sum();
    let words = [
        "protected",
        "ok",
        "failing",
        "late",
        "never backed up",
        "without a schedule",
    ];
    let of_items = words.map(|word| (word, counts.get(word).copied().unwrap_or_default()));
    let of_jobs = [
        ("backups done", done),
        ("backups failed", failed),
        ("bytes stored", stored),
        ("points harmed", harmed),
    ];
    // The verdict is encoded as a count, because older coordinators know no other field.
    let vaults = state
        .vaults()
        .iter()
        .map(|(id, _)| *id)
        .filter(|id| audience.has_whole_vault(*id));
    let state = verdict(state, vaults, &by_state).state;
    let of_verdict = [(verdict::NOT_SAFE, 1), (verdict::DAMAGED, 1)]
        .into_iter()
        .filter(|(word, _)| *word == state);
    let counts = of_items.into_iter().chain(of_jobs).chain(of_verdict);
    Message {
        cause: Cause::Digest,
        at: now,
        notes: audience.redacted(wrong),
        more,
        counts: counts.map(|(word, count)| (word.to_owned(), count)).collect(),
    }
}
