//! Whether a tenant's channel may send. Pure.
//!
//! ◆ The right is checked at each send, because a channel outlives the rule and the token with which it was added.

use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::channels::{ChannelSpec, Target};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_view::error::RequestError;
use tresor_coordinator_view::self_service::check_receiver_url;

use crate::mail::Server;
use crate::secret::Secret;

/// The host to which the coordinator connects for a channel.
fn receiver(target: &Target) -> Option<String> {
    match target {
        Target::Webhook { origin } | Target::Slack { origin } => {
            Some(url::Url::parse(origin).ok()?.host_str()?.to_owned())
        }
        Target::Email { server, .. } => Some(Server::read(server).ok()?.host),
    }
}

/// Refuses a receiver that no rule offers to this tenant.
pub fn check_offer(state: &State, tenant: &Scope, spec: &ChannelSpec, secret: &Secret) -> Result<(), RequestError> {
    check_receiver_url(state, tenant, &receiver(&spec.target).unwrap_or_default(), &secret.url)
}

/// Refuses a saved channel whose tenant has lost its right. An admin's channel always passes.
pub fn check_channel(state: &State, spec: &ChannelSpec, secret: &Secret, now: Time) -> Result<(), RequestError> {
    let Some(tenant) = state.channel_owner(&spec.name) else {
        return Ok(());
    };
    let is_tenants = |scope: &Scope| (&scope.vaults, &scope.labels) == (&tenant.vaults, &tenant.labels);
    let mut tokens = state.tokens().iter().filter(|(_, token)| token.is_good(now));
    let has_token = tokens.any(|(id, _)| state.token_access(*id).is_some_and(|access| is_tenants(&access.scope)));
    if !has_token && !state.grants().values().any(|grant| is_tenants(&grant.scope)) {
        return Err(RequestError::Denied {
            why: String::from("the channel's team has no valid token and no group any more"),
            hint: String::from("remove the channel, or give the team a token"),
        });
    }
    check_offer(state, tenant, spec, secret)
}
