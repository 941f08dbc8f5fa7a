//! Forwards calls to the leader, with unchanged headers and bodies in both directions.
//!
//! A forwarded call is marked and never forwarded again. Otherwise it could loop while members disagree about the leader.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version};
use tonic::body::Body;
use tonic::metadata::{Binary, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tower::ServiceExt as _;
use tresor_coordinator_state::entry::Actor;
use tresor_proto::tls::{ConnectError, Connector, PeerInfo, PeerName, Revocations, Role, SharedIdentity, Trust};
use tresor_vocabulary::ids::{MemberId, TokenId};

use super::caller::Caller;

/// Names the original caller of a forwarded call.
pub(crate) const CALLER: HeaderName = HeaderName::from_static("tresor-caller-bin");
pub(crate) const FORWARDED: HeaderName = HeaderName::from_static("tresor-forwarded");
/// Carries the expiry of the caller's certificate. The leader sees only the forwarding coordinator's certificate.
const CERTIFICATE_END: HeaderName = HeaderName::from_static("tresor-certificate-end");
/// Connections to the leader. A server accepts 256 calls on each, and a thousand workers may all poll for work through this member.
const CONNECTIONS: usize = 8;
/// The format tag of an encoded caller.
const FORM: u8 = 1;
/// The format tag of a caller with a browser session.
const VISIT_FORM: u8 = 2;
/// Maximum size of the caller header.
const CALLER_BYTES_MAX: usize = 4096;

/// The expiry of the caller's certificate, in Unix seconds. It is a request extension, if known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CertificateEnd(pub i64);

impl CertificateEnd {
    /// Removes the expiry header from an admitted request, and returns the caller's expiry.
    /// The header is trusted only from a coordinator, which presents its own certificate for all calls that it forwards.
    pub(crate) fn take(headers: &mut HeaderMap, peer: &PeerInfo) -> Option<Self> {
        let said = headers.remove(CERTIFICATE_END);
        let certificate = peer.certificate()?;
        match certificate.name.role {
            Role::Worker => Some(Self(certificate.validity.not_after)),
            Role::Coordinator => said?.to_str().ok()?.parse().ok().map(Self),
        }
    }
}

fn write(headers: &mut HeaderMap, caller: &Caller) {
    let who = (&caller.actor, &caller.name, &caller.role);
    let bytes = match caller.visit {
        None => postcard::to_extend(&who, vec![FORM]),
        Some(visit) => postcard::to_extend(&(who, visit), vec![VISIT_FORM]),
    };
    let bytes = bytes.expect("a caller is plain data and memory can be had");
    let value = MetadataValue::<Binary>::from_bytes(&bytes);
    let value = HeaderValue::from_bytes(value.as_encoded_bytes()).expect("base64 is fine in a header");
    headers.insert(CALLER, value);
}

/// Decodes the caller header. This does not check whether the sender may be trusted.
pub(crate) fn read(headers: &HeaderMap) -> Option<Caller> {
    let mut values = headers.get_all(CALLER).iter();
    let value = values.next()?;
    if values.next().is_some() || value.len() > CALLER_BYTES_MAX {
        return None;
    }
    let mut only = HeaderMap::new();
    only.insert(CALLER, value.clone());
    let bytes = MetadataMap::from_headers(only)
        .get_bin(CALLER.as_str())?
        .to_bytes()
        .ok()?;
    let (form, rest) = bytes.split_first()?;
    let ((actor, name, role), rest) = postcard::take_from_bytes::<(Actor, String, String)>(rest).ok()?;
    let (visit, left) = match *form {
        FORM => (None, rest),
        VISIT_FORM => {
            let (visit, left) = postcard::take_from_bytes::<TokenId>(rest).ok()?;
            (Some(visit), left)
        }
        _ => return None,
    };
    let caller = Caller {
        actor,
        name,
        role,
        visit,
        scope: Default::default(),
    };
    left.is_empty().then_some(caller)
}

struct Channels {
    leader: MemberId,
    address: String,
    channels: Vec<Channel>,
}

pub(crate) struct Forwarder {
    identity: SharedIdentity,
    revocations: Arc<dyn Revocations>,
    to: Mutex<Option<Channels>>,
    turn: AtomicUsize,
}

impl Forwarder {
    pub(crate) fn new(identity: SharedIdentity, revocations: Arc<dyn Revocations>) -> Self {
        Self {
            identity,
            revocations,
            to: Mutex::new(None),
            turn: AtomicUsize::new(0),
        }
    }

    fn channel(&self, leader: MemberId, address: &str) -> Result<Channel, ConnectError> {
        // Channels are created under this lock, and connect lazily.
        let mut to = self.to.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % CONNECTIONS;
        if let Some(to) = to.as_ref().filter(|to| to.leader == leader && to.address == address) {
            return Ok(to.channels[turn].clone());
        }
        let current = self.identity.current();
        let name = PeerName {
            cluster: current.name().cluster,
            role: Role::Coordinator,
            id: leader.0,
        };
        let connector = Connector::with_identity(
            vec![address.to_owned()],
            Trust::exactly(current.ca().clone(), name),
            self.identity.clone(),
            Arc::clone(&self.revocations),
        )?;
        let channels: Vec<Channel> = std::iter::repeat_with(|| connector.channel())
            .take(CONNECTIONS)
            .collect();
        let channel = channels[turn].clone();
        *to = Some(Channels {
            leader,
            address: address.to_owned(),
            channels,
        });
        Ok(channel)
    }

    /// Forwards a call to `leader`. `caller` is `None` if the leader checks the token, or if the call needs none.
    /// Fails if there is no connection, or if it breaks before the response begins. The call may then have taken effect or not.
    pub(crate) async fn forward(
        &self,
        request: Request<Body>,
        leader: MemberId,
        address: &str,
        caller: Option<&Caller>,
    ) -> Result<Response<Body>, ForwardError> {
        let channel = self.channel(leader, address)?;
        let (parts, body) = request.into_parts();
        let mut onward = Request::new(body);
        *onward.method_mut() = parts.method;
        *onward.uri_mut() = parts.uri;
        *onward.version_mut() = Version::HTTP_2;
        *onward.headers_mut() = parts.headers;
        let headers = onward.headers_mut();
        headers.insert(FORWARDED, HeaderValue::from_static("1"));
        if let Some(CertificateEnd(ends)) = parts.extensions.get() {
            headers.insert(CERTIFICATE_END, HeaderValue::from(*ends));
        }
        if let Some(caller) = caller {
            // The leader trusts this coordinator, so do not forward the secret.
            headers.remove(http::header::AUTHORIZATION);
            write(headers, caller);
        }
        Ok(channel.oneshot(onward).await?)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error("prepare to reach the leader")]
    Connect(#[from] ConnectError),
    #[error("reach the leader")]
    Transport(#[from] tonic::transport::Error),
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    pub(crate) fn naming(caller: &Caller) -> HeaderMap {
        let mut headers = HeaderMap::new();
        write(&mut headers, caller);
        headers.insert(FORWARDED, HeaderValue::from_static("1"));
        headers
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::ids::WorkerId;

    use super::*;

    fn caller(actor: Actor) -> Caller {
        Caller {
            actor,
            name: String::from("Ops’ console"),
            role: String::from("operator"),
            visit: None,
            scope: Default::default(),
        }
    }

    #[test]
    fn a_caller_survives_the_way() {
        for actor in [
            Actor::Token(TokenId([7; 16])),
            Actor::Worker(WorkerId(9)),
            Actor::Member(MemberId(1)),
            Actor::Local { uid: 1000 },
        ] {
            let mut headers = HeaderMap::new();
            write(&mut headers, &caller(actor.clone()));
            assert_eq!(read(&headers), Some(caller(actor)));
        }
        let signed_in = Caller {
            visit: Some(TokenId([8; 16])),
            ..caller(Actor::Token(TokenId([7; 16])))
        };
        let mut headers = HeaderMap::new();
        write(&mut headers, &signed_in);
        assert_eq!(read(&headers), Some(signed_in));
    }

    #[test]
    fn what_names_nobody_is_nobody() {
        let mut good = HeaderMap::new();
        write(&mut good, &caller(Actor::Worker(WorkerId(9))));
        let text = good.get(CALLER).unwrap().clone();
        assert_eq!(read(&HeaderMap::new()), None);
        let mut twice = good.clone();
        twice.append(CALLER, text.clone());
        assert_eq!(read(&twice), None, "two callers are none");
        let long = "A".repeat(CALLER_BYTES_MAX + 4);
        for wrong in ["", "!", "AA", "Ag", long.as_str()] {
            let mut headers = HeaderMap::new();
            headers.insert(CALLER, wrong.parse().unwrap());
            assert_eq!(read(&headers), None, "{wrong}");
        }
        for cut in 1..text.len() {
            let mut headers = HeaderMap::new();
            headers.insert(CALLER, HeaderValue::from_bytes(&text.as_bytes()[..cut]).unwrap());
            assert_eq!(read(&headers), None, "cut at {cut}");
        }
    }
}
