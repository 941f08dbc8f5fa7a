//! A vault's known damage, as it is sent, stored by coordinators, and written to the vault's catalogue.
//!
//! A set has a limited size. If there is more damage, the nearest spans are merged, including the gap between them.
//! So the set may have false positives, but no false negatives. At worst a backup then stores some data again.

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::released::damage::*;

/// Most spans in a set, which every backup lease carries. With thousands of damaged packs, a vault needs another copy, not a longer list.
pub const SPANS_MAX: usize = 1024;
/// The encoded size of a span: its first and its last address.
pub const SPAN_BYTES: usize = 2 * FrameAt::BYTES;
/// The encoded size of the largest set.
pub const DAMAGE_BYTES_MAX: usize = SPANS_MAX * SPAN_BYTES;

/// The address of a frame. Addresses sort by the pack's writer (cluster, session, part), then by pack and offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FrameAt {
    /// The writer's cluster or standalone node.
    pub cluster: u64,
    /// The write session.
    pub session: u64,
    /// The part of the session: the packs that one process writes.
    pub part: u64,
    /// The pack's number among those of the writer.
    pub pack: u32,
    /// The byte offset in the pack.
    pub offset: u32,
}

/// An inclusive range of frame addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Span {
    /// The lowest address in the span.
    pub first: FrameAt,
    /// The highest address in the span; not before `first`.
    pub last: FrameAt,
}

/// The bytes are not a valid encoded damage set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "is no set of damaged places: at most {SPANS_MAX} spans of {SPAN_BYTES} bytes, none of which ends before it begins"
)]
pub struct DamageDecodeError;

/// A bounded set of damaged frame addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Damage {
    /// Ascending, without overlaps.
    spans: Vec<Span>,
}

impl FrameAt {
    const BYTES: usize = 32;

    fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        for (to, number) in bytes.chunks_exact_mut(8).zip([self.cluster, self.session, self.part]) {
            to.copy_from_slice(&number.to_be_bytes());
        }
        bytes[24..28].copy_from_slice(&self.pack.to_be_bytes());
        bytes[28..].copy_from_slice(&self.offset.to_be_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (cluster, rest) = bytes.split_first_chunk()?;
        let (session, rest) = rest.split_first_chunk()?;
        let (part, rest) = rest.split_first_chunk()?;
        let (pack, rest) = rest.split_first_chunk()?;
        Some(Self {
            cluster: u64::from_be_bytes(*cluster),
            session: u64::from_be_bytes(*session),
            part: u64::from_be_bytes(*part),
            pack: u32::from_be_bytes(*pack),
            offset: u32::from_be_bytes(rest.try_into().ok()?),
        })
    }
}

impl Span {
    /// The span of a single frame.
    pub fn of_frame(at: FrameAt) -> Self {
        Self { first: at, last: at }
    }

    /// The span of all whole packs from that of `first` to that of `last`.
    pub fn of_packs(first: FrameAt, last: FrameAt) -> Self {
        Self {
            first: FrameAt { offset: 0, ..first },
            last: FrameAt {
                offset: u32::MAX,
                ..last
            },
        }
    }

    /// Whether this span is exactly one frame or one pack, and thus not the result of a merge.
    fn is_exact(&self) -> bool {
        self.first == self.last || *self == Self::of_packs(self.first, self.first)
    }

    /// The distance to the next span: the most significant field that differs, and by how much.
    fn gap(&self, next: &Self) -> (u8, u64) {
        let (a, b) = (self.last, next.first);
        let numbers = [
            (a.cluster, b.cluster),
            (a.session, b.session),
            (a.part, b.part),
            (a.pack.into(), b.pack.into()),
            (a.offset.into(), b.offset.into()),
        ];
        let differing = (0..).zip(numbers).find(|(_, (a, b))| a != b);
        differing.map_or((0, 0), |(depth, (a, b)): (u8, _)| (u8::MAX - depth, a.abs_diff(b)))
    }
}

impl FromIterator<Span> for Damage {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Self {
        let mut all: Vec<Span> = spans.into_iter().collect();
        all.sort_unstable();
        let mut spans: Vec<Span> = Vec::with_capacity(all.len().min(SPANS_MAX));
        for span in all {
            match spans.last_mut() {
                Some(before) if span.first <= before.last => before.last = before.last.max(span.last),
                _ => spans.push(span),
            }
        }
        Self { spans }.within(SPANS_MAX)
    }
}

impl Damage {
    /// Whether nothing is known to be damaged.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The spans, ascending and without overlaps.
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Whether every span is one frame or one pack. Otherwise there was too much damage, and the set names more than is damaged.
    pub fn is_exact(&self) -> bool {
        self.spans.iter().all(Span::is_exact)
    }

    /// Whether this frame must be treated as damaged. Merged spans may give false positives.
    pub fn has(&self, at: FrameAt) -> bool {
        self.span_of(at).is_some()
    }

    /// Whether damage was found in this very frame, or in its pack as a whole.
    pub fn names(&self, at: FrameAt) -> bool {
        self.span_of(at).is_some_and(Span::is_exact)
    }

    /// Whether this set is a superset of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        other.spans.iter().all(|span| self.contains(*span))
    }

    /// The union of both sets.
    #[must_use]
    pub fn with(&self, other: &Self) -> Self {
        self.spans.iter().chain(&other.spans).copied().collect()
    }

    /// Whether all of a span is in this set.
    #[doc(hidden)]
    pub fn contains(&self, span: Span) -> bool {
        self.span_of(span.first).is_some_and(|ours| span.last <= ours.last)
    }

    /// The addresses that both sets have.
    #[doc(hidden)]
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let overlaps = self.spans.iter().flat_map(|ours| {
            let start = other.spans.partition_point(|theirs| theirs.last < ours.first);
            let theirs = other.spans[start..]
                .iter()
                .take_while(|theirs| theirs.first <= ours.last);
            theirs.map(|theirs| Span {
                first: ours.first.max(theirs.first),
                last: ours.last.min(theirs.last),
            })
        });
        overlaps.collect()
    }

    /// The spans that `other` does not contain wholly.
    #[doc(hidden)]
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        self.spans
            .iter()
            .copied()
            .filter(|span| !other.contains(*span))
            .collect()
    }

    /// Reduces the set to at most `spans_max` spans (at least one), by merging the nearest neighbours and the gaps between them.
    #[must_use]
    pub fn within(self, spans_max: usize) -> Self {
        let surplus = self.spans.len().saturating_sub(spans_max.max(1));
        if surplus == 0 {
            return self;
        }
        let gaps = self.spans.windows(2).map(|pair| pair[0].gap(&pair[1]));
        let mut nearest: Vec<_> = gaps.zip(1..).collect();
        nearest.sort_unstable();
        let mut joined: Vec<usize> = nearest.into_iter().take(surplus).map(|(_, at)| at).collect();
        joined.sort_unstable();
        let mut joined = joined.into_iter().peekable();
        let mut spans: Vec<Span> = Vec::with_capacity(spans_max);
        for (at, span) in self.spans.into_iter().enumerate() {
            match spans.last_mut() {
                Some(before) if joined.next_if_eq(&at).is_some() => before.last = span.last,
                _ => spans.push(span),
            }
        }
        Self { spans }
    }

    /// Encodes the spans in order, each as its first and last address. An address is its fields in order, big-endian.
    pub fn to_bytes(&self) -> Vec<u8> {
        let places = self.spans.iter().flat_map(|span| [span.first, span.last]);
        places.flat_map(FrameAt::to_bytes).collect()
    }

    /// Decodes the output of `to_bytes`. Empty input gives an empty set.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DamageDecodeError> {
        if bytes.len() > DAMAGE_BYTES_MAX || !bytes.len().is_multiple_of(SPAN_BYTES) {
            return Err(DamageDecodeError);
        }
        let read = |span: &[u8]| {
            let (first, last) = span.split_at(FrameAt::BYTES);
            let (first, last) = (FrameAt::from_bytes(first)?, FrameAt::from_bytes(last)?);
            (first <= last).then_some(Span { first, last })
        };
        let spans: Option<Self> = bytes.chunks_exact(SPAN_BYTES).map(read).collect();
        spans.ok_or(DamageDecodeError)
    }

    fn span_of(&self, at: FrameAt) -> Option<&Span> {
        let next = self.spans.partition_point(|span| span.first <= at);
        let span = self.spans.get(next.checked_sub(1)?)?;
        (at <= span.last).then_some(span)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn at(session: u64, pack: u32, offset: u32) -> FrameAt {
        FrameAt {
            cluster: 7,
            session,
            part: 3,
            pack,
            offset,
        }
    }

    fn frame(session: u64, pack: u32, offset: u32) -> Span {
        Span::of_frame(at(session, pack, offset))
    }

    fn pack(session: u64, pack: u32) -> Span {
        Span::of_packs(at(session, pack, 96), at(session, pack, 96))
    }

    #[test]
    fn a_frame_and_a_pack_are_known_by_themselves() {
        let damage: Damage = [frame(1, 4, 96), pack(2, 0), frame(2, 0, 200), frame(1, 4, 500)]
            .into_iter()
            .collect();
        assert_eq!(damage.spans().len(), 3, "a frame of a damaged pack says nothing new");
        assert!(damage.is_exact());
        for (place, is_there) in [
            (at(1, 4, 96), true),
            (at(1, 4, 97), false),
            (at(1, 4, 500), true),
            (at(1, 5, 96), false),
            (at(2, 0, 0), true),
            (at(2, 0, u32::MAX), true),
            (at(2, 1, 96), false),
            (at(0, 0, 0), false),
        ] {
            assert_eq!(
                (damage.has(place), damage.names(place)),
                (is_there, is_there),
                "{place:?}"
            );
        }
        assert!(!Damage::default().has(at(1, 4, 96)));
    }

    #[test]
    fn what_is_too_much_says_more_and_never_less() {
        // Three frames near each other in one pack, then packs of one session, then another session far away.
        let spans = [
            frame(1, 0, 100),
            frame(1, 0, 110),
            frame(1, 0, 900),
            pack(1, 5),
            pack(1, 6),
            pack(1, 90),
            pack(8, 0),
        ];
        let all: Damage = spans.into_iter().collect();
        for room in 1..=spans.len() + 1 {
            let less = all.clone().within(room);
            assert_eq!(less.spans().len(), room.min(spans.len()));
            assert!(less.covers(&all), "{room}: {less:?}");
            assert_eq!(less.is_exact(), room >= spans.len());
            assert!(less.spans().is_sorted());
            assert!(!less.has(at(8, 1, 96)), "what is written later is not in it");
        }
        let two = all.clone().within(2);
        assert!(!two.has(at(7, 0, 96)), "sessions stay apart as long as they can");
        assert!(two.has(at(1, 50, 96)) && !two.names(at(1, 50, 96)), "it lies between");
        assert!(two.names(at(8, 0, 96)));
        let nearest = all.clone().within(spans.len() - 1);
        assert!(nearest.has(at(1, 0, 105)) && !nearest.has(at(1, 0, 500)));
        assert!(!all.covers(&two) && all.with(&two) == two);
    }

    #[test]
    fn a_set_is_bounded_whatever_is_put_into_it() {
        let many: Damage = (0..3 * SPANS_MAX as u64).map(|session| pack(session * 2, 0)).collect();
        assert_eq!(many.spans().len(), SPANS_MAX);
        assert!((0..3 * SPANS_MAX as u64).all(|session| many.has(at(session * 2, 0, 96))));
        assert_eq!(many.to_bytes().len(), DAMAGE_BYTES_MAX);
        assert_eq!(many.with(&many), many);
    }

    #[test]
    fn it_is_read_as_it_was_written_and_nothing_else_is() {
        let damage: Damage = [frame(1, 4, 96), pack(2, 0)].into_iter().collect();
        let bytes = damage.to_bytes();
        assert_eq!(bytes.len(), 2 * SPAN_BYTES);
        assert_eq!(
            bytes[..32],
            [
                &[0; 7][..],
                &[7],
                &[0; 7],
                &[1],
                &[0; 7],
                &[3],
                &[0, 0, 0, 4],
                &[0, 0, 0, 96]
            ]
            .concat()
        );
        assert_eq!(Damage::from_bytes(&bytes).unwrap(), damage);
        assert_eq!(Damage::from_bytes(&[]).unwrap(), Damage::default());
        let turned = [&bytes[96..128], &bytes[64..96]].concat();
        for wrong in [
            &bytes[1..],
            &bytes[..65],
            &turned,
            &vec![0; DAMAGE_BYTES_MAX + SPAN_BYTES],
        ] {
            assert_eq!(Damage::from_bytes(wrong), Err(DamageDecodeError));
        }
    }
}
