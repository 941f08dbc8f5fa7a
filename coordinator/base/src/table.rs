//! A table of the state: rows in key order, and the keys that changed since the last `collect_changes`.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fmt::Display;
use std::ops::Bound;

use serde::Serialize;
use serde::de::DeserializeOwned;
pub use tresor_vocabulary::row::RowChange;

use super::error::LoadError;
use super::reply::Refusal;

/// The current row format. A row in another format is refused, never guessed at.
const ROW_FORM: u8 = 1;

/// A key whose encoding preserves its order.
pub trait RowKey: Ord + Clone {
    fn to_bytes(&self) -> Vec<u8>;
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

impl RowKey for u64 {
    fn to_bytes(&self) -> Vec<u8> {
        self.to_be_bytes().to_vec()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::from_be_bytes)
    }
}

impl RowKey for u16 {
    fn to_bytes(&self) -> Vec<u8> {
        self.to_be_bytes().to_vec()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::from_be_bytes)
    }
}

/// Keys a vault's rows in log order.
impl RowKey for (tresor_vocabulary::ids::VaultId, u64) {
    fn to_bytes(&self) -> Vec<u8> {
        [self.0.to_bytes(), self.1.to_bytes()].concat()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (vault, index) = bytes.split_at_checked(16)?;
        Some((RowKey::from_bytes(vault)?, RowKey::from_bytes(index)?))
    }
}

impl RowKey for (tresor_vocabulary::ids::VaultId, tresor_vocabulary::ids::PointId) {
    fn to_bytes(&self) -> Vec<u8> {
        [self.0.to_bytes(), self.1.to_bytes()].concat()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (vault, point) = bytes.split_at_checked(16)?;
        Some((RowKey::from_bytes(vault)?, RowKey::from_bytes(point)?))
    }
}

impl RowKey for (tresor_vocabulary::ids::JobId, u64) {
    fn to_bytes(&self) -> Vec<u8> {
        [self.0.0.to_be_bytes(), self.1.to_be_bytes()].concat()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (job, number) = bytes.split_at_checked(8)?;
        Some((RowKey::from_bytes(job)?, RowKey::from_bytes(number)?))
    }
}

impl RowKey for (tresor_vocabulary::ids::VaultId, tresor_vocabulary::ids::ItemId) {
    fn to_bytes(&self) -> Vec<u8> {
        [self.0.to_bytes(), self.1.to_bytes()].concat()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (vault, item) = bytes.split_at_checked(16)?;
        Some((RowKey::from_bytes(vault)?, RowKey::from_bytes(item)?))
    }
}

impl RowKey for (u64, u64) {
    fn to_bytes(&self) -> Vec<u8> {
        [self.0.to_be_bytes(), self.1.to_be_bytes()].concat()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (first, second) = bytes.split_at_checked(8)?;
        Some((RowKey::from_bytes(first)?, RowKey::from_bytes(second)?))
    }
}

impl RowKey for String {
    fn to_bytes(&self) -> Vec<u8> {
        self.as_bytes().to_vec()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_utf8(bytes.to_vec()).ok()
    }
}

/// The key of a single-row table.
impl RowKey for () {
    fn to_bytes(&self) -> Vec<u8> {
        Vec::new()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.is_empty().then_some(())
    }
}

macro_rules! row_keys {
    ($($id:ident = $inner:ty),*) => {$(
        impl RowKey for tresor_vocabulary::ids::$id {
            fn to_bytes(&self) -> Vec<u8> {
                self.0.to_bytes()
            }
            fn from_bytes(bytes: &[u8]) -> Option<Self> {
                <$inner>::from_bytes(bytes).map(Self)
            }
        }
    )*};
}

impl RowKey for [u8; 16] {
    fn to_bytes(&self) -> Vec<u8> {
        self.to_vec()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok()
    }
}

row_keys!(
    VaultId = [u8; 16],
    MachineId = [u8; 16],
    PolicyId = [u8; 16],
    ItemId = [u8; 16],
    PointId = [u8; 16],
    TokenId = [u8; 16],
    MemberId = u64,
    WorkerId = u64,
    JobId = u64,
    Epoch = u64,
    SessionId = u64
);

#[derive(Debug, Clone)]
pub struct Table<K, V> {
    rows: BTreeMap<K, V>,
    changed: BTreeSet<K>,
}

impl<K: RowKey, V> Default for Table<K, V> {
    fn default() -> Self {
        Self {
            rows: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }
}

/// Equality ignores which changes are still uncollected.
impl<K: PartialEq, V: PartialEq> PartialEq for Table<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

// Some functions call a method on every table. Such methods are never inlined, because a huge function is slow to compile.
impl<K: RowKey, V: Serialize + DeserializeOwned> Table<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        #[cfg(any(test, feature = "testing"))]
        looks::count();
        self.rows.get(key)
    }

    pub fn contains(&self, key: &K) -> bool {
        self.rows.contains_key(key)
    }

    /// Marks the row as changed.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let row = self.rows.get_mut(key)?;
        self.changed.insert(key.clone());
        Some(row)
    }

    pub fn insert(&mut self, key: K, row: V) -> Option<V> {
        self.changed.insert(key.clone());
        self.rows.insert(key, row)
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let row = self.rows.remove(key)?;
        self.changed.insert(key.clone());
        Some(row)
    }

    /// Moves a row to another key, if it exists.
    #[doc(hidden)]
    pub fn rename(&mut self, from: &K, to: K) {
        if let Some(row) = self.remove(from) {
            self.insert(to, row);
        }
    }

    /// Like `get`, but a missing row is a refusal.
    pub fn known(&self, what: &str, key: &K) -> Result<&V, Refusal>
    where
        K: Display,
    {
        self.get(key).ok_or_else(|| Refusal::missing(what, key))
    }

    pub fn change(&mut self, key: &K, change: impl FnOnce(&mut V)) {
        if let Some(row) = self.get_mut(key) {
            change(row);
        }
    }

    /// Applies `change` to all rows, and marks only those that differ afterwards.
    pub fn change_all(&mut self, change: impl Fn(&mut V))
    where
        V: Clone + PartialEq,
    {
        for (key, row) in &mut self.rows {
            let before = row.clone();
            change(row);
            if *row != before {
                self.changed.insert(key.clone());
            }
        }
    }

    #[inline(never)]
    pub fn retain(&mut self, stays: impl Fn(&K, &V) -> bool) {
        let changed = &mut self.changed;
        self.rows.retain(|key, row| {
            let stays = stays(key, row);
            if !stays {
                changed.insert(key.clone());
            }
            stays
        });
    }

    pub fn clear(&mut self) {
        self.retain(|_, _| false);
    }

    pub fn iter(&self) -> btree_map::Iter<'_, K, V> {
        self.rows.iter()
    }

    pub fn values(&self) -> btree_map::Values<'_, K, V> {
        self.rows.values()
    }

    pub fn range<R: std::ops::RangeBounds<K>>(&self, range: R) -> btree_map::Range<'_, K, V> {
        self.rows.range(range)
    }

    pub fn first(&self) -> Option<(&K, &V)> {
        self.rows.first_key_value()
    }

    pub fn last(&self) -> Option<(&K, &V)> {
        self.rows.last_key_value()
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Appends what changed since the last call, in key order.
    pub fn collect_changes(&mut self, table: u8, changes: &mut Vec<RowChange>) {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changes.extend(changed.map(|key| stored(table, &key, self.rows.get(&key))));
    }

    pub fn all(&self, table: u8) -> impl Iterator<Item = RowChange> + '_ {
        self.rows.iter().map(move |(key, row)| stored(table, key, Some(row)))
    }

    /// Encodes each row.
    #[doc(hidden)]
    #[inline(never)]
    pub fn visit(&self, table: u8, take: &mut dyn FnMut(RowChange)) {
        self.all(table).for_each(take);
    }

    /// Encodes the rows after `key` until `bytes_max` is reached. Returns at least one row if any is left.
    #[inline(never)]
    pub fn after(&self, table: u8, key: Option<&[u8]>, bytes_max: usize) -> Vec<RowChange> {
        let from = match key.and_then(K::from_bytes) {
            Some(key) => Bound::Excluded(key),
            None => Bound::Unbounded,
        };
        let mut bytes = 0;
        let mut rows = Vec::new();
        for (key, row) in self.rows.range((from, Bound::Unbounded)) {
            let row = stored(table, key, Some(row));
            bytes += row.key.len() + row.value.as_ref().map_or(0, Vec::len);
            rows.push(row);
            if bytes >= bytes_max {
                break;
            }
        }
        rows
    }

    pub fn stored(&self, table: u8, key: &K) -> Option<RowChange> {
        self.rows.get(key).map(|row| stored(table, key, Some(row)))
    }

    #[inline(never)]
    pub fn load(&mut self, table: u8, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let (key, row) = read_row(table, key, value)?;
        self.rows.insert(key, row);
        Ok(())
    }
}

fn stored<K: RowKey, V: Serialize>(table: u8, key: &K, row: Option<&V>) -> RowChange {
    RowChange {
        table,
        key: key.to_bytes(),
        value: row.map(encode_row),
    }
}

pub fn read_row<K: RowKey, V: DeserializeOwned>(table: u8, key: &[u8], value: &[u8]) -> Result<(K, V), LoadError> {
    let bad = |why: &str| LoadError::Row {
        table,
        why: why.to_owned(),
    };
    let key = K::from_bytes(key).ok_or_else(|| bad("its key is none of this table"))?;
    let (form, row) = value.split_first().ok_or_else(|| bad("it is empty"))?;
    if *form != ROW_FORM {
        return Err(LoadError::Form { table, form: *form });
    }
    match postcard::take_from_bytes(row) {
        Ok((row, [])) => Ok((key, row)),
        Ok(_) => Err(bad("bytes follow it")),
        Err(error) => Err(bad(&error.to_string())),
    }
}

pub fn encode_row<V: Serialize>(row: &V) -> Vec<u8> {
    postcard::to_extend(row, vec![ROW_FORM]).expect("rows are plain data and memory can be had")
}

/// Counts lookups by key, so that tests count instead of timing.
#[cfg(any(test, feature = "testing"))]
pub mod looks {
    use std::cell::Cell;

    thread_local! {
        static LOOKS: Cell<u64> = const { Cell::new(0) };
    }

    pub fn count() {
        LOOKS.set(LOOKS.get() + 1);
    }

    /// What `run` returns, and how many rows it looked up.
    pub fn during<T>(run: impl FnOnce() -> T) -> (T, u64) {
        let before = LOOKS.get();
        let made = run();
        (made, LOOKS.get() - before)
    }
}
