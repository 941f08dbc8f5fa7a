//! Converts between the messages of `gateway.proto` and the worker's types.

use bytes::Bytes;
use tonic::Status;
use tresor_proto::v1::{self, ReadState, wanted_piece::Kind as KindMessage};
use tresor_storage::Error;
use tresor_storage::backend::{BackendError, RefusalCause};
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::LookupResult;
use tresor_storage::vault::piece_source::{PieceKind, WantedPiece};
use tresor_vocabulary::failure::Kind;

use crate::client::error_of;
use crate::port::CallError;
use crate::wire::store::{pack_id, pack_name};

/// The largest message: a small object or the pieces of one read, with their envelope.
pub const MESSAGE_MAX: usize = 17 << 20;
/// The most ids of one lookup.
pub const LOOKUP_IDS_MAX: usize = 4096;

/// The kind of a gateway's error that only another attempt overcomes. After the kind "retry", the caller would repeat the call for minutes.
pub const NEW_ATTEMPT: &str = "new attempt";

/// Classifies a gateway's status.
pub fn call_error(status: &Status) -> CallError {
    match v1::ErrorInfo::of(status).filter(|info| info.kind == NEW_ATTEMPT) {
        Some(info) => CallError::Refused {
            kind: Kind::Retry,
            why: status.message().to_owned(),
            hint: info.hint,
        },
        None => error_of(status),
    }
}

pub fn location(at: Location) -> v1::PieceLocation {
    v1::PieceLocation {
        pack: Some(pack_name(at.pack)),
        frame_offset: at.frame_offset,
        frame_length: at.frame_length,
        place: at.place,
    }
}

pub fn location_of(message: v1::PieceLocation) -> Location {
    Location {
        pack: pack_id(&message.pack.unwrap_or_default()),
        frame_offset: message.frame_offset,
        frame_length: message.frame_length,
        place: message.place,
    }
}

pub fn wanted(piece: &WantedPiece) -> v1::WantedPiece {
    let kind = match piece.kind {
        PieceKind::Chunk => KindMessage::Chunk,
        PieceKind::Node => KindMessage::Node,
        PieceKind::SameNode => KindMessage::SameNode,
        PieceKind::CachedNode => KindMessage::CachedNode,
        PieceKind::ExactNode => KindMessage::ExactNode,
    };
    v1::WantedPiece {
        kind: kind.into(),
        id: Bytes::copy_from_slice(&piece.id.0),
        hint: Some(location(piece.hint)),
    }
}

/// `None` if the message is malformed.
pub fn wanted_of(message: &v1::WantedPiece) -> Option<WantedPiece> {
    let kind = match KindMessage::try_from(message.kind).ok()? {
        KindMessage::Chunk => PieceKind::Chunk,
        KindMessage::Node => PieceKind::Node,
        KindMessage::SameNode => PieceKind::SameNode,
        KindMessage::CachedNode => PieceKind::CachedNode,
        KindMessage::ExactNode => PieceKind::ExactNode,
    };
    Some(WantedPiece {
        kind,
        id: ChunkId::from_slice(&message.id).ok()?,
        hint: location_of(message.hint?),
    })
}

/// What a source worker learns of a failed read. `None`: the error says nothing about the data.
///
/// ◆ The error's own text may name the id of the piece that is really there, and that id would unlock the piece.
pub fn state_of(error: &Error) -> Option<ReadState> {
    match error {
        Error::While(_, cause) => state_of(cause),
        Error::Backend(cause) if cause.is_archived() => Some(ReadState::Archived),
        error if error.is_unseen() => Some(ReadState::Unseen),
        error if error.is_missing() => Some(ReadState::Missing),
        error => error.is_lost().then_some(ReadState::Corrupt),
    }
}

/// The error that a state reports for the object `name`.
pub(super) fn check_state(state: i32, name: impl FnOnce() -> String) -> Result<(), BackendError> {
    Err(match ReadState::try_from(state) {
        Ok(ReadState::Found) => return Ok(()),
        Ok(ReadState::Missing) => BackendError::NotFound(name()),
        Ok(ReadState::Corrupt) => BackendError::Unreadable(name(), "a gateway has found it damaged".into()),
        Ok(ReadState::Archived) => BackendError::Denied("read", name(), RefusalCause::Archived.into()),
        Ok(ReadState::Unseen) | Err(_) => BackendError::Unseen(name(), "a gateway could not ask every store".into()),
    })
}

pub fn answer(result: LookupResult) -> v1::IndexAnswer {
    v1::IndexAnswer {
        known: match result {
            LookupResult::Known(at) => Some(location(at)),
            LookupResult::New | LookupResult::Reserved => None,
        },
        is_reserved: result == LookupResult::Reserved,
    }
}

pub fn answer_of(message: v1::IndexAnswer) -> LookupResult {
    match message.known {
        Some(at) => LookupResult::Known(location_of(at)),
        None if message.is_reserved => LookupResult::Reserved,
        None => LookupResult::New,
    }
}

pub fn damaged((pack, frame_offset): (PackId, Option<u32>)) -> v1::DamagedFrame {
    v1::DamagedFrame {
        pack: Some(pack_name(pack)),
        frame_offset,
    }
}

pub(super) fn damaged_of(message: v1::DamagedFrame) -> (PackId, Option<u32>) {
    (pack_id(&message.pack.unwrap_or_default()), message.frame_offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_worker_learns_that_a_pack_is_archived() {
        let refusal = BackendError::Denied("read", "packs/1".into(), RefusalCause::Archived.into());
        let error = Error::While("read a frame".into(), Box::new(refusal.into()));
        let state = state_of(&error).expect("the error is about the data");
        assert!(check_state(state.into(), String::new).is_err_and(|error| error.is_archived()));
    }
}
