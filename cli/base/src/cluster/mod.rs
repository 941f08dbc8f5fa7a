//! The client of a cluster's Admin service: which cluster to use, how to connect, and every call.
//!
//! `config::address` parses `--cluster`, and `error::cluster` maps the cluster's errors to exit codes and hints.
//!
//! A call is retried while no coordinator can answer, because restarts and elections take seconds. The setting `cluster_patience`
//! is the timeout. A retried change keeps its idempotency key (`calls`), so it happens only once.

mod calls;
mod connect;
mod pages;
mod retry_budget;
mod saved_login;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::timeout;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Response, Status};
use tresor_proto::encoded::EncodedCall;
use tresor_proto::members;
use tresor_proto::token::ApiToken;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_proto::v1::{Empty, WhoAmIRequest};
use tresor_vocabulary::address::{ADDRESSES_MAX, Address};

use crate::screen::Screen;
use connect::{Bearer, ClusterTransport};
use retry_budget::RetryBudget;

pub use crate::error::cluster::{ClusterError, Refusal};
pub use connect::{HomeNode, meet};
pub use pages::{ListedRows, WalkControl};
pub use saved_login::{SavedLogin, parse_token};

/// The timeout of the optional refresh of coordinator addresses.
const LOOK_TIME: Duration = Duration::from_secs(3);
/// The timeout of a health check. A new connection may first wait for hosts that are off.
const HEALTH_TIME: Duration = Duration::from_secs(15);
/// The largest response has the changes of the largest configuration.
const ANSWER_MAX: usize = 512 << 20;

pub(crate) type Client = AdminClient<InterceptedService<Channel, Bearer>>;

pub struct Cluster {
    name: String,
    way: ClusterTransport,
    channel: Mutex<Channel>,
    patience: Duration,
    screen: Screen,
    keeper: Option<AddressUpdater>,
}

/// Keeps the addresses of a login up to date.
struct AddressUpdater {
    home: PathBuf,
    login: SavedLogin,
    /// The saved addresses are more than a day old.
    is_old: bool,
    has_looked: AtomicBool,
    /// The addresses that this process has saved.
    saved: Mutex<Vec<Address>>,
}

impl AddressUpdater {
    fn take(&self, addresses: &[Address]) {
        self.has_looked.store(true, Ordering::Relaxed);
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        if *saved == addresses || saved.is_empty() && addresses == self.login.addresses && !self.is_old {
            return;
        }
        *saved = addresses.to_vec();
        if let Err(error) = self.login.refresh(&self.home, addresses) {
            tracing::warn!(
                error = error.chain(),
                "could not save the new addresses of the coordinators"
            );
        }
    }
}

/// Parses the coordinator addresses of a response. The connected one comes first, because it may be the only one reachable from here.
/// `None` if the list is empty or unparsable, for instance from a later version. The login then keeps its addresses.
fn nearest_first(coordinators: &[String], connected: Option<Address>) -> Option<Vec<Address>> {
    let others: Vec<Address> = coordinators
        .iter()
        .map(|address| address.parse().ok())
        .collect::<Option<_>>()?;
    if others.is_empty() {
        return None;
    }
    let is_other = |address: &Address| connected.as_ref() != Some(address);
    let others: Vec<Address> = others.into_iter().filter(is_other).collect();
    Some(connected.into_iter().chain(others).take(ADDRESSES_MAX).collect())
}

/// The `field` of an error that only means that jobs are still checking the stores.
const CHECKING: &str = "checks";

impl Cluster {
    fn new(name: String, way: ClusterTransport, patience: Duration, screen: &Screen) -> Self {
        Self {
            name,
            channel: Mutex::new(way.channel()),
            way,
            patience,
            screen: screen.clone(),
            keeper: None,
        }
    }

    /// Makes this client update the login in `home` whenever the cluster reports its coordinators' addresses.
    pub(crate) fn keeping(self, home: &Path, login: SavedLogin, now: Timestamp) -> Self {
        let keeper = AddressUpdater {
            is_old: login.is_old(home, now),
            home: home.to_owned(),
            login,
            has_looked: AtomicBool::new(false),
            saved: Mutex::default(),
        };
        Self {
            keeper: Some(keeper),
            ..self
        }
    }

    /// Parses the coordinator addresses of a response, and puts the connected one first.
    pub fn nearest_first(&self, coordinators: &[String]) -> Option<Vec<Address>> {
        nearest_first(coordinators, self.way.connected_to())
    }

    /// Updates this client and its saved login with the coordinator addresses of a response, if it has any.
    pub fn hear_of<'a>(&self, coordinators: impl IntoIterator<Item = &'a str>) -> Option<Vec<Address>> {
        let addresses = self.nearest_first(&Vec::from_iter(coordinators.into_iter().map(str::to_owned)))?;
        self.way.learn(&addresses);
        if let Some(keeper) = &self.keeper {
            keeper.take(&addresses);
        }
        Some(addresses)
    }

    fn hear_from<T>(&self, response: &Response<T>) -> Option<Vec<Address>> {
        let list = response.metadata().get(members::HEADER)?.to_str().ok()?;
        self.hear_of(list.split(','))
    }

    /// Asks for the addresses of all coordinators, without a token. Switches to another coordinator if this one does not answer.
    pub async fn refresh_members(&self) -> Option<Vec<Address>> {
        let call = EncodedCall::new(members::HEALTH_CHECK, &Empty {});
        let answer = timeout(HEALTH_TIME, call.send(self.line(), self.way.bearer(), ANSWER_MAX)).await;
        if let Ok(Ok(response)) = answer {
            return self.hear_from(&response);
        }
        self.turn("");
        None
    }

    /// Refreshes the addresses if the first coordinator did not answer, or if they are a day old. This is optional, so the timeout is short.
    /// Only coordinators of earlier versions need this call, because their responses name no members.
    async fn look_for_coordinators(&self) {
        let Some(keeper) = &self.keeper else { return };
        let to = self.way.connected_to();
        let is_elsewhere = to.is_some_and(|to| keeper.login.addresses.first() != Some(&to));
        let is_due = keeper.is_old || is_elsewhere;
        if !is_due || keeper.has_looked.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut client = self.client();
        let answer = timeout(LOOK_TIME, client.who_am_i(WhoAmIRequest {})).await;
        if let Ok(Ok(answer)) = answer {
            self.hear_of(answer.get_ref().coordinators.iter().map(String::as_str));
        }
    }

    /// Whether clients authenticate with API tokens.
    pub fn has_tokens(&self) -> bool {
        matches!(self.way, ClusterTransport::Members { .. })
    }

    pub fn is_of_home(&self) -> bool {
        matches!(self.way, ClusterTransport::Home(_))
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The token that authenticates requests. `None` if the connection itself identifies the caller.
    pub fn token(&self) -> Option<ApiToken> {
        self.way.bearer().into_token()
    }

    /// The current channel, for callers that build their own gRPC client.
    pub fn line(&self) -> Channel {
        self.channel().clone()
    }

    /// Switches to the leader if its address is known, else to another coordinator.
    pub fn turn(&self, leader: &str) {
        self.way.turn(leader);
        *self.channel() = self.way.channel();
    }

    fn channel(&self) -> std::sync::MutexGuard<'_, Channel> {
        self.channel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn client(&self) -> Client {
        AdminClient::with_interceptor(self.channel().clone(), self.way.bearer()).max_decoding_message_size(ANSWER_MAX)
    }

    fn patience(&self) -> RetryBudget<'_> {
        RetryBudget::new(self.patience, &self.name, &self.screen)
    }

    /// Retries a call until the cluster answers or rejects it, or until the timeout.
    async fn repeat<T>(
        &self,
        mut patience: RetryBudget<'_>,
        mut call: impl AsyncFnMut() -> Result<Response<T>, Status>,
    ) -> Result<T, ClusterError> {
        let mut is_checking = false;
        loop {
            let refusal = match timeout(patience.of_one_try(), call()).await {
                Ok(Ok(answer)) => {
                    self.hear_from(&answer);
                    self.look_for_coordinators().await;
                    return Ok(answer.into_inner());
                }
                Ok(Err(status)) => self.judge(&status)?,
                Err(_) => silent(),
            };
            // Checking a large vault takes longer than any timeout. No backoff is needed: the coordinator has already waited some seconds.
            if refusal.said && refusal.field == CHECKING {
                if !std::mem::replace(&mut is_checking, true) {
                    self.screen.note("waiting for the jobs that check the stores; `tresor job list` shows them, and Ctrl-C changes nothing");
                }
                patience.renew();
                continue;
            }
            if self.is_node_now(&refusal).await? {
                patience.renew();
                continue;
            }
            if !patience.wait(&refusal.to_string()).await {
                return Err(self.unreachable(&refusal).await);
            }
        }
    }

    /// Classifies a failed call. A transient error selects the channel for the retry, and returns `Ok`. A permanent error returns `Err`.
    pub fn judge(&self, status: &Status) -> Result<Refusal, ClusterError> {
        if let Some(untrusted) = self.way.untrusted(status) {
            return Err(untrusted);
        }
        let refusal = Refusal::from(status);
        if !refusal.may_pass() {
            return Err(ClusterError::Refused(Box::new(refusal)));
        }
        // A coordinator that answered with an error stays connected, so switch to another one. A broken channel reconnects by itself.
        if refusal.said {
            self.turn(&refusal.leader);
        }
        Ok(refusal)
    }

    /// Whether this process has taken over the home's node, because the process that ran it has exited.
    async fn is_node_now(&self, refusal: &Refusal) -> Result<bool, ClusterError> {
        let ClusterTransport::Home(node) = &self.way else {
            return Ok(false);
        };
        if refusal.said {
            return Ok(false);
        }
        let became = node.look_again().await.map_err(|error| ClusterError::Unreachable {
            cluster: self.name.clone(),
            why: error.chain(),
        })?;
        // The old channel led to the process that exited. An earlier call of this process may have started the node meanwhile.
        *self.channel() = self.way.channel();
        Ok(became)
    }

    /// Names the unreachable coordinators, as the end of a message.
    pub async fn down(&self) -> String {
        self.way.down().await
    }

    async fn unreachable(&self, refusal: &Refusal) -> ClusterError {
        ClusterError::Unreachable {
            cluster: self.name.clone(),
            why: format!("{refusal}{}", self.down().await),
        }
    }
}

fn silent() -> Refusal {
    Refusal::from(&Status::deadline_exceeded("no answer in time"))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::config::address::list;

    #[test]
    fn who_answers_comes_before_whom_the_cluster_names_and_nonsense_is_not_taken() {
        let texts = |all: &[&str]| all.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let known = texts(&["c1:7420", "c2:7420"]);
        let nearest = |connected: Option<&str>| {
            let connected = connected.map(|text| text.parse().unwrap());
            nearest_first(&known, connected).map(|all| list(&all))
        };
        assert_eq!(nearest(Some("c2:7420")).as_deref(), Some("c2:7420,c1:7420"));
        assert_eq!(nearest(Some("nat:1")).as_deref(), Some("nat:1,c1:7420,c2:7420"));
        assert_eq!(nearest(None).as_deref(), Some("c1:7420,c2:7420"));
        assert!(nearest_first(&[], Some("c1:7420".parse().unwrap())).is_none());
        assert!(nearest_first(&texts(&["c1:7420", "c2"]), None).is_none());
    }
}
