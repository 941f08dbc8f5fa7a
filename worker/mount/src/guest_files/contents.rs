//! Extracts the contents of a single file from its archive.

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};

use super::archive::{Archive, Kind, Piece};
use super::wire::ProtocolError;
use super::{Archived, FilesError, GuestPath};

/// Fills the holes of a sparse file.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

struct ContentsReader {
    path: GuestPath,
    pieces: Archived,
    archive: Archive,
    /// Bytes of the file passed on so far.
    at: u64,
    /// The apparent size, once the header has arrived.
    size: Option<u64>,
    /// Pending data, with their offset.
    data: Option<(u64, Bytes)>,
    is_over: bool,
}

/// Streams the contents of the file in an archive of `path`.
pub(super) fn contents(path: GuestPath, pieces: Archived) -> Archived {
    let coming = ContentsReader {
        path,
        pieces,
        archive: Archive::new(),
        at: 0,
        size: None,
        data: None,
        is_over: false,
    };
    stream::try_unfold(coming, next).boxed()
}

async fn next(mut file: ContentsReader) -> Result<Option<(Bytes, ContentsReader)>, FilesError> {
    loop {
        let hole_ends = match &file.data {
            Some((offset, _)) => *offset,
            None if file.is_over => file.size.unwrap_or(0),
            None => 0,
        };
        if file.at < hole_ends {
            let length = (hole_ends - file.at).min(ZEROS.len() as u64);
            file.at += length;
            return Ok(Some((Bytes::from_static(&ZEROS[..length as usize]), file)));
        }
        if let Some((_, data)) = file.data.take() {
            file.at += data.len() as u64;
            return Ok(Some((data, file)));
        }
        if file.is_over {
            // Drain the stream: read errors are reported at its end.
            match file.pieces.next().await.transpose()? {
                Some(_) => continue,
                None => return Ok(None),
            }
        }
        match file.archive.take()? {
            Some(Piece::Member(member)) if member.kind == Kind::File && file.size.is_none() => {
                file.size = Some(member.size);
            }
            Some(Piece::Member(_)) => return Err(FilesError::NoFile(file.path)),
            Some(Piece::Data { offset, data }) => file.data = Some((offset, data)),
            Some(Piece::End) => file.is_over = true,
            None => match file.pieces.next().await.transpose()? {
                Some(piece) => file.archive.feed(&piece),
                None => return Err(ProtocolError("the archive ends too early").into()),
            },
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use futures::TryStreamExt as _;

    use super::super::archive::tests::{END, member};
    use super::*;

    async fn read(archive: Vec<Vec<u8>>) -> Result<Vec<u8>, FilesError> {
        let bytes = archive.concat();
        // Cut where no header ends.
        let pieces: Vec<_> = bytes
            .chunks(700)
            .map(|piece| Ok(Bytes::copy_from_slice(piece)))
            .collect();
        let path = GuestPath::parse(b"/f").unwrap();
        let found: Vec<Bytes> = contents(path, stream::iter(pieces).boxed()).try_collect().await?;
        Ok(found.concat())
    }

    #[tokio::test]
    async fn a_file_comes_out_as_it_was() {
        for length in [0, 1, 512, 5000] {
            let text: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let found = read(vec![member("f", b'0', &[], &text), END.to_vec()]).await;
            assert_eq!(found.unwrap(), text);
        }
    }

    #[tokio::test]
    async fn holes_are_zeros() {
        let records: [(&str, &[u8]); 4] = [
            ("GNU.sparse.major", b"1"),
            ("GNU.sparse.minor", b"0"),
            ("GNU.sparse.name", b"f"),
            ("GNU.sparse.realsize", b"200000"),
        ];
        let mut stored = b"1\n100000\n3\n".to_vec();
        stored.resize(512, 0);
        stored.extend_from_slice(b"abc");
        let found = read(vec![member("f", b'0', &records, &stored), END.to_vec()])
            .await
            .unwrap();
        assert_eq!((found.len(), &found[100_000..100_003]), (200_000, &b"abc"[..]));
        assert_eq!(found.iter().filter(|byte| **byte != 0).count(), 3);
    }

    #[tokio::test]
    async fn nothing_else_is_taken_for_a_file() {
        let folder = read(vec![member("f", b'5', &[], b""), END.to_vec()]).await;
        assert!(matches!(folder, Err(FilesError::NoFile(_))), "{folder:?}");
        let two = vec![member("f", b'0', &[], b"a"), member("g", b'0', &[], b"b"), END.to_vec()];
        assert!(matches!(read(two).await, Err(FilesError::NoFile(_))));
        let cut = read(vec![member("f", b'0', &[], b"abc")]).await;
        assert!(matches!(cut, Err(FilesError::ProtocolError(_))), "{cut:?}");
    }
}
