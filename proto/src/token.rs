//! Text form of API and join tokens: an id, a secret, and a checksum.
//!
//! ```text
//! tresor_api_<id>_<secret>_<checksum>                  shown by a person or a program with each request
//! tresor_join_<id>_<secret>_<fingerprint>_<checksum>   shown once by a node that joins; the fingerprint is the authority's
//! ```
//! All parts are lower-case hexadecimal: 16, 32, 32 and 4 bytes. The checksum detects typos and truncation.
//! Only the secret, 256 random bits, provides security.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tresor_vocabulary::ids::{TokenId, hex, unhex};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::tls::Fingerprint;

const API: &str = "tresor_api_";
const JOIN: &str = "tresor_join_";
const BEARER: &str = "Bearer ";
const HEADER: &str = "authorization";
/// Maximum length of the text to parse, in bytes. A join token has 183.
const TEXT_BYTES_MAX: usize = 512;

/// Why a text is not a token. No variant contains the text, because a mistyped token reveals most of its secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text lacks the prefix of this kind of token.
    #[error("this is not {expected}, because it does not begin with {prefix}")]
    Kind {
        /// `an API token`, …
        expected: &'static str,
        /// The expected prefix.
        prefix: &'static str,
    },
    /// The prefix is right, but the rest is malformed.
    #[error("this token is incomplete, or contains wrong characters")]
    Shape,
    /// The checksum does not match.
    #[error("this token has a typing error, because its checksum is wrong")]
    Checksum,
    /// The `authorization` header holds no bearer token.
    #[error("the authorization header has no bearer token")]
    Header,
    /// The operating system gave no random numbers.
    #[error("draw random numbers")]
    Random,
}

/// 256 random bits, zeroized on drop and never printed.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct Secret([u8; 32]);

impl Secret {
    /// Generates a random secret.
    pub fn random() -> Result<Self, TokenError> {
        let mut secret = Self([0; 32]);
        aws_lc_rs::rand::fill(&mut secret.0).map_err(|_| TokenError::Random)?;
        Ok(secret)
    }

    /// Wraps secret bytes. Callers derive them from a key, so that a repeated request gets the same answer.
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        Self(*bytes)
    }

    /// Returns the raw bytes, for hashing.
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The bearer token that a user or program sends with each request.
#[derive(Clone)]
pub struct ApiToken {
    /// The token's public id.
    pub id: TokenId,
    /// Authenticates the holder.
    pub secret: Secret,
}

/// The token that a node presents to join the cluster.
#[derive(Clone)]
pub struct JoinToken {
    /// The token's public id.
    pub id: TokenId,
    /// Authenticates the joining node.
    pub secret: Secret,
    /// Fingerprint of the cluster's CA, which must have issued the coordinator's certificate.
    pub ca: Fingerprint,
}

fn random_id() -> Result<TokenId, TokenError> {
    let mut id = [0; 16];
    aws_lc_rs::rand::fill(&mut id).map_err(|_| TokenError::Random)?;
    Ok(TokenId(id))
}

fn checksum(body: &str) -> [u8; 4] {
    let hash = digest(&SHA256, body.as_bytes());
    hash.as_ref()[..4].try_into().expect("SHA-256 has more than 4 bytes")
}

/// Formats a token into a zeroizing string. Reserves the full size, because a reallocation leaves copies behind.
fn write(prefix: &str, parts: &[&[u8]]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(TEXT_BYTES_MAX));
    text.push_str(prefix);
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            text.push('_');
        }
        text.push_str(&Zeroizing::new(hex(part)));
    }
    let sum = hex(&checksum(&text));
    text.push('_');
    text.push_str(&sum);
    text
}

/// Splits a token into its parts. Verifies the checksum first, so that an extra character always counts as a typo.
fn read<'a, const N: usize>(
    text: &'a str,
    expected: &'static str,
    prefix: &'static str,
) -> Result<[&'a str; N], TokenError> {
    let text = text.trim_ascii();
    if !text.starts_with(prefix) {
        return Err(TokenError::Kind { expected, prefix });
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(TokenError::Shape);
    }
    let (body, sum) = text.rsplit_once('_').ok_or(TokenError::Shape)?;
    let sum: [u8; 4] = unhex(sum).ok_or(TokenError::Shape)?;
    if checksum(body) != sum {
        return Err(TokenError::Checksum);
    }
    let mut parts = body[prefix.len()..].split('_');
    let mut read = [""; N];
    for part in &mut read {
        *part = parts.next().ok_or(TokenError::Shape)?;
    }
    match parts.next() {
        None => Ok(read),
        Some(_) => Err(TokenError::Shape),
    }
}

fn secret(text: &str) -> Result<Secret, TokenError> {
    unhex(text).map(Secret).ok_or(TokenError::Shape)
}

impl ApiToken {
    /// Generates a random token.
    pub fn random() -> Result<Self, TokenError> {
        Ok(Self {
            id: random_id()?,
            secret: Secret::random()?,
        })
    }

    /// Returns the full text with the secret, to show once or to store in the owner's file.
    pub fn reveal(&self) -> Zeroizing<String> {
        write(API, &[&self.id.0, &self.secret.0])
    }

    /// Sets the `authorization` header, marked as sensitive so that it is not logged.
    pub fn attach(&self, metadata: &mut MetadataMap) {
        let text = self.reveal();
        let mut header = Zeroizing::new(String::with_capacity(TEXT_BYTES_MAX));
        header.push_str(BEARER);
        header.push_str(&text);
        let mut value: MetadataValue<Ascii> = header.parse().expect("hexadecimal digits are fine in a header");
        value.set_sensitive(true);
        metadata.insert(HEADER, value);
    }

    /// Parses the `authorization` header. Returns `None` if there is none.
    pub fn find(metadata: &MetadataMap) -> Result<Option<Self>, TokenError> {
        let Some(value) = metadata.get(HEADER) else {
            return Ok(None);
        };
        let text = value.to_str().map_err(|_| TokenError::Header)?;
        let token = text.strip_prefix(BEARER).ok_or(TokenError::Header)?;
        token.parse().map(Some)
    }
}

impl JoinToken {
    /// Generates a random token for the cluster with that CA.
    pub fn random(ca: Fingerprint) -> Result<Self, TokenError> {
        Ok(Self {
            id: random_id()?,
            secret: Secret::random()?,
            ca,
        })
    }

    /// Returns the full text with the secret, to show once.
    pub fn reveal(&self) -> Zeroizing<String> {
        write(JOIN, &[&self.id.0, &self.secret.0, &self.ca.0])
    }
}

impl FromStr for ApiToken {
    type Err = TokenError;
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let [id, hidden] = read(text, "an API token", API)?;
        Ok(Self {
            id: id.parse().map_err(|_| TokenError::Shape)?,
            secret: secret(hidden)?,
        })
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let [id, hidden, ca] = read(text, "a join token", JOIN)?;
        Ok(Self {
            id: id.parse().map_err(|_| TokenError::Shape)?,
            secret: secret(hidden)?,
            ca: ca.parse().map_err(|_| TokenError::Shape)?,
        })
    }
}

macro_rules! without_secret {
    ($name:ident, $prefix:ident) => {
        impl fmt::Display for $name {
            /// Without the secret; see [`Self::reveal`].
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}{}_…", $prefix, self.id)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

without_secret!(ApiToken, API);
without_secret!(JoinToken, JOIN);

/// The PKCE challenge (S256) of a verifier, for single sign-on.
pub fn pkce_challenge(verifier: &str) -> String {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, verifier.as_bytes());
    base64::Engine::encode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, hash)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const CA: Fingerprint = Fingerprint([0xca; 32]);

    #[test]
    fn tokens_survive_their_text() {
        let token = ApiToken::random().unwrap();
        let read: ApiToken = token.reveal().parse().unwrap();
        assert_eq!((read.id, read.secret.0), (token.id, token.secret.0));
        let token = JoinToken::random(CA).unwrap();
        let pasted = format!("  {}\n", *token.reveal());
        let read: JoinToken = pasted.parse().unwrap();
        assert_eq!((read.id, read.secret.0, read.ca), (token.id, token.secret.0, CA));
        assert_ne!(JoinToken::random(CA).unwrap().secret.0, token.secret.0);
        assert_eq!(token.reveal().len(), 183);
    }

    #[test]
    fn the_text_of_a_token_is_fixed() {
        let token = ApiToken {
            id: TokenId([1; 16]),
            secret: Secret([2; 32]),
        };
        let body = format!("tresor_api_{}_{}", "01".repeat(16), "02".repeat(32));
        assert_eq!(*token.reveal(), format!("{body}_{}", hex(&checksum(&body))));
        assert!(token.reveal().ends_with("_29fd5af8"), "{}", *token.reveal());
    }

    #[test]
    fn every_single_typing_error_is_told_from_an_unknown_token() {
        let text = JoinToken::random(CA).unwrap().reveal();
        for at in JOIN.len()..text.len() {
            for c in ['0', 'f', 'g', '_', 'F'] {
                let mut wrong = text.to_string();
                wrong.replace_range(at..=at, &c.to_string());
                if *wrong != **text {
                    let error = wrong.parse::<JoinToken>().unwrap_err();
                    assert!(matches!(error, TokenError::Checksum | TokenError::Shape), "{at} {c}");
                }
            }
            assert!(text[..at].parse::<JoinToken>().is_err(), "cut at {at}");
        }
        let other = TokenError::Kind {
            expected: "an API token",
            prefix: API,
        };
        assert_eq!(text.parse::<ApiToken>().unwrap_err(), other);
        assert_eq!("".parse::<ApiToken>().unwrap_err(), other);
        let endless = format!("{API}{}", "0".repeat(1 << 20));
        assert_eq!(endless.parse::<ApiToken>().unwrap_err(), TokenError::Shape);
        // The checksum is right, but the parts are malformed.
        let odd = write(API, &[&[1; 16], &[2; 31]]);
        assert_eq!(odd.parse::<ApiToken>().unwrap_err(), TokenError::Shape);
        let odd = write(API, &[&[1; 16], &[2; 32], &[3; 32]]);
        assert_eq!(odd.parse::<ApiToken>().unwrap_err(), TokenError::Shape);
    }

    #[test]
    fn a_token_travels_in_a_header_that_nothing_logs() {
        let token = ApiToken::random().unwrap();
        let mut metadata = MetadataMap::new();
        assert!(ApiToken::find(&metadata).unwrap().is_none());
        token.attach(&mut metadata);
        let found = ApiToken::find(&metadata).unwrap().unwrap();
        assert_eq!(found.secret.0, token.secret.0);
        assert!(!format!("{metadata:?}").contains(&hex(&token.secret.0)));
        metadata.insert(HEADER, "Basic YTpi".parse().unwrap());
        assert_eq!(ApiToken::find(&metadata).unwrap_err(), TokenError::Header);
        metadata.insert(HEADER, "Bearer something".parse().unwrap());
        assert!(matches!(ApiToken::find(&metadata), Err(TokenError::Kind { .. })));
    }

    #[test]
    fn no_text_has_the_secret() {
        let api = ApiToken::random().unwrap();
        let join = JoinToken {
            secret: api.secret.clone(),
            ..JoinToken::random(CA).unwrap()
        };
        let mut broken = api.reveal().to_string();
        broken.push('0');
        let error = broken.parse::<ApiToken>().unwrap_err();
        let texts = format!(
            "{api} {api:?} {api:#?} {join} {join:?} {join:#?} {:?} {error} {error:?}",
            api.secret
        );
        assert!(texts.contains(&api.id.to_string()), "who it is may be told");
        for part in api.secret.0.windows(4) {
            assert!(!texts.contains(&hex(part)) && !texts.contains(&format!("{part:?}")));
        }
    }
}
