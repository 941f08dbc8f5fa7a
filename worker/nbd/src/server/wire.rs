//! The server's side of the NBD wire format. Pure.
//!
//! Clients are untrusted, so every length is checked before it is read or allocated.

use bytes::{Buf as _, Bytes};

pub(super) use crate::wire::REQUEST_LENGTH;
use crate::wire::{OPTION, OPTION_REPLY, REQUEST, SIMPLE_REPLY, STRING_MAX, STRUCTURED_REPLY};

/// `NBDMAGIC`, `IHAVEOPT`, and the flags `FIXED_NEWSTYLE` and `NO_ZEROES`.
pub(super) const GREETING: &[u8; 18] = b"NBDMAGICIHAVEOPT\0\x03";

pub(super) const CLIENT_FLAGS_LENGTH: usize = 4;
pub(super) const OPTION_LENGTH: usize = 16;

/// Longest data of an option: a name of 4 KiB, and some queries.
pub(super) const OPTION_DATA_MAX: u32 = 64 << 10;
/// Largest read, and the largest write whose payload this server discards.
pub(super) const BLOCK_MAX: u32 = 32 << 20;
/// Most extents in one reply. A client asks again for the rest.
pub(super) const EXTENTS_MAX: usize = 64 << 10;
/// Most bytes that one block status reply covers.
pub(super) const STATUS_MAX: u64 = 1 << 30;

const BASE_ALLOCATION: &[u8] = b"base:allocation";
/// The id of `base:allocation`.
const CONTEXT: u32 = 1;
/// Nothing is allocated, and it reads as zeros.
const STATE_HOLE: u32 = 1 | 2;

/// A protocol violation by the client. It ends the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client does not speak NBD: {0}")]
pub(super) struct Malformed(pub(super) &'static str);

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self("a message is too short")
    }
}

/// Parses a client's flags. Returns whether it wants no zero padding after the reply to `EXPORT_NAME`.
pub(super) fn client_flags(mut bytes: &[u8]) -> Result<bool, Malformed> {
    match bytes.try_get_u32()? {
        flags @ 0..=3 => Ok(flags & 2 != 0),
        _ => Err(Malformed("it has flags that no version of the protocol has")),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientOption {
    ExportName,
    Abort,
    List,
    StartTls,
    Info,
    Go,
    StructuredReply,
    ListMetaContext,
    SetMetaContext,
    Unknown,
}

/// Parses an option header: its number, its meaning, and the length of its data.
pub(super) fn option(mut bytes: &[u8]) -> Result<(u32, ClientOption, u32), Malformed> {
    if bytes.try_get_u64()? != OPTION {
        return Err(Malformed("an option does not start as one"));
    }
    let number = bytes.try_get_u32()?;
    let option = match number {
        1 => ClientOption::ExportName,
        2 => ClientOption::Abort,
        3 => ClientOption::List,
        5 => ClientOption::StartTls,
        6 => ClientOption::Info,
        7 => ClientOption::Go,
        8 => ClientOption::StructuredReply,
        9 => ClientOption::ListMetaContext,
        10 => ClientOption::SetMetaContext,
        _ => ClientOption::Unknown,
    };
    let length = bytes.try_get_u32()?;
    if length > OPTION_DATA_MAX {
        return Err(Malformed("the data of an option are too long"));
    }
    Ok((number, option, length))
}

fn string<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let length = bytes.try_get_u32()? as usize;
    if length > STRING_MAX {
        return Err(Malformed("a name is too long"));
    }
    let (string, rest) = bytes
        .split_at_checked(length)
        .ok_or(Malformed("a message is too short"))?;
    *bytes = rest;
    Ok(string)
}

/// Parses the export name from `GO` or `INFO`. Information requests are ignored, since the server always sends everything.
pub(super) fn export(mut data: &[u8]) -> Result<&[u8], Malformed> {
    let name = string(&mut data)?;
    let count = usize::from(data.try_get_u16()?);
    match data.len() == 2 * count {
        true => Ok(name),
        false => Err(Malformed("an option has another length than it says")),
    }
}

/// Parses `LIST_META_CONTEXT` or `SET_META_CONTEXT`: the export, and whether the client wants `base:allocation`.
pub(super) fn contexts(mut data: &[u8], lists: bool) -> Result<(&[u8], bool), Malformed> {
    let name = string(&mut data)?;
    let count = data.try_get_u32()?;
    // A list request without queries asks for all contexts.
    let mut wants = lists && count == 0;
    for _ in 0..count {
        let query = string(&mut data)?;
        wants |= query == BASE_ALLOCATION || lists && query == b"base:";
    }
    match data.is_empty() {
        true => Ok((name, wants)),
        false => Err(Malformed("an option has another length than it says")),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(super) enum OptionAnswer {
    Ack = 1,
    Server = 2,
    Info = 3,
    MetaContext = 4,
    Unsupported = 0x8000_0001,
    Invalid = 0x8000_0003,
    TlsRequired = 0x8000_0005,
    Unknown = 0x8000_0006,
}

pub(super) fn option_reply(option: u32, answer: OptionAnswer, data: &[u8], to: &mut Vec<u8>) {
    to.extend_from_slice(&OPTION_REPLY.to_be_bytes());
    to.extend_from_slice(&option.to_be_bytes());
    to.extend_from_slice(&(answer as u32).to_be_bytes());
    to.extend_from_slice(&(data.len() as u32).to_be_bytes());
    to.extend_from_slice(data);
}

/// Transmission flags: read-only, multi-connection, and a flush that does nothing. `DONT_FRAGMENT` needs structured replies.
pub(super) fn flags(is_structured: bool) -> u16 {
    const HAS_FLAGS: u16 = 1;
    const READ_ONLY: u16 = 1 << 1;
    const FLUSH: u16 = 1 << 2;
    const DONT_FRAGMENT: u16 = 1 << 7;
    const MULTI_CONN: u16 = 1 << 8;
    let always = HAS_FLAGS | READ_ONLY | FLUSH | MULTI_CONN;
    if is_structured { always | DONT_FRAGMENT } else { always }
}

/// The payloads of `INFO` replies: size and flags, and the block sizes.
pub(super) fn infos(size: u64, flags: u16) -> [Vec<u8>; 2] {
    let export = [&[0, 0], &size.to_be_bytes()[..], &flags.to_be_bytes()].concat();
    let sizes = [1, 4096, BLOCK_MAX].map(u32::to_be_bytes).concat();
    [export, [&[0, 3], &sizes[..]].concat()]
}

pub(super) fn export_name_reply(size: u64, flags: u16, has_no_zeroes: bool) -> Vec<u8> {
    let zeroes: &[u8] = if has_no_zeroes { &[] } else { &[0; 124] };
    [&size.to_be_bytes()[..], &flags.to_be_bytes(), zeroes].concat()
}

/// The payload of a `META_CONTEXT` reply. A context that is only listed has the id 0.
pub(super) fn context(is_set: bool) -> Vec<u8> {
    let id = if is_set { CONTEXT } else { 0 };
    [&id.to_be_bytes()[..], BASE_ALLOCATION].concat()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Read,
    Write,
    Disconnect,
    Flush,
    BlockStatus,
    /// A command without payload that would change the disk.
    Change,
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) command: Command,
    /// `NBD_CMD_FLAG_DF`: answer the read in one chunk.
    pub(super) is_whole: bool,
    /// `NBD_CMD_FLAG_REQ_ONE`: one extent is enough.
    pub(super) is_one: bool,
    pub(super) cookie: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
}

pub(super) fn request(mut bytes: &[u8]) -> Result<Request, Malformed> {
    if bytes.try_get_u32()? != REQUEST {
        return Err(Malformed("a request does not start as one"));
    }
    let flags = bytes.try_get_u16()?;
    let command = match bytes.try_get_u16()? {
        0 => Command::Read,
        1 => Command::Write,
        2 => Command::Disconnect,
        3 => Command::Flush,
        4 | 6 | 8 => Command::Change,
        7 => Command::BlockStatus,
        _ => Command::Unknown,
    };
    let request = Request {
        command,
        is_whole: flags & (1 << 2) != 0,
        is_one: flags & (1 << 3) != 0,
        cookie: bytes.try_get_u64()?,
        offset: bytes.try_get_u64()?,
        length: bytes.try_get_u32()?,
    };
    // The payload follows, and the server would have to read it.
    if command == Command::Write && request.length > BLOCK_MAX {
        return Err(Malformed("a write is too long"));
    }
    Ok(request)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Errno {
    Permission = 1,
    Io = 5,
    Invalid = 22,
}

/// The header of a simple reply.
pub(super) fn simple(cookie: u64, error: Option<Errno>) -> Bytes {
    let error = error.map_or(0, |error| error as u32);
    [
        &SIMPLE_REPLY.to_be_bytes()[..],
        &error.to_be_bytes(),
        &cookie.to_be_bytes(),
    ]
    .concat()
    .into()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkKind {
    None = 0,
    Data = 1,
    Hole = 2,
    Status = 5,
    Error = 0x8001,
}

/// The header of a chunk with `length` bytes of payload.
fn chunk(cookie: u64, kind: ChunkKind, is_last: bool, length: usize) -> Vec<u8> {
    let mut head = Vec::with_capacity(20 + 12);
    head.extend_from_slice(&STRUCTURED_REPLY.to_be_bytes());
    head.extend_from_slice(&u16::from(is_last).to_be_bytes());
    head.extend_from_slice(&(kind as u16).to_be_bytes());
    head.extend_from_slice(&cookie.to_be_bytes());
    head.extend_from_slice(&(length as u32).to_be_bytes());
    head
}

/// The empty chunk that ends a reply.
pub(super) fn done(cookie: u64) -> Bytes {
    chunk(cookie, ChunkKind::None, true, 0).into()
}

/// The header of a data chunk with `length` bytes.
pub(super) fn data(cookie: u64, offset: u64, length: u64) -> Bytes {
    let mut head = chunk(cookie, ChunkKind::Data, false, 8 + length as usize);
    head.extend_from_slice(&offset.to_be_bytes());
    head.into()
}

pub(super) fn hole(cookie: u64, offset: u64, length: u64) -> Bytes {
    let mut chunk = chunk(cookie, ChunkKind::Hole, false, 12);
    chunk.extend_from_slice(&offset.to_be_bytes());
    chunk.extend_from_slice(&(length as u32).to_be_bytes());
    chunk.into()
}

/// A block status chunk. Each extent is a length, and whether it is a hole.
pub(super) fn status(cookie: u64, extents: &[(u32, bool)]) -> Bytes {
    let mut status = chunk(cookie, ChunkKind::Status, true, 4 + 8 * extents.len());
    status.extend_from_slice(&CONTEXT.to_be_bytes());
    for (length, is_hole) in extents {
        let state = if *is_hole { STATE_HOLE } else { 0 };
        status.extend_from_slice(&length.to_be_bytes());
        status.extend_from_slice(&state.to_be_bytes());
    }
    status.into()
}

pub(super) fn error(cookie: u64, error: Errno, why: &str) -> Bytes {
    let why = why.as_bytes();
    let why = &why[..why.len().min(STRING_MAX)];
    let mut chunk = chunk(cookie, ChunkKind::Error, true, 6 + why.len());
    chunk.extend_from_slice(&(error as u32).to_be_bytes());
    chunk.extend_from_slice(&(why.len() as u16).to_be_bytes());
    chunk.extend_from_slice(why);
    chunk.into()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use proptest::prelude::*;

    use super::*;
    use crate::wire as client;

    #[test]
    fn the_client_of_this_crate_is_understood_and_understands() {
        assert_eq!(client::greeting(GREETING).unwrap(), 3);
        let go = client::option(client::ClientOption::Go, &client::go("vda", true));
        assert_eq!(option(&go).unwrap(), (7, ClientOption::Go, 11));
        assert_eq!(export(&go[OPTION_LENGTH..]).unwrap(), b"vda");
        let asked = client::meta_contexts("vda", &["other:one", "base:allocation"]);
        assert_eq!(contexts(&asked, false).unwrap(), (&b"vda"[..], true));
        assert_eq!(
            contexts(&client::meta_contexts("", &["base:"]), false).unwrap(),
            (&b""[..], false)
        );

        let [size, blocks] = infos(1 << 30, flags(true));
        let client::Info::Export { size, flags } = client::info(&size).unwrap() else {
            panic!("no export");
        };
        assert!(size == 1 << 30 && flags.is_read_only() && flags.can_multi_conn());
        let sizes = client::BlockSizes { min: 1, max: BLOCK_MAX };
        assert_eq!(client::info(&blocks).unwrap(), client::Info::BlockSizes(sizes));
        assert_eq!(
            client::meta_context(&context(true)).unwrap(),
            (CONTEXT, client::BASE_ALLOCATION)
        );

        let read = client::Request {
            command: client::Command::Read,
            flags: 1 << 2,
            cookie: 7,
            offset: 4096,
            length: 512,
        };
        let read = request(&read.encode()).unwrap();
        assert_eq!((read.command, read.is_whole, read.is_one), (Command::Read, true, false));
        assert_eq!((read.cookie, read.offset, read.length), (7, 4096, 512));
    }

    #[test]
    fn replies_are_laid_out_as_the_protocol_has_them() {
        let head = client::chunk(&data(7, 4096, 512)[..20]).unwrap();
        assert_eq!(
            (head.kind, head.is_last, head.length),
            (client::ChunkKind::Data, false, 520)
        );
        let gap = hole(7, 4096, 512);
        assert_eq!(client::hole(&gap[20..]).unwrap(), (4096, 512));
        let (context, extents) = client::status(&status(7, &[(512, true), (9, false)])[20..]).unwrap();
        let extents: Vec<_> = extents.iter().map(|extent| (extent.length, extent.state)).collect();
        assert_eq!((context, extents), (CONTEXT, vec![(512, 3), (9, 0)]));
        assert!(client::chunk(&done(7)).unwrap().is_last);
        client::error(&error(7, Errno::Io, "damage")[20..]).unwrap();
        assert!(
            client::simple_reply(&simple(7, Some(Errno::Permission)))
                .unwrap()
                .error
                .is_some()
        );
        assert!(client::simple_reply(&simple(7, None)).unwrap().error.is_none());
    }

    #[test]
    fn what_is_too_long_is_refused_before_it_is_read() {
        let head = |length: u32| [&OPTION.to_be_bytes()[..], &7_u32.to_be_bytes(), &length.to_be_bytes()].concat();
        assert!(option(&head(OPTION_DATA_MAX)).is_ok());
        assert!(option(&head(OPTION_DATA_MAX + 1)).is_err());
        let write = client::Request {
            command: client::Command::Write,
            flags: 0,
            cookie: 1,
            offset: 0,
            length: BLOCK_MAX + 1,
        };
        assert!(request(&write.encode()).is_err());
        let name = [&5000_u32.to_be_bytes()[..], &[b'a'; 5000], &[0, 0]].concat();
        assert!(export(&name).is_err());
        assert!(client_flags(&4_u32.to_be_bytes()).is_err());
    }

    proptest! {
        #[test]
        fn no_bytes_make_a_parser_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            super::super::parse_foreign(&bytes);
        }
    }
}
