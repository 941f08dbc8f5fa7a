//! Makes small VHDX images for tests, byte by byte.

use super::header::seal;
use super::{Extent, Identity, identity};
use crate::source::hyperv::overlay::{Change, PAGE};

const MIB: usize = 1 << 20;
pub(in crate::source::hyperv) const BLOCK: usize = MIB;
/// File offsets of the regions and of the first block.
const JOURNAL: usize = MIB;
const TABLE: usize = 2 * MIB;
const METADATA: usize = 3 * MIB;
const BITMAP: usize = 4 * MIB;
const BLOCKS: usize = 5 * MIB;

#[derive(Debug, Clone)]
pub(in crate::source::hyperv) enum Block {
    /// A BAT state without data.
    State(u64),
    Whole(Vec<u8>),
    /// Partially present: data and a sector bitmap. Sectors whose bit is clear hold garbage.
    Some(Vec<u8>, Vec<u8>),
}

#[derive(Debug, Clone)]
pub(in crate::source::hyperv) struct Build {
    pub(in crate::source::hyperv) identity: Identity,
    pub(in crate::source::hyperv) sector: u32,
    pub(in crate::source::hyperv) blocks: Vec<Block>,
    /// The parent's identity, and the key-value pairs of its locator.
    pub(in crate::source::hyperv) parent: Option<(Identity, Vec<(&'static str, &'static str)>)>,
}

fn put(image: &mut [u8], at: usize, bytes: &[u8]) {
    image[at..at + bytes.len()].copy_from_slice(bytes);
}

impl Build {
    pub(in crate::source::hyperv) fn image(&self) -> Vec<u8> {
        let mut image = vec![0; BLOCKS + self.blocks.len() * BLOCK];
        put(&mut image, 0, b"vhdxfile");
        // The second header is the newer one. The first one has another identity.
        for (at, number, identity) in [(64 << 10, 7_u64, [0xff; 16]), (128 << 10, 8, self.identity)] {
            put(&mut image, at, b"head");
            put(&mut image, at + 8, &number.to_le_bytes());
            put(&mut image, at + 32, &identity);
            put(&mut image, at + 66, &1_u16.to_le_bytes());
            put(&mut image, at + 68, &(MIB as u32).to_le_bytes());
            put(&mut image, at + 72, &(JOURNAL as u64).to_le_bytes());
            seal(&mut image[at..at + 4096]);
        }
        for at in [192 << 10, 256 << 10] {
            put(&mut image, at, b"regi");
            put(&mut image, at + 8, &2_u32.to_le_bytes());
            let table = identity(0x2dc2_7766_f623_4200_9d64_115e_9bfd_4a08);
            let metadata = identity(0x8b7c_a206_4790_4b9a_b8fe_575f_050f_886e);
            for (at, kind, place) in [(at + 16, table, TABLE), (at + 48, metadata, METADATA)] {
                put(&mut image, at, &kind);
                put(&mut image, at + 16, &(place as u64).to_le_bytes());
                put(&mut image, at + 24, &(MIB as u32).to_le_bytes());
                put(&mut image, at + 28, &1_u32.to_le_bytes());
            }
            seal(&mut image[at..at + (64 << 10)]);
        }
        self.put_metadata(&mut image);
        self.put_blocks(&mut image);
        image
    }

    fn put_metadata(&self, image: &mut [u8]) {
        let flags = if self.parent.is_some() { 2_u32 } else { 0 };
        let size = (self.blocks.len() * BLOCK) as u64;
        let mut items = vec![
            (
                0xcaa1_6737_fa36_4d43_b3b6_33f0_aa44_e76b,
                [(BLOCK as u32).to_le_bytes(), flags.to_le_bytes()].concat(),
            ),
            (0x2fa5_4224_cd1b_4876_b211_5dbe_d83b_f4b8, size.to_le_bytes().to_vec()),
            (
                0x8141_bf1d_a96f_4709_ba47_f233_a8fa_ab5f,
                self.sector.to_le_bytes().to_vec(),
            ),
            (
                0xcda3_48c7_445d_4471_9cc9_e988_5251_c556,
                4096_u32.to_le_bytes().to_vec(),
            ),
        ];
        if let Some((identity, places)) = &self.parent {
            items.push((0xa8d3_5f2d_b30b_454d_abf7_d3d8_4834_ab0c, locator(identity, places)));
        }
        put(image, METADATA, b"metadata");
        put(image, METADATA + 10, &(items.len() as u16).to_le_bytes());
        let mut offset = 64 << 10;
        for (number, (kind, item)) in items.into_iter().enumerate() {
            let at = METADATA + 32 + 32 * number;
            put(image, at, &identity(kind));
            put(image, at + 16, &(offset as u32).to_le_bytes());
            put(image, at + 20, &(item.len() as u32).to_le_bytes());
            put(image, at + 24, &4_u32.to_le_bytes());
            put(image, METADATA + offset, &item);
            offset += item.len();
        }
    }

    fn put_blocks(&self, image: &mut [u8]) {
        let chunk = (8 << 20) * self.sector as usize / BLOCK;
        let bits = BLOCK / self.sector as usize / 8;
        for (number, block) in self.blocks.iter().enumerate() {
            let at = BLOCKS + number * BLOCK;
            let entry = match block {
                Block::State(state) => *state,
                Block::Whole(bytes) => {
                    put(image, at, bytes);
                    at as u64 | 6
                }
                Block::Some(bytes, set) => {
                    put(image, at, bytes);
                    put(image, BITMAP + number * bits, set);
                    put(image, TABLE + chunk * 8, &(BITMAP as u64 | 6).to_le_bytes());
                    at as u64 | 7
                }
            };
            put(image, TABLE + number * 8, &entry.to_le_bytes());
        }
    }
}

fn locator(identity: &Identity, places: &[(&str, &str)]) -> Vec<u8> {
    let group = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let reversed = |from: usize, to: usize| group(&identity[from..to].iter().rev().copied().collect::<Vec<_>>());
    let (a, b, c) = (reversed(0, 4), reversed(4, 6), reversed(6, 8));
    let linkage = format!("{{{a}-{b}-{c}-{}-{}}}", group(&identity[8..10]), group(&identity[10..]));
    let pairs = [&[("parent_linkage", linkage.as_str())][..], places].concat();
    let mut item = super::identity(0xb04a_efb7_d19e_4a81_b789_25b8_e944_5913).to_vec();
    item.extend([0, 0]);
    item.extend((pairs.len() as u16).to_le_bytes());
    let mut texts = Vec::new();
    let start = 20 + 12 * pairs.len();
    for (key, value) in pairs {
        let [key, value] = [key, value].map(|text| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
        let at = start + texts.len();
        item.extend((at as u32).to_le_bytes());
        item.extend(((at + key.len()) as u32).to_le_bytes());
        item.extend((key.len() as u16).to_le_bytes());
        item.extend((value.len() as u16).to_le_bytes());
        texts.extend([key, value].concat());
    }
    [item, texts].concat()
}

/// Writes a journal into an image. The entries begin at sector `start`.
pub(in crate::source::hyperv) fn put_journal(image: &mut [u8], id: &Identity, start: usize, entries: &[Vec<u8>]) {
    let header = 128 << 10;
    put(image, header + 48, id);
    seal(&mut image[header..header + 4096]);
    for (number, sector) in entries.concat().chunks(PAGE).enumerate() {
        put(image, JOURNAL + (start + number) % (MIB / PAGE) * PAGE, sector);
    }
}

/// Builds a journal entry. `tail` is a sector number, and `sizes` are the file's guaranteed and required sizes.
pub(in crate::source::hyperv) fn entry(
    id: &Identity,
    number: u64,
    tail: usize,
    sizes: [u64; 2],
    changes: &[Change],
) -> Vec<u8> {
    let tables = (64 + 32 * changes.len()).div_ceil(PAGE) * PAGE;
    let mut entry = vec![0; tables];
    for (at, change) in changes.iter().enumerate().map(|(at, change)| (64 + 32 * at, change)) {
        let Extent { offset, length } = change.extent();
        match change {
            Change::Zeros(_) => {
                put(&mut entry, at, b"zero");
                put(&mut entry, at + 8, &length.to_le_bytes());
            }
            Change::Page(_, page) => {
                put(&mut entry, at, b"desc");
                put(&mut entry, at + 4, &page[PAGE - 4..]);
                put(&mut entry, at + 8, &page[..8]);
                let mut sector = page.to_vec();
                put(&mut sector, 0, b"data");
                put(&mut sector, 4, &((number >> 32) as u32).to_le_bytes());
                put(&mut sector, PAGE - 4, &(number as u32).to_le_bytes());
                entry.extend(sector);
            }
        }
        put(&mut entry, at + 16, &offset.to_le_bytes());
        put(&mut entry, at + 24, &number.to_le_bytes());
    }
    let length = entry.len() as u32;
    put(&mut entry, 0, b"loge");
    put(&mut entry, 8, &length.to_le_bytes());
    put(&mut entry, 12, &((tail * PAGE) as u32).to_le_bytes());
    put(&mut entry, 16, &number.to_le_bytes());
    put(&mut entry, 24, &(changes.len() as u32).to_le_bytes());
    put(&mut entry, 32, id);
    put(&mut entry, 48, &sizes[0].to_le_bytes());
    put(&mut entry, 56, &sizes[1].to_le_bytes());
    seal(&mut entry);
    entry
}
