//! What all qcow2 images that Tresor writes have in common. It follows `docs/interop/qcow2.rst` of QEMU, version 3.

/// QEMU's default cluster size.
pub const CLUSTER: u64 = 64 << 10;
/// Entries in an L2 table.
pub const ENTRIES: u64 = CLUSTER / 8;
/// Refcounts in a refcount block.
pub const COUNTS: u64 = CLUSTER / 2;
/// The flag of an L1 or L2 entry whose cluster is not shared.
pub const COPIED: u64 = 1 << 63;

const HEADER_LENGTH: u32 = 104;
const END_OF_EXTENSIONS: [u8; 8] = [0; 8];

/// The first cluster of an image without snapshots.
#[derive(Debug, Default)]
pub struct Header<'a> {
    /// The disk's size in bytes. The L1 table has one entry for each L2 table that such a disk can need.
    pub size: u64,
    pub l1_cluster: u64,
    pub refcount_table_clusters: std::ops::Range<u64>,
    pub is_luks: bool,
    pub extensions: &'a [u8],
    /// Empty if there is none.
    pub backing_file: &'a str,
}

impl Header<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let name_offset = match self.backing_file.is_empty() {
            true => 0,
            false => u64::from(HEADER_LENGTH) + (self.extensions.len() + END_OF_EXTENSIONS.len()) as u64,
        };
        let encryption: u32 = if self.is_luks { 2 } else { 0 };
        let refcounts = &self.refcount_table_clusters;
        [
            &b"QFI\xfb"[..],
            &3_u32.to_be_bytes(),
            &name_offset.to_be_bytes(),
            &(self.backing_file.len() as u32).to_be_bytes(),
            &CLUSTER.ilog2().to_be_bytes(),
            &self.size.to_be_bytes(),
            &encryption.to_be_bytes(),
            &(self.size.div_ceil(ENTRIES * CLUSTER) as u32).to_be_bytes(),
            &(self.l1_cluster * CLUSTER).to_be_bytes(),
            &(refcounts.start * CLUSTER).to_be_bytes(),
            &((refcounts.end - refcounts.start) as u32).to_be_bytes(),
            // No snapshots, and no features.
            &[0; 4 + 8 + 8 + 8 + 8],
            // 16-bit refcounts.
            &4_u32.to_be_bytes(),
            &HEADER_LENGTH.to_be_bytes(),
            self.extensions,
            &END_OF_EXTENSIONS,
            self.backing_file.as_bytes(),
        ]
        .concat()
    }
}
