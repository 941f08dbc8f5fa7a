//! The identity on the other side of a call.

use tresor_vocabulary::ids::TokenId;

use crate::state::entry::Actor;

/// Who calls, as the authentication layer found out. Coordinators hand it on to the leader in this form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    /// For the log.
    pub actor: Actor,
    /// For people: the token's name, the node's name.
    pub name: String,
    /// What it may (role name of a token: admin, operator, restorer, auditor, read-only; or worker, coordinator, local).
    pub role: String,
    /// The browser, if one is signed in with the actor's token.
    pub(crate) visit: Option<TokenId>,
}
