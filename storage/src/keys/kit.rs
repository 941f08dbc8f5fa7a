//! Recovery kits: a printed page that opens a vault if everything else is lost.
//!
//! The key is four lines of 20 characters, each followed by a five-character checksum of that line and those before it. So a typing error is found
//! at its line. The alphabet is Crockford's base 32: case is ignored, and O, I and L count as digits. The key encodes a version, the vault's id and
//! the secret of the kit's slot. The name, the stores and the header's hash only help people to find the vault.

use tresor_vocabulary::ids::{VaultId, unhex};
use tresor_vocabulary::recovery_kit::{ALPHABET, CHECK_CHARS, KitPage, LINE_CHARS, LINES, PAYLOAD_LEN, VERSION, check};
use zeroize::Zeroizing;

use super::{Key, KeyError, Unlock};
use crate::bounds::{SHORT_TEXT_MAX, STORES_MAX, URL_MAX};

/// Maximum length of a kit's text, bytes.
const TEXT_MAX: usize = 256 << 10;

/// A printable secret that opens a vault, with hints for finding the vault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryKit {
    /// The vault that the kit opens.
    pub vault: VaultId,
    /// The vault's name when the kit was made; empty when only the key was typed.
    pub vault_name: String,
    /// The name of the kit's slot; empty when only the key was typed.
    pub slot: String,
    /// The BLAKE3 of `vault.pb`; none when only the key was typed.
    pub header_hash: Option<[u8; 32]>,
    /// Where the vault is: URLs without credentials.
    pub stores: Vec<String>,
    /// Endpoints of the buckets, for people to read, such as `s3://b/main at https://s3.example.org, region eu`.
    pub endpoints: Vec<String>,
    /// When it was made, RFC 3339.
    pub made_at: String,
    /// The secret of the kit's slot.
    pub secret: Key,
}

impl RecoveryKit {
    /// The credential that opens the kit's slot.
    pub fn unlock(&self) -> Unlock {
        Unlock::Kit(self.secret.clone())
    }

    /// The text to print.
    pub fn to_text(&self) -> Zeroizing<String> {
        let page = KitPage {
            vault: self.vault,
            vault_name: &self.vault_name,
            slot: &self.slot,
            header_hash: self.header_hash,
            stores: &self.stores,
            endpoints: &self.endpoints,
            made_at: &self.made_at,
            secret: self.secret.expose(),
        };
        page.to_text()
    }

    /// Parses a kit's text, or only the lines of its key. Case, spaces and hyphens do not matter. An error names the wrong line.
    pub fn from_text(text: &str) -> Result<Self, KeyError> {
        Self::parse(text).map_err(|why| KeyError::File(String::from("recovery kit"), why))
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_MAX {
            return Err(String::from("too long for a recovery kit"));
        }
        let symbols = read_key(text)?;
        let payload = bytes(&symbols);
        if payload[0] != VERSION {
            return Err(format!("the version {} of this recovery kit is unknown", payload[0]));
        }
        if payload[PAYLOAD_LEN - 1] != 0 {
            return Err(String::from("its key contradicts itself"));
        }
        let mut id = [0; 16];
        id.copy_from_slice(&payload[1..17]);
        let vault = VaultId(id);
        let mut secret = Zeroizing::new([0; 32]);
        secret.copy_from_slice(&payload[17..49]);

        let short = |what: &str, value: Option<&str>, max: usize| match value {
            Some(value) if value.len() > max => Err(format!("{what} has more than {max} bytes")),
            other => Ok(other.unwrap_or_default().to_owned()),
        };
        if let Some(id) = field(text, "vault id").next()
            && id.to_ascii_lowercase().parse() != Ok(vault)
        {
            return Err(String::from(
                "the vault id does not fit the key; the page is damaged, or mixed from two kits",
            ));
        }
        let header_hash = match field(text, "header").next() {
            None => None,
            Some(hash) => Some(
                unhex(&hash.to_ascii_lowercase())
                    .ok_or_else(|| String::from("the header is not 64 hexadecimal digits"))?,
            ),
        };
        let stores = field(text, "store")
            .take(STORES_MAX)
            .map(|url| short("a store", Some(url), URL_MAX))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            vault,
            vault_name: short("the vault name", field(text, "vault name").next(), SHORT_TEXT_MAX)?,
            slot: short("the key slot", field(text, "key slot").next(), super::SLOT_NAME_MAX * 4)?,
            header_hash,
            stores,
            endpoints: field(text, "endpoint").take(STORES_MAX).map(str::to_owned).collect(),
            made_at: short("the time", field(text, "made").next(), SHORT_TEXT_MAX)?,
            secret: Key::from_bytes(*secret),
        })
    }
}

/// Values of lines `name: value`, whatever the case of the name.
fn field<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(['\n', '\r']).filter_map(move |line| {
        let (found, value) = line.split_once(':')?;
        found.trim().eq_ignore_ascii_case(name).then(|| value.trim())
    })
}

/// Returns the key's five-bit symbols, after verifying each line's checksum.
fn read_key(text: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    let mut lines: Vec<Zeroizing<Vec<u8>>> = Vec::with_capacity(LINES);
    for line in 1..=LINES {
        let name = format!("key {line}");
        let Some(value) = field(text, &name).next() else { break };
        let symbols = read_symbols(value)
            .map_err(|c| format!("line {line} of the key contains {c:?}, which a key cannot contain"));
        lines.push(symbols?);
    }
    if lines.is_empty() {
        // The person typed only the key, perhaps without line breaks.
        let all = read_symbols(text).map_err(|c| {
            format!("there are no lines \"Key 1:\" to \"Key {LINES}:\", and a key cannot contain {c:?}")
        })?;
        lines = all
            .chunks(LINE_CHARS + CHECK_CHARS)
            .map(|line| Zeroizing::new(line.to_vec()))
            .collect();
    }
    let mut symbols = Zeroizing::new(Vec::with_capacity(LINES * LINE_CHARS));
    for (line, found) in lines.iter().take(LINES).enumerate().map(|(at, found)| (at + 1, found)) {
        if found.len() != LINE_CHARS + CHECK_CHARS {
            return Err(format!(
                "line {line} of the key has {} characters, not {}",
                found.len(),
                LINE_CHARS + CHECK_CHARS
            ));
        }
        let (data, checked) = found.split_at(LINE_CHARS);
        symbols.extend_from_slice(data);
        if check(&symbols)[..] != *checked {
            return Err(format!("line {line} of the key has a typing error"));
        }
    }
    if lines.len() != LINES {
        return Err(format!("the key has {} lines, not {LINES}", lines.len()));
    }
    Ok(symbols)
}

fn read_symbols(text: &str) -> Result<Zeroizing<Vec<u8>>, char> {
    let mut symbols = Zeroizing::new(Vec::with_capacity(text.len().min(1024)));
    for c in text.chars().filter(|c| !c.is_whitespace() && *c != '-') {
        let upper = match c.to_ascii_uppercase() {
            'O' => '0',
            'I' | 'L' => '1',
            other => other,
        };
        let symbol = ALPHABET.iter().position(|a| char::from(*a) == upper).ok_or(c)?;
        symbols.push(symbol as u8);
    }
    Ok(symbols)
}

fn bytes(symbols: &[u8]) -> Zeroizing<[u8; PAYLOAD_LEN]> {
    let bit = |at: usize| symbols[at / 5] >> (4 - at % 5) & 1;
    let mut payload = Zeroizing::new([0; PAYLOAD_LEN]);
    for (at, byte) in payload.iter_mut().enumerate() {
        *byte = (0..8).fold(0, |byte, n| byte << 1 | bit(at * 8 + n));
    }
    payload
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn kit() -> RecoveryKit {
        RecoveryKit {
            endpoints: Vec::new(),
            vault: VaultId([0x11; 16]),
            vault_name: String::from("main"),
            slot: String::from("recovery-kit"),
            header_hash: Some([0x22; 32]),
            stores: vec![String::from("s3://backup/main"), String::from("file:///srv/store")],
            made_at: String::from("2026-11-22T05:00:00Z"),
            secret: Key::from_bytes(std::array::from_fn(|n| n as u8)),
        }
    }

    #[test]
    fn the_page_is_as_people_have_it_in_their_safes() {
        let expected = "\
TRESOR RECOVERY KIT

Whoever has this page can read the vault's backups. Without it, and without every other key of the
vault, nobody can, not even its makers. Print it, keep it apart from the backups, try it once.

Vault name: main
Vault id: 11111111111111111111111111111111
Header: 2222222222222222222222222222222222222222222222222222222222222222
Store: s3://backup/main
Store: file:///srv/store
Key slot: recovery-kit
Made: 2026-11-22T05:00:00Z

To recover, give this text to tresor, or type the four lines of the key.

Key 1: 048H2-48H24-8H248-H248H-ZW4EB
Key 2: 248H2-48G00-820C2-0A1G7-QX5SV
Key 3: 104GM-2RC1M-70Y40-H289H-03RSW
Key 4: 858P2-WC1J6-GV3GE-HW7R0-4754D
";
        assert_eq!(kit().to_text().as_str(), expected);
    }

    #[test]
    fn the_text_reads_back_whatever_its_case_and_spaces() {
        let text = kit().to_text();
        assert_eq!(RecoveryKit::from_text(&text).unwrap(), kit());
        let other = text
            .replace("Key 1:", "  KEY 1 :  ")
            .replace('-', " ")
            .replace('\n', "\r\n");
        assert_eq!(RecoveryKit::from_text(&other).unwrap().secret, kit().secret);
        let key: String = text
            .lines()
            .filter_map(|l| {
                l.strip_prefix("Key ")
                    .filter(|l| !l.starts_with('s'))
                    .and_then(|l| l.split_once(": "))
            })
            .map(|l| l.1)
            .collect();
        let typed = key.to_lowercase().replace('0', "o").replace('1', "l");
        let read = RecoveryKit::from_text(&typed).unwrap();
        assert_eq!(
            (read.vault, read.secret, read.header_hash),
            (kit().vault, kit().secret, None)
        );
    }

    #[test]
    fn a_typing_error_is_found_at_its_line() {
        let text = kit().to_text();
        for line in 1..=LINES {
            let start = text.find(&format!("Key {line}: ")).unwrap() + 7;
            for at in start..start + 29 {
                let mut bytes = text.as_bytes().to_vec();
                if bytes[at] == b'-' {
                    continue;
                }
                bytes[at] = if bytes[at] == b'7' { b'8' } else { b'7' };
                let error = RecoveryKit::from_text(&String::from_utf8(bytes).unwrap()).unwrap_err();
                assert!(
                    error
                        .to_string()
                        .contains(&format!("line {line} of the key has a typing error")),
                    "{error}"
                );
            }
        }
        let swapped = text
            .replace("Key 2:", "Key 9:")
            .replace("Key 3:", "Key 2:")
            .replace("Key 9:", "Key 3:");
        assert!(RecoveryKit::from_text(&swapped).is_err());
    }

    #[test]
    fn pages_put_together_from_two_kits_are_refused() {
        let other = RecoveryKit {
            vault: VaultId([0x33; 16]),
            secret: Key::random(),
            ..kit()
        };
        let mixed = kit().to_text().replace("Vault id: 11", "Vault id: 33");
        assert!(RecoveryKit::from_text(&mixed).is_err());
        let (ours, theirs) = (kit().to_text(), other.to_text());
        let cut = |text: &str| text.find("Key 3:").unwrap();
        let mixed = format!("{}{}", &ours[..cut(&ours)], &theirs[cut(&theirs)..]);
        let error = RecoveryKit::from_text(&mixed).unwrap_err();
        assert!(error.to_string().contains("line 3"), "{error}");
    }

    #[test]
    fn what_is_no_kit_is_refused() {
        for text in [
            "",
            "hello",
            "Key 1:",
            "Key 1: ÄÖÜ",
            &"A".repeat(101),
            &"0".repeat(1 << 20),
        ] {
            assert!(RecoveryKit::from_text(text).is_err(), "{}", &text[..text.len().min(20)]);
        }
    }

    proptest! {
        #[test]
        fn any_secret_survives_the_paper(vault: [u8; 16], secret: [u8; 32]) {
            let kit = RecoveryKit { vault: VaultId(vault), secret: Key::from_bytes(secret), ..kit() };
            prop_assert_eq!(RecoveryKit::from_text(&kit.to_text()).unwrap(), kit);
        }

        #[test]
        fn no_text_makes_the_reader_fail_otherwise_than_by_an_error(text in ".{0,400}") {
            let _ = RecoveryKit::from_text(&text);
        }
    }
}
