//! The edges (head and tail) of a disk, which an in-place restore writes last. Pure.

use bytes::Bytes;
use tresor_worker_disk::unfinished::{HEAD, SECTOR, TAIL};
use tresor_worker_host::extent::Extent;

/// Buffers the final content of a disk's edges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Edges {
    head: Vec<u8>,
    tail_at: u64,
    tail: Vec<u8>,
}

impl Edges {
    /// Zeroed edges for a disk of `size` bytes, or `None` if the disk is too small.
    pub(super) fn blank(size: u64) -> Option<Self> {
        if size < 2 * (HEAD + TAIL) {
            return None;
        }
        let tail_at = (size - TAIL) / SECTOR as u64 * SECTOR as u64;
        Some(Self {
            head: vec![0; HEAD as usize],
            tail_at,
            tail: vec![0; (size - tail_at) as usize],
        })
    }

    pub(super) fn extents(&self) -> [Extent; 2] {
        let length = |part: &[u8]| part.len() as u64;
        [
            Extent {
                offset: 0,
                length: length(&self.head),
            },
            Extent {
                offset: self.tail_at,
                length: length(&self.tail),
            },
        ]
    }

    /// Head and tail, as a home saves them.
    #[cfg(test)]
    fn bytes(&self) -> Vec<u8> {
        [self.head.as_slice(), &self.tail].concat()
    }

    /// Loads saved edges. Returns false if they belong to a disk of another size.
    pub(super) fn fill(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() == self.head.len() + self.tail.len();
        if fits {
            let (head, tail) = bytes.split_at(self.head.len());
            self.head.copy_from_slice(head);
            self.tail.copy_from_slice(tail);
        }
        fits
    }

    fn parts(&mut self) -> [(u64, &mut Vec<u8>); 2] {
        [(0, &mut self.head), (self.tail_at, &mut self.tail)]
    }

    /// The part of an extent between the edges. It may be empty.
    fn between(&self, extent: Extent) -> Extent {
        extent.clip(Extent::between(self.head.len() as u64, self.tail_at))
    }

    /// Buffers the part of a write that overlaps the edges. Returns the rest, which goes to the disk.
    pub(super) fn write(&mut self, offset: u64, data: &Bytes) -> Option<(u64, Bytes)> {
        let all = Extent {
            offset,
            length: data.len() as u64,
        };
        let piece = |part: Extent| (part.offset - offset) as usize..(part.end() - offset) as usize;
        for (at, bytes) in self.parts() {
            let part = all.clip(Extent {
                offset: at,
                length: bytes.len() as u64,
            });
            if !part.is_empty() {
                let to = (part.offset - at) as usize;
                bytes[to..to + part.length as usize].copy_from_slice(&data[piece(part)]);
            }
        }
        let rest = self.between(all);
        (!rest.is_empty()).then(|| (rest.offset, data.slice(piece(rest))))
    }

    /// As [`Self::write`], with zeros.
    pub(super) fn zero(&mut self, extent: Extent) -> Extent {
        for (at, bytes) in self.parts() {
            let part = extent.clip(Extent {
                offset: at,
                length: bytes.len() as u64,
            });
            if !part.is_empty() {
                let to = (part.offset - at) as usize;
                bytes[to..to + part.length as usize].fill(0);
            }
        }
        self.between(extent)
    }

    /// Overlays the edges on data that was read from the disk at `offset`.
    pub(super) fn show(&mut self, offset: u64, buffer: &mut [u8]) {
        let all = Extent {
            offset,
            length: buffer.len() as u64,
        };
        for (at, bytes) in self.parts() {
            let part = all.clip(Extent {
                offset: at,
                length: bytes.len() as u64,
            });
            if !part.is_empty() {
                let (to, from) = ((part.offset - offset) as usize, (part.offset - at) as usize);
                let length = part.length as usize;
                buffer[to..to + length].copy_from_slice(&bytes[from..from + length]);
            }
        }
    }

    /// The final writes, in order. The first sector is written last and separately, because it holds the mark.
    pub(super) fn last_writes(&self) -> ([(u64, Bytes); 2], (u64, Bytes)) {
        let head = Bytes::copy_from_slice(&self.head);
        (
            [
                (self.tail_at, Bytes::copy_from_slice(&self.tail)),
                (SECTOR as u64, head.slice(SECTOR..)),
            ],
            (0, head.slice(..SECTOR)),
        )
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    /// The content of a disk with `edges` overlaid.
    fn shown(edges: &mut Edges, disk: &[u8]) -> Vec<u8> {
        let mut shown = disk.to_vec();
        edges.show(0, &mut shown);
        shown
    }

    #[test]
    fn writes_anywhere_come_to_the_same_as_on_a_plain_disk() {
        let size = SIZE + 700;
        let mut edges = Edges::blank(size).unwrap();
        let mut disk = vec![0; size as usize];
        let mut expected = disk.clone();
        let ranges = [
            (0, 4096),
            (HEAD - 4096, 8192),
            (HEAD, 512),
            (4096, size - 4096),
            (size - TAIL - 8192, 16384),
            (size - 700, 700),
        ];
        for (value, (offset, length)) in (1_u8..).zip(ranges) {
            let data = Bytes::from(vec![value; length as usize]);
            expected[offset as usize..][..length as usize].fill(value);
            if let Some((at, rest)) = edges.write(offset, &data) {
                assert!(at >= HEAD && at + rest.len() as u64 <= size - TAIL);
                disk[at as usize..][..rest.len()].copy_from_slice(&rest);
            }
            assert!(shown(&mut edges, &disk) == expected, "{offset}+{length}");
        }
        let hole = Extent {
            offset: 512,
            length: size - 1024,
        };
        let rest = edges.zero(hole);
        disk[rest.offset as usize..rest.end() as usize].fill(0);
        expected[512..size as usize - 512].fill(0);
        assert!(shown(&mut edges, &disk) == expected);
        let (first, last) = edges.last_writes();
        for (at, data) in first.into_iter().chain([last]) {
            disk[at as usize..][..data.len()].copy_from_slice(&data);
        }
        assert!(disk == expected);
    }

    #[test]
    fn they_are_kept_for_a_disk_of_the_same_size_alone() {
        let mut edges = Edges::blank(SIZE).unwrap();
        edges.write(0, &Bytes::from(vec![7; 512]));
        let mut again = Edges::blank(SIZE).unwrap();
        assert!(again.fill(&edges.bytes()));
        assert_eq!(again, edges);
        assert!(!Edges::blank(SIZE + 512).unwrap().fill(&edges.bytes()[1..]));
        assert_eq!(Edges::blank(HEAD), None);
    }
}
