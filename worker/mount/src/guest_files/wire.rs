//! Parses the image's output on its ports (`files-image/answer`). Pure.
//!
//! All output is untrusted: a file system of the point may have compromised the image's kernel.
//! So every length is bounded, and no output is trusted as a path on this host.

use std::fmt::Write as _;

use bytes::{Buf as _, Bytes, BytesMut};

/// Longest answer that is collected as a whole.
pub(super) const TEXT_MAX: usize = 4 << 20;
/// Longest error output.
const COMPLAINTS_MAX: usize = 64 << 10;
/// Longest line after a token, with the exit status and a length.
const END_MAX: usize = 32;
/// Longest entry of a listing. Linux limits a path and a link target to 4096 bytes each, but a search may find deeper files.
const ENTRY_MAX: usize = 256 << 10;
/// Fields in each entry of a listing.
const FIELDS: usize = 10;
/// Most block devices that are accepted.
const DEVICES_MAX: usize = 4096;

/// GPT and MBR partition types that the image cannot read.
const UNREAD: [(&str, &str); 3] = [
    ("af9b60a0-1431-4f62-bc68-3311714a69ad", "dynamic disks of Windows"),
    ("0x42", "dynamic disks of Windows"),
    ("e75caf8f-f680-4cee-afa3-b001e56efc2d", "Storage Spaces of Windows"),
];

/// Target prefix of the link that the image shows for a file or directory that only Windows can read, such as a cloud file.
const FOR_WINDOWS: &[u8] = b"unsupported reparse";
/// The link target of an app execution alias. Every Windows user has some, and they have no contents.
const APP: &[u8] = b"unsupported reparse tag 0x8000001b";

/// Whether a link with this target stands for a file that only Windows can read.
pub(super) fn is_for_windows(target: &[u8]) -> bool {
    target.starts_with(FOR_WINDOWS) && target != APP
}

/// Invalid output from the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the image gave an invalid answer: {0}")]
pub struct ProtocolError(pub(super) &'static str);

/// Encodes an argument of a request: safe bytes as they are, others as `\0ooo`.
pub(super) fn word(bytes: &[u8]) -> String {
    let mut word = String::with_capacity(bytes.len());
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || b"/._-".contains(byte) {
            word.push(char::from(*byte));
        } else {
            write!(word, "\\0{byte:03o}").expect("a string takes everything");
        }
    }
    word
}

/// A piece of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Piece {
    Body(Bytes),
    End(End),
}

/// How a request ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct End {
    /// The exit status.
    pub(super) status: u32,
    /// The tools' error output.
    pub(super) complaints: Vec<u8>,
}

/// A streaming parser for an answer: the body, the request's token, the exit status, and error output.
#[derive(Debug)]
pub(super) struct Reply {
    token: String,
    buffer: BytesMut,
    /// The exit status and the length of the error output, which follow the token.
    end: Option<(u32, usize)>,
}

impl Reply {
    pub(super) fn new(token: String) -> Self {
        Self {
            token,
            buffer: BytesMut::new(),
            end: None,
        }
    }

    /// Adds input. Bytes after the end of the answer are ignored.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next piece. None: more input is needed.
    pub(super) fn take(&mut self) -> Result<Option<Piece>, ProtocolError> {
        if self.end.is_none() {
            let token = self.token.as_bytes();
            match find(&self.buffer, token) {
                Some(0) => {
                    let behind = &self.buffer[token.len()..];
                    let Some(line) = behind.iter().take(END_MAX).position(|byte| *byte == b'\n') else {
                        return match behind.len() > END_MAX {
                            true => Err(ProtocolError("an answer has no end")),
                            false => Ok(None),
                        };
                    };
                    self.end = Some(end_of(&behind[..line])?);
                    self.buffer.advance(token.len() + line + 1);
                }
                Some(at) => return Ok(Some(Piece::Body(self.buffer.split_to(at).freeze()))),
                None => {
                    // The buffer may end with a partial token.
                    let sure = self.buffer.len().saturating_sub(token.len() - 1);
                    let body = (sure > 0).then(|| Piece::Body(self.buffer.split_to(sure).freeze()));
                    return Ok(body);
                }
            }
        }
        let Some((status, length)) = self.end.filter(|(_, length)| self.buffer.len() >= *length) else {
            return Ok(None);
        };
        let complaints = self.buffer.split_to(length).to_vec();
        Ok(Some(Piece::End(End { status, complaints })))
    }
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    let first = wanted.first()?;
    let mut from = 0;
    while let Some(at) = bytes[from..].iter().position(|byte| byte == first) {
        let at = from + at;
        if bytes[at..].starts_with(wanted) {
            return Some(at);
        }
        from = at + 1;
    }
    None
}

/// ` STATUS LENGTH`.
fn end_of(line: &[u8]) -> Result<(u32, usize), ProtocolError> {
    let text = std::str::from_utf8(line).ok();
    let numbers = text.and_then(|text| {
        let (status, length) = text.trim_start().split_once(' ')?;
        Some((status.parse().ok()?, length.parse().ok()?))
    });
    numbers
        .filter(|(_, length)| *length <= COMPLAINTS_MAX)
        .ok_or(ProtocolError("an answer ends in a wrong way"))
}

pub use tresor_vocabulary::values::FileKind;

/// A file's metadata as the image reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileStat {
    /// Its path in the image.
    pub(super) path: Vec<u8>,
    pub(super) kind: FileKind,
    /// Permissions, including the setuid, setgid and sticky bits.
    pub(super) mode: u32,
    pub(super) owner: u32,
    pub(super) group: u32,
    pub(super) links: u64,
    pub(super) size: u64,
    /// Bytes allocated on disk.
    pub(super) allocated: u64,
    /// Unix time in seconds, and nanoseconds.
    pub(super) modified: (i64, u32),
    /// The target of a symbolic link.
    pub(super) target: Vec<u8>,
}

/// A streaming parser for file listings.
#[derive(Debug, Default)]
pub(super) struct Listing {
    buffer: BytesMut,
}

impl Listing {
    /// Consumes input, and returns the complete entries.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Result<Vec<FileStat>, ProtocolError> {
        self.buffer.extend_from_slice(bytes);
        let mut found = Vec::new();
        while let Some(length) = entry_length(&self.buffer) {
            let entry = self.buffer.split_to(length);
            found.push(entry_of(&entry)?);
        }
        if self.buffer.len() > ENTRY_MAX {
            return Err(ProtocolError("a file has a path that is too long"));
        }
        Ok(found)
    }

    /// Checks that the input did not end within an entry.
    pub(super) fn finish(&self) -> Result<(), ProtocolError> {
        match self.buffer.is_empty() {
            true => Ok(()),
            false => Err(ProtocolError("the description of a file ends early")),
        }
    }
}

fn entry_length(bytes: &[u8]) -> Option<usize> {
    let ends = bytes.iter().enumerate().filter(|(_, byte)| **byte == 0);
    ends.map(|(at, _)| at + 1).nth(FIELDS - 1)
}

fn entry_of(bytes: &[u8]) -> Result<FileStat, ProtocolError> {
    let wrong = ProtocolError("the description of a file is wrong");
    let fields: Vec<&[u8]> = bytes.split(|byte| *byte == 0).collect();
    let text = |at: usize| std::str::from_utf8(fields[at]).map_err(|_| wrong);
    let number = |at: usize| text(at)?.parse::<u64>().map_err(|_| wrong);
    let small = |at: usize| u32::try_from(number(at)?).map_err(|_| wrong);
    Ok(FileStat {
        kind: match fields[0] {
            b"f" => FileKind::File,
            b"d" => FileKind::Folder,
            b"l" => FileKind::Link,
            _ => FileKind::Special,
        },
        mode: u32::from_str_radix(text(1)?, 8).map_err(|_| wrong)? & 0o7777,
        owner: small(2)?,
        group: small(3)?,
        links: number(4)?,
        size: number(5)?,
        allocated: number(6)?.saturating_mul(512),
        modified: time_of(text(7)?).ok_or(wrong)?,
        path: fields[8].to_vec(),
        target: fields[9].to_vec(),
    })
}

/// `-1.1230000000` is 0.877 seconds before 1970: `find` writes whole seconds, and the nanoseconds that follow them.
fn time_of(text: &str) -> Option<(i64, u32)> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    Some((seconds, digits.parse().ok()?))
}

/// A block device in the image: a disk of the point, a partition, a volume or an array.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Device {
    /// In the image: `vda1`, `dm-3`.
    pub(super) name: String,
    /// The index of the point's disk that the device is on.
    pub(super) disk: Option<usize>,
    pub(super) partition: Option<u32>,
    /// `GROUP/VOLUME` of LVM, or the name of an array.
    pub(super) volume: Option<String>,
    /// The encrypted container, if this device is its unlocked mapping.
    pub(super) unlocked: Option<String>,
    /// The first device that a volume or an array is on.
    pub(super) below: String,
    /// `ext4`, `crypto_LUKS`.
    pub(super) format: String,
    /// The device holds a file system.
    pub(super) has_files: bool,
    pub(super) uuid: String,
    pub(super) label: String,
    /// In the format of `PARTUUID`.
    pub(super) partition_uuid: String,
    /// The partition's offset in bytes.
    pub(super) offset: u64,
    /// The mount point in the image.
    pub(super) folder: Option<String>,
    /// The default btrfs subvolume; empty for the top level. None: an older image, which does not report it.
    pub(super) subvolume: Option<String>,
    /// Why the device's files cannot be read.
    pub(super) problem: Option<String>,
}

/// Decodes `\x20` in a value that `blkid` has encoded.
fn decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, more)) = rest.split_first() {
        let code = more.strip_prefix(b"x").and_then(|more| more.get(..2));
        let code = code.and_then(|code| u8::from_str_radix(std::str::from_utf8(code).ok()?, 16).ok());
        match code.filter(|_| *first == b'\\') {
            Some(byte) => {
                bytes.push(byte);
                rest = &more[3..];
            }
            None => {
                bytes.push(*first);
                rest = more;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Parses the output of `scan`: the devices, and the tools' warnings.
pub(super) fn devices(text: &[u8]) -> Result<(Vec<Device>, Option<String>), ProtocolError> {
    let text = String::from_utf8_lossy(text);
    let (mut devices, mut complaint) = (Vec::new(), None);
    let mut device = Device::default();
    for line in text.lines() {
        let Some((name, value)) = line.split_once('=') else {
            if !device.name.is_empty() {
                devices.push(std::mem::take(&mut device));
            }
            continue;
        };
        let text = || Some(value.trim().to_owned()).filter(|value| !value.is_empty());
        match name {
            "device" => value.clone_into(&mut device.name),
            "disk" => device.disk = value.parse().ok(),
            "below" => value.trim().clone_into(&mut device.below),
            "mapped" => device.unlocked = value.strip_prefix("open-").map(str::to_owned),
            "volume" | "array" => device.volume = text(),
            "ID_FS_TYPE" => value.clone_into(&mut device.format),
            "ID_FS_USAGE" => device.has_files = value == "filesystem",
            "ID_FS_UUID_ENC" => device.uuid = decoded(value),
            "ID_FS_LABEL_ENC" => device.label = decoded(value),
            "ID_PART_ENTRY_NUMBER" => device.partition = value.parse().ok(),
            "ID_PART_ENTRY_TYPE" => {
                let unread = UNREAD.iter().find(|(kind, _)| value.eq_ignore_ascii_case(kind));
                device.problem = unread.map(|(_, what)| format!("this image reads no {what}"));
            }
            "ID_PART_ENTRY_UUID" => value.clone_into(&mut device.partition_uuid),
            "ID_PART_ENTRY_OFFSET" => device.offset = value.parse::<u64>().unwrap_or(0).saturating_mul(512),
            "folder" => device.folder = text(),
            "default" => device.subvolume = Some(value.to_owned()),
            "problem" => device.problem = text(),
            "complaint" => complaint = text(),
            _ => {}
        }
        if devices.len() > DEVICES_MAX {
            return Err(ProtocolError("there are too many devices"));
        }
    }
    Ok((devices, complaint))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// All pieces of an answer that comes in pieces of so many bytes.
    fn read(bytes: &[u8], at_once: usize) -> Result<(Vec<u8>, Option<End>), ProtocolError> {
        let mut reply = Reply::new(String::from("0123456789abcdef"));
        let (mut body, mut end) = (Vec::new(), None);
        for piece in bytes.chunks(at_once) {
            reply.feed(piece);
            while let Some(piece) = reply.take()? {
                match piece {
                    Piece::Body(bytes) => body.extend_from_slice(&bytes),
                    Piece::End(found) => {
                        end = Some(found);
                        break;
                    }
                }
            }
        }
        Ok((body, end))
    }

    proptest! {
        #[test]
        fn an_answer_is_the_same_however_it_comes_in(body in prop::collection::vec(0_u8..4, 0..200), at_once in 1_usize..60) {
            // Many of these bodies have parts of the token.
            let body: Vec<u8> = body.iter().flat_map(|part| [&b"0123"[..], b"0", b"0123456789abcde", b"\n"][usize::from(*part)]).copied().collect();
            let answer = [&body[..], b"0123456789abcdef 2 5\nwrong"].concat();
            let (found, end) = read(&answer, at_once).expect("it is an answer");
            prop_assert_eq!(found, body);
            prop_assert_eq!(end, Some(End { status: 2, complaints: b"wrong".to_vec() }));
        }

        #[test]
        fn nonsense_ends_nothing(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = read(&[b"0123456789abcdef", &bytes[..]].concat(), 7);
            let _ = Listing::default().feed(&bytes);
            let _ = devices(&bytes);
        }
    }

    #[test]
    fn an_answer_that_promises_too_much_is_refused() {
        assert!(read(b"0123456789abcdef 0 65537\n", 100).is_err());
        assert!(read(b"0123456789abcdef 0\n", 100).is_err());
        assert!(read(&[&b"0123456789abcdef "[..], &[b'1'; 40]].concat(), 100).is_err());
    }

    #[test]
    fn names_of_any_bytes_are_words() {
        assert_eq!(word(b"/etc/fstab"), "/etc/fstab");
        assert_eq!(word(b"a b\\\n\xe4"), r"a\0040b\0134\0012\0344");
    }

    #[test]
    fn files_are_told_apart_by_their_fields() {
        let line = b"f\x006644\x00100000\x0070\x002\x00123457\x00248\x00-1.1234567890\x00/v/0/new\nline\x00\0l\x00777\x000\x000\x001\x005\x000\x002180000000.5\x00/v/0/lib\x00usr/lib\0";
        for at_once in [1, 7, line.len()] {
            let mut listing = Listing::default();
            let found: Vec<FileStat> = line
                .chunks(at_once)
                .flat_map(|piece| listing.feed(piece).expect("it is a listing"))
                .collect();
            assert_eq!(listing.finish(), Ok(()));
            assert_eq!(found.len(), 2);
            assert_eq!((found[0].kind, found[0].mode), (FileKind::File, 0o6644));
            assert_eq!(found[0].path, b"/v/0/new\nline");
            assert_eq!(found[0].modified, (-1, 123_456_789));
            assert_eq!((found[0].owner, found[0].allocated), (100_000, 248 * 512));
            assert_eq!((found[1].kind, &found[1].target[..]), (FileKind::Link, &b"usr/lib"[..]));
            assert_eq!(found[1].modified, (2_180_000_000, 500_000_000));
        }
        let mut listing = Listing::default();
        assert_eq!(listing.feed(b"f\x00644\0"), Ok(Vec::new()));
        assert!(listing.finish().is_err());
    }

    #[test]
    fn devices_say_what_is_on_them() {
        let text = b"device=vda1\ndisk=0\nmapped=\nID_FS_LABEL_ENC=my\\x20disk\nID_FS_UUID_ENC=ab-cd\nID_FS_TYPE=ext4\nID_FS_USAGE=filesystem\nID_PART_ENTRY_NUMBER=1\nID_PART_ENTRY_OFFSET=2048\nID_PART_ENTRY_UUID=11\nbelow=\nfolder=/v/0\ndefault=@/old root \n\ndevice=dm-0\ndisk=\nmapped=open-vdb\nbelow=vdb\nvolume=vg0/root\nID_FS_TYPE=zfs_member\nproblem=this image reads no zfs_member\n\ncomplaint=a disk is missing\n";
        let (found, complaint) = devices(text).expect("they are devices");
        assert_eq!(complaint.as_deref(), Some("a disk is missing"));
        let first = Device {
            name: String::from("vda1"),
            disk: Some(0),
            partition: Some(1),
            format: String::from("ext4"),
            has_files: true,
            uuid: String::from("ab-cd"),
            label: String::from("my disk"),
            partition_uuid: String::from("11"),
            offset: 1 << 20,
            folder: Some(String::from("/v/0")),
            subvolume: Some(String::from("@/old root ")),
            ..Device::default()
        };
        assert_eq!(found[0], first);
        assert_eq!(found[1].below, "vdb");
        assert_eq!(found[1].unlocked.as_deref(), Some("vdb"));
        assert_eq!(found[1].volume.as_deref(), Some("vg0/root"));
        assert!(found[1].problem.is_some() && !found[1].has_files);

        let text = b"device=vdb2\nID_PART_ENTRY_TYPE=af9b60a0-1431-4f62-bc68-3311714a69ad\n\n";
        let (found, _) = devices(text).expect("it is a device");
        let problem = found[0].problem.as_deref();
        assert_eq!(problem, Some("this image reads no dynamic disks of Windows"));
    }
}
