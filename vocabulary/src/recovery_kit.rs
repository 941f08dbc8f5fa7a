//! Writes the text of a recovery kit, for the command line and the console. The storage crate parses it, and describes the format.

use zeroize::Zeroizing;

use crate::ids::{VaultId, hex};

pub const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
pub const VERSION: u8 = 1;
/// Version, vault id, secret, and a zero that fills the last line.
pub const PAYLOAD_LEN: usize = 1 + 16 + 32 + 1;
pub const LINES: usize = 4;
pub const LINE_CHARS: usize = PAYLOAD_LEN * 8 / 5 / LINES;
pub const CHECK_CHARS: usize = 5;
const _: () = assert!(LINE_CHARS * LINES * 5 == PAYLOAD_LEN * 8);

/// The contents of a kit.
pub struct KitPage<'a> {
    pub vault: VaultId,
    pub vault_name: &'a str,
    pub slot: &'a str,
    pub header_hash: Option<[u8; 32]>,
    pub stores: &'a [String],
    pub endpoints: &'a [String],
    pub made_at: &'a str,
    pub secret: &'a [u8; 32],
}

impl KitPage<'_> {
    /// The text to print.
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(4096));
        text.push_str("TRESOR RECOVERY KIT\n\n");
        text.push_str(
            "Whoever has this page can read the vault's backups. Without it, and without every other key of the\n",
        );
        text.push_str(
            "vault, nobody can, not even its makers. Print it, keep it apart from the backups, try it once.\n\n",
        );
        let mut field = |name: &str, value: &str| {
            text.push_str(name);
            text.push_str(": ");
            // The parser reads line by line, so a value must not contain line breaks.
            text.extend(value.chars().filter(|c| !c.is_control()));
            text.push('\n');
        };
        field("Vault name", self.vault_name);
        field("Vault id", &self.vault.to_string());
        if let Some(hash) = &self.header_hash {
            field("Header", &hex(hash));
        }
        for store in self.stores {
            field("Store", store);
        }
        for endpoint in self.endpoints {
            field("Endpoint", endpoint);
        }
        field("Key slot", self.slot);
        field("Made", self.made_at);
        text.push_str("\nTo recover, give this text to tresor, or type the four lines of the key.\n\n");
        let symbols = symbols(&self.payload());
        for line in 0..LINES {
            text.push_str("Key ");
            text.push(char::from(b'1' + line as u8));
            text.push(':');
            let data = &symbols[line * LINE_CHARS..(line + 1) * LINE_CHARS];
            let check = check(&symbols[..(line + 1) * LINE_CHARS]);
            for (at, symbol) in data.iter().chain(&check).enumerate() {
                if at % 5 == 0 {
                    text.push(if at == 0 { ' ' } else { '-' });
                }
                text.push(char::from(ALPHABET[usize::from(*symbol)]));
            }
            text.push('\n');
        }
        text
    }

    fn payload(&self) -> Zeroizing<[u8; PAYLOAD_LEN]> {
        let mut payload = Zeroizing::new([0; PAYLOAD_LEN]);
        payload[0] = VERSION;
        payload[1..17].copy_from_slice(&self.vault.0);
        payload[17..49].copy_from_slice(self.secret);
        payload
    }
}

/// Bytes as groups of five bits, highest first.
fn symbols(payload: &[u8; PAYLOAD_LEN]) -> Zeroizing<Vec<u8>> {
    let bit = |at: usize| payload[at / 8] >> (7 - at % 8) & 1;
    let symbol = |at: usize| (0..5).fold(0, |symbol, n| symbol << 1 | bit(at * 5 + n));
    Zeroizing::new((0..LINES * LINE_CHARS).map(symbol).collect())
}

/// 25 bits of a hash of all symbols up to the end of this line.
pub fn check(symbols: &[u8]) -> [u8; CHECK_CHARS] {
    let mut hasher = blake3::Hasher::new_derive_key("tresor v1 recovery kit line");
    hasher.update(symbols);
    let hash = hasher.finalize();
    std::array::from_fn(|at| hash.as_bytes()[at] & 31)
}
