//! The identity of a call's sender.

use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::entry::Actor;
use tresor_vocabulary::ids::TokenId;

/// An authenticated caller. Coordinators forward it to the leader in this form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The identity that log entries record.
    pub actor: Actor,
    /// The display name of the token or node.
    pub name: String,
    /// A token's role (admin, operator, restorer, auditor, read-only), or worker, coordinator or local.
    pub role: String,
    /// The browser session, if one is signed in with the actor's token.
    pub(crate) visit: Option<TokenId>,
    /// It is never forwarded: each coordinator reads it from its own state.
    pub(crate) scope: Scope,
}
