//! Names of chunks, packs and their writers. `tresor-vocabulary` has those of vaults, items, points and sessions.
//!
//! Their texts are lower-case hexadecimal with a fixed width, so that names sort like their numbers.

use std::fmt;
use std::str::FromStr;

use tresor_vocabulary::ids::{ParseIdError, SessionId, hex, unhex};

/// The name of a chunk's or a recipe node's content: a keyed hash (each kind under a key of its own).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ChunkId(pub [u8; 32]);

impl ChunkId {
    const WHAT: &str = "a chunk id (64 hexadecimal digits)";

    /// Takes the bytes of a stored one.
    ///
    /// # Errors
    /// When there are not 32 of them.
    pub fn from_slice(bytes: &[u8]) -> Result<Self, ParseIdError> {
        let id = bytes.try_into().map(Self);
        id.map_err(|_| ParseIdError::new(Self::WHAT, &hex(bytes)))
    }
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl FromStr for ChunkId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        unhex(text).map(Self).ok_or_else(|| ParseIdError::new(Self::WHAT, text))
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(pub u64);

        impl $name {
            /// Draws a new one.
            pub fn random() -> Self {
                Self(u64::from_le_bytes(tresor_vocabulary::seeded::id()))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                unhex(text).map(u64::from_be_bytes).map(Self).ok_or_else(|| ParseIdError::new($what, text))
            }
        }
    };
}

number!(
    /// A cluster or a home: 64 random bits drawn with each claim on a vault.
    ClusterId, "a cluster id (16 hexadecimal digits)"
);
number!(
    /// One process's share of a session: 64 random bits, drawn by that process, never shared.
    PartId, "a part id (16 hexadecimal digits)"
);

/// Who wrote an object: never two processes with one writer, so no name is ever used twice.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Writer {
    /// The cluster (or home) that the session belongs to.
    pub cluster: ClusterId,
    /// The session.
    pub session: SessionId,
    /// The process's share.
    pub part: PartId,
}

impl Writer {
    /// The part of a session of a cluster.
    pub const fn new(cluster: ClusterId, session: SessionId, part: PartId) -> Self {
        Self { cluster, session, part }
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // In object names, every number has sixteen digits. People read a session's number as it is.
        write!(f, "{}-{:016x}-{}", self.cluster, self.session.0, self.part)
    }
}

impl FromStr for Writer {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let wrong = || ParseIdError::new("a writer (three numbers of 16 hexadecimal digits)", text);
        let mut parts = text.split('-');
        let (Some(cluster), Some(session), Some(part), None) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(wrong());
        };
        Ok(Self {
            cluster: cluster.parse().map_err(|_| wrong())?,
            session: unhex(session)
                .map(u64::from_be_bytes)
                .map(SessionId)
                .ok_or_else(wrong)?,
            part: part.parse().map_err(|_| wrong())?,
        })
    }
}

/// One pack: the `seq`-th of its writer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct PackId {
    /// Who wrote it.
    pub writer: Writer,
    /// Dense from 0.
    pub seq: u32,
}

impl PackId {
    /// The `seq`-th pack of a writer.
    pub const fn new(writer: Writer, seq: u32) -> Self {
        Self { writer, seq }
    }
}

impl fmt::Display for PackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:08x}", self.writer, self.seq)
    }
}

/// Where a chunk or a recipe node lies: one ranged read fetches it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Location {
    /// The pack.
    pub pack: PackId,
    /// Where its frame starts in the pack, bytes.
    pub frame_offset: u32,
    /// How long the frame is in the pack, with its clear header, bytes.
    pub frame_length: u32,
    /// Where it starts in the frame: grains for chunks, bytes for recipe nodes.
    pub place: u32,
}

/// A checkpoint of slots of one group, as its name tells.
///
/// If two checkpoints have a slot, the one with the higher session is newer, and then the one with the higher number. A
/// later owner of the slot has a later grant, and hears of grants in their order.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct CheckpointId {
    /// The group.
    pub group: u8,
    /// Who wrote it; in place of a session, the newest grant among the owner's slots (a log index).
    pub writer: Writer,
    /// Counted by the writer, upwards.
    pub number: u32,
    /// The slots that it has whole, the group's lowest slot the lowest bit; never none.
    pub slots: u64,
}

impl fmt::Display for CheckpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            group,
            writer,
            number,
            slots,
        } = self;
        write!(f, "{group:02x}/{writer}/{number:08x}-{slots:016x}")
    }
}

/// An attempt at a part of a cycle that frees space. The list that it puts has this name, and so have its papers.
///
/// Each attempt has a session of its own. So what a late attempt puts never replaces anything, also on stores that overwrite.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ListId {
    /// The cluster or home.
    pub cluster: ClusterId,
    /// Begin: the entry of its log that started the cycle.
    pub begin: u64,
    /// The session of the attempt.
    pub session: SessionId,
}

impl ListId {
    /// Who writes: the attempt, in a part of its own.
    pub fn writer(self) -> Writer {
        Writer::new(self.cluster, self.session, PartId::random())
    }
}

impl fmt::Display for ListId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}-{:016x}", self.cluster, self.begin, self.session.0)
    }
}

impl FromStr for ListId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let wrong = || ParseIdError::new("a list (three numbers of 16 hexadecimal digits)", text);
        let mut parts = text.split('-');
        let (Some(cluster), Some(begin), Some(session), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(wrong());
        };
        Ok(Self {
            cluster: cluster.parse().map_err(|_| wrong())?,
            begin: unhex(begin).map(u64::from_be_bytes).ok_or_else(wrong)?,
            session: unhex(session)
                .map(u64::from_be_bytes)
                .map(SessionId)
                .ok_or_else(wrong)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_survive_their_text_form() {
        let writer = Writer {
            cluster: ClusterId(1),
            session: SessionId(0xabc),
            part: PartId(u64::MAX),
        };
        assert_eq!(writer.to_string(), "0000000000000001-0000000000000abc-ffffffffffffffff");
        assert_eq!(writer.to_string().parse(), Ok(writer));
    }

    #[test]
    fn lists_survive_their_text_form() {
        let list = ListId {
            cluster: ClusterId(1),
            begin: 0xabc,
            session: SessionId(u64::MAX),
        };
        assert_eq!(list.to_string(), "0000000000000001-0000000000000abc-ffffffffffffffff");
        assert_eq!(list.to_string().parse(), Ok(list));
    }

    #[test]
    fn texts_of_another_shape_are_refused() {
        for text in [
            "",
            "1-2-3",
            "0000000000000001-0000000000000abc",
            "0000000000000001-0000000000000ABC-ffffffffffffffff",
        ] {
            assert!(text.parse::<Writer>().is_err(), "{text}");
        }
        assert!("00".parse::<ChunkId>().is_err());
        assert!("1-2-3".parse::<ListId>().is_err());
    }
}
