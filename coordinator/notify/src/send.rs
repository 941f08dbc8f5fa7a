//! Sends one message to one receiver. The result is a readable text with all secrets redacted.

use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use tresor_coordinator_state::channels::{ChannelSpec, Message, Target};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::hex;

use super::mail;
use super::secret::Secret;
use super::text::{self, MessageHeader, TEST, TEST_TITLE};
use crate::decide::sentence;

pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(10);
pub(crate) const WHOLE_TIME: Duration = Duration::from_secs(30);
/// Maximum bytes read from a response, enough for its error text.
const ANSWER_BYTES_MAX: usize = 1024;
/// Maximum characters shown from a response.
const ANSWER_CHARS_MAX: usize = 200;
/// Lets the receiver detect duplicates.
const ID_HEADER: &str = "X-Tresor-Id";
const EVENT_HEADER: &str = "X-Tresor-Event";
/// HMAC-SHA256 of the body, under the channel's key.
const SIGNATURE_HEADER: &str = "X-Tresor-Signature";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct DeliveryError {
    /// The reason, with secrets redacted.
    pub why: String,
    /// The receiver rejected the message permanently.
    pub(crate) is_refusal: bool,
}

impl DeliveryError {
    pub(super) fn new(why: impl Into<String>, is_refusal: bool) -> Self {
        let why = why.into();
        Self { why, is_refusal }
    }

    pub(super) fn unclear(why: impl Into<String>) -> Self {
        Self::new(why, false)
    }
}

#[derive(Debug, Clone)]
pub struct OutgoingMessage {
    pub head: MessageHeader,
    /// Lets the receiver detect duplicates.
    pub id: String,
    pub message: Message,
    pub is_test: bool,
}

impl OutgoingMessage {
    fn event(&self) -> &'static str {
        if self.is_test { TEST } else { self.message.cause.text() }
    }

    pub(super) fn title(&self) -> String {
        match self.is_test {
            true => TEST_TITLE.to_owned(),
            false => text::title(&self.message),
        }
    }
}

/// Sends a message, and returns the receiver's response. Ends within `WHOLE_TIME`.
pub async fn send(channel: &ChannelSpec, secret: &Secret, letter: &OutgoingMessage) -> Result<String, DeliveryError> {
    let sent = async {
        match &channel.target {
            Target::Webhook { .. } => {
                let body = text::json(&letter.head, letter.id.clone(), &letter.message, letter.event());
                post(secret, letter, body, true).await
            }
            Target::Slack { .. } => {
                let (head, message) = (&letter.head, &letter.message);
                let (link, body) = (text::link(head, message), text::body(head, message));
                let body = text::slack(head, &letter.title(), link.as_deref(), &body);
                post(secret, letter, body, false).await
            }
            Target::Email { to, from, server } => mail::send(to, from, server, secret, letter).await,
        }
    };
    let answer = tokio::time::timeout(WHOLE_TIME, sent).await.unwrap_or_else(|_| {
        let why = format!("no answer within {} s", WHOLE_TIME.as_secs());
        Err(DeliveryError::unclear(why))
    });
    let clean = |text: String| sentence(&secret.redact(&text));
    answer.map(clean).map_err(|error| DeliveryError {
        why: clean(error.why),
        ..error
    })
}

/// The signature of a body: `sha256=` and hexadecimal digits.
pub(crate) fn signature(key: &str, body: &[u8]) -> String {
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, key.as_bytes());
    let tag = aws_lc_rs::hmac::sign(&key, body);
    format!("sha256={}", hex(tag.as_ref()))
}

async fn post(
    secret: &Secret,
    letter: &OutgoingMessage,
    body: Vec<u8>,
    is_signed: bool,
) -> Result<String, DeliveryError> {
    // reqwest's errors contain the URL, and ours is secret.
    let unclear = |error: reqwest::Error| DeliveryError::unclear(chain(&error.without_url()));
    // One client per message: messages are rare, and the host's certificates may change. Redirects are off, as they could leak a token.
    let client = reqwest::Client::builder()
        .connect_timeout(CONNECT_TIME)
        .timeout(WHOLE_TIME)
        .redirect(Policy::none())
        .user_agent(concat!("tresor/", env!("CARGO_PKG_VERSION")))
        .build()
        .map_err(unclear)?;
    let mut request = client
        .post(&secret.url)
        .header(CONTENT_TYPE, "application/json")
        .header(ID_HEADER, &letter.id)
        .header(EVENT_HEADER, letter.event());
    if is_signed && !secret.secret.is_empty() {
        request = request.header(SIGNATURE_HEADER, signature(&secret.secret, &body));
    }
    let mut answer = request.body(body).send().await.map_err(unclear)?;
    let status = answer.status();
    let mut words = Vec::new();
    while words.len() < ANSWER_BYTES_MAX
        && let Ok(Some(piece)) = answer.chunk().await
    {
        words.extend_from_slice(&piece);
    }
    words.truncate(ANSWER_BYTES_MAX);
    // Redact before truncating, because half a token would not be recognised.
    let words = secret.redact(&String::from_utf8_lossy(&words));
    let words: String = words.chars().take(ANSWER_CHARS_MAX).collect();
    let said = match words.trim() {
        "" => format!("HTTP {status}"),
        words => format!("HTTP {status}: {words}"),
    };
    if status.is_success() {
        return Ok(said);
    }
    if status.is_redirection() {
        return Err(DeliveryError::new(
            format!("{said}; Tresor does not follow redirects"),
            true,
        ));
    }
    // 408, 425 and 429 are retryable, like 5xx.
    let is_patience = matches!(status.as_u16(), 408 | 425 | 429);
    Err(DeliveryError::new(said, status.is_client_error() && !is_patience))
}
