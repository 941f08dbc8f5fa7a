//! A channel's receiver and its secrets, encrypted for the log. No message or error contains the secrets.

use std::fmt;

use serde::{Deserialize, Serialize};
use tresor_coordinator_security::{ClusterKey, Purpose, WrapError};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// The settings that only the sender needs. Most are secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct Secret {
    /// The URL of a webhook, which mostly holds a token; empty for mail.
    pub url: String,
    /// The password of a mail server, or the key that signs bodies; may be empty.
    pub secret: String,
    /// The console's address for links, such as `https://backup.example.org`. Empty disables links.
    /// It is encoded after the other fields. Older versions do not write it, and skip it when reading.
    #[serde(skip)]
    pub console: String,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

impl Secret {
    pub fn wrap(&self, key: &ClusterKey) -> Result<Vec<u8>, WrapError> {
        let bytes = postcard::to_stdvec(&(self, &self.console));
        let bytes = Zeroizing::new(bytes.expect("plain data, and memory can be had"));
        key.wrap_for_log(Purpose::Channel, &bytes)
    }

    pub fn unwrap(wrapped: &[u8], key: &ClusterKey) -> Result<Self, WrapError> {
        let purpose = Purpose::Channel;
        let bytes = key.unwrap_from_log(purpose, wrapped)?;
        // The decoder's error could quote the secret.
        let broken = |_| WrapError::Sealed(purpose);
        let (mut secret, rest) = postcard::take_from_bytes::<Self>(&bytes).map_err(broken)?;
        if !rest.is_empty() {
            secret.console = postcard::from_bytes(rest).map_err(broken)?;
        }
        Ok(secret)
    }

    /// Removes these secrets from a foreign text, because a receiver may echo the request.
    pub(crate) fn redact(&self, text: &str) -> String {
        let mut parts = Vec::new();
        if let Ok(url) = url::Url::parse(&self.url) {
            let segments: Vec<&str> = url.path_segments().into_iter().flatten().collect();
            let whole = [
                url.query().unwrap_or_default(),
                url.path(),
                url.username(),
                url.password().unwrap_or_default(),
            ];
            let raw = segments.iter().copied().chain(whole);
            parts.extend(raw.map(str::to_owned));
            // Also redact the forms that the receiver sees: each query value, and everything percent-decoded.
            parts.extend(url.query_pairs().map(|(_, value)| value.into_owned()));
            let decoded: Vec<String> = parts.iter().flat_map(|piece| decoded(piece)).collect();
            parts.extend(decoded);
            // A short path segment is a word, not a token.
            parts.retain(|piece| piece.len() >= 6);
        }
        parts.extend([self.url.clone(), self.secret.clone()]);
        // Longest first, so that redacting a substring does not prevent the longer match.
        parts.sort_by_key(|part| std::cmp::Reverse(part.len()));
        let mut text = text.to_owned();
        for part in parts.iter().filter(|part| !part.is_empty()) {
            text = text.replace(part.as_str(), "***");
        }
        text
    }
}

/// Percent-decodes part of a URL. None if that changes nothing.
fn decoded(piece: &str) -> Option<String> {
    // The `url` crate only decodes forms, where a plus sign means a space.
    let form = format!("x={}", piece.replace('+', "%2B").replace('&', "%26"));
    let (_, value) = url::form_urlencoded::parse(form.as_bytes()).next()?;
    (value != piece).then(|| value.into_owned())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn channels_of_earlier_versions_have_no_console_and_these_can_read_later_ones() {
        let key = ClusterKey::from_bytes(&[5; 32]);
        let before = (String::from("https://hooks.example.org/T0P"), String::from("key"));
        let wrapped = key.wrap_for_log(Purpose::Channel, &postcard::to_stdvec(&before).unwrap());
        let mut secret = Secret::unwrap(&wrapped.unwrap(), &key).unwrap();
        assert_eq!(
            (&secret.url, &secret.secret, secret.console.as_str()),
            (&before.0, &before.1, "")
        );
        secret.console = String::from("https://backup.example.org");
        let wrapped = secret.wrap(&key).unwrap();
        assert_eq!(Secret::unwrap(&wrapped, &key).unwrap(), secret);
        let bytes = key.unwrap_from_log(Purpose::Channel, &wrapped).unwrap();
        let read: (String, String) = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(read, before);
    }

    #[test]
    fn no_part_of_a_url_is_left_in_what_a_receiver_says() {
        let secret = Secret {
            url: String::from("https://user:passw0rd@h.example/hook/T0P%2FSECRET?token=S3CRETVALUE&x=1"),
            secret: String::from("key"),
            console: String::new(),
        };
        for said in [
            "invalid token S3CRETVALUE",
            "no such path /hook/T0P%2FSECRET",
            "no hook T0P/SECRET",
            "passw0rd is wrong",
            "signed with key",
        ] {
            let clean = secret.redact(said);
            let is_clean = ["S3CRET", "SECRET", "passw0rd", "key"]
                .iter()
                .all(|part| !clean.contains(part));
            assert!(is_clean && clean.contains("***"), "{clean}");
        }
        assert_eq!(secret.redact("no hook x of 1"), "no hook x of 1", "words stay");
    }
}
