//! The pairing code: all that a standby needs of a vault, as one line that a person copies. Pure.
//!
//! The code holds a key of the vault. It travels only in the bodies of requests and responses.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use tresor_proto::v1;

use crate::reply::PageError;

const PREFIX: &str = "tresor_pairing_";
const CHECKSUM_BYTES: usize = 4;

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PairingCode {
    pub(super) vault: String,
    pub(super) vault_id: String,
    /// The standby's name, and its store.
    pub(super) site: String,
    pub(super) store: String,
    pub(super) primary_store: String,
    pub(super) key_file: String,
    /// In place of `key_file`.
    pub(super) managed: Option<ManagedKey>,
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct ManagedKey {
    key_manager: String,
    vault: Vec<u8>,
    wrapped: Vec<String>,
}

impl From<v1::ManagedSlots> for ManagedKey {
    fn from(slots: v1::ManagedSlots) -> Self {
        Self {
            key_manager: slots.key_manager,
            vault: slots.vault.to_vec(),
            wrapped: slots
                .wrapped
                .iter()
                .map(|secret| URL_SAFE_NO_PAD.encode(secret))
                .collect(),
        }
    }
}

impl ManagedKey {
    pub(super) fn key_manager(&self) -> &str {
        &self.key_manager
    }

    pub(super) fn slots(&self) -> v1::ManagedSlots {
        let wrapped = self
            .wrapped
            .iter()
            .filter_map(|secret| URL_SAFE_NO_PAD.decode(secret).ok());
        v1::ManagedSlots {
            key_manager: self.key_manager.clone(),
            vault: self.vault.clone().into(),
            wrapped: wrapped.map(Into::into).collect(),
        }
    }
}

impl PairingCode {
    pub(super) fn write(&self) -> String {
        let json = serde_json::to_vec(self).expect("the code has only texts and bytes");
        let checksum = blake3::hash(&json);
        format!(
            "{PREFIX}{}",
            URL_SAFE_NO_PAD.encode([&json, &checksum.as_bytes()[..CHECKSUM_BYTES]].concat())
        )
    }

    /// Ignores the white space that a mail or a chat may have added.
    pub(super) fn read(text: &str) -> Result<Self, PageError> {
        let text = String::from_iter(text.split_whitespace());
        let hint = "copy the whole code from the plan's page at the primary site";
        let encoded = text
            .strip_prefix(PREFIX)
            .ok_or_else(|| PageError::invalid("this is no pairing code", hint))?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default();
        let parts = bytes.split_last_chunk::<CHECKSUM_BYTES>();
        let json = parts.filter(|(json, checksum)| blake3::hash(json).as_bytes().starts_with(*checksum));
        let code = json.and_then(|(json, _)| serde_json::from_slice(json).ok());
        code.ok_or_else(|| PageError::invalid("the pairing code is incomplete", hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_survives_line_breaks_and_no_part_of_it_is_accepted() {
        let slots = v1::ManagedSlots {
            key_manager: String::from("kms:main"),
            vault: vec![7; 16].into(),
            wrapped: vec![vec![0, 255].into()],
        };
        let code = PairingCode {
            vault: String::from("main"),
            managed: Some(slots.clone().into()),
            ..Default::default()
        };
        let text = code.write();
        let read = PairingCode::read(&format!(" {}\r\n{}\n", &text[..40], &text[40..])).expect("it is whole");
        assert!(read == code);
        assert_eq!(read.managed.map(|key| key.slots()), Some(slots));
        assert!((0..text.len()).all(|end| PairingCode::read(&text[..end]).is_err()));
    }
}
