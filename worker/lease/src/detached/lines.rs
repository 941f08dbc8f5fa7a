//! The protocol between two processes on a socket: one JSON value per line.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Longest line. A request for a VM with the maximum number of disks takes a tenth of it.
const LINE_MAX: u64 = 1 << 20;

/// Reads the next value; none: the peer has closed the connection. Not cancel safe: dropping the future loses the bytes read so far.
pub async fn read<T: DeserializeOwned>(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<T>> {
    read_within(from, LINE_MAX).await
}

/// As [`read`], for lines of at most `max` bytes.
pub async fn read_within<T: DeserializeOwned>(
    from: &mut (impl AsyncBufRead + Unpin),
    max: u64,
) -> io::Result<Option<T>> {
    let mut line = Vec::new();
    from.take(max).read_until(b'\n', &mut line).await?;
    match line.pop() {
        None => Ok(None),
        Some(b'\n') => Ok(Some(serde_json::from_slice(&line)?)),
        Some(_) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a line is too long, or has no end",
        )),
    }
}

pub async fn write(to: &mut (impl AsyncWrite + Unpin), value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    to.write_all(&line).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn half_a_line_and_an_endless_one_are_errors() {
        let endless = vec![b' '; LINE_MAX as usize + 5];
        for wrong in [b"5".as_slice(), b"\"five\"\n", endless.as_slice()] {
            let mut from = wrong;
            assert!(read::<u32>(&mut from).await.is_err());
        }
    }
}
