//! Converts a vault's known damage between the types of the storage and those of coordinators and catalogues.

use tresor_proto::damage::{Damage, FrameAt, Span};
use tresor_storage::backend::PackDamage;
use tresor_storage::catalogue::{Catalogue, DAMAGE_MAX};
use tresor_storage::ids::{ClusterId, Location, PackId, PartId, Writer};
use tresor_storage::verify::Marks;
use tresor_vocabulary::ids::SessionId;

const _: () = assert!(tresor_proto::damage::DAMAGE_BYTES_MAX <= DAMAGE_MAX);

pub fn frame_of(at: &Location) -> FrameAt {
    frame_at(at.pack, at.frame_offset)
}

fn frame_at(pack: PackId, offset: u32) -> FrameAt {
    FrameAt {
        cluster: pack.writer.cluster.0,
        session: pack.writer.session.0,
        part: pack.writer.part.0,
        pack: pack.seq,
        offset,
    }
}

#[doc(hidden)]
pub fn pack_of(at: FrameAt) -> PackId {
    let writer = Writer::new(ClusterId(at.cluster), SessionId(at.session), PartId(at.part));
    PackId::new(writer, at.pack)
}

fn packs(first: PackId, last: PackId) -> Span {
    Span::of_packs(frame_at(first, 0), frame_at(last, 0))
}

/// Damage that may be anywhere in a pack.
pub fn whole(pack: PackId) -> Damage {
    std::iter::once(packs(pack, pack)).collect()
}

/// Damage that may be anywhere in these packs.
pub fn of_packs(all: impl IntoIterator<Item = PackId>) -> Damage {
    all.into_iter().map(|pack| packs(pack, pack)).collect()
}

/// The damage that a reader met in one of several stores.
pub fn of_harm(harm: &PackDamage) -> Damage {
    match harm.frame {
        Some(offset) => std::iter::once(Span::of_frame(frame_at(harm.pack, offset))).collect(),
        None => whole(harm.pack),
    }
}

/// Whether a pack may have damage.
pub fn is_in(damage: &Damage, pack: PackId) -> bool {
    let whole = packs(pack, pack);
    let spans = damage.spans();
    let next = spans.partition_point(|span| span.last < whole.first);
    spans.get(next).is_some_and(|span| span.first <= whole.last)
}

/// The spans that lie within one pack, with that pack. Wider spans summarise too much damage to list, and also cover intact packs.
pub fn by_pack(damage: &Damage) -> impl Iterator<Item = (PackId, Span)> {
    damage.spans().iter().filter_map(|span| {
        let (first, last) = (pack_of(span.first), pack_of(span.last));
        (first == last).then_some((first, *span))
    })
}

pub fn found(marks: &Marks) -> Damage {
    let listed = marks.damage.iter().map(|(pack, frame)| match frame {
        Some(offset) => Span::of_frame(frame_at(*pack, *offset)),
        None => packs(*pack, *pack),
    });
    let beyond = marks.damage_beyond.map(|(first, last)| packs(first, last));
    listed.chain(beyond).collect()
}

pub fn of_catalogue(catalogue: &Catalogue) -> Damage {
    Damage::from_bytes(&catalogue.damage).unwrap_or_else(|error| {
        // Only a bug in the writer can cause this. The next verify reports the damage again.
        tracing::error!(%error, "cannot read the list of known damage in the vault's catalogue");
        Damage::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seq: u32, frame_offset: u32) -> Location {
        let writer = Writer {
            cluster: ClusterId(1),
            session: SessionId(2),
            part: PartId(3),
        };
        Location {
            pack: PackId { writer, seq },
            frame_offset,
            frame_length: 100,
            place: 0,
        }
    }

    #[test]
    fn frames_packs_and_what_was_too_much_to_list_are_known() {
        let marks = Marks {
            damage: vec![(at(0, 0).pack, Some(96)), (at(1, 0).pack, None)],
            damage_beyond: Some((at(5, 0).pack, at(7, 0).pack)),
            ..Marks::default()
        };
        let damage = found(&marks);
        let known = [(0, 96), (0, 97), (1, 96), (2, 96), (5, 96), (6, 96), (7, 500), (8, 96)];
        let known = known.map(|(seq, offset)| damage.has(frame_of(&at(seq, offset))));
        assert_eq!(known, [true, false, true, false, true, true, true, false]);
    }

    #[test]
    fn damage_is_told_by_pack_unless_there_was_too_much() {
        let damage = found(&Marks {
            damage: vec![
                (at(0, 0).pack, Some(96)),
                (at(0, 0).pack, Some(500)),
                (at(1, 0).pack, None),
            ],
            damage_beyond: Some((at(5, 0).pack, at(7, 0).pack)),
            ..Marks::default()
        });
        let packs = by_pack(&damage).map(|(pack, _)| pack.seq);
        assert_eq!(packs.collect::<Vec<_>>(), [0, 0, 1]);
        let spans: Vec<Span> = by_pack(&damage).map(|(_, span)| span).collect();
        assert_eq!(spans, damage.spans()[..3]);
        let is_in = (0..9).map(|seq| is_in(&damage, at(seq, 0).pack));
        assert_eq!(
            is_in.collect::<Vec<_>>(),
            [true, true, false, false, false, true, true, true, false]
        );
    }

    #[test]
    fn a_catalogue_says_what_was_written_into_it() {
        let damage = found(&Marks {
            damage: vec![(at(1, 0).pack, None)],
            ..Marks::default()
        });
        let catalogue = Catalogue {
            damage: damage.to_bytes().into(),
            ..Catalogue::default()
        };
        assert_eq!(of_catalogue(&catalogue), damage);
        assert!(of_catalogue(&Catalogue::default()).is_empty());
    }
}
