//! Receives a snapshot: a header, pieces and an end, on a stream separate from the messages.
//!
//! The header is raft-rs's snapshot message, with the position and the membership. It is checked when it arrives.
//! raft-rs gets it only after all rows were received and checked, and a state machine was built from them. If raft-rs
//! no longer needs the snapshot by then, it is dropped. Otherwise [`super::process`] installs it.

use raft::eraftpb::{self, Message, MessageType};
use tresor_vocabulary::ids::MemberId;

use super::bounds::{NUMBER_MAX, SNAPSHOT_HEADER_BYTES_MAX};
use super::check::{self, Refused};
use super::core::Core;
use super::members;
use super::{CoreError, Machine, Stopped};
use crate::store::tables::Tables;
use crate::store::{Membership, Position, SnapshotEnd, SnapshotPiece, StoreError, plain};

/// Identifies a snapshot. Two snapshots of the same sender and entry have identical pieces, so these may be mixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotId {
    pub from: MemberId,
    pub position: Position,
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The header is invalid.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// This member already has everything in the snapshot. The sender may report success.
    #[error("this member has everything up to entry {0}")]
    NotNeeded(u64),
    /// Another snapshot was just received, and [`Core::process`] must install it first.
    #[error("another snapshot is being taken")]
    Busy,
    /// A late part of an older snapshot, which is harmless.
    #[error("no snapshot of entry {0} is being received")]
    Unknown(u64),
    /// A part is invalid or missing.
    #[error("a snapshot does not fit together")]
    Broken(#[source] StoreError),
    /// The rows cannot be decoded, for example after the other members were upgraded.
    #[error("could not decode the rows of a snapshot")]
    Rows(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The store failed: this member stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

pub(super) struct IncomingSnapshot<M> {
    id: SnapshotId,
    message: Message,
    /// Built from the rows, once all have arrived.
    machine: Option<M>,
}

impl<M> IncomingSnapshot<M> {
    pub(super) fn into_machine(self) -> Option<M> {
        self.machine
    }
}

/// Decodes a snapshot's membership. Fails if it is invalid, or differs from the metadata.
pub(super) fn read_membership(snapshot: &eraftpb::Snapshot) -> Result<Membership, &'static str> {
    let membership: Membership = plain(&snapshot.data)?;
    membership.check()?;
    if !membership.is_known() {
        return Err("nobody votes");
    }
    if *snapshot.get_metadata().get_conf_state() != members::conf_state(&membership) {
        return Err("its metadata names other members");
    }
    Ok(membership)
}

impl<M: Machine, T: Tables> Core<M, T> {
    /// Starts receiving a snapshot, and discards any other that was in progress.
    pub fn begin_snapshot(&mut self, from: MemberId, header: &[u8]) -> Result<SnapshotId, SnapshotError> {
        self.check_running()?;
        if header.len() > SNAPSHOT_HEADER_BYTES_MAX {
            return Err(Refused::TooLarge(header.len()).into());
        }
        let message = check::read(from, header, &self.situation())?;
        let malformed = |why| SnapshotError::from(Refused::Malformed(why));
        if message.msg_type != MessageType::MsgSnapshot || message.term == 0 || !message.entries.is_empty() {
            return Err(malformed("it is no snapshot"));
        }
        let metadata = message.get_snapshot().get_metadata();
        let position = Position::new(metadata.index, metadata.term);
        let is_possible = (1..NUMBER_MAX).contains(&position.index) && (1..=message.term).contains(&position.term);
        if !is_possible {
            return Err(malformed("its place cannot be"));
        }
        let membership = read_membership(message.get_snapshot()).map_err(malformed)?;
        if !membership.contains(self.me) {
            return Err(malformed("this member is not in it"));
        }
        if self.receiving.as_ref().is_some_and(|other| other.machine.is_some()) {
            return Err(SnapshotError::Busy);
        }
        let log = &self.node.raft.raft_log;
        let is_there = log.match_term(position.index, position.term);
        if is_there || position.index <= log.committed {
            let index = position.index;
            if is_there || index < log.committed {
                // raft-rs answers with this member's position, so that its leader continues from there.
                self.step(message);
            }
            return Err(SnapshotError::NotNeeded(index));
        }
        let id = SnapshotId { from, position };
        self.receiving = None;
        let begun = self.store_mut().begin_load(position);
        self.or_stop(begun)?;
        self.receiving = Some(IncomingSnapshot {
            id,
            message,
            machine: None,
        });
        Ok(id)
    }

    /// Loads the next piece, and ignores duplicates. After `SnapshotError::Broken`, the correct next piece is still accepted.
    pub fn snapshot_piece(&mut self, id: SnapshotId, piece: &SnapshotPiece) -> Result<(), SnapshotError> {
        self.check_running()?;
        self.check_receiving(id)?;
        let loaded = self.store_mut().load(piece);
        self.or_stop(loaded)
    }

    /// Finishes a snapshot. `true` means that [`Core::process`] will install it, and `false` that it is no longer needed.
    /// In both cases the sender may report success. An error discards the snapshot. This takes as long as loading the whole state.
    pub fn finish_snapshot(&mut self, id: SnapshotId, end: &SnapshotEnd) -> Result<bool, SnapshotError> {
        self.check_running()?;
        let receiving = self.check_receiving(id)?;
        if receiving.machine.is_some() {
            return Ok(true);
        }
        let message = receiving.message.clone();
        let checked = self.store_mut().finish_load(end);
        let loaded = checked.and_then(|()| self.store_mut().load_back(M::load));
        let machine = match self.or_stop(loaded) {
            Ok(Ok(machine)) => machine,
            Ok(Err(error)) => {
                self.abandon_snapshot()?;
                return Err(SnapshotError::Rows(Box::new(error)));
            }
            Err(error) => {
                if self.stopped.is_none() {
                    self.abandon_snapshot()?;
                }
                return Err(error);
            }
        };
        self.step(message);
        let is_taken = self.node.snap().is_some_and(|snapshot| {
            let metadata = snapshot.get_metadata();
            (metadata.index, metadata.term) == (id.position.index, id.position.term)
        });
        if !is_taken {
            self.abandon_snapshot()?;
            return Ok(false);
        }
        if let Some(receiving) = &mut self.receiving {
            receiving.machine = Some(machine);
        }
        Ok(true)
    }

    /// Discards the snapshot in progress, for example when its stream broke. A complete snapshot is kept.
    pub fn abandon_snapshot(&mut self) -> Result<(), SnapshotError> {
        self.check_running()?;
        if self
            .receiving
            .as_ref()
            .is_some_and(|receiving| receiving.machine.is_some())
        {
            return Ok(());
        }
        self.receiving = None;
        let abandoned = self.store_mut().abandon_load();
        self.or_stop(abandoned)
    }

    fn check_receiving(&self, id: SnapshotId) -> Result<&IncomingSnapshot<M>, SnapshotError> {
        let receiving = self.receiving.as_ref().filter(|receiving| receiving.id == id);
        receiving.ok_or(SnapshotError::Unknown(id.position.index))
    }

    /// An invalid part fails only the snapshot. Any other error comes from the disk, and stops this member.
    fn or_stop<R>(&mut self, result: Result<R, StoreError>) -> Result<R, SnapshotError> {
        result.map_err(|error| match error {
            StoreError::Snapshot(_) => SnapshotError::Broken(error),
            error => self.stop(&CoreError::Store(error)).into(),
        })
    }
}
