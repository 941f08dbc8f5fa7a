//! Notification channels, the record of what was reported, and the outbox.
//!
//! The leader decides what needs a message (`notify::decide`). One entry then records what was reported, and queues the messages.
//! A message stays queued until it is delivered or dropped, so a new leader sends the rest.
//! A message's number derives from its entry, so a duplicate delivery has the same number.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::table::RowKey;
use tresor_coordinator_base::texts::{
    LONG_LINE_MAX, check_batch, check_blob, check_count, check_label, check_line, check_long_line, check_name,
};
use tresor_vocabulary::ids::{ItemId, MemberId, VaultId, WorkerId};

use super::State;
use super::access::Scope;
use super::entry::Time;

#[doc(hidden)]
pub use crate::released::channels::*;

/// The most channels per cluster. Each costs a metric series, and one concurrent request of the leader.
pub const CHANNELS_MAX: usize = 50;
/// The most channels of one tenant, and of all tenants. The others stay free for the admins.
const TENANT_CHANNELS_MAX: u64 = 3;
const ALL_TENANT_CHANNELS_MAX: u64 = 40;
/// The most queued messages per channel: enough for a day's receiver outage, or half an hour of a failing cluster. The oldest go first.
pub const WAITING_MAX: usize = 100;
/// The most objects that a message lists. It only counts the others.
pub const NOTES_MAX: usize = 50;
/// The most messages per entry: enough for all causes on all channels.
pub const MESSAGES_MAX: usize = 256;
pub const ADDRESSES_MAX: usize = 20;
/// The most vaults in a channel's filter. For more, use no filter.
pub const VAULTS_MAX: usize = 100;
/// Longest sentence of a message, bytes: an error with its hint.
pub const SENTENCE_MAX: usize = 600;

/// The reason for a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// A backup, restore or verify failed permanently, or a worker, coordinator or store is lost.
    Failure,
    /// Something that had failed, was late or was damaged is healthy again.
    Recovery,
    Late,
    Finding,
    /// A daily or weekly report.
    Digest,
}

impl Cause {
    pub const ALL: [Self; 5] = [Self::Failure, Self::Recovery, Self::Late, Self::Finding, Self::Digest];

    pub fn text(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Recovery => "recovery",
            Self::Late => "late",
            Self::Finding => "finding",
            Self::Digest => "digest",
        }
    }

    pub fn read(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| cause.text() == text)
    }
}

/// A channel's destination, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Webhook {
        /// `https://host:port`, without the rest of the URL.
        origin: String,
    },
    /// A Slack-compatible webhook.
    Slack {
        /// `https://host:port`, without the rest of the URL.
        origin: String,
    },
    Email {
        to: Vec<String>,
        from: String,
        /// `smtps://user@host:port`, without a password.
        server: String,
    },
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Webhook { origin } => write!(f, "webhook {origin}"),
            Self::Slack { origin } => write!(f, "slack {origin}"),
            Self::Email { to, server, .. } => write!(f, "mail to {} by {server}", to.join(", ")),
        }
    }
}

/// The schedule of a channel's digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestSpec {
    /// `daily 07:00`, `weekly mon 07:00`; the leader parses it again.
    pub schedule: String,
    pub zone: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelSpec {
    pub name: String,
    pub target: Target,
    pub on: BTreeSet<Cause>,
    /// Empty: all vaults.
    pub vaults: BTreeSet<VaultId>,
    pub digest: Option<DigestSpec>,
    /// URL, password, signing key and the console's address, wrapped by the cluster key.
    pub secret: Vec<u8>,
}

/// A channel's current delivery failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    pub since: Time,
    pub error: String,
    pub attempts: u32,
    pub next: Time,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub spec: ChannelSpec,
    pub since: Time,
    /// The log index that created the channel.
    pub version: u64,
    /// The newest scheduled digest time that was handled, or the channel's creation time.
    pub digest_at: Time,
    pub taken: u64,
    /// Failed delivery attempts.
    pub refused: u64,
    /// Messages that were dropped undelivered.
    pub lost: u64,
    pub taken_at: Option<Time>,
    pub trouble: Option<DeliveryFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReportKey {
    /// The last notification with this cause.
    Cause(Cause),
    Failing(ItemId),
    Late(ItemId),
    /// A vault has damage.
    Finding(VaultId),
    /// The newest entry that reported anything.
    Newest,
    /// A worker is offline.
    Worker(WorkerId),
    /// A coordinator is offline.
    Coordinator(MemberId),
    /// A store of a vault is at risk.
    Store(VaultId, u16),
    /// A vault's key access has a warning.
    Key(VaultId),
    /// An item's newest point lacks a secret of its VM.
    Secret(ItemId),
    /// A store's locks are behind, or somebody else has changed its objects.
    Locks(VaultId, u16),
    /// An item has a suspect change.
    Suspect(ItemId),
    /// A request waits for an approval.
    Request(u64),
    /// An item's backup copy is late.
    BackupCopy(ItemId),
}

impl ReportKey {
    pub fn is_outage(self) -> bool {
        matches!(self, Self::Worker(_) | Self::Coordinator(_) | Self::Store(..)) || self.is_warning()
    }

    /// Whether it breaks nothing yet, and so is repeated daily.
    pub fn is_warning(self) -> bool {
        matches!(
            self,
            Self::Key(_)
                | Self::Secret(_)
                | Self::Locks(..)
                | Self::Suspect(_)
                | Self::Request(_)
                | Self::BackupCopy(_)
        )
    }
}

impl NotificationBatch {
    /// Whether it names a worker, coordinator or store, which older log versions do not support.
    pub fn is_of_outages(&self) -> bool {
        self.told.iter().any(|(of, _)| of.is_outage())
    }
}

impl RowKey for ReportKey {
    fn to_bytes(&self) -> Vec<u8> {
        let (kind, key) = match self {
            Self::Cause(cause) => (0, vec![*cause as u8]),
            Self::Failing(id) => (1, id.to_bytes()),
            Self::Late(id) => (2, id.to_bytes()),
            Self::Finding(id) => (3, id.to_bytes()),
            Self::Newest => (4, Vec::new()),
            Self::Worker(id) => (5, id.to_bytes()),
            Self::Coordinator(id) => (6, id.to_bytes()),
            Self::Store(vault, number) => (7, (*vault, u64::from(*number)).to_bytes()),
            Self::Key(id) => (8, id.to_bytes()),
            Self::Secret(id) => (9, id.to_bytes()),
            Self::Locks(vault, number) => (10, (*vault, u64::from(*number)).to_bytes()),
            Self::Suspect(id) => (11, id.to_bytes()),
            Self::Request(id) => (12, id.to_bytes()),
            Self::BackupCopy(id) => (13, id.to_bytes()),
        };
        [vec![kind], key].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, key) = bytes.split_first()?;
        match kind {
            0 => match key {
                [cause] => Cause::ALL.get(usize::from(*cause)).copied().map(Self::Cause),
                _ => None,
            },
            1 => ItemId::from_bytes(key).map(Self::Failing),
            2 => ItemId::from_bytes(key).map(Self::Late),
            3 => VaultId::from_bytes(key).map(Self::Finding),
            4 => key.is_empty().then_some(Self::Newest),
            5 => WorkerId::from_bytes(key).map(Self::Worker),
            6 => MemberId::from_bytes(key).map(Self::Coordinator),
            7 => <(VaultId, u64)>::from_bytes(key)
                .and_then(|(vault, number)| Some(Self::Store(vault, number.try_into().ok()?))),
            8 => VaultId::from_bytes(key).map(Self::Key),
            9 => ItemId::from_bytes(key).map(Self::Secret),
            10 => <(VaultId, u64)>::from_bytes(key)
                .and_then(|(vault, number)| Some(Self::Locks(vault, number.try_into().ok()?))),
            11 => ItemId::from_bytes(key).map(Self::Suspect),
            12 => u64::from_bytes(key).map(Self::Request),
            13 => ItemId::from_bytes(key).map(Self::BackupCopy),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReportRecord {
    pub at: Time,
    /// The failed job, the verify that found damage, or the newest entry's index.
    pub number: u64,
    /// For damage, the number of corrupt points.
    pub count: u64,
}

impl ReportRecord {
    pub fn new(at: Time, number: u64, count: u64) -> Self {
        Self { at, number, count }
    }
}

/// The kind of object that a note is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum NotifiedKind {
    #[default]
    Item,
    Vault,
    Worker,
    Coordinator,
    Store,
    Request,
}

impl NotifiedKind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Item => "item",
            Self::Vault => "vault",
            Self::Worker => "worker",
            Self::Coordinator => "coordinator",
            Self::Store => "store",
            Self::Request => "request",
        }
    }

    /// Whether it is a part of the cluster, and not something that it keeps.
    pub fn is_infrastructure(self) -> bool {
        !matches!(self, Self::Item | Self::Vault)
    }
}

/// One object that a message lists.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MessageEntry {
    pub thing: NotifiedKind,
    pub name: String,
    pub vault: String,
    /// The policy's name; may be empty.
    pub policy: String,
    /// When the condition began.
    pub since: Time,
    /// Its last good backup.
    pub last_good: Option<Time>,
    /// The job with the details; 0: none.
    pub job: u64,
    /// Consecutive failed backups, or corrupt points; 0 for a restore or a verify.
    pub count: u64,
    pub why: String,
    /// What to do; may be empty.
    pub hint: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub cause: Cause,
    pub at: Time,
    pub notes: Vec<MessageEntry>,
    /// The number of further objects that `notes` omits.
    pub more: u64,
    /// A digest's totals, or the number of restores and verifies among the failures.
    pub counts: Vec<(String, u64)>,
}

/// A message in the outbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxMessage {
    pub channel: String,
    pub message: Message,
    pub attempts: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationBatch {
    /// The newest entry that reported anything, as the proposer knew it. If there is a newer one, this is refused, so
    /// that nothing is reported twice for one reason.
    pub seen: u64,
    /// Updates to the record of what was reported; `None` deletes a row.
    pub told: Vec<(ReportKey, Option<ReportRecord>)>,
    pub messages: Vec<(String, Message)>,
    /// Channels whose digest was handled, with its scheduled time.
    pub digests: Vec<(String, Time)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SendOutcome {
    Taken,
    /// Delivery failed, and will be retried.
    Later {
        /// Contains no secrets.
        error: String,
        next: Time,
    },
    /// Delivery failed, and the message is dropped.
    Lost {
        /// Contains no secrets.
        error: String,
        /// When the channel is tried again, with another message.
        next: Time,
    },
}

pub fn check_message(message: &Message) -> Result<(), Refusal> {
    if message.notes.len() > NOTES_MAX || message.counts.len() > NOTES_MAX {
        return Err(Refusal::invalid("messages", format!("name at most {NOTES_MAX} things")));
    }
    for note in &message.notes {
        for text in [&note.name, &note.vault, &note.policy] {
            check_line("messages", text)?;
        }
        for text in [&note.why, &note.hint] {
            check_long_line("messages", text, SENTENCE_MAX)?;
        }
    }
    message
        .counts
        .iter()
        .try_for_each(|(word, _)| check_line("messages", word))
}

impl State {
    /// The newest entry that reported anything; 0: none.
    pub fn told_newest(&self) -> u64 {
        self.told.get(&ReportKey::Newest).map_or(0, |told| told.number)
    }

    /// The tenant that has added a channel.
    #[doc(hidden)]
    pub fn channel_owner(&self, name: &str) -> Option<&Scope> {
        self.channel_owners.get(&name.to_owned())
    }

    pub(super) fn check_room_for_channel_of(&self, tenant: &Scope) -> Result<(), Refusal> {
        let own = self.channel_owners.values().filter(|owner| *owner == tenant).count();
        Refusal::check_room("channels of your team", own, TENANT_CHANNELS_MAX)?;
        Refusal::check_room(
            "channels of tenants",
            self.channel_owners.len(),
            ALL_TENANT_CHANNELS_MAX,
        )
    }

    fn check_channel(&self, spec: &ChannelSpec) -> Result<(), Refusal> {
        check_name(&spec.name)?;
        match &spec.target {
            Target::Webhook { origin } | Target::Slack { origin } => check_label("url", origin)?,
            Target::Email { to, from, server } => {
                if to.is_empty() || to.len() > ADDRESSES_MAX {
                    let rule = format!("must be 1 to {ADDRESSES_MAX} addresses");
                    return Err(Refusal::invalid("email", rule));
                }
                to.iter().try_for_each(|to| check_label("email", to))?;
                check_label("from", from)?;
                check_label("smtp", server)?;
            }
        }
        if spec.on.is_empty() {
            return Err(Refusal::invalid("on", "must name something to tell"));
        }
        if spec.on.contains(&Cause::Digest) != spec.digest.is_some() {
            return Err(Refusal::invalid("digest", "needs its time, and only a digest has one"));
        }
        if let Some(digest) = &spec.digest {
            check_long_line("digest", &digest.schedule, LONG_LINE_MAX)?;
            check_label("zone", &digest.zone)?;
        }
        check_count("vaults", spec.vaults.len(), VAULTS_MAX)?;
        for vault in &spec.vaults {
            self.vaults.known("vault", vault)?;
        }
        check_blob("secret", &spec.secret)
    }

    pub(super) fn add_channel(&mut self, index: u64, spec: &ChannelSpec) -> Result<Reply, Refusal> {
        self.check_channel(spec)?;
        if self.channels.contains(&spec.name) {
            return Err(Refusal::exists("channel", &spec.name));
        }
        Refusal::check_room("channels of notifications", self.channels.len(), CHANNELS_MAX as u64)?;
        let now = self.clock.now;
        let row = Channel {
            spec: spec.clone(),
            since: now,
            version: index,
            digest_at: now,
            taken: 0,
            refused: 0,
            lost: 0,
            taken_at: None,
            trouble: None,
        };
        self.channels.insert(spec.name.clone(), row);
        Ok(Reply::Done)
    }

    pub(super) fn remove_channel(&mut self, name: &str) -> Result<Reply, Refusal> {
        if self.channels.remove(&name.to_owned()).is_none() {
            return Err(Refusal::missing("channel", name));
        }
        self.channel_owners.remove(&name.to_owned());
        self.outbox.retain(|_, parcel| parcel.channel != name);
        if self.channels.is_empty() {
            // No channel is left to receive the recovery messages. The next new channel is notified of the problems of that time.
            self.told.retain(|of, _| *of == ReportKey::Newest);
        }
        Ok(Reply::Done)
    }

    pub(super) fn tell(&mut self, index: u64, telling: &NotificationBatch) -> Result<Reply, Refusal> {
        if telling.seen != self.told_newest() {
            return Err(Refusal::fenced("something was told meanwhile: look again"));
        }
        check_batch("told", &telling.told)?;
        check_count("messages", telling.messages.len(), MESSAGES_MAX)?;
        for (_, message) in &telling.messages {
            check_message(message)?;
        }
        if self.channels.is_empty() {
            return Err(Refusal::held("there is no channel"));
        }
        for (of, told) in &telling.told {
            let is_there = match of {
                ReportKey::Locks(vault, _) => self.vaults.contains(vault),
                ReportKey::Suspect(item) | ReportKey::BackupCopy(item) => self.items.contains(item),
                ReportKey::Request(_) => true,
                ReportKey::Failing(item) | ReportKey::Late(item) | ReportKey::Secret(item) => self.items.contains(item),
                ReportKey::Finding(vault) | ReportKey::Store(vault, _) | ReportKey::Key(vault) => {
                    self.vaults.contains(vault)
                }
                ReportKey::Cause(_) | ReportKey::Worker(_) | ReportKey::Coordinator(_) => true,
                ReportKey::Newest => false,
            };
            match told {
                Some(told) if is_there => self.told.insert(*of, *told),
                // Forget the things that no longer exist.
                _ => self.told.remove(of),
            };
        }
        self.told
            .insert(ReportKey::Newest, ReportRecord::new(self.clock.now, index, 0));
        for (channel, at) in &telling.digests {
            self.channels
                .change(channel, |row| row.digest_at = row.digest_at.max(*at));
        }
        for (place, (channel, message)) in (0u64..).zip(&telling.messages) {
            if !self.channels.contains(channel) {
                continue;
            }
            let waiting = self.outbox.iter().filter(|(_, parcel)| parcel.channel == *channel);
            let waiting: Vec<u64> = waiting.map(|(number, _)| *number).collect();
            if waiting.len() >= WAITING_MAX {
                self.outbox.remove(&waiting[0]);
                self.channels.change(channel, |row| row.lost += 1);
            }
            let parcel = OutboxMessage {
                channel: channel.clone(),
                message: message.clone(),
                attempts: 0,
            };
            // Log indexes are unique, so the message numbers of two entries never overlap.
            self.outbox.insert(index * MESSAGES_MAX as u64 + place, parcel);
        }
        Ok(Reply::Done)
    }

    pub(super) fn note_sent(&mut self, number: u64, outcome: &SendOutcome) -> Result<Reply, Refusal> {
        let channel = self.outbox.known("message", &number)?.channel.clone();
        let now = self.clock.now;
        if let SendOutcome::Later { error, .. } | SendOutcome::Lost { error, .. } = outcome {
            check_long_line("error", error, SENTENCE_MAX)?;
        }
        match outcome {
            SendOutcome::Taken | SendOutcome::Lost { .. } => drop(self.outbox.remove(&number)),
            SendOutcome::Later { .. } => self.outbox.change(&number, |parcel| parcel.attempts += 1),
        }
        let Some(row) = self.channels.get_mut(&channel) else {
            return Ok(Reply::Done);
        };
        match outcome {
            SendOutcome::Taken => {
                row.taken += 1;
                row.taken_at = Some(now);
                row.trouble = None;
            }
            SendOutcome::Later { error, next } | SendOutcome::Lost { error, next } => {
                row.refused += 1;
                row.lost += u64::from(matches!(outcome, SendOutcome::Lost { .. }));
                let before = row.trouble.take();
                row.trouble = Some(DeliveryFailure {
                    since: before.as_ref().map_or(now, |trouble| trouble.since),
                    error: error.clone(),
                    attempts: before.map_or(0, |trouble| trouble.attempts).saturating_add(1),
                    next: *next,
                });
            }
        }
        Ok(Reply::Done)
    }

    /// Clears a channel's failure after a successful test, so that queued messages are sent without further delay.
    pub(super) fn note_tested(&mut self, name: &str) -> Result<Reply, Refusal> {
        self.channels.known("channel", &name.to_owned())?;
        self.channels.change(&name.to_owned(), |row| row.trouble = None);
        Ok(Reply::Done)
    }
}
