//! The leader's notification loop: it decides on messages, proposes them, sends them, and proposes the results.
//! It waits only for receivers. Each channel sends one message at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_node::clocks::Clock;
use tresor_coordinator_node::node::{Handle, NodeError};
use tresor_coordinator_security::ClusterKey;
use tresor_coordinator_state::State;
use tresor_coordinator_state::channels::{Channel, OutboxMessage, SendOutcome};
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::conditions::CONDITIONS_FORM;
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_vocabulary::ids::hex;

use super::decide::{Digests, due};
use super::outages::Outages;
use super::permission::check_channel;
use super::secret::Secret;
use super::send::{self, DeliveryError, OutgoingMessage};
use super::text::{self, MessageHeader};

const EVERY: Duration = Duration::from_secs(5);
/// A scan holds the state lock, so it may use at most 1/`SHARE` of the time.
const SHARE: u32 = 20;
/// A channel's backoff after consecutive failed attempts, in milliseconds.
const BACKOFF_MS: [i64; 6] = [30_000, 60_000, 120_000, 300_000, 900_000, 3_600_000];
/// How long an undelivered message is kept, in milliseconds. After a day, the operator finds the problem in `tresor status`.
pub(crate) const KEPT_MS: i64 = 24 * 3600 * 1000;
/// Maximum attempts of a message that the receiver rejects. It is then dropped, because later messages may be accepted.
const REFUSED_MAX: u32 = 3;

/// The outcome to log after a delivery attempt. `refused` is how often the receiver rejected the message before. Pure.
pub fn outcome(
    sent: Result<(), DeliveryError>,
    channel: &Channel,
    parcel: &OutboxMessage,
    refused: u32,
    now: Time,
) -> SendOutcome {
    let Err(DeliveryError { why: error, is_refusal }) = sent else {
        return SendOutcome::Taken;
    };
    let failed = channel.trouble.as_ref().map_or(0, |trouble| trouble.attempts) as usize;
    let pause = BACKOFF_MS[failed.min(BACKOFF_MS.len() - 1)];
    let next = now.plus(pause);
    if now.since(parcel.message.at) >= KEPT_MS {
        // Other messages may be as old. With a backoff for each, they would outlive `KEPT_MS` by days.
        return SendOutcome::Lost { error, next: now };
    }
    match is_refusal && refused + 1 >= REFUSED_MAX {
        true => SendOutcome::Lost { error, next },
        false => SendOutcome::Later { error, next },
    }
}

pub fn letterhead(state: &State, channel: &str) -> MessageHeader {
    let cluster = state.cluster();
    let policies = state.policies().values().map(|policy| &policy.spec);
    MessageHeader {
        cluster: cluster.map(|cluster| hex(&cluster.id)).unwrap_or_default(),
        cluster_name: cluster.map(|cluster| cluster.name.clone()).unwrap_or_default(),
        channel: channel.to_owned(),
        zones: policies
            .map(|policy| (policy.name.clone(), policy.zone.clone()))
            .collect(),
        console: String::new(),
    }
}

struct DueDelivery {
    number: u64,
    channel: Channel,
    parcel: OutboxMessage,
    head: MessageHeader,
    refused: u32,
}

/// The oldest message of each channel that is not backing off and has no delivery in progress.
fn to_send(state: &State, under_way: &BTreeSet<String>, refused: &BTreeMap<u64, u32>, now: Time) -> Vec<DueDelivery> {
    let mut seen = under_way.clone();
    let mut all = Vec::new();
    for (number, parcel) in state.outbox().iter() {
        let Some(channel) = state.channels().get(&parcel.channel) else {
            continue;
        };
        let rests = channel.trouble.as_ref().is_some_and(|trouble| trouble.next > now);
        if rests || !seen.insert(parcel.channel.clone()) {
            continue;
        }
        all.push(DueDelivery {
            number: *number,
            channel: channel.clone(),
            parcel: parcel.clone(),
            head: letterhead(state, &parcel.channel),
            refused: refused.get(number).copied().unwrap_or_default(),
        });
    }
    all
}

struct Attempt {
    number: u64,
    channel: String,
    outcome: SendOutcome,
    is_refusal: bool,
}

/// The context that each delivery attempt needs. Cheap to clone.
#[derive(Clone)]
struct DeliveryContext {
    handle: Handle,
    clock: Arc<dyn Clock>,
    key: Arc<ClusterKey>,
}

/// The coordinator's task that decides on notifications and sends them.
pub struct Notifier {
    means: DeliveryContext,
    plans: Plans,
    digests: Digests,
    outages: Outages,
    presence: Arc<Mutex<Presence>>,
    under_way: BTreeSet<String>,
    /// How often each queued message was rejected. A new leader starts from zero, which gives the messages another chance.
    refused: BTreeMap<u64, u32>,
    attempts: JoinSet<Attempt>,
}

impl Notifier {
    /// `key` decrypts the secrets of channels.
    pub fn new(handle: Handle, clock: Arc<dyn Clock>, key: Arc<ClusterKey>, presence: Arc<Mutex<Presence>>) -> Self {
        Self {
            means: DeliveryContext { handle, clock, key },
            plans: Plans::default(),
            digests: Digests::default(),
            outages: Outages::default(),
            presence,
            under_way: BTreeSet::new(),
            refused: BTreeMap::new(),
            attempts: JoinSet::new(),
        }
    }

    /// Sends notifications while this coordinator leads, until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut pause = EVERY;
        loop {
            tokio::select! {
                () = tokio::time::sleep(pause) => {
                    let leads = self.means.handle.leadership().borrow().is_me;
                    pause = EVERY;
                    if leads {
                        pause = EVERY.max(self.look().await * SHARE);
                    } else {
                        self.outages = Outages::default();
                    }
                }
                Some(attempt) = self.attempts.join_next() => {
                    self.note(attempt).await;
                    // The next messages need not wait for the next scan.
                    self.begin();
                }
                // Abandon deliveries in progress. The next leader resends them with the same id.
                () = stop.cancelled() => return,
            }
        }
    }

    /// Decides, proposes, and starts deliveries. Returns how long it held the state lock.
    async fn look(&mut self) -> Duration {
        let has_channels = self.means.handle.read(|state| !state.channels().is_empty());
        if !has_channels {
            return Duration::ZERO;
        }
        // After the barrier, everything that the previous leader reported is applied.
        if self.means.handle.barrier().await.is_err() {
            return Duration::ZERO;
        }
        let (mut plans, mut digests) = (std::mem::take(&mut self.plans), std::mem::take(&mut self.digests));
        let outages = self.find_outages().await;
        let means = self.means.clone();
        let decided = tresor_runtime::spawn_blocking(move || {
            let began = Instant::now();
            let telling = means.handle.read(|state| {
                plans.refresh(state);
                digests.refresh(state);
                // While a clock step is unconfirmed, trust only the log's timestamps, so that the step makes no item late.
                due(state, &plans, &digests, outages.as_ref(), means.clock.now(state))
            });
            (telling, plans, digests, began.elapsed())
        });
        let Ok((telling, plans, digests, held)) = decided.await else {
            tracing::error!("could not decide which notifications to send");
            return Duration::ZERO;
        };
        (self.plans, self.digests) = (plans, digests);
        if let Some(telling) = telling {
            let messages = telling.messages.len();
            match self
                .means
                .handle
                .change(Actor::Cluster, None, Command::Tell(telling))
                .await
            {
                Ok(_) if messages > 0 => tracing::info!(messages, "notifications wait to be sent"),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "could not store a notification; trying again"),
            }
        }
        self.begin();
        held
    }

    /// The current outages. None while an older coordinator keeps the log version too low for outage messages.
    async fn find_outages(&mut self) -> Option<Outages> {
        let DeliveryContext { handle, clock, .. } = &self.means;
        let standing = handle.standing().await.ok()?;
        let silent = standing
            .members
            .iter()
            .filter(|known| !known.reachable && known.member != handle.me());
        let silent: Vec<_> = silent.map(|known| known.member).collect();
        let presence = self.presence.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let has_form = handle.read(|state| {
            self.outages
                .refresh(state, &presence, &silent, (clock.now(state), clock.monotonic_ms()));
            state.marks().form >= CONDITIONS_FORM
        });
        has_form.then(|| self.outages.clone())
    }

    fn begin(&mut self) {
        if !self.means.handle.leadership().borrow().is_me {
            return;
        }
        let refused = &mut self.refused;
        self.means
            .handle
            .read(|state| refused.retain(|number, _| state.outbox().contains(number)));
        let all = self
            .means
            .handle
            .read(|state| to_send(state, &self.under_way, &self.refused, self.means.clock.now(state)));
        for due in all {
            self.under_way.insert(due.parcel.channel.clone());
            self.attempts.spawn(attempt(self.means.clone(), due));
        }
    }

    async fn note(&mut self, attempt: Result<Attempt, tokio::task::JoinError>) {
        let Ok(attempt) = attempt else {
            tracing::error!("sending a notification panicked");
            // The panicked task's channel is unknown. Once no delivery runs, all channels are free again.
            if self.attempts.is_empty() {
                self.under_way.clear();
            }
            return;
        };
        if let SendOutcome::Later { error, .. } | SendOutcome::Lost { error, .. } = &attempt.outcome {
            tracing::warn!(
                channel = attempt.channel,
                error,
                "a receiver did not accept a notification"
            );
        }
        match &attempt.outcome {
            SendOutcome::Later { .. } => {
                *self.refused.entry(attempt.number).or_default() += u32::from(attempt.is_refusal);
            }
            SendOutcome::Taken | SendOutcome::Lost { .. } => drop(self.refused.remove(&attempt.number)),
        }
        let command = Command::NoteSent {
            message: attempt.number,
            outcome: attempt.outcome,
        };
        match self.means.handle.change(Actor::Cluster, None, command).await {
            // Somebody removed its channel meanwhile.
            Ok(_) | Err(NodeError::Refused(_)) => {}
            Err(error) => {
                tracing::warn!(%error, "could not note the result of a notification, so it will be sent again");
            }
        }
        self.under_way.remove(&attempt.channel);
    }
}

async fn attempt(means: DeliveryContext, due: DueDelivery) -> Attempt {
    let DueDelivery {
        number,
        channel,
        parcel,
        head,
        refused,
    } = due;
    let secret =
        Secret::unwrap(&channel.spec.secret, &means.key).map_err(|error| DeliveryError::unclear(error.to_string()));
    let permitted = secret.and_then(|secret| {
        let checked = means
            .handle
            .read(|state| check_channel(state, &channel.spec, &secret, means.clock.now(state)));
        checked.map(|()| secret).map_err(|error| DeliveryError {
            why: error.to_string(),
            is_refusal: true,
        })
    });
    let sent = match permitted {
        Ok(secret) => {
            let letter = OutgoingMessage {
                id: text::id(&head, number),
                head: head.with_console(&secret.console),
                message: parcel.message.clone(),
                is_test: false,
            };
            send::send(&channel.spec, &secret, &letter).await.map(drop)
        }
        Err(error) => Err(error),
    };
    let now = means.handle.read(|state| means.clock.now(state));
    Attempt {
        number,
        is_refusal: sent.as_ref().is_err_and(|error| error.is_refusal),
        outcome: outcome(sent, &channel, &parcel, refused, now),
        channel: parcel.channel,
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
