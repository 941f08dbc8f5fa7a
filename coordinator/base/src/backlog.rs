//! The rows of the replication backlog.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::{FrameAt, Span};
use tresor_vocabulary::ids::{PointId, SessionId};

use crate::Time;
use crate::stores::PackName;

/// The objects that one process uploaded for a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartUpload {
    pub part: u64,
    /// The part's packs are numbered `0..packs`.
    pub packs: u32,
    /// The part's index segments are numbered `0..segments`.
    pub segments: u32,
}

/// Consecutively numbered packs of one writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackRun {
    pub first: PackName,
    pub count: u32,
}

/// Where the objects of a session are, in a vault with several stores.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectPlacement {
    /// Stores that have all of the session's objects, and everything that these reference.
    pub whole_in: Vec<u16>,
    pub parts: Vec<PartUpload>,
    /// Packs of other sessions that new recipe leaves and nodes reference.
    pub relies: Vec<PackRun>,
}

/// A backlog row: what a log entry committed before all stores had it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogRow {
    pub at: Time,
    /// The cluster that the vault's claim names.
    pub cluster: u64,
    pub session: SessionId,
    /// The points that the entry committed.
    pub points: Vec<PointId>,
    pub placed: ObjectPlacement,
    /// The bytes that the session uploaded.
    pub bytes: u64,
    /// The entry made a pack list take effect.
    pub is_list: bool,
}

impl BacklogRow {
    /// Whether the row stands for a key change.
    pub fn is_of_keys(&self) -> bool {
        let put = &self.placed;
        !self.is_list && self.points.is_empty() && put.parts.is_empty() && put.relies.is_empty()
    }

    /// The last pack that the session uploaded.
    pub fn last(&self) -> Option<PackName> {
        let part = self.placed.parts.iter().rev().find(|part| part.packs > 0)?;
        Some(PackName {
            cluster: self.cluster,
            session: self.session,
            part: part.part,
            pack: part.packs - 1,
        })
    }

    /// The packs that the session uploaded.
    pub fn spans(&self) -> impl Iterator<Item = Span> {
        let parts = self.placed.parts.iter().filter(|part| part.packs > 0);
        parts.map(move |part| {
            let at = |pack| FrameAt {
                cluster: self.cluster,
                session: self.session.0,
                part: part.part,
                pack,
                offset: 0,
            };
            Span::of_packs(at(0), at(part.packs - 1))
        })
    }
}
