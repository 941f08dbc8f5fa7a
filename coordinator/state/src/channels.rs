//! Notification channels, the record of what was reported, and the outbox.
//!
//! The leader decides what needs a message (`notify::decide`). One entry then records what was reported, and queues the messages.
//! A message stays queued until it is delivered or dropped, so a new leader sends the rest.
//! A message's number derives from its entry, so a duplicate delivery has the same number.

pub use tresor_coordinator_base::channels::*;

use super::State;
use super::reply::{Refusal, Reply};
use super::texts::{LONG_LINE_MAX, check_batch, check_blob, check_count, check_label, check_long_line, check_name};

impl State {
    /// The newest entry that reported anything; 0: none.
    pub fn told_newest(&self) -> u64 {
        self.told.get(&ReportKey::Newest).map_or(0, |told| told.number)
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
                ReportKey::Suspect(item) => self.items.contains(item),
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
