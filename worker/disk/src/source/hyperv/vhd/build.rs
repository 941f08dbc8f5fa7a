//! Makes small VHD images for tests, byte by byte.

use super::{FOOTER, PARENT_NAME, SECTOR, seal};
use crate::source::hyperv::Identity;

pub(in crate::source::hyperv) const BLOCK: usize = 1 << 20;

/// The footer of a disk, with a geometry of 240 cylinders, 4 heads and 17 sectors.
pub(in crate::source::hyperv) fn footer(kind: u32, creator: &[u8; 4], size: u64) -> [u8; FOOTER] {
    let mut footer = [0; FOOTER];
    footer[..8].copy_from_slice(b"conectix");
    footer[16..24].copy_from_slice(&(FOOTER as u64).to_be_bytes());
    footer[28..32].copy_from_slice(creator);
    footer[48..56].copy_from_slice(&size.to_be_bytes());
    footer[56..60].copy_from_slice(&[0, 240, 4, 17]);
    footer[60..64].copy_from_slice(&kind.to_be_bytes());
    seal(&mut footer);
    footer
}

/// Gives a footer another identity.
pub(in crate::source::hyperv) fn known_as(mut footer: [u8; FOOTER], identity: &Identity) -> [u8; FOOTER] {
    footer[68..84].copy_from_slice(identity);
    seal(&mut footer);
    footer
}

/// Builds a differencing image. Each present block has its sector bitmap and its data. `path` is the relative path of the parent.
pub(in crate::source::hyperv) fn differencing(
    footer: [u8; FOOTER],
    parent: &Identity,
    path: &str,
    blocks: &[Option<(Vec<u8>, Vec<u8>)>],
) -> Vec<u8> {
    let (table, locator, start) = (2048_usize, 4096, 8192);
    let mut image = vec![0; start];
    let mut put = |at: usize, bytes: &[u8]| image[at..at + bytes.len()].copy_from_slice(bytes);
    let path: Vec<u8> = path.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let header = FOOTER;
    put(0, &footer);
    put(header, b"cxsparse");
    put(header + 16, &(table as u64).to_be_bytes());
    put(header + 28, &(blocks.len() as u32).to_be_bytes());
    put(header + 32, &(BLOCK as u32).to_be_bytes());
    put(header + 40, parent);
    put(header + PARENT_NAME.end, b"W2ru");
    put(header + PARENT_NAME.end + 8, &(path.len() as u32).to_be_bytes());
    put(header + PARENT_NAME.end + 16, &(locator as u64).to_be_bytes());
    put(locator, &path);
    let mut data = Vec::new();
    for (number, block) in blocks.iter().enumerate() {
        let sector = (start + data.len()) as u64 / SECTOR;
        let entry = block.as_ref().map_or(u32::MAX, |_| sector as u32);
        put(table + 4 * number, &entry.to_be_bytes());
        if let Some((bits, bytes)) = block {
            data.extend(bits);
            data.resize(data.len().next_multiple_of(SECTOR as usize), 0);
            data.extend(bytes);
        }
    }
    [image, data, footer.to_vec()].concat()
}
