//! Propagates traces with the `traceparent` header of W3C Trace Context (level 1, <https://www.w3.org/TR/trace-context/>).
//!
//! A command starts a trace. Its calls carry it to a coordinator, leases carry it to workers, and workers pass it on in their calls. Log
//! lines on the way have its id, and exported spans belong together. Nothing depends on it, so an unreadable header counts as missing.
//!
//! The process's subscriber keeps the trace beside the span. A process that exports spans installs a [`Tracer`], and
//! its spans have their own ids. Without one, the received trace is passed on unchanged.

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use http::{HeaderMap, HeaderName, HeaderValue};
use tracing::Span;
use tracing_subscriber::registry::{LookupSpan as _, Registry};
use tresor_vocabulary::ids::{hex, unhex};

const HEADER: HeaderName = HeaderName::from_static("traceparent");
/// Length of the header value in version 00, the only one defined.
const LENGTH: usize = 55;

/// A trace context: the trace, and the parent of the next span.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Traceparent {
    /// The trace id; not all zero.
    pub trace: [u8; 16],
    /// The parent span's id; not all zero.
    pub span: [u8; 8],
    /// Whether the trace is exported.
    pub sampled: bool,
}

impl Traceparent {
    /// Starts a sampled trace from 24 random or derived bytes.
    pub fn new(bytes: [u8; 24]) -> Self {
        let (mut trace, mut span) = ([0; 16], [0; 8]);
        trace.copy_from_slice(&bytes[..16]);
        span.copy_from_slice(&bytes[16..]);
        // An all-zero id is invalid.
        trace[15] |= u8::from(trace == [0; 16]);
        span[7] |= u8::from(span == [0; 8]);
        Self {
            trace,
            span,
            sampled: true,
        }
    }

    /// The trace's id, 32 hex digits.
    pub fn trace_id(&self) -> String {
        hex(&self.trace)
    }
}

impl fmt::Display for Traceparent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trace, span) = (hex(&self.trace), hex(&self.span));
        write!(f, "00-{trace}-{span}-{:02x}", u8::from(self.sampled))
    }
}

impl fmt::Debug for Traceparent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a valid `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is no traceparent of W3C Trace Context")]
pub struct NotTraceparent;

impl FromStr for Traceparent {
    type Err = NotTraceparent;

    /// A later version may append fields, which are ignored.
    fn from_str(text: &str) -> Result<Self, NotTraceparent> {
        let bytes = text.as_bytes();
        let known = text.get(..LENGTH).ok_or(NotTraceparent)?;
        let is_more = bytes.get(LENGTH).is_some_and(|next| *next == b'-');
        let fits = match &bytes[..2] {
            b"ff" => false,
            b"00" => bytes.len() == LENGTH,
            _ => bytes.len() == LENGTH || is_more,
        };
        if !fits || [2, 35, 52].iter().any(|at| bytes[*at] != b'-') {
            return Err(NotTraceparent);
        }
        // The dashes are ASCII, so these slices fall on character boundaries.
        let fields = (
            unhex::<1>(&known[..2]),
            unhex(&known[3..35]),
            unhex(&known[36..52]),
            unhex(&known[53..]),
        );
        let (Some(_version), Some(trace), Some(span), Some([flags])) = fields else {
            return Err(NotTraceparent);
        };
        if trace == [0; 16] || span == [0; 8] {
            return Err(NotTraceparent);
        }
        Ok(Self {
            trace,
            span,
            sampled: flags & 1 == 1,
        })
    }
}

/// Gives spans ids of their own.
pub trait Tracer: Send + Sync + 'static {
    /// Makes a span the child of a remote parent.
    fn adopt(&self, span: &Span, parent: &Traceparent);

    /// Returns a span's trace context, or `None` if it is in no trace.
    fn of(&self, span: &Span) -> Option<Traceparent>;
}

static TRACER: OnceLock<Box<dyn Tracer>> = OnceLock::new();

/// Installs the tracer for the rest of the process. Later calls are ignored.
pub fn install(tracer: Box<dyn Tracer>) {
    let _ = TRACER.set(tracer);
}

/// A remote parent, stored in a span's extensions.
struct Adopted(Traceparent);

/// Makes a span the child of a remote parent. Call this before anything happens in the span.
pub fn adopt(span: &Span, parent: &Traceparent) {
    if let Some(tracer) = TRACER.get() {
        tracer.adopt(span, parent);
        return;
    }
    span.with_subscriber(|(id, subscriber)| {
        if let Some(span) = subscriber.downcast_ref::<Registry>().and_then(|all| all.span(id)) {
            span.extensions_mut().replace(Adopted(*parent));
        }
    });
}

/// Returns the trace context for a span's children.
pub fn of(span: &Span) -> Option<Traceparent> {
    if let Some(tracer) = TRACER.get() {
        return tracer.of(span);
    }
    let found = span.with_subscriber(|(id, subscriber)| {
        let span = subscriber.downcast_ref::<Registry>()?.span(id)?;
        span.scope()
            .find_map(|span| span.extensions().get::<Adopted>().map(|adopted| adopted.0))
    });
    found.flatten()
}

/// Returns the trace context of the current span.
pub fn current() -> Option<Traceparent> {
    of(&Span::current())
}

/// Injects the current trace context, if any, into the headers of a call.
pub fn carry(headers: &mut HeaderMap) {
    if let Some(value) = current().and_then(|here| HeaderValue::from_str(&here.to_string()).ok()) {
        headers.insert(HEADER, value);
    }
}

/// Like [`carry`], for a gRPC request.
pub fn carry_in<T>(request: &mut tonic::Request<T>) {
    carry(request.metadata_mut().as_mut());
}

/// Extracts the trace context from the headers of a call.
pub fn carried(headers: &HeaderMap) -> Option<Traceparent> {
    headers.get(HEADER)?.to_str().ok()?.parse().ok()
}

/// Like [`carried`], for a gRPC request.
pub fn carried_in<T>(request: &tonic::Request<T>) -> Option<Traceparent> {
    carried(request.metadata().as_ref())
}

/// Creates the span of an incoming call whose headers name a trace. Other calls, the majority, get no span.
pub fn call(headers: &HeaderMap, method: &str) -> Span {
    let Some(parent) = carried(headers) else {
        return Span::none();
    };
    let span = tracing::info_span!("call", method, trace = parent.trace_id());
    adopt(&span, &parent);
    span
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const TEXT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_place_survives_the_way() {
        let place: Traceparent = TEXT.parse().unwrap();
        assert!(place.sampled);
        assert_eq!(place.to_string(), TEXT);
        assert_eq!(place.trace_id(), "4bf92f3577b34da6a3ce929d0e0e4736");
        let unsampled: Traceparent = TEXT.replace("-01", "-00").parse().unwrap();
        assert!(!unsampled.sampled);
        assert_eq!(
            Traceparent::new([0; 24]).to_string().parse(),
            Ok(Traceparent::new([0; 24]))
        );
        let mut request = tonic::Request::new(());
        request.metadata_mut().insert("traceparent", TEXT.parse().unwrap());
        assert_eq!(carried_in(&request), Some(place));
    }

    #[test]
    fn what_is_no_place_is_none() {
        let later = format!("{}-more", TEXT.replacen("00", "01", 1));
        assert!(later.parse::<Traceparent>().is_ok(), "of a later version what is known");
        let wrong = [
            String::new(),
            TEXT.to_uppercase(),
            format!("{TEXT}-more"),
            TEXT.replacen("00", "ff", 1),
            TEXT.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            TEXT.replace("00f067aa0ba902b7", &"0".repeat(16)),
            TEXT.replace('-', "_"),
            TEXT.replace('4', "ä"),
            later.replace("-more", "more"),
        ];
        for text in wrong {
            assert_eq!(text.parse::<Traceparent>(), Err(NotTraceparent), "{text}");
        }
        for cut in 0..TEXT.len() {
            assert!(TEXT[..cut].parse::<Traceparent>().is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn what_happens_below_a_span_is_in_its_trace() {
        tracing::subscriber::with_default(Registry::default(), || {
            let place = TEXT.parse().unwrap();
            let span = tracing::info_span!("call");
            assert_eq!(of(&span), None);
            adopt(&span, &place);
            let mut headers = HeaderMap::new();
            span.in_scope(|| tracing::info_span!("inner").in_scope(|| carry(&mut headers)));
            assert_eq!(carried(&headers), Some(place));
            assert_eq!(current(), None);
        });
    }
}
