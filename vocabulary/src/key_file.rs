//! The format of a key file, which holds the secret that opens a vault on a host.
//!
//! ```text
//! # comments
//! tresor-key 1
//! vault 32 hexadecimal digits
//! key 64 hexadecimal digits
//! check 16 hexadecimal digits: the first 8 bytes of the BLAKE3 of the three lines above, each with its line feed
//! ```

use zeroize::Zeroizing;

use crate::ids::{VaultId, hex, unhex};

/// Longest key file that is read, bytes.
pub const LENGTH_MAX: usize = 4 << 10;
const FIRST_LINE: &str = "tresor-key 1";
const COMMENT: &str = "# Key of a Tresor vault. Whoever has this file can read the vault's backups. Keep a copy apart from the backups.\n";

fn checked_lines(vault: VaultId, key: &[u8; 32]) -> Zeroizing<String> {
    let key = Zeroizing::new(hex(key));
    Zeroizing::new(format!("{FIRST_LINE}\nvault {vault}\nkey {}\n", key.as_str()))
}

fn check_of(lines: &str) -> String {
    hex(&blake3::hash(lines.as_bytes()).as_bytes()[..8])
}

/// The text of a new key file.
pub fn write(vault: VaultId, key: &[u8; 32]) -> Zeroizing<String> {
    let lines = checked_lines(vault, key);
    let check = check_of(&lines);
    Zeroizing::new(format!("{COMMENT}{}check {check}\n", lines.as_str()))
}

/// Parses a key file into the vault id and the key. An error never quotes the file's text.
pub fn read(text: &str) -> Result<(VaultId, Zeroizing<[u8; 32]>), &'static str> {
    // Splitting CRLF yields an empty line, which is skipped like any other.
    let mut lines = text
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    match lines.next() {
        Some(FIRST_LINE) => {}
        Some(line) if line.starts_with("tresor-key ") => return Err("this is a key file of an unknown version"),
        _ => return Err("this is not a key file"),
    }
    let mut field = |name: &str, missing: &'static str| {
        let line = lines.next().ok_or(missing)?;
        line.strip_prefix(name)
            .and_then(|rest| rest.strip_prefix(' '))
            .ok_or(missing)
    };
    let vault = field(
        "vault",
        "the line \"vault\" is missing, so the key file is incomplete or damaged",
    )?;
    let key = field(
        "key",
        "the line \"key\" is missing, so the key file is incomplete or damaged",
    )?;
    let check = field(
        "check",
        "the line \"check\" is missing, so the key file is incomplete or damaged",
    )?;
    let vault: VaultId = vault.parse().map_err(|_| "the vault id is damaged")?;
    let key = Zeroizing::new(unhex::<32>(key).ok_or("the key is damaged: not 64 hexadecimal digits")?);
    if check_of(&checked_lines(vault, &key)) != check {
        return Err("the checksum is wrong, so the key file is damaged");
    }
    if lines.next().is_some() {
        return Err("it contains more lines than a key file");
    }
    Ok((vault, key))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const VAULT: VaultId = VaultId([0xab; 16]);

    #[test]
    fn a_key_file_of_the_first_release_gives_its_vault_and_key() {
        let text = "# Key of a Tresor vault.\ntresor-key 1\nvault abababababababababababababababab\n\
                    key cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd\ncheck 979bad52287ff823\n";
        let (vault, key) = read(text).unwrap();
        assert_eq!((vault, *key), (VAULT, [0xcd; 32]));
    }

    #[test]
    fn no_damaged_character_goes_unnoticed() {
        let text = write(VAULT, &[7; 32]);
        assert_eq!(*read(&text).unwrap().1, [7; 32]);
        let start = text.find(FIRST_LINE).unwrap();
        for at in start..text.len() - 1 {
            let mut bytes = text.as_bytes().to_vec();
            bytes[at] = if bytes[at] == b'0' { b'1' } else { b'0' };
            let damaged = String::from_utf8(bytes).unwrap();
            assert!(read(&damaged).is_err(), "at {at}: {damaged}");
        }
        for length in 0..text.len() - 1 {
            assert!(read(&text[..length]).is_err(), "cut at {length}");
        }
        for end in ["\r\n", "\r", " \n\n"] {
            assert!(
                read(&text.replace('\n', end)).is_ok(),
                "copied by a mail program: {end:?}"
            );
        }
        assert_eq!(read("tresor-key 2\n"), Err("this is a key file of an unknown version"));
        assert!(read(&format!("{}more\n", text.as_str())).is_err());
    }
}
