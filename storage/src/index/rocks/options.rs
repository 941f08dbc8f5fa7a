//! RocksDB options that bound memory and keep opening cheap.
//!
//! Keys are hashes, so a lookup may need any block. An unknown id should cost one filter probe, and a known id one small block.
//! Memory consists of the block cache, which includes filters and index blocks, and two memtables.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, LogLevel,
    Options,
};

/// Entries by id.
pub(super) const CHUNKS: &str = "chunks";
/// Writers by number, and back.
pub(super) const WRITERS: &str = "writers";
pub(super) const DAMAGE: &str = "damage";
pub(super) const SLOTS: &str = "slots";
/// Fully indexed packs, by slot generation.
pub(super) const PACKS: &str = "packs";
/// Stamp, witness and process incarnation.
pub(super) const META: &str = "meta";
/// RocksDB insists on this one; it stays empty.
const DEFAULT: &str = "default";
pub(super) const FAMILIES: [&str; 7] = [DEFAULT, CHUNKS, WRITERS, DAMAGE, SLOTS, PACKS, META];

/// Minimum size of the cache for blocks, filters and index blocks.
pub(super) const CACHE_BYTES: usize = 32 << 20;
/// Maximum cache size, enough for a billion entries.
const CACHE_BYTES_MAX: usize = 1700 << 20;
/// Cache for each entry, in eighths of a byte. With the memtables, this gives 2 B at 100 million entries. Filters (7 bits) and index
/// blocks (3 bits) need 1.3 B. While they are in memory, a lookup reads nothing for an unknown id, and a single block for a known one.
const CACHE_EIGHTHS: u64 = 13;
/// Size of each of the two memtables for chunk entries.
const MEMTABLE_BYTES: usize = 16 << 20;
/// Memtable size of the other column families.
const SMALL_MEMTABLE_BYTES: usize = 1 << 20;
/// Maximum WAL size, which bounds the replay on open.
const WAL_BYTES: u64 = 64 << 20;
/// 100 million entries need about 200 files of 34 MB while they are filled, and 110 files of 64 MiB after merging.
const OPEN_FILES: i32 = 512;
const FILE_BYTES: u64 = 64 << 20;
/// Blocks are small (about 60 entries), because each lookup reads one.
const BLOCK_BYTES: usize = 4 << 10;
/// Bloom-equivalent bits per key (1 % false positives). The ribbon filter needs only 7.
const FILTER_BITS: f64 = 10.0;

pub(super) fn cache_bytes(entries: u64) -> usize {
    let bytes = usize::try_from(entries.saturating_mul(CACHE_EIGHTHS) / 8).unwrap_or(usize::MAX);
    bytes.clamp(CACHE_BYTES, CACHE_BYTES_MAX)
}

pub(super) fn database() -> Options {
    let mut options = Options::default();
    options.set_max_open_files(OPEN_FILES);
    options.set_max_file_opening_threads(2);
    options.set_max_background_jobs(2);
    options.set_max_total_wal_size(WAL_BYTES);
    options.set_bytes_per_sync(1 << 20);
    options.set_compaction_readahead_size(512 << 10);
    // Leave this on. Opening reads the properties of at most 20 files, and so the entries can be counted.
    options.set_skip_stats_update_on_db_open(false);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_max_manifest_file_size(16 << 20);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    // Records that a crash cut off the WAL's end were never acknowledged. But earlier damage or a missing WAL file loses acknowledged records.
    // The default mode would stop the replay there and open silently. This mode makes the index stale.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options
}

/// The column families, which share one block cache.
pub(super) fn families(cache: &Cache) -> Vec<ColumnFamilyDescriptor> {
    let family = |name| ColumnFamilyDescriptor::new(name, if name == CHUNKS { chunks(cache) } else { small(cache) });
    FAMILIES.into_iter().map(family).collect()
}

/// Options of the `chunks` column family, and of SST files ingested into it.
pub(super) fn chunks(cache: &Cache) -> Options {
    let mut table = blocks(cache);
    table.set_block_size(BLOCK_BYTES);
    table.set_metadata_block_size(BLOCK_BYTES);
    // The index has small partitions, so parts that nobody uses are not in memory.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_pin_top_level_index_and_filter(true);
    // A file's filter is one block of at most 0.8 MB. Ids are hashes, so a few lookups load all filters into memory anyway.
    // Finding the right partition of a filter took longer than probing it.
    table.set_partition_filters(false);
    table.set_whole_key_filtering(true);
    table.set_optimize_filters_for_memory(true);
    // Bloom filters for files that live for minutes. Lower levels use ribbon filters, which are smaller but slower to build.
    table.set_hybrid_ribbon_filter(FILTER_BITS, 1);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    // Half of a row is a hash, and every lookup would decompress a block. Nobody has compared it with LZ4 yet (benches/index).
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(MEMTABLE_BYTES);
    // A first backup mostly asks for unknown ids. So a filter also covers entries that are not in a file yet.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.05);
    options.set_max_write_buffer_number(2);
    options.set_target_file_size_base(FILE_BYTES);
    options.set_max_bytes_for_level_base(4 * MEMTABLE_BYTES as u64);
    options.set_level_compaction_dynamic_level_bytes(true);
    options
}

fn small(cache: &Cache) -> Options {
    let mut options = Options::default();
    options.set_block_based_table_factory(&blocks(cache));
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(SMALL_MEMTABLE_BYTES);
    options.set_max_write_buffer_number(2);
    options
}

fn blocks(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_format_version(6);
    table
}
