//! Parses the image's archives: POSIX tar with GNU sparse files. Pure.
//!
//! Sources: POSIX.1-2017 `pax`, and "GNU Extended Sparse Format" in GNU tar's manual (version 1.0). Input is untrusted, so every length is bounded.
//!
//! ```text
//! header 512 B · contents, filled up to 512 B · header …      two headers of zeros at the end
//! A header of kind `x` tells more of the next one: lines LENGTH KEY=VALUE.
//! ```

pub(super) mod filter;

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes, BytesMut};

use super::wire::ProtocolError;

const BLOCK: usize = 512;
/// Longest extended header: extended attributes have up to 64 KiB each, and few files have many.
const MORE_MAX: usize = 4 << 20;
/// Longest map of a sparse file in bytes. Each extent takes about 20.
const MAP_MAX: usize = 64 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    /// Names an earlier member of the archive.
    HardLink(Vec<u8>),
    Link(Vec<u8>),
    Folder,
    Pipe,
    CharDevice(u32, u32),
    BlockDevice(u32, u32),
    /// A member type that this version does not know.
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) path: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) mode: u32,
    pub(super) owner: u32,
    pub(super) group: u32,
    /// Apparent size, including holes.
    pub(super) size: u64,
    /// Unix time in seconds, and nanoseconds.
    pub(super) modified: (i64, u32),
    /// Extended attributes, including ACLs in the kernel's format.
    pub(super) attributes: Attributes,
}

/// Names and values.
type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// Offsets and lengths.
type Parts = Vec<(u64, u64)>;

/// An event of the archive parser.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Piece {
    Member(Box<Member>),
    /// Contents of the last member, at an offset.
    Data {
        offset: u64,
        data: Bytes,
    },
    End,
}

/// The unread contents of a member.
#[derive(Debug, Default)]
struct Contents {
    /// Bytes left in the archive, without padding.
    left: u64,
    fill: usize,
    /// The remaining extents, in reverse order.
    parts: Parts,
}

#[derive(Debug)]
enum State {
    Header,
    /// Reading an extended header of this length.
    More {
        length: usize,
        is_global: bool,
    },
    /// Reading the extent map with which a sparse file begins.
    Map {
        left: u64,
        /// Bytes scanned so far, and the newlines among them.
        looked: usize,
        lines: u64,
    },
    Contents(Contents),
    End,
}

/// A streaming tar parser.
#[derive(Debug)]
pub(super) struct Archive {
    buffer: BytesMut,
    state: State,
    more: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Archive {
    pub(super) fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            state: State::Header,
            more: BTreeMap::new(),
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next event. None: more input is needed.
    pub(super) fn take(&mut self) -> Result<Option<Piece>, ProtocolError> {
        loop {
            match &mut self.state {
                State::End => return Ok(Some(Piece::End)),
                State::Header => {
                    if self.buffer.len() < BLOCK {
                        return Ok(None);
                    }
                    let header = self.buffer.split_to(BLOCK);
                    if let Some(member) = self.header(&header)? {
                        return Ok(Some(Piece::Member(Box::new(member))));
                    }
                }
                State::More { length, is_global } => {
                    let (length, is_global) = (*length, *is_global);
                    if self.buffer.len() < length.next_multiple_of(BLOCK) {
                        return Ok(None);
                    }
                    let lines = self.buffer.split_to(length.next_multiple_of(BLOCK));
                    if !is_global {
                        self.more = records(&lines[..length])?;
                    }
                    self.state = State::Header;
                }
                State::Map { left, looked, lines } => {
                    // The map may be long and arrive in many pieces. Parse it only when it is complete.
                    let new = self.buffer[*looked..].iter().filter(|byte| **byte == b'\n');
                    *lines += new.count() as u64;
                    *looked = self.buffer.len();
                    if lines_of(&self.buffer)?.is_none_or(|all| *lines < all) {
                        return match *looked > MAP_MAX {
                            true => Err(WRONG_MAP),
                            false => Ok(None),
                        };
                    }
                    let left = *left;
                    let Some((parts, length)) = map_of(&self.buffer)? else {
                        return Ok(None);
                    };
                    let left = left.checked_sub(length as u64).ok_or(WRONG_MAP)?;
                    if parts.iter().map(|(_, length)| *length).sum::<u64>() != left {
                        return Err(WRONG_MAP);
                    }
                    self.buffer.advance(length);
                    self.state = State::Contents(Contents::new(left, parts));
                }
                State::Contents(contents) => {
                    if let Some(piece) = contents.take(&mut self.buffer) {
                        return Ok(Some(piece));
                    }
                    if contents.left > 0 || self.buffer.len() < contents.fill {
                        return Ok(None);
                    }
                    let fill = contents.fill;
                    self.buffer.advance(fill);
                    self.state = State::Header;
                }
            }
        }
    }

    /// Parses a header. Returns its member, or None for an extended header or the end.
    fn header(&mut self, header: &[u8]) -> Result<Option<Member>, ProtocolError> {
        if header.iter().all(|byte| *byte == 0) {
            self.state = State::End;
            return Ok(None);
        }
        check_sum(header)?;
        let length = number(&header[124..136])?;
        let kind = header[156];
        if kind == b'x' || kind == b'g' {
            let length = usize::try_from(length).ok().filter(|length| *length <= MORE_MAX);
            self.state = State::More {
                length: length.ok_or(ProtocolError("a file of the archive has too many attributes"))?,
                is_global: kind == b'g',
            };
            return Ok(None);
        }
        let more = std::mem::take(&mut self.more);
        let told = |key: &str| more.get(key.as_bytes());
        let said =
            |key: &str| -> Result<Option<u64>, ProtocolError> { told(key).map(|value| decimal(value)).transpose() };
        let stored = said("size")?.unwrap_or(length);
        if stored > i64::MAX as u64 {
            return Err(WRONG);
        }
        let is_sparse = told("GNU.sparse.major").is_some_and(|major| major == b"1");
        if !is_sparse && told("GNU.sparse.size").is_some() {
            return Err(ProtocolError("the archive has a sparse file of an old form"));
        }
        let path = told("GNU.sparse.name").or_else(|| told("path")).cloned();
        let link = || told("linkpath").cloned().unwrap_or_else(|| text(&header[157..257]));
        let device = || -> Result<(u32, u32), ProtocolError> {
            let part = |bytes: &[u8]| u32::try_from(number(bytes)?).map_err(|_| WRONG);
            Ok((part(&header[329..337])?, part(&header[337..345])?))
        };
        let kind = match kind {
            b'0' | 0 | b'7' => Kind::File,
            b'1' => Kind::HardLink(link()),
            b'2' => Kind::Link(link()),
            b'3' => device().map(|(major, minor)| Kind::CharDevice(major, minor))?,
            b'4' => device().map(|(major, minor)| Kind::BlockDevice(major, minor))?,
            b'5' => Kind::Folder,
            b'6' => Kind::Pipe,
            _ => Kind::Other,
        };
        let id = |key: &str, bytes: &[u8]| -> Result<u32, ProtocolError> {
            let id = said(key)?.map_or_else(|| number(bytes), Ok)?;
            u32::try_from(id).map_err(|_| WRONG)
        };
        let member = Member {
            path: path.unwrap_or_else(|| path_of(header)),
            mode: (number(&header[100..108])? & 0o7777) as u32,
            owner: id("uid", &header[108..116])?,
            group: id("gid", &header[116..124])?,
            size: match said("GNU.sparse.realsize")? {
                Some(size) if is_sparse => size,
                _ => stored,
            },
            modified: match told("mtime") {
                Some(time) => time_of(time).ok_or(WRONG)?,
                None => (number(&header[136..148])?.cast_signed(), 0),
            },
            attributes: attributes(&more),
            kind,
        };
        // Only files have contents, whatever the header says of others.
        let has_contents = matches!(member.kind, Kind::File | Kind::Other);
        self.state = match has_contents {
            true if is_sparse => State::Map {
                left: stored,
                looked: 0,
                lines: 0,
            },
            true => State::Contents(Contents::new(stored, vec![(0, stored)])),
            false => State::Header,
        };
        Ok(Some(member))
    }
}

const WRONG: ProtocolError = ProtocolError("a header of the archive is wrong");
const WRONG_MAP: ProtocolError = ProtocolError("a sparse file of the archive has a wrong map");

impl Contents {
    fn new(left: u64, mut parts: Parts) -> Self {
        parts.reverse();
        Self {
            left,
            fill: (left.next_multiple_of(BLOCK as u64) - left) as usize,
            parts,
        }
    }

    /// Takes the buffered data of the current extent.
    fn take(&mut self, buffer: &mut BytesMut) -> Option<Piece> {
        while self.parts.last().is_some_and(|(_, length)| *length == 0) {
            self.parts.pop();
        }
        let (offset, length) = self.parts.last_mut()?;
        let there = (buffer.len() as u64).min(*length);
        if there == 0 {
            return None;
        }
        let piece = Piece::Data {
            offset: *offset,
            data: buffer.split_to(there as usize).freeze(),
        };
        self.left -= there;
        *offset += there;
        *length -= there;
        Some(piece)
    }
}

/// A string that ends at a NUL or at the end of its field.
fn text(field: &[u8]) -> Vec<u8> {
    field.split(|byte| *byte == 0).next().unwrap_or_default().to_vec()
}

fn path_of(header: &[u8]) -> Vec<u8> {
    let (name, prefix) = (text(&header[..100]), text(&header[345..500]));
    match prefix.is_empty() || !header[257..].starts_with(b"ustar\0") {
        true => name,
        false => [prefix, name].join(&b'/'),
    }
}

fn decimal(bytes: &[u8]) -> Result<u64, ProtocolError> {
    let text = std::str::from_utf8(bytes).ok();
    text.and_then(|text| text.parse().ok()).ok_or(WRONG)
}

/// Parses an octal header field. GNU tar writes larger numbers in binary, with the first bit set.
fn number(field: &[u8]) -> Result<u64, ProtocolError> {
    if field[0] & 0x80 != 0 {
        let bytes = field.last_chunk::<8>().ok_or(WRONG)?;
        return Ok(u64::from_be_bytes(*bytes) & (u64::MAX >> u32::from(field.len() == 8)));
    }
    let text = std::str::from_utf8(field).map_err(|_| WRONG)?;
    match text.trim_matches([' ', '\0']) {
        "" => Ok(0),
        digits => u64::from_str_radix(digits, 8).map_err(|_| WRONG),
    }
}

fn check_sum(header: &[u8]) -> Result<(), ProtocolError> {
    let summed = header.iter().enumerate();
    // The checksum field counts as spaces.
    let summed = summed.map(|(at, byte)| u64::from(if (148..156).contains(&at) { b' ' } else { *byte }));
    match summed.sum::<u64>() == number(&header[148..156])? {
        true => Ok(()),
        false => Err(ProtocolError("a header of the archive has a wrong checksum")),
    }
}

/// Lines `LENGTH KEY=VALUE`, where the length counts the whole line.
fn records(mut bytes: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, ProtocolError> {
    let wrong = ProtocolError("an attribute of the archive is wrong");
    let mut records = BTreeMap::new();
    while !bytes.is_empty() {
        let space = bytes.iter().take(20).position(|byte| *byte == b' ').ok_or(wrong)?;
        let length = decimal(&bytes[..space])? as usize;
        let line = bytes.get(space + 1..length).and_then(|line| line.strip_suffix(b"\n"));
        let line = line.ok_or(wrong)?;
        let equals = line.iter().position(|byte| *byte == b'=').ok_or(wrong)?;
        records.insert(line[..equals].to_vec(), line[equals + 1..].to_vec());
        bytes = &bytes[length..];
    }
    Ok(records)
}

/// Parses a pax time, where `-1.5` is 1.5 seconds before 1970. Returns seconds rounded down, and nanoseconds.
fn time_of(bytes: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let nanoseconds: u32 = digits.parse().ok()?;
    match whole.starts_with('-') && nanoseconds > 0 {
        true => Some((seconds.checked_sub(1)?, 1_000_000_000 - nanoseconds)),
        false => Some((seconds, nanoseconds)),
    }
}

/// The number of lines in a sparse map. None: the first line, which gives the count, is incomplete.
fn lines_of(map: &[u8]) -> Result<Option<u64>, ProtocolError> {
    match map.iter().take(21).position(|byte| *byte == b'\n') {
        Some(length) => Ok(Some(decimal(&map[..length])?.saturating_mul(2).saturating_add(1))),
        None if map.len() > 20 => Err(WRONG_MAP),
        None => Ok(None),
    }
}

/// Parses a sparse map: one number per line, first the count of extents, then each offset and length.
/// Returns the extents and the map's padded length. None: more input is needed.
fn map_of(bytes: &[u8]) -> Result<Option<(Parts, usize)>, ProtocolError> {
    let mut at = 0;
    let mut next = || -> Result<Option<u64>, ProtocolError> {
        let Some(length) = bytes[at..].iter().take(21).position(|byte| *byte == b'\n') else {
            return match bytes.len() - at > 20 || at > MAP_MAX {
                true => Err(WRONG_MAP),
                false => Ok(None),
            };
        };
        let number = decimal(&bytes[at..at + length])?;
        at += length + 1;
        Ok(Some(number))
    };
    let Some(count) = next()? else { return Ok(None) };
    let (mut parts, mut end) = (Vec::new(), 0);
    for _ in 0..count {
        let (Some(offset), Some(length)) = (next()?, next()?) else {
            return Ok(None);
        };
        if offset < end {
            return Err(WRONG_MAP);
        }
        end = offset.checked_add(length).ok_or(WRONG_MAP)?;
        parts.push((offset, length));
    }
    let length = at.next_multiple_of(BLOCK);
    Ok((bytes.len() >= length).then_some((parts, length)))
}

/// Extended attributes. Their names are written with `%3D` and `%25` for `=` and `%`.
fn attributes(more: &BTreeMap<Vec<u8>, Vec<u8>>) -> Attributes {
    let mut found = Vec::new();
    for (key, value) in more {
        let Some(name) = key.strip_prefix(b"SCHILY.xattr.") else {
            continue;
        };
        // Windows allows names that are not valid Unicode.
        let name = String::from_utf8_lossy(name).replace("%3D", "=").replace("%25", "%");
        found.push((name.into_bytes(), value.clone()));
    }
    found
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A header, as GNU's tar makes it.
    fn header(name: &str, kind: u8, size: usize) -> Vec<u8> {
        let mut header = vec![0; BLOCK];
        header[..name.len()].copy_from_slice(name.as_bytes());
        let mut write = |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
        write(100, "0006755\0");
        write(108, "0000007\0");
        write(116, "0000010\0");
        write(124, &format!("{size:011o}\0"));
        write(136, "00000001750\0");
        write(148, "        ");
        write(257, "ustar\u{0}00");
        header[156] = kind;
        let sum: u64 = header.iter().map(|byte| u64::from(*byte)).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        header
    }

    fn filled(bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
        bytes
    }

    /// A member with `records` in an extended header.
    pub(in super::super) fn member(name: &str, kind: u8, records: &[(&str, &[u8])], contents: &[u8]) -> Vec<u8> {
        let mut more = Vec::new();
        for (key, value) in records {
            let rest = key.len() + value.len() + 3;
            // The length counts its own digits.
            let length = (1..)
                .map(|digits| rest + digits)
                .find(|length| rest + length.to_string().len() == *length);
            let length = length.expect("one of them fits");
            more.extend_from_slice(format!("{length} {key}=").as_bytes());
            more.extend_from_slice(value);
            more.push(b'\n');
        }
        let mut archive = Vec::new();
        if !more.is_empty() {
            archive.extend(header("more", b'x', more.len()));
            archive.extend(filled(&more));
        }
        archive.extend(header(name, kind, contents.len()));
        archive.extend(filled(contents));
        archive
    }

    pub(in super::super) const END: [u8; 2 * BLOCK] = [0; 2 * BLOCK];

    /// Offsets and their data.
    type Stretches = Vec<(u64, Vec<u8>)>;

    pub(super) fn read(bytes: &[u8], at_once: usize) -> Result<Vec<(Member, Stretches)>, ProtocolError> {
        let mut archive = Archive::new();
        let mut members: Vec<(Member, Stretches)> = Vec::new();
        for piece in bytes.chunks(at_once) {
            archive.feed(piece);
            while let Some(piece) = archive.take()? {
                match piece {
                    Piece::Member(member) => members.push((*member, Vec::new())),
                    Piece::End => return Ok(members),
                    Piece::Data { offset, data } => {
                        let parts = &mut members.last_mut().expect("data follow a member").1;
                        match parts.last_mut() {
                            Some((start, last)) if *start + last.len() as u64 == offset => {
                                last.extend_from_slice(&data);
                            }
                            _ => parts.push((offset, data.to_vec())),
                        }
                    }
                }
            }
        }
        Ok(members)
    }

    #[test]
    fn files_come_out_with_their_holes_attributes_and_names() {
        let map = b"2\n4096\n3\n1000000\n2\n";
        let sparse = [&filled(map)[..], b"abcde"].concat();
        let archive = [
            member("etc/", b'5', &[], b""),
            member(
                "short",
                b'0',
                &[
                    ("path", b"a long name"),
                    ("mtime", b"-1.25"),
                    ("SCHILY.xattr.user.a%3Db", b"x\0y"),
                ],
                b"hello",
            ),
            member("link", b'2', &[("linkpath", b"/etc/passwd")], b""),
            member(
                "GNUSparseFile.0/big",
                b'0',
                &[
                    ("GNU.sparse.major", b"1"),
                    ("GNU.sparse.minor", b"0"),
                    ("GNU.sparse.name", b"big"),
                    ("GNU.sparse.realsize", b"2000000"),
                ],
                &sparse,
            ),
            END.to_vec(),
        ]
        .concat();
        for at_once in [1, 511, 512, 10_000] {
            let found = read(&archive, at_once).expect("it is an archive");
            assert_eq!(found.len(), 4, "{at_once}");
            assert_eq!((found[0].0.kind.clone(), found[0].0.mode), (Kind::Folder, 0o6755));
            let (file, contents) = &found[1];
            assert_eq!(
                (&file.path[..], file.size, file.modified),
                (&b"a long name"[..], 5, (-2, 750_000_000))
            );
            assert_eq!((file.owner, file.group), (7, 8));
            assert_eq!(file.attributes, [(b"user.a=b".to_vec(), b"x\0y".to_vec())]);
            assert_eq!(contents, &[(0, b"hello".to_vec())]);
            assert_eq!(found[2].0.kind, Kind::Link(b"/etc/passwd".to_vec()));
            let (big, contents) = &found[3];
            assert_eq!((&big.path[..], big.size), (&b"big"[..], 2_000_000));
            assert_eq!(contents, &[(4096, b"abc".to_vec()), (1_000_000, b"de".to_vec())]);
        }
    }

    #[test]
    fn large_numbers_are_binary_and_old_times_are_before_1970() {
        assert_eq!(number(&[0x80, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0]), Ok(2 << 32));
        assert_eq!(number(b"0000644\0"), Ok(0o644));
        assert_eq!(time_of(b"-0.5"), Some((-1, 500_000_000)));
        assert_eq!(time_of(b"13569465600.123456789"), Some((13_569_465_600, 123_456_789)));
    }

    proptest! {
        #[test]
        fn a_damaged_archive_ends_nothing(changes in prop::collection::vec((0_usize..4000, any::<u8>()), 0..20), at_once in 1_usize..2000) {
            let mut archive = [member("a", b'0', &[("GNU.sparse.major", b"1"), ("size", b"9")], b"1\n0\n5\n"), END.to_vec()].concat();
            for (at, byte) in changes {
                if let Some(there) = archive.get_mut(at) {
                    *there = byte;
                }
            }
            let _ = read(&archive, at_once);
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..3000)) {
            let _ = read(&bytes, 512);
            let _ = records(&bytes);
            let _ = map_of(&bytes);
        }
    }
}
