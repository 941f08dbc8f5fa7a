//! Filters out of an archive the files that only Windows can read, and reports their names at its end.
//!
//! The image shows each such file as a link, which must not be mistaken for the file. Headers are buffered until their member is known.
//! Contents pass through unchanged.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, StreamExt as _};
use tresor_vocabulary::escaped::escaped;

use super::super::wire::{ProtocolError, is_for_windows};
use super::super::{Archived, FilesError};
use super::{Archive, BLOCK, Kind, MORE_MAX, Piece, State};

/// Most files that the report names.
const NAMED_MAX: usize = 20;
/// Most bytes of remembered names: a volume may have millions of such files. A hard link to a forgotten name stays in the archive, dangling.
const KEPT_MAX: usize = 16 << 20;
/// Longest headers of one member.
const HELD_MAX: usize = 2 * MORE_MAX;
/// The archive member that lists the missing files.
const NOTE: &str = "files that are missing.txt";

/// How the receiver of an archive learns that files are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum OmissionReport {
    /// An error follows the complete archive.
    Error,
    /// An extra member of the archive reports it, because a browser discards a download that ends with an error.
    Note,
}

/// The state of the streaming filter.
pub(in super::super) struct ArchiveFilter {
    archive: Archive,
    /// The next member's headers, as received so far.
    held: BytesMut,
    /// Bytes of contents still to pass through.
    passing: u64,
    /// The number of omitted files. `names` has their names.
    missing: u64,
    names: BTreeSet<Vec<u8>>,
    kept: usize,
    /// All members have arrived.
    is_complete: bool,
}

impl Archive {
    /// How many more bytes the parser needs to make progress.
    fn lacks(&self) -> usize {
        let wanted = match &self.state {
            State::More { length, .. } => length.next_multiple_of(BLOCK),
            _ => BLOCK,
        };
        // The buffered bytes were not enough, so ask for at least one more.
        wanted.saturating_sub(self.buffer.len()).max(1)
    }

    /// Skips the contents of the last member. Returns their padded length.
    fn skip(&mut self) -> u64 {
        match std::mem::replace(&mut self.state, State::Header) {
            State::Map { left, .. } => left.next_multiple_of(BLOCK as u64),
            State::Contents(contents) => contents.left + contents.fill as u64,
            _ => 0,
        }
    }
}

impl ArchiveFilter {
    pub(in super::super) fn new() -> Self {
        Self {
            archive: Archive::new(),
            held: BytesMut::new(),
            passing: 0,
            missing: 0,
            names: BTreeSet::new(),
            kept: 0,
            is_complete: false,
        }
    }

    /// Consumes input, and returns the bytes to pass on.
    pub(in super::super) fn feed(&mut self, mut bytes: &[u8]) -> Result<Bytes, ProtocolError> {
        let mut passed = BytesMut::with_capacity(self.held.len() + bytes.len());
        // Ignore the padding after the end of the archive.
        while !bytes.is_empty() && !self.is_complete {
            if self.passing > 0 {
                let length = self.passing.min(bytes.len() as u64) as usize;
                passed.extend_from_slice(&bytes[..length]);
                bytes = &bytes[length..];
                self.passing -= length as u64;
                continue;
            }
            let (piece, rest) = bytes.split_at(self.archive.lacks().min(bytes.len()));
            bytes = rest;
            self.archive.feed(piece);
            self.held.extend_from_slice(piece);
            match self.archive.take()? {
                Some(Piece::Member(member)) => {
                    let headers = self.held.split();
                    self.passing = self.archive.skip();
                    match &member.kind {
                        Kind::Link(target) if is_for_windows(target) => self.leave_out(member.path),
                        Kind::HardLink(target) if self.names.contains(target) => self.leave_out(member.path),
                        _ => passed.extend_from_slice(&headers),
                    }
                }
                Some(Piece::End) => self.is_complete = true,
                _ if self.held.len() > HELD_MAX => {
                    return Err(ProtocolError("a file of the archive has too many headers"));
                }
                _ => {}
            }
        }
        Ok(passed.freeze())
    }

    fn leave_out(&mut self, path: Vec<u8>) {
        self.missing += 1;
        if self.kept < KEPT_MAX {
            self.kept += path.len();
            self.names.insert(path);
        }
    }

    /// The names of the omitted files.
    fn left_out(&self) -> Option<String> {
        let plain = |name: &Vec<u8>| escaped(name.strip_prefix(b"./").unwrap_or(name));
        let names: Vec<String> = self.names.iter().take(NAMED_MAX).map(plain).collect();
        let names = names.join(", ");
        match self.missing.saturating_sub(NAMED_MAX as u64) {
            _ if self.missing == 0 => None,
            0 => Some(names),
            more => Some(format!("{names}, and {more} more")),
        }
    }

    /// The archive's trailer, and the error that follows it. `failure` is the producer's error. `now` is Unix time in seconds.
    fn finish(&self, failure: Option<FilesError>, telling: OmissionReport, now: i64) -> (Vec<u8>, Option<FilesError>) {
        if !self.is_complete {
            let early = || FilesError::Incomplete(String::from("the archive ends early"));
            return (Vec::new(), Some(failure.unwrap_or_else(early)));
        }
        let trouble = match (failure, self.left_out()) {
            (None, names) => names.map(FilesError::OnlyWindows),
            (Some(FilesError::Incomplete(why)), Some(names)) => {
                Some(FilesError::Incomplete(format!("{why}; only Windows can read {names}")))
            }
            (failure, _) => failure,
        };
        let mut end = Vec::new();
        let is_told = matches!(trouble, Some(FilesError::OnlyWindows(_) | FilesError::Incomplete(_)));
        let trouble = match trouble {
            Some(trouble) if is_told && telling == OmissionReport::Note => {
                end = file(NOTE, &format!("This archive is not complete: {trouble}\n"), now);
                None
            }
            trouble => trouble,
        };
        end.resize(end.len() + 2 * BLOCK, 0);
        (end, trouble)
    }
}

/// Encodes a text file as an archive member.
fn file(name: &str, text: &str, modified: i64) -> Vec<u8> {
    let mut file = vec![0; BLOCK];
    let mut put = |at: usize, text: &str| file[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, name);
    put(100, "0000644");
    put(108, "0000000");
    put(116, "0000000");
    put(124, &format!("{:011o}", text.len()));
    put(136, &format!("{:011o}", modified.max(0)));
    put(148, "        ");
    put(156, "0");
    put(257, "ustar\u{0}00");
    let sum: u64 = file.iter().map(|byte| u64::from(*byte)).sum();
    file[148..156].copy_from_slice(format!("{sum:06o}\u{0} ").as_bytes());
    file.extend_from_slice(text.as_bytes());
    file.resize(file.len().next_multiple_of(BLOCK), 0);
    file
}

struct FilterStream {
    pieces: Archived,
    sieve: ArchiveFilter,
    /// Set once the input has ended, with the error to return, if any.
    end: Option<Option<FilesError>>,
}

/// The archive without the files that only Windows can read.
///
/// `telling` also covers files that could not be opened. A truncated archive always ends with an error.
pub(in super::super) fn sieved(pieces: Archived, telling: OmissionReport) -> Archived {
    let coming = FilterStream {
        pieces,
        sieve: ArchiveFilter::new(),
        end: None,
    };
    stream::try_unfold(coming, move |coming| next(coming, telling)).boxed()
}

async fn next(mut coming: FilterStream, telling: OmissionReport) -> Result<Option<(Bytes, FilterStream)>, FilesError> {
    loop {
        if let Some(end) = coming.end.take() {
            return end.map_or(Ok(None), Err);
        }
        let piece = match coming.pieces.next().await {
            Some(Ok(piece)) => coming.sieve.feed(&piece)?,
            ended => {
                let failure = ended.and_then(Result::err);
                let now = jiff::Timestamp::now().as_second();
                let (end, trouble) = coming.sieve.finish(failure, telling, now);
                coming.end = Some(trouble);
                end.into()
            }
        };
        if !piece.is_empty() {
            return Ok(Some((piece, coming)));
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use futures::TryStreamExt as _;

    use super::super::tests::{END, member, read};
    use super::*;

    const CLOUD: &[u8] = b"unsupported reparse tag 0x9000001a";

    /// What is left of an archive that comes in pieces of so many bytes, and the error that follows it.
    async fn left(archive: &[u8], at_once: usize, telling: OmissionReport) -> (Vec<u8>, Option<FilesError>) {
        let pieces: Vec<_> = archive
            .chunks(at_once)
            .map(|piece| Ok(Bytes::copy_from_slice(piece)))
            .collect();
        let (mut left, mut pieces) = (Vec::new(), sieved(stream::iter(pieces).boxed(), telling));
        loop {
            match pieces.try_next().await {
                Ok(Some(piece)) => left.extend_from_slice(&piece),
                Ok(None) => return (left, None),
                Err(error) => return (left, Some(error)),
            }
        }
    }

    /// An archive of a folder of Windows, and the same without what only Windows can read.
    fn of_windows() -> (Vec<u8>, Vec<u8>) {
        let map = [&b"1\n1000000\n3\n"[..], &[0; 500]].concat();
        let sparse = [&map[..512], b"abc"].concat();
        let records: [(&str, &[u8]); 3] = [
            ("GNU.sparse.major", b"1"),
            ("GNU.sparse.name", b"zoe/big"),
            ("GNU.sparse.realsize", b"2000000"),
        ];
        let app: &[u8] = b"unsupported reparse tag 0x8000001b";
        let folder = member("zoe", b'5', &[("SCHILY.xattr.user.a", b"x")], b"");
        let cloud = member("zoe/cloud.txt", b'2', &[("linkpath", CLOUD)], b"");
        let twin = member("zoe/twin.txt", b'1', &[("linkpath", b"zoe/cloud.txt")], b"");
        let others = [
            member("zoe/big", b'0', &records, &sparse),
            member("zoe/app.exe", b'2', &[("linkpath", app)], b""),
            member("zoe/last", b'0', &[], &[7; 3000]),
            END.to_vec(),
        ]
        .concat();
        let all = [&folder[..], &cloud, &twin, &others, &[0; 5000]].concat();
        (all, [folder, others].concat())
    }

    #[tokio::test]
    async fn an_archive_has_all_other_files_and_ends_with_the_names_of_those_that_only_windows_reads() {
        let (all, others) = of_windows();
        for at_once in [1, 511, 512, 100_000] {
            let (left, error) = left(&all, at_once, OmissionReport::Error).await;
            assert_eq!(left, others, "{at_once}");
            let error = error.unwrap();
            assert!(
                matches!(&error, FilesError::OnlyWindows(names) if names == "zoe/cloud.txt, zoe/twin.txt"),
                "{error}"
            );
        }
        assert_eq!(left(&others, 700, OmissionReport::Error).await.0, others);
        assert!(left(&others, 700, OmissionReport::Error).await.1.is_none());
    }

    #[tokio::test]
    async fn an_archive_for_a_browser_names_the_missing_files_in_one_more_file() {
        let (all, others) = of_windows();
        let (left, error) = left(&all, 700, OmissionReport::Note).await;
        assert!(error.is_none(), "{error:?}");
        let is_before = others.len() - END.len();
        assert_eq!(left[..is_before], others[..is_before]);
        let found = read(&left[is_before..], 700).unwrap();
        assert_eq!(found[0].0.path, NOTE.as_bytes());
        let text = String::from_utf8(found[0].1[0].1.clone()).unwrap();
        assert!(text.contains("zoe/cloud.txt"), "{text}");
    }

    #[tokio::test]
    async fn an_archive_that_breaks_off_is_never_taken_for_a_complete_one() {
        let (all, _) = of_windows();
        for telling in [OmissionReport::Error, OmissionReport::Note] {
            let (_, error) = left(&all[..3000], 700, telling).await;
            assert!(matches!(error, Some(FilesError::Incomplete(_))), "{error:?}");
        }
    }

    #[test]
    fn whatever_else_is_missing_is_told_too() {
        let mut sieve = ArchiveFilter::new();
        sieve.feed(&of_windows().0).unwrap();
        let denied = || FilesError::Incomplete(String::from("zoe/x: Permission denied"));
        let (_, error) = sieve.finish(Some(denied()), OmissionReport::Error, 0);
        let error = error.unwrap().to_string();
        assert!(error.contains("zoe/x") && error.contains("zoe/cloud.txt"), "{error}");
        let (end, error) = sieve.finish(Some(denied()), OmissionReport::Note, 0);
        assert!(error.is_none() && end.len() > END.len());
        let (_, error) = sieve.finish(Some(FilesError::Silent), OmissionReport::Note, 0);
        assert!(matches!(error, Some(FilesError::Silent)), "{error:?}");
    }
}
