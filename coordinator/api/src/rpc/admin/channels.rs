//! Adds, removes, lists and tests notification channels.

use std::collections::BTreeSet;
use std::time::Duration;

use tresor_coordinator_notify::decide::compile;
use tresor_coordinator_notify::mail::{Server, is_address};
use tresor_coordinator_notify::permission::{check_channel, check_offer};
use tresor_coordinator_notify::secret::Secret;
use tresor_coordinator_notify::send::{OutgoingMessage, send};
use tresor_coordinator_notify::task::letterhead;
use tresor_coordinator_schedule::Schedule;
use tresor_coordinator_state::State;
use tresor_coordinator_state::channels::{Cause, Channel, ChannelSpec, DigestSpec, Message, Target};
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{convert, fields, resolve};
use tresor_proto::v1;
use tresor_vocabulary::values::ChannelKind;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

/// Maximum length of a URL or secret, in bytes. Tokens have a few hundred.
const SECRET_BYTES_MAX: usize = 4096;
/// Maximum length of the console's address, in bytes. A host name has at most 253.
const CONSOLE_BYTES_MAX: usize = 300;
/// The timeout of a channel test. Clients retry a call after 15 seconds.
const TEST_TIME: Duration = Duration::from_secs(12);

impl Services {
    pub(super) fn read_channel(&self, state: &State, message: &v1::AddChannelRequest) -> Answer<ChannelSpec> {
        let (target, mut secret) = read_target(message)?;
        secret.console = read_console(&message.console)?;
        let digest = read_digest(message, state.default_zone(None, &self.zone))?;
        let on = read_causes(&message.on, digest.is_some())?;
        let secret = secret
            .wrap(&self.key)
            .map_err(Refused::secrets("wrap the secret of a channel"))?;
        let vaults = message
            .vaults
            .iter()
            .map(|vault| resolve::vault(state, vault))
            .collect::<Result<_, _>>()?;
        if let Some(Err(error)) = digest.as_ref().map(|digest| compile(digest, self.now(state))) {
            return Err(Refused::invalid("digest", error.to_string()));
        }
        Ok(ChannelSpec {
            name: message.name.clone(),
            target,
            on,
            vaults,
            digest,
            secret,
        })
    }

    pub(crate) async fn add_channel(&self, caller: &Caller, message: v1::AddChannelRequest) -> Answer<v1::ChannelRow> {
        let (name, build) = (message.name.clone(), |state: &State| {
            let spec = self.read_channel(state, &message)?;
            let owner = Some(caller.scope.clone()).filter(|scope| scope.is_limited());
            if let Some(tenant) = &owner {
                check_offer(state, tenant, &spec, &read_target(&message)?.1)?;
            }
            Ok(Command::AddChannel(spec).extended(owner.map(Extension::ChannelOwner)))
        });
        self.change(caller, Kind::AddChannel, &message.idempotency_key, build)
            .await?;
        self.handle.read(|state| {
            let channel = found(state.channels().get(&name), "channel", &name)?;
            Ok(self.channel_row(state, channel))
        })
    }

    /// Removes a channel and its pending notifications.
    pub(crate) async fn remove_channel(&self, caller: &Caller, message: v1::RemoveChannelRequest) -> Answer<v1::Empty> {
        let name = message.name;
        self.change(caller, Kind::RemoveChannel, &message.idempotency_key, |_| {
            Ok(Command::RemoveChannel { name })
        })
        .await?;
        Ok(v1::Empty {})
    }

    /// Lists all channels without paging, because there are at most fifty.
    pub(crate) async fn list_channels(
        &self,
        caller: &Caller,
        _: v1::ListChannelsRequest,
    ) -> Answer<v1::ListChannelsResponse> {
        self.look(|state| {
            let rows = state
                .channels()
                .values()
                .filter(|channel| {
                    !caller.scope.is_limited() || state.channel_owner(&channel.spec.name) == Some(&caller.scope)
                })
                .map(|channel| self.channel_row(state, channel));
            Ok(v1::ListChannelsResponse {
                channels: rows.collect(),
            })
        })
        .await
    }

    /// Sends a test message, and returns the receiver's response. Success clears the channel's error.
    pub(crate) async fn test_channel(
        &self,
        _: &Caller,
        message: v1::TestChannelRequest,
    ) -> Answer<v1::TestChannelResponse> {
        let (spec, head, now) = self
            .look(|state| {
                let channel = found(state.channels().get(&message.name), "channel", &message.name)?;
                Ok((channel.spec.clone(), letterhead(state, &message.name), self.now(state)))
            })
            .await?;
        let secret = Secret::unwrap(&spec.secret, &self.key);
        let secret = secret.map_err(Refused::secrets("open the secret of a channel"))?;
        self.handle.read(|state| check_channel(state, &spec, &secret, now))?;
        // The timestamp makes each test message unique.
        let letter = OutgoingMessage {
            id: format!("test-{}", now.0),
            head: head.with_console(&secret.console),
            message: Message {
                cause: Cause::Digest,
                at: now,
                notes: Vec::new(),
                more: 0,
                counts: Vec::new(),
            },
            is_test: true,
        };
        let (answer, taken) = match tokio::time::timeout(TEST_TIME, send(&spec, &secret, &letter)).await {
            Ok(Ok(answer)) => (answer, true),
            Ok(Err(error)) => (error.why, false),
            Err(_) => (format!("no answer within {} s", TEST_TIME.as_secs()), false),
        };
        let is_troubled = |state: &State| {
            let row = state.channels().get(&message.name);
            row.is_some_and(|row| row.trouble.is_some())
        };
        if taken && self.handle.read(is_troubled) {
            let channel = message.name.clone();
            let noted = self
                .handle
                .change(Actor::Cluster, None, Command::NoteTested { channel });
            if let Err(error) = noted.await {
                tracing::warn!(channel = message.name, %error, "a test that was taken could not be noted");
            }
        }
        Ok(v1::TestChannelResponse { answer, taken })
    }

    pub(super) fn channel_row(&self, state: &State, channel: &Channel) -> v1::ChannelRow {
        // List the channel even if its secret cannot be unwrapped.
        let secret = Secret::unwrap(&channel.spec.secret, &self.key).unwrap_or_default();
        convert::channel(state, channel, !secret.secret.is_empty(), secret.console.clone())
    }
}

/// Parses a channel's target and secrets. Errors never echo the request, because it may contain secrets.
fn read_target(message: &v1::AddChannelRequest) -> Answer<(Target, Secret)> {
    if message.url.len() > SECRET_BYTES_MAX || message.secret.len() > SECRET_BYTES_MAX {
        return Err(Refused::invalid(
            "secret",
            format!("must have at most {SECRET_BYTES_MAX} bytes"),
        ));
    }
    let secret = message.secret.trim().to_owned();
    let has_mail = !message.to.is_empty() || !message.from.is_empty() || !message.smtp.is_empty();
    let either = "choose either a URL or mail addresses; make two channels for both";
    match message.kind() {
        Some(ChannelKind::Webhook | ChannelKind::Slack) if has_mail => Err(Refused::invalid("kind", either)),
        Some(ChannelKind::Email) if !message.url.is_empty() => Err(Refused::invalid("kind", either)),
        Some(kind @ (ChannelKind::Webhook | ChannelKind::Slack)) => {
            let url = message.url.trim();
            let origin = origin(url).ok_or_else(|| Refused::invalid("url", "must be https://… or http://…"))?;
            let target = match kind {
                ChannelKind::Webhook => Target::Webhook { origin },
                _ if secret.is_empty() => Target::Slack { origin },
                _ => {
                    return Err(Refused::invalid(
                        "secret",
                        "has no use for Slack, whose URL is the secret",
                    ));
                }
            };
            let (url, console) = (url.to_owned(), String::new());
            Ok((target, Secret { url, secret, console }))
        }
        Some(ChannelKind::Email) => {
            let server = Server::read(&message.smtp).map_err(|error| Refused::invalid("smtp", error.to_string()))?;
            if server.user.is_some() == secret.is_empty() {
                let rule = "is the password of the server's user; give both or none";
                return Err(Refused::invalid("secret", rule));
            }
            if message.to.is_empty() || !message.to.iter().all(|to| is_address(to)) {
                return Err(Refused::invalid("email", "must be mail addresses"));
            }
            let from = match message.from.trim() {
                "" => {
                    let user = server.user.clone().filter(|user| is_address(user));
                    user.or_else(|| message.to.first().cloned()).unwrap_or_default()
                }
                from => from.to_owned(),
            };
            if !is_address(&from) {
                return Err(Refused::invalid("from", "must be a mail address"));
            }
            let target = Target::Email {
                to: message.to.clone(),
                from,
                server: message.smtp.trim().to_owned(),
            };
            let (url, console) = (String::new(), String::new());
            Ok((target, Secret { url, secret, console }))
        }
        _ => Err(Refused::invalid("kind", "is one of webhook, slack, email")),
    }
}

/// The part of a URL that is safe to show: `https://host:port`.
fn origin(url: &str) -> Option<String> {
    let url = url::Url::parse(url).ok()?;
    let is_http = matches!(url.scheme(), "http" | "https") && url.host().is_some();
    is_http.then(|| url.origin().ascii_serialization())
}

/// Parses the console's base URL for links. The URL that the program prints contains a key, so it is rejected: messages may go anywhere.
fn read_console(text: &str) -> Answer<String> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(String::new());
    }
    let rule = "must be the console's address without a path: https://backup.example.org";
    let origin = origin(text).filter(|origin| origin.len() <= CONSOLE_BYTES_MAX);
    let origin = origin.ok_or_else(|| Refused::invalid("console", rule))?;
    match url::Url::parse(text) {
        Ok(url) if url.as_str() == format!("{origin}/") => Ok(origin),
        _ => Err(Refused::invalid("console", rule)),
    }
}

fn read_digest(message: &v1::AddChannelRequest, home: &str) -> Answer<Option<DigestSpec>> {
    let text = message.digest.trim();
    if text.is_empty() {
        return match message.zone.trim() {
            "" => Ok(None),
            _ => Err(Refused::invalid("zone", "needs a digest")),
        };
    }
    let zone = fields::zone("zone", &message.zone, home)?;
    // A time alone means every day.
    let is_time = text.starts_with(|c: char| c.is_ascii_digit()) && text.contains(':') && !text.contains(' ');
    let schedule = if is_time {
        Schedule::written(&format!("daily {text}"))
    } else {
        Schedule::written(text)
    };
    let schedule = schedule.map_err(|error| Refused::invalid("digest", error.to_string()))?;
    Ok(Some(DigestSpec {
        schedule: schedule.to_string(),
        zone,
    }))
}

fn read_causes(words: &[String], has_digest: bool) -> Answer<BTreeSet<Cause>> {
    let mut on = BTreeSet::new();
    for word in words {
        let cause = Cause::read(word.trim());
        on.insert(cause.ok_or_else(|| {
            let all = Cause::ALL.map(Cause::text).join(", ");
            Refused::invalid("on", format!("each is one of {all}"))
        })?);
    }
    if on.is_empty() {
        on.extend(Cause::ALL.into_iter().filter(|cause| *cause != Cause::Digest));
    }
    if has_digest {
        on.insert(Cause::Digest);
    } else if on.contains(&Cause::Digest) {
        return Err(Refused::invalid("digest", "needs a time, such as daily 07:00"));
    }
    Ok(on)
}
