//! Ids of vaults, items, points, jobs and nodes, as used in vault objects, the coordinators' log, messages and output.
//!
//! Some ids are 128 random bits, shown as 32 hexadecimal digits. Others are numbers. Jobs, sessions and epochs use the
//! index of the log entry that created them, so their numbers are unique and increasing.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Text or bytes that do not parse as the expected kind of id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {what}")]
pub struct ParseIdError {
    /// What was expected.
    pub what: &'static str,
    /// What was found, shortened.
    pub text: String,
}

impl ParseIdError {
    /// `text` is not `what`.
    pub fn new(what: &'static str, text: &str) -> Self {
        Self {
            what,
            text: text.chars().take(80).collect(),
        }
    }
}

/// Fills an array from the operating system's random generator.
///
/// # Panics
/// If the operating system cannot provide random numbers, because nothing is safe without them.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system gives random numbers");
    bytes
}

/// Writes bytes as lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        for nibble in [byte >> 4, byte & 15] {
            text.push(char::from(b"0123456789abcdef"[usize::from(nibble)]));
        }
    }
    text
}

/// Reads exactly `N` bytes of lower-case hexadecimal.
pub fn unhex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digit = |c: u8| match c {
        b'0'..=b'9' => Some(c - b'0'),
        b'a'..=b'f' => Some(c - b'a' + 10),
        _ => None,
    };
    let text = text.as_bytes();
    if text.len() != N * 2 {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(text.chunks_exact(2)) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

/// Whether a text can name a vault, a policy, a node or a cluster: 2 to 50 letters, digits and hyphens, beginning with a
/// letter. All are ASCII, because the names of files come from them.
pub fn is_name(text: &str) -> bool {
    (2..=50).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

macro_rules! drawn {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub struct $name(pub [u8; 16]);

        /// The order of the bytes, without a call of `memcmp`. Every table lookup compares ids.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Generates a random id.
            pub fn random() -> Self {
                Self(crate::seeded::id())
            }

            /// Converts stored or received bytes. Fails unless there are exactly 16.
            pub fn from_slice(bytes: &[u8]) -> Result<Self, ParseIdError> {
                bytes.try_into().map(Self).map_err(|_| ParseIdError::new($what, &hex(bytes)))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex(&self.0))
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                unhex(text).map(Self).ok_or_else(|| ParseIdError::new($what, text))
            }
        }
    };
}

macro_rules! counted {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                text.parse().map(Self).map_err(|_| ParseIdError::new($what, text))
            }
        }
    };
}

drawn!(
    /// A vault's id; it never changes.
    VaultId, "a vault id (32 hexadecimal digits)"
);
drawn!(
    /// A policy's id; distinct from its name.
    PolicyId, "a policy id (32 hexadecimal digits)"
);
drawn!(
    /// The id of an item: one protected VM or set of disks.
    ItemId, "an item id (32 hexadecimal digits)"
);
drawn!(
    /// A recovery point's id; each attempt generates a new one.
    PointId, "a point id (32 hexadecimal digits)"
);
drawn!(
    /// An API token or a join token; never the secret.
    TokenId, "a token id (32 hexadecimal digits)"
);
drawn!(
    /// One incarnation of a worker process. A later incarnation ends the leases of earlier ones.
    Life, "the life of a worker (32 hexadecimal digits)"
);
counted!(
    /// A coordinator's number; it is never reused within a cluster.
    MemberId, "a number of a coordinator"
);
counted!(
    /// A worker's number; it is never reused within a cluster.
    WorkerId, "a number of a worker"
);
counted!(
    /// A job: the log index that queued it.
    JobId, "a job's number"
);
counted!(
    /// A lease's fencing token: the log index that granted it. A later lease of a job has a greater one.
    Epoch, "an epoch"
);
counted!(
    /// An attempt's registration as a writer: the log index that opened it. A home without a node counts its own.
    SessionId, "a session's number"
);

/// A VM's UUID, which libvirt keeps when the VM migrates to another host.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MachineId(pub [u8; 16]);

impl MachineId {
    /// Generates a random UUID (version 4, RFC 9562).
    pub fn random() -> Self {
        let mut bytes = random_bytes::<16>();
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        Self(bytes)
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = hex(&self.0);
        let parts = [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]];
        f.write_str(&parts.join("-"))
    }
}

impl fmt::Debug for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for MachineId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let digits = text.trim().to_ascii_lowercase().replace('-', "");
        unhex(&digits)
            .map(Self)
            .ok_or_else(|| ParseIdError::new("a VM's UUID", text))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_machines_uuid_is_written_with_hyphens_and_read_without_them_too() {
        let text = "4dea22b3-1d52-d8f3-2516-782e98ab3fa0";
        let machine = text.parse::<MachineId>().unwrap();
        assert_eq!(machine.to_string(), text);
        assert_eq!(
            "4DEA22B31D52D8F32516782E98AB3FA0\n".parse::<MachineId>().unwrap(),
            machine
        );
        for wrong in ["", "web", "4dea22b3-1d52-d8f3-2516-782e98ab3fa", "-"] {
            assert!(wrong.parse::<MachineId>().is_err(), "{wrong}");
        }
        let drawn = MachineId::random().to_string();
        assert_eq!(drawn.as_bytes()[14], b'4', "{drawn}");
    }

    #[test]
    fn ids_read_what_they_write_and_nothing_else() {
        let id = ItemId([0xab; 16]);
        assert_eq!(id.to_string().parse::<ItemId>().unwrap(), id);
        assert_eq!(ItemId::from_slice(&id.0).unwrap(), id);
        for wrong in ["", "ab", &"AB".repeat(16), &"ab".repeat(17), &"g0".repeat(16)] {
            assert!(wrong.parse::<ItemId>().is_err(), "{wrong}");
        }
        assert_eq!("42".parse::<JobId>().unwrap(), JobId(42));
        assert!("-1".parse::<JobId>().is_err());
    }
}
