//! Builds and parses the names of a vault's objects.

use tresor_vocabulary::ids::{ItemId, PointId, hex, unhex};

use crate::ids::{CheckpointId, ClusterId, ListId, PackId, Writer};
use crate::index::slot::GROUPS;

#[doc(hidden)]
pub use crate::released::vault_names::*;

/// The vault's header.
pub const HEADER: &str = "vault.pb";
/// Folder of key revisions.
pub const KEYS: &str = "keys/";
/// Folder of packs.
pub const PACKS: &str = "packs/";
/// Folder of index segments.
pub const INDEX: &str = "index/";
/// Folder of checkpoints of index slots.
pub const SLOTS: &str = "slots/";
/// Folder of manifests.
pub const POINTS: &str = "points/";
/// Folder of catalogues.
pub const CATALOGUE: &str = "catalog/";
/// Folder of claims.
pub const CLUSTER: &str = "cluster/";
/// Folder of pack lists, which say which packs are good, condemned or gone.
pub const LISTS: &str = "lists/";
/// Folder of objects that give the new locations of gone packs' needed pieces.
pub const MOVED: &str = "moved/";
/// Folder of the results that one phase of a garbage collection run passes to later phases.
pub const CYCLES: &str = "cycles/";
/// Folder of a standby's reports. They belong to one store and not to the vault, so copies, locks and verify ignore them.
#[doc(hidden)]
pub const REPORTS: &str = "reports/";

/// Folder of the spare copies of header and keys.
#[doc(hidden)]
pub const SPARES: &str = "spares/";

/// ◆ Every name that [`is_known`] accepts begins with one of these. A divided lock round lists nothing else.
pub(crate) const KNOWN_PREFIXES: [&str; 12] = [
    HEADER, KEYS, CLUSTER, CATALOGUE, LISTS, POINTS, MOVED, INDEX, PACKS, SLOTS, CYCLES, SPARES,
];

/// Whether this is a valid name for an object of a vault.
pub fn is_known(name: &str) -> bool {
    name == HEADER
        || parse_pack(name).is_some()
        || parse_index_segment(name).is_some()
        || parse_checkpoint(name).is_some()
        || parse_point(name).is_some()
        || parse_key_revision(name).is_some()
        || parse_claim(name).is_some()
        || parse_spare(name).is_some()
        || parse_list(name).is_some()
        || parse_list_part(name).is_some()
        || parse_moved(name).is_some()
        || parse_paper(name).is_some()
        || parse_catalogue(name).is_some()
        || parse_catalogue_part(name).is_some()
}

/// `packs/<hh>/<writer>/<seq>`: two digits of a hash spread the prefixes.
pub fn pack(id: PackId) -> String {
    let spread = blake3::hash(id.to_string().as_bytes());
    format!("{PACKS}{}/{id}", hex(&spread.as_bytes()[..1]))
}

/// Parses a pack's name; `None` for anything else, including a pack under a wrong hash prefix.
pub fn parse_pack(name: &str) -> Option<PackId> {
    let rest = name.strip_prefix(PACKS)?;
    let (_, id) = rest.split_once('/')?;
    let id = parse_numbered(id)?;
    (pack(id) == name).then_some(id)
}

/// `index/<writer>/<seq>`.
pub fn index_segment(id: PackId) -> String {
    format!("{INDEX}{id}")
}

/// Parses the name of an index segment.
pub fn parse_index_segment(name: &str) -> Option<PackId> {
    parse_numbered(name.strip_prefix(INDEX)?)
}

fn parse_numbered(text: &str) -> Option<PackId> {
    let (writer, seq) = text.split_once('/')?;
    let writer: Writer = writer.parse().ok()?;
    let seq = unhex::<4>(seq).map(u32::from_be_bytes)?;
    Some(PackId { writer, seq })
}

/// `slots/<group>/`: the checkpoints of one group.
pub fn checkpoints(group: u8) -> String {
    format!("{SLOTS}{group:02x}/")
}

/// `slots/<group>/<writer>/<number>-<slots>-<piece>`.
pub fn checkpoint(id: CheckpointId, piece: u32) -> String {
    format!("{SLOTS}{id}-{piece:08x}")
}

/// Parses the name of a checkpoint's piece.
pub fn parse_checkpoint(name: &str) -> Option<(CheckpointId, u32)> {
    let (group, rest) = name.strip_prefix(SLOTS)?.split_once('/')?;
    let [group] = unhex::<1>(group)?;
    let (writer, rest) = rest.split_once('/')?;
    let (number, rest) = rest.split_once('-')?;
    let (slots, piece) = rest.split_once('-')?;
    let id = CheckpointId {
        group,
        writer: writer.parse().ok()?,
        number: unhex(number).map(u32::from_be_bytes)?,
        slots: unhex(slots).map(u64::from_be_bytes)?,
    };
    let piece = unhex(piece).map(u32::from_be_bytes)?;
    (group < GROUPS && id.slots != 0).then_some((id, piece))
}

/// `points/<item>/<point>.pb`.
pub fn point(item: ItemId, point: PointId) -> String {
    format!("{POINTS}{item}/{point}.pb")
}

/// Parses a manifest's name.
pub fn parse_point(name: &str) -> Option<(ItemId, PointId)> {
    let (item, point) = name.strip_prefix(POINTS)?.strip_suffix(".pb")?.split_once('/')?;
    Some((item.parse().ok()?, point.parse().ok()?))
}

/// `keys/<revision>-<writer>.pb`.
pub fn key_revision(revision: u32, writer: Writer) -> String {
    format!("{KEYS}{revision:08x}-{writer}.pb")
}

/// Parses a key revision's name.
pub fn parse_key_revision(name: &str) -> Option<(u32, Writer)> {
    let (revision, writer) = name.strip_prefix(KEYS)?.strip_suffix(".pb")?.split_once('-')?;
    Some((unhex::<4>(revision).map(u32::from_be_bytes)?, writer.parse().ok()?))
}

/// `spares/<revision>-<writer>.pb`, for the name of a key revision.
pub(crate) fn spare(revision: &str) -> String {
    revision.replacen(KEYS, SPARES, 1)
}

/// The number and the writer of a spare's key revision.
pub(crate) fn parse_spare(name: &str) -> Option<(u32, Writer)> {
    parse_key_revision(&format!("{KEYS}{}", name.strip_prefix(SPARES)?))
}

/// `cluster/<n>-<cluster>`.
pub fn claim(number: u64, cluster: ClusterId) -> String {
    format!("{CLUSTER}{number:016x}-{cluster}")
}

/// Parses a claim's name.
pub fn parse_claim(name: &str) -> Option<(u64, ClusterId)> {
    let (number, cluster) = name.strip_prefix(CLUSTER)?.split_once('-')?;
    Some((unhex::<8>(number).map(u64::from_be_bytes)?, cluster.parse().ok()?))
}

/// `lists/<cluster>-<begin>-<session>`.
pub fn list(id: ListId) -> String {
    format!("{LISTS}{id}")
}

/// Parses a pack list's name.
pub fn parse_list(name: &str) -> Option<ListId> {
    name.strip_prefix(LISTS)?.parse().ok()
}

/// `lists/<cluster>-<begin>-<session>.<number>`: a part of a large list.
pub fn list_part(id: ListId, number: u16) -> String {
    format!("{}.{number:04x}", list(id))
}

/// Parses the name of a part of a pack list.
pub fn parse_list_part(name: &str) -> Option<(ListId, u16)> {
    let (list, number) = name.split_once('.')?;
    Some((parse_list(list)?, unhex::<2>(number).map(u16::from_be_bytes)?))
}

/// `moved/<writer>/<seq>`: where the needed pieces of that pack are.
pub fn moved(pack: PackId) -> String {
    format!("{MOVED}{pack}")
}

/// Parses the name of an object in `moved/`.
pub fn parse_moved(name: &str) -> Option<PackId> {
    parse_numbered(name.strip_prefix(MOVED)?)
}

/// `cycles/<cluster>-<begin>-<session>/`: the phase results of one garbage collection attempt.
pub fn papers(of: ListId) -> String {
    format!("{CYCLES}{of}/")
}

/// `cycles/<cluster>-<begin>-<session>/<piece>`.
pub fn paper(of: ListId, piece: u32) -> String {
    format!("{}{piece:08x}", papers(of))
}

/// Parses the name of a phase result.
pub fn parse_paper(name: &str) -> Option<(ListId, u32)> {
    let (of, piece) = name.strip_prefix(CYCLES)?.split_once('/')?;
    Some((of.parse().ok()?, unhex::<4>(piece).map(u32::from_be_bytes)?))
}

/// `catalog/<cluster>-<index>`.
pub fn catalogue(cluster: ClusterId, index: u64) -> String {
    format!("{CATALOGUE}{cluster}-{index:016x}")
}

/// `catalog/<cluster>-<index>.<number>`: a part of the state of a catalogue.
pub fn catalogue_part(cluster: ClusterId, index: u64, number: u16) -> String {
    format!("{}.{number:04x}", catalogue(cluster, index))
}

/// Parses the name of a part of a catalogue.
pub fn parse_catalogue_part(name: &str) -> Option<(ClusterId, u64, u16)> {
    let (catalogue, number) = name.split_once('.')?;
    let (cluster, index) = parse_catalogue(catalogue)?;
    Some((cluster, index, unhex::<2>(number).map(u16::from_be_bytes)?))
}

/// Parses a catalogue's name.
pub fn parse_catalogue(name: &str) -> Option<(ClusterId, u64)> {
    let (cluster, index) = name.strip_prefix(CATALOGUE)?.split_once('-')?;
    Some((cluster.parse().ok()?, unhex::<8>(index).map(u64::from_be_bytes)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::ids::PartId;

    #[test]
    fn every_name_reads_back_as_what_it_was_made_from() {
        let writer = Writer::new(ClusterId(7), SessionId(9), PartId(11));
        let id = PackId { writer, seq: 255 };
        assert_eq!(parse_pack(&pack(id)), Some(id));
        assert_eq!(parse_index_segment(&index_segment(id)), Some(id));
        let (item, point_id) = (ItemId::random(), PointId::random());
        assert_eq!(parse_point(&point(item, point_id)), Some((item, point_id)));
        assert_eq!(parse_key_revision(&key_revision(3, writer)), Some((3, writer)));
        assert_eq!(parse_claim(&claim(3, ClusterId(5))), Some((3, ClusterId(5))));
        assert_eq!(parse_catalogue(&catalogue(ClusterId(5), 3)), Some((ClusterId(5), 3)));
        let part = catalogue_part(ClusterId(5), 3, 258);
        assert_eq!(parse_catalogue_part(&part), Some((ClusterId(5), 3, 258)));
        assert_eq!(parse_catalogue(&part), None, "a part is no catalogue");
        assert_eq!(parse_catalogue_part(&catalogue(ClusterId(5), 3)), None);
    }

    #[test]
    fn names_of_what_frees_space_read_back_and_are_told_apart() {
        let of = ListId {
            cluster: ClusterId(7),
            begin: 9,
            session: SessionId(11),
        };
        assert_eq!(list(of), "lists/0000000000000007-0000000000000009-000000000000000b");
        assert_eq!(parse_list(&list(of)), Some(of));
        assert_eq!(parse_list_part(&list_part(of, 258)), Some((of, 258)));
        assert_eq!(parse_list(&list_part(of, 258)), None, "a part is no list");
        assert_eq!(parse_list_part(&list(of)), None);
        assert_eq!(parse_paper(&paper(of, 12)), Some((of, 12)));
        assert!(paper(of, 12).starts_with(&papers(of)));
        let writer = Writer::new(ClusterId(7), SessionId(9), PartId(11));
        let id = PackId { writer, seq: 255 };
        assert_eq!(parse_moved(&moved(id)), Some(id));
        assert_eq!(parse_index_segment(&moved(id)).or(parse_pack(&moved(id))), None);
    }

    proptest! {
        #[test]
        fn any_checkpoint_reads_back_from_its_name(
            (group, cluster, session, part) in (0..GROUPS, any::<u64>(), any::<u64>(), any::<u64>()),
            number: u32, slots in 1..=u64::MAX, piece: u32,
        ) {
            let writer = Writer { cluster: ClusterId(cluster), session: SessionId(session), part: PartId(part) };
            let id = CheckpointId { group, writer, number, slots };
            let name = checkpoint(id, piece);
            prop_assert!(name.starts_with(&checkpoints(group)));
            prop_assert_eq!(parse_checkpoint(&name), Some((id, piece)));
            prop_assert_eq!(parse_index_segment(&name).or(parse_pack(&name)), None);
        }

        #[test]
        fn what_reads_as_a_checkpoint_is_its_name(name in "slots/[0-9a-f]{2}/[0-9a-f-]{40,52}/[0-9a-f]{8}-[0-9a-f]{16}-[0-9a-f]{7,9}") {
            if let Some((id, piece)) = parse_checkpoint(&name) {
                prop_assert_eq!(checkpoint(id, piece), name);
            }
        }
    }

    #[test]
    fn a_checkpoint_of_no_slots_or_of_no_group_is_none() {
        let writer = Writer::new(ClusterId(7), SessionId(9), PartId(11));
        let id = CheckpointId {
            group: 63,
            writer,
            number: 1,
            slots: 5,
        };
        assert_eq!(
            checkpoint(id, 2),
            "slots/3f/0000000000000007-0000000000000009-000000000000000b/00000001-0000000000000005-00000002"
        );
        assert_eq!(parse_checkpoint(&checkpoint(CheckpointId { group: 64, ..id }, 2)), None);
        assert_eq!(parse_checkpoint(&checkpoint(CheckpointId { slots: 0, ..id }, 2)), None);
    }

    #[test]
    fn a_pack_under_a_wrong_prefix_is_no_pack() {
        let writer = Writer::new(ClusterId(7), SessionId(9), PartId(11));
        let name = pack(PackId { writer, seq: 0 });
        let other = if &name[6..8] == "00" { "01" } else { "00" };
        assert_eq!(parse_pack(&format!("packs/{other}{}", &name[8..])), None);
    }
}
