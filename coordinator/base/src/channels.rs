//! The rows of notification channels and their messages, and their bounds.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, MemberId, VaultId, WorkerId};

use crate::Time;
use crate::reply::Refusal;
use crate::table::RowKey;
use crate::texts::{check_line, check_long_line};

/// The most channels per cluster. Each costs a metric series, and one concurrent request of the leader.
pub const CHANNELS_MAX: usize = 50;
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
}

impl ReportKey {
    pub fn is_outage(self) -> bool {
        matches!(self, Self::Worker(_) | Self::Coordinator(_) | Self::Store(..)) || self.is_warning()
    }

    /// Whether it breaks nothing yet, and so is repeated daily.
    pub fn is_warning(self) -> bool {
        matches!(
            self,
            Self::Key(_) | Self::Secret(_) | Self::Locks(..) | Self::Suspect(_) | Self::Request(_)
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
