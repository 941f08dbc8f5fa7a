//! The simulated buckets. They know which of their objects a fault has damaged, and what those held before.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tresor_storage::backend::{BackendError, Version};
use tresor_storage::vault::names;
use tresor_testkit::random::Random;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::lock::LockPolicy;

use super::history::History;
use super::system::now_ms;
use crate::trace;

/// Each catalogue and manifest is longer.
const REPEATABLE_BYTES: usize = 128;

/// Clones share the buckets.
#[derive(Clone)]
pub(crate) struct Stores(Arc<Mutex<Buckets>>);

pub(crate) struct Buckets {
    pub(crate) by_url: BTreeMap<String, Bucket>,
    /// When each point's manifest was first written.
    pub(crate) manifests_ms: BTreeMap<PointId, u64>,
    /// Counts all changes of objects.
    pub(crate) generation: u64,
    /// The generation in which an object of this name has last changed.
    pub(crate) changed: BTreeMap<String, u64>,
    /// The manifests that were written since the oracle has last taken them.
    pub(crate) publications: Vec<Publication>,
    pub(super) are_versioned: bool,
    pub(super) late_writes: Vec<LateWrite>,
    pub(super) random: Random,
}

#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) contents: Contents,
    /// Only the clients of versioned buckets see it.
    pub(crate) history: History,
    pub(crate) troubles: Vec<Trouble>,
    /// Each begins with the next put into its folder, and so in the middle of a job.
    pub(crate) waiting_troubles: Vec<(&'static str, Trouble)>,
    /// When it has got its newest catalogue.
    pub(crate) catalogue_ms: u64,
    /// What a rollback returns to.
    pub(crate) snapshot: Option<BTreeMap<String, Object>>,
    /// The objects that have had their wrong answer.
    pub(super) denied: BTreeSet<String>,
}

#[derive(Clone, Default)]
pub(crate) struct Contents {
    pub(crate) objects: BTreeMap<String, Object>,
    /// The injected damage that the product has neither repaired nor deleted.
    pub(crate) damage: BTreeMap<String, Damage>,
}

/// What a store had at the moment when it got a point's manifest.
pub(crate) struct Publication {
    pub(crate) url: String,
    pub(crate) point: PointId,
    pub(crate) contents: Contents,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Object {
    pub(crate) bytes: Bytes,
    /// Reads of these bytes fail.
    pub(crate) bad_sector: Option<Range<u64>>,
}

#[derive(Clone)]
pub(crate) struct Damage {
    pub(crate) original: Bytes,
    pub(crate) injected_ms: u64,
    /// When a job has last read the whole damaged pack, or has failed on its bad sector.
    pub(crate) met_ms: Option<u64>,
    /// Since when the product must know of it.
    pub(crate) known_ms: Option<u64>,
    /// A rollback has taken it together with the newest point, so each later backup must notice it.
    pub(crate) is_witnessed: bool,
}

/// A fault that ends without a trace in the objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    Outage,
    /// It refuses each request at once, as after the end of a credential.
    Denial,
    Slow,
    /// It takes this many further bytes. Once the trouble has begun, the number is the store's whole size.
    Full(usize),
    /// Some writes and deletions take effect, but their answers are lost.
    LostAnswers,
    /// Some writes fail, and land later.
    LateWrites,
    /// Listings of this folder lack their last name.
    ShortListings(&'static str),
    /// Some reads answer that an existing object is missing.
    WrongAnswers,
}

pub(super) struct LateWrite {
    pub(super) due_ms: u64,
    pub(super) url: String,
    pub(super) name: String,
    pub(super) bytes: Bytes,
    pub(super) lock: Option<LockPolicy>,
}

impl Object {
    pub(crate) fn intact(bytes: Bytes) -> Self {
        Self {
            bytes,
            bad_sector: None,
        }
    }

    fn has_bad_sector_in(&self, range: &Range<u64>) -> bool {
        (self.bad_sector.as_ref()).is_some_and(|bad| bad.start < range.end && range.start < bad.end)
    }

    pub(crate) fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        if range.end > self.bytes.len() as u64 {
            return Err(BackendError::Range(name.into(), range.end));
        }
        if self.has_bad_sector_in(&range) {
            return Err(BackendError::Unreadable(name.into(), "input/output error".into()));
        }
        Ok(self.bytes.slice(range.start as usize..range.end as usize))
    }

    pub(crate) fn read_all(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        match self.bytes.len() {
            length if length > max => Err(BackendError::TooLarge(name.into(), length as u64, max as u64)),
            length => self.read(name, 0..length as u64),
        }
    }
}

impl Bucket {
    pub(crate) fn pack_count(&self) -> usize {
        self.contents
            .objects
            .keys()
            .filter(|name| name.starts_with(names::PACKS))
            .count()
    }

    pub(crate) fn used_bytes(&self) -> usize {
        let objects = self.contents.objects.iter();
        objects
            .map(|(name, object)| repeatable_length(name, &object.bytes))
            .sum()
    }

    pub(crate) fn begin_trouble(&mut self, trouble: Trouble) {
        self.troubles.push(match trouble {
            Trouble::Full(room) => Trouble::Full(self.used_bytes() + room),
            other => other,
        });
    }

    /// Begins the troubles that wait for a put of this name.
    pub(super) fn begin_troubles_at(&mut self, name: &str) {
        let due = self
            .waiting_troubles
            .extract_if(.., |(folder, _)| name.starts_with(*folder));
        for (_, trouble) in Vec::from_iter(due) {
            self.begin_trouble(trouble);
        }
    }

    /// Only the reader of a whole object is sure to check all that it gets. The reader of a `range` meets only a bad sector.
    pub(super) fn note_read(&mut self, name: &str, range: Option<&Range<u64>>) {
        let Contents { objects, damage } = &mut self.contents;
        if let (Some(object), Some(damage)) = (objects.get(name), damage.get_mut(name))
            && name.starts_with(names::PACKS)
            && range.is_none_or(|range| object.has_bad_sector_in(range))
        {
            damage.met_ms = Some(now_ms());
        }
    }
}

/// An object's length, as far as the seed decides it. Catalogues and manifests hold certificates and real paths, which compress differently.
pub(crate) fn repeatable_length(name: &str, bytes: &[u8]) -> usize {
    match name.starts_with(names::CATALOGUE) || name.starts_with(names::POINTS) {
        true => bytes.len().min(REPEATABLE_BYTES),
        false => bytes.len(),
    }
}

impl Buckets {
    pub(crate) fn bucket(&mut self, url: &str) -> &mut Bucket {
        self.by_url.entry(url.to_owned()).or_default()
    }

    /// Replaces or removes an object behind the product's back.
    pub(crate) fn damage(&mut self, url: &str, name: &str, object: Option<Object>) {
        self.bucket(url).history.damage(name, object.clone());
        if let Some(before) = self.set(url, name, object) {
            let damage = &mut self.bucket(url).contents.damage;
            let original = damage.remove(name).map_or(before.bytes, |earlier| earlier.original);
            let new = Damage {
                original,
                injected_ms: now_ms(),
                met_ms: None,
                known_ms: None,
                is_witnessed: false,
            };
            damage.insert(name.to_owned(), new);
        }
    }

    /// The object of the same kind that has changed last before this one, with its bytes.
    pub(crate) fn older_object(&self, url: &str, name: &str) -> Option<(String, Bytes)> {
        let (folder, _) = name.split_once('/')?;
        let is_older = |other: &str| other.starts_with(folder) && self.changed[other] < self.changed[name];
        let objects = self.by_url[url].contents.objects.iter();
        let older = objects.filter(|(other, _)| is_older(other));
        let (other, object) = older.max_by_key(|(other, _)| self.changed[*other])?;
        Some((other.clone(), object.bytes.clone()))
    }

    pub(super) fn put(&mut self, url: &str, name: &str, bytes: Bytes, lock: Option<LockPolicy>) {
        if let Some((_, point)) = names::parse_point(name) {
            self.manifests_ms.entry(point).or_insert_with(now_ms);
        }
        let bucket = self.bucket(url);
        if name.starts_with(names::CATALOGUE) {
            bucket.catalogue_ms = now_ms();
        }
        // A copy of damaged bytes is no repair.
        (bucket.contents.damage).retain(|damaged, damage| damaged != name || damage.original != bytes);
        let object = Object::intact(bytes);
        bucket.history.add(name, Some(object.clone()), lock);
        self.set(url, name, Some(object));
    }

    pub(super) fn note_publication(&mut self, url: &str, name: &str) {
        if let Some((_, point)) = names::parse_point(name) {
            let (url, contents) = (url.to_owned(), self.bucket(url).contents.clone());
            self.publications.push(Publication { url, point, contents });
        }
    }

    pub(super) fn delete(&mut self, url: &str, name: &str) {
        let bucket = self.bucket(url);
        bucket.contents.damage.remove(name);
        bucket.history.add(name, None, None);
        self.set(url, name, None);
    }

    pub(super) fn delete_version(&mut self, url: &str, version: &Version) -> Result<(), BackendError> {
        let history = &mut self.bucket(url).history;
        history.delete(version)?;
        let current = history.current(&version.name);
        self.set(url, &version.name, current);
        Ok(())
    }

    fn set(&mut self, url: &str, name: &str, object: Option<Object>) -> Option<Object> {
        self.generation += 1;
        self.changed.insert(name.to_owned(), self.generation);
        let objects = &mut self.bucket(url).contents.objects;
        match object {
            Some(object) => objects.insert(name.to_owned(), object),
            None => objects.remove(name),
        }
    }

    /// Whether a store has a trouble, and it strikes this request.
    pub(super) fn strikes(&mut self, url: &str, trouble: Trouble) -> bool {
        self.bucket(url).troubles.contains(&trouble) && self.random.one_in(5)
    }
}

impl Stores {
    pub(super) fn new(seed: u64, are_versioned: bool) -> Self {
        Self(Arc::new(Mutex::new(Buckets {
            by_url: BTreeMap::new(),
            manifests_ms: BTreeMap::new(),
            generation: 0,
            changed: BTreeMap::new(),
            publications: Vec::new(),
            are_versioned,
            late_writes: Vec::new(),
            random: Random::seeded(seed),
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Buckets> {
        self.0.lock().unwrap()
    }

    pub(super) fn land_late_writes(&self) {
        let mut buckets = self.lock();
        let due = Vec::from_iter(buckets.late_writes.extract_if(.., |write| write.due_ms <= now_ms()));
        for LateWrite {
            url, name, bytes, lock, ..
        } in due
        {
            if !buckets.bucket(&url).contents.objects.contains_key(&name) {
                trace::event(format_args!("{url} late put {name}"));
                buckets.put(&url, &name, bytes, lock);
            }
        }
    }
}
