//! Formats a message for people and programs. Pure. `docs/operations/notifications.md` documents the body of a webhook.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;
use tresor_coordinator_state::channels::{Cause, MESSAGES_MAX, Message, MessageEntry, NotifiedKind};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_view::verdict::{DAMAGED, NOT_SAFE};
use tresor_vocabulary::shell;
use tresor_vocabulary::zone::in_zone;

/// The version of the webhook body. Raise it when a field changes its meaning.
pub(crate) const BODY_VERSION: u32 = 1;
/// Maximum characters in a chat message. Slack collapses or truncates longer texts.
const CHAT_MAX: usize = 3500;
/// The counter of failed restores in a failure message, including restores that it does not name.
pub(crate) const RESTORES_FAILED: &str = "restores failed";
/// The same for verifies.
pub(crate) const VERIFIES_FAILED: &str = "verifies failed";
pub(crate) const DRILLS_FAILED: &str = "drills failed";
pub(crate) const OUTAGES: &str = "outages";
/// Counts warnings about keys, locks, suspect changes and requests for approval.
pub(crate) const WARNINGS: &str = "warnings";

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MessageHeader {
    /// The cluster's id, hexadecimal.
    pub cluster: String,
    pub cluster_name: String,
    pub channel: String,
    /// Time zones of policies, by the policies' names.
    pub(crate) zones: BTreeMap<String, String>,
    /// The console's address. Empty disables links.
    pub console: String,
}

impl MessageHeader {
    pub fn with_console(self, address: &str) -> Self {
        Self {
            console: address.to_owned(),
            ..self
        }
    }

    /// The URL of a console page, if the channel has a console address. These URLs are stable across versions.
    fn page(&self, path: &str, fields: &[(&str, &str)]) -> Option<String> {
        let mut url = url::Url::parse(&self.console).ok()?;
        url.set_path(path);
        if !fields.is_empty() {
            url.query_pairs_mut().extend_pairs(fields);
        }
        Some(url.into())
    }

    /// The console page with details about a note.
    fn page_of(&self, note: &MessageEntry) -> Option<String> {
        match note.thing {
            _ if is_of_job(note) => self.page("/job", &[("id", &note.job.to_string())]),
            NotifiedKind::Item => self.page("/item", &[("name", &note.name), ("vault", &note.vault)]),
            NotifiedKind::Vault => self.page("/vault", &[("name", &note.name)]),
            NotifiedKind::Request => self.page("/approvals", &[]),
            NotifiedKind::Store => self.page("/vault", &[("name", &note.vault)]),
            NotifiedKind::Worker | NotifiedKind::Coordinator => self.page("/cluster", &[]),
        }
    }

    /// Converts the times in a text to the time zone of the note's policy.
    fn local(&self, note: &MessageEntry, text: &str) -> String {
        self.zones
            .get(&note.policy)
            .map_or_else(|| text.to_owned(), |zone| in_zone(text, zone))
    }
}

/// The id by which a receiver detects duplicates.
pub fn id(head: &MessageHeader, number: u64) -> String {
    let short = head.cluster.get(..12).unwrap_or(&head.cluster);
    let max = MESSAGES_MAX as u64;
    format!("{short}-{}-{}", number / max, number % max)
}

fn count(message: &Message) -> u64 {
    message.notes.len() as u64 + message.more
}

fn number(message: &Message, word: &str) -> u64 {
    let found = message.counts.iter().find(|(key, _)| key == word);
    found.map_or(0, |(_, count)| *count)
}

pub(crate) fn title(message: &Message) -> String {
    let all = count(message);
    let only = message.notes.first().filter(|_| all == 1);
    match (message.cause, only) {
        (Cause::Failure, only) => failed(message, all, only),
        (Cause::Recovery, Some(only)) => match only.thing {
            NotifiedKind::Item => format!("{} is protected again", only.name),
            NotifiedKind::Vault => format!("vault {} has no known damage any more", only.name),
            thing => format!("{} {} works again", thing.word(), only.name),
        },
        (Cause::Recovery, None) if message.notes.iter().any(|note| note.thing.is_infrastructure()) => {
            format!("{all} problems have ended")
        }
        (Cause::Recovery, None) => format!("{all} items or vaults have recovered"),
        (Cause::Late, Some(only)) => format!("{} is late", only.name),
        (Cause::Late, None) => format!("{all} items are late"),
        (Cause::Finding, Some(only)) => format!("vault {} is damaged", only.name),
        (Cause::Finding, None) => format!("{all} vaults are damaged"),
        (Cause::Digest, _) => {
            let [protected, failing, late] = ["protected", "failing", "late"].map(|word| number(message, word));
            let harmed = match number(message, "points harmed") {
                0 => String::new(),
                harmed => format!(", {harmed} points damaged"),
            };
            let verdict = [DAMAGED, NOT_SAFE].into_iter().find(|word| number(message, word) > 0);
            let verdict = verdict.map(|word| format!("{word}; ")).unwrap_or_default();
            format!("report: {verdict}{protected} items protected, {failing} failing, {late} late{harmed}")
        }
    }
}

fn failed(message: &Message, all: u64, only: Option<&MessageEntry>) -> String {
    let [restores, verifies, drills] =
        [RESTORES_FAILED, VERIFIES_FAILED, DRILLS_FAILED].map(|word| number(message, word));
    let Some(only) = only else {
        let outages = number(message, OUTAGES);
        return match all.saturating_sub(restores + verifies + drills) {
            _ if number(message, WARNINGS) > 0 => format!("{all} problems need attention"),
            _ if outages == all => format!("{all} workers, coordinators or stores are lost"),
            _ if outages > 0 => format!("{all} failures, {outages} of them of workers, coordinators or stores"),
            0 if drills == all => format!("{all} drills failed"),
            0 if verifies + drills == 0 => format!("{all} restores failed"),
            0 if restores + drills == 0 => format!("{all} verifies failed"),
            backups if backups == all => format!("backups of {all} items failed"),
            _ => format!("{all} jobs failed"),
        };
    };
    let name = &only.name;
    match (only.thing, restores, verifies) {
        (NotifiedKind::Request, ..) => format!("request {name} needs an approval"),
        (thing, ..) if number(message, WARNINGS) > 0 => format!("{} {name} needs attention", thing.word()),
        (NotifiedKind::Vault, ..) if drills > 0 => format!("drill in vault {name} failed"),
        (NotifiedKind::Item, ..) if drills > 0 => format!("drill of {name} failed"),
        // The point is gone, so nobody knows its item.
        (NotifiedKind::Vault, 1.., _) => format!("restore from vault {name} failed"),
        (NotifiedKind::Vault, ..) => format!("verify of vault {name} failed"),
        (NotifiedKind::Item, 1.., _) => format!("restore of {name} failed"),
        (NotifiedKind::Item, _, 1..) => format!("verify of {name} failed"),
        (NotifiedKind::Item, ..) => format!("backup of {name} failed"),
        (NotifiedKind::Store, ..) => format!("store {name} of vault {} is in danger", only.vault),
        (thing, ..) => format!("{} {name} does not answer", thing.word()),
    }
}

/// Whether the message is about a single job. A message about a failing item counts failures in a row instead.
fn is_of_job(note: &MessageEntry) -> bool {
    note.job != 0 && (note.thing == NotifiedKind::Vault || note.count == 0)
}

/// The CLI command that shows details about a note.
pub fn look(note: &MessageEntry) -> String {
    match note.thing {
        _ if is_of_job(note) => format!("tresor job show {}", note.job),
        NotifiedKind::Item => format!("tresor explain item {}", shell::word(&note.name)),
        NotifiedKind::Request => String::from("tresor approval list"),
        NotifiedKind::Vault => format!("tresor point list --vault {}", note.name),
        NotifiedKind::Worker | NotifiedKind::Coordinator | NotifiedKind::Store => String::from("tresor status"),
    }
}

/// The message's main link: the page of its only note, or else the overview.
pub(crate) fn link(head: &MessageHeader, message: &Message) -> Option<String> {
    match message.notes.as_slice() {
        [only] if count(message) == 1 && message.cause != Cause::Digest => head.page_of(only),
        _ => head.page("/", &[]),
    }
}

/// The link and the body, which follow the title.
pub(crate) fn below_title(head: &MessageHeader, message: &Message) -> String {
    let body = body(head, message);
    match link(head, message) {
        Some(link) => format!("{link}\n\n{body}"),
        None => body,
    }
}

fn named(note: &MessageEntry) -> String {
    let mut text = match note.thing {
        NotifiedKind::Item => format!("{} (vault {}", note.name, note.vault),
        thing => format!("{} {} (", thing.word(), note.name),
    };
    if !note.policy.is_empty() {
        let _ = write!(text, ", policy {}", note.policy);
    }
    if note.thing == NotifiedKind::Item {
        text.push_str(", ");
    }
    let _ = write!(text, "since {})", note.since);
    text
}

/// The readable body. Notes with the same reason are grouped.
pub fn body(head: &MessageHeader, message: &Message) -> String {
    let mut groups: BTreeMap<(&str, &str), Vec<&MessageEntry>> = BTreeMap::new();
    for note in &message.notes {
        groups.entry((&note.why, &note.hint)).or_default().push(note);
    }
    let mut text = String::new();
    // With only one note, the title already covers the counts.
    let counts = message
        .counts
        .iter()
        .filter(|_| message.cause == Cause::Digest || count(message) > 1);
    for (word, count) in counts {
        let _ = writeln!(text, "{word}: {count}");
    }
    if !text.is_empty() && !groups.is_empty() {
        text.push('\n');
    }
    for ((why, hint), notes) in groups {
        let hint = if hint.is_empty() {
            String::new()
        } else {
            format!(" (hint: {hint})")
        };
        if let [only] = notes.as_slice() {
            let _ = writeln!(text, "{}", head.local(only, &format!("{}: {why}{hint}", named(only))));
        } else {
            let said = format!("{} of them: {why}{hint}", notes.len());
            let _ = writeln!(text, "{}", head.local(notes[0], &said));
            for note in &notes {
                let _ = writeln!(text, "  {}", head.local(note, &named(note)));
            }
        }
        if let Some(first) = notes.first() {
            let mut commands = look(first);
            if first.job != 0 && !is_of_job(first) {
                let _ = write!(commands, "; tresor job show {}", first.job);
            }
            let _ = writeln!(text, "  {commands}");
        }
    }
    if message.more > 0 {
        let _ = writeln!(text, "and {} more: tresor status", message.more);
    }
    text
}

#[derive(Serialize)]
struct WebhookItem<'m> {
    kind: &'static str,
    name: &'m str,
    vault: &'m str,
    policy: Option<&'m str>,
    since: String,
    last_success: Option<String>,
    job: Option<u64>,
    count: u64,
    error: &'m str,
    hint: Option<&'m str>,
    look: String,
    link: Option<String>,
}

#[derive(Serialize)]
struct Body<'m> {
    version: u32,
    id: String,
    cluster: &'m str,
    cluster_name: &'m str,
    channel: &'m str,
    event: &'static str,
    time: String,
    title: String,
    text: String,
    link: Option<String>,
    items: Vec<WebhookItem<'m>>,
    more: u64,
    counts: BTreeMap<String, u64>,
}

fn some(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// The body of a webhook.
pub(crate) fn json(head: &MessageHeader, id: String, message: &Message, event: &'static str) -> Vec<u8> {
    let items = message.notes.iter().map(|note| WebhookItem {
        kind: note.thing.word(),
        name: &note.name,
        vault: &note.vault,
        policy: some(&note.policy),
        since: note.since.to_string(),
        last_success: note.last_good.map(|time: Time| time.to_string()),
        job: (note.job != 0).then_some(note.job),
        count: note.count,
        error: &note.why,
        hint: some(&note.hint),
        look: look(note),
        link: head.page_of(note),
    });
    let counts = message
        .counts
        .iter()
        .map(|(word, count)| (word.replace(' ', "_"), *count));
    let body = Body {
        version: BODY_VERSION,
        id,
        cluster: &head.cluster,
        cluster_name: &head.cluster_name,
        channel: &head.channel,
        event,
        time: message.at.to_string(),
        title: match event {
            TEST => TEST_TITLE.to_owned(),
            _ => title(message),
        },
        text: below_title(head, message),
        link: link(head, message),
        items: items.collect(),
        more: message.more,
        counts: counts.collect(),
    };
    serde_json::to_vec(&body).expect("texts and numbers, and memory can be had")
}

pub(crate) const TEST: &str = "test";
pub(crate) const TEST_TITLE: &str = "this is a test: notifications arrive here";

/// The payload for Slack and compatible services. The link stays outside the body's code block, where it would not be clickable.
pub fn slack(head: &MessageHeader, title: &str, link: Option<&str>, body: &str) -> Vec<u8> {
    let mut text = format!("*{}*: {title}", head.cluster_name);
    if let Some(link) = link {
        let _ = write!(text, "\n{link}");
    }
    if !body.is_empty() {
        let _ = write!(text, "\n```{body}```");
    }
    let mut text: String = text.chars().take(CHAT_MAX).collect();
    if text.matches("```").count() % 2 == 1 {
        text.push_str("…```");
    }
    // Slack requires escaping only these three characters.
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    serde_json::to_vec(&serde_json::json!({ "text": text })).expect("a text, and memory can be had")
}
