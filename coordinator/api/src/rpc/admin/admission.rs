//! What happens to each request before its handler: the idempotency key is bound to it, and a limited caller is confined.

use std::any::Any;

use bytes::Bytes;
use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_state::State;
use tresor_coordinator_view::foreign_hosts::{ForeignHosts, texts};
use tresor_coordinator_view::scope::Holdings;
use tresor_coordinator_view::tenant::{self, Tenant};
use tresor_proto::v1;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

/// These bytes of a stored key depend on the caller's key and the kind of change. The other six also depend on the request.
const KEY_BYTES: usize = 10;

impl Services {
    /// The key under which the log stores this request. It is refused if the caller's key has served another request of this kind.
    pub(super) async fn bound_key(&self, caller: &Caller, method: &str, key: &Bytes, request: &[u8]) -> Answer<Bytes> {
        if key.len() != 16 {
            return Ok(key.clone());
        }
        // The request contains the key, which the log never has. So nobody can guess the request's secrets from this hash.
        let whole = postcard::to_stdvec(&(&caller.actor, method, request)).expect("plain data, and memory can be had");
        // One key may serve different kinds of changes, as in earlier versions. All jobs are of one kind.
        let kind = if method.starts_with("start_") { "start" } else { method };
        let bound = [
            &blake3::hash(&[key, kind.as_bytes()].concat()).as_bytes()[..KEY_BYTES],
            &blake3::hash(&whole).as_bytes()[KEY_BYTES..16],
        ]
        .concat();
        // An older coordinator stores the caller's key, and may lead when the caller retries.
        let is_mixed = self.known().behind(Capabilities::ALL).next().is_some();
        self.look(|state| match state.answered_key(&bound[..KEY_BYTES]) {
            Some(known) if known[..] != bound => Err(Refused::ReusedKey),
            None if is_mixed || state.answered_key(key).is_some() => Ok(key.clone()),
            _ => Ok(bound.into()),
        })
        .await
    }

    pub(super) async fn confine(&self, caller: &Caller, method: &str, request: &mut (dyn Any + Send)) -> Answer<()> {
        if !caller.scope.is_limited() {
            return Ok(());
        }
        let (presence, scope, actor) = (&self.presence(), &caller.scope, &caller.actor);
        self.look(|state| {
            Ok(tenant::confine(
                &Tenant {
                    state,
                    presence,
                    scope,
                    actor,
                },
                method,
                request,
            )?)
        })
        .await
    }

    /// What a limited caller's items use; `None` for other callers.
    pub(super) async fn holdings(&self, caller: &Caller) -> Answer<Option<Holdings>> {
        if !caller.scope.is_limited() {
            return Ok(None);
        }
        let presence = self.presence();
        self.look(|state| Ok(Holdings::of(state, &presence, &caller.scope)))
            .await
    }

    pub(super) async fn foreign_hosts(&self, caller: &Caller) -> Answer<ForeignHosts> {
        match self.holdings(caller).await? {
            Some(own) => Ok(self.handle.read(|state| own.foreign_hosts(state))),
            None => Ok(ForeignHosts::default()),
        }
    }

    pub(super) async fn redacted<T: Any + Send>(&self, caller: &Caller, mut response: T) -> Answer<T> {
        if caller.scope.is_limited() && !texts(&mut response).is_empty() {
            let foreign = self.foreign_hosts(caller).await?;
            texts(&mut response).into_iter().for_each(|text| foreign.hide(text));
        }
        Ok(response)
    }

    /// Fills in a restore's own target, and refuses a foreign one.
    pub(super) async fn settle(&self, caller: &Caller, request: &mut v1::StartRestoreRequest) -> Answer<()> {
        let presence = self.presence();
        self.look(|state: &State| {
            Ok(tresor_coordinator_view::own_target::settle(
                state,
                &presence,
                &caller.scope,
                request,
            )?)
        })
        .await
    }
}
