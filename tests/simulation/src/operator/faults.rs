//! Injects the faults of stores and hosts, and ends them.

use std::collections::BTreeSet;

use tresor_storage::vault::names;
use tresor_testkit::random::Random;

use super::Operator;
use crate::oracle::MAIN;
use crate::story::{DamageKind, HostFault, TroubleKind};
use crate::trace;
use crate::verdict::Failure;
use crate::world::store::{Contents, Object, Trouble, repeatable_length};
use crate::world::system::now_ms;

/// The kernel fails a read of the whole page around a bad sector.
const SECTOR_BYTES: u64 = 4096;
const LISTED_FOLDERS: [&str; 5] = [names::POINTS, names::POINTS, names::PACKS, names::MOVED, names::INDEX];
/// A trouble may begin with a put into one of these. Each marks another phase of a job.
const WRITTEN_FOLDERS: [&str; 6] = [
    names::PACKS,
    names::INDEX,
    names::POINTS,
    names::LISTS,
    names::MOVED,
    names::CATALOGUE,
];
/// Headers, footers and trailers lie within this distance from an object's ends.
const END_BYTES: usize = 128;
/// The clock steps of hosts. Certificates stay valid within them.
const CLOCK_STEPS_MS: [i64; 4] = [-1_800_000, -5000, 5000, 7_200_000];

impl Operator<'_> {
    pub(super) fn damage(&mut self, kind: DamageKind, random: &mut Random) -> Result<(), Failure> {
        // The oracle must tell this fault's losses from earlier ones.
        if !self.check()? {
            return Ok(());
        }
        if !self.is_idle || self.has_host_faults || self.has_misleading_store() {
            self.oracle.racing_since_ms.get_or_insert_with(now_ms);
        }
        // Only directories have bad sectors, and only buckets have versions.
        let kind = match kind {
            DamageKind::BadSector if self.story.has_versioned_stores => DamageKind::FlippedBit,
            kind => kind,
        };
        let urls = self.oracle.vaults[MAIN].urls.clone();
        let url = random.pick(&urls);
        if kind == DamageKind::Rollback {
            self.roll_back(url);
        } else if let Some(name) = self.pick_object(url, random) {
            self.damage_object(kind, (url, &name), random);
            if random.one_in(2) {
                let kind = *random.pick(&[kind, DamageKind::FlippedBit, DamageKind::Truncation]);
                let second = random.pick(&urls);
                // With several stores, the second fault hits another copy.
                let other = urls.iter().find(|other| *other != url).filter(|_| second == url);
                self.damage_object(kind, (other.unwrap_or(second), &name), random);
            }
        }
        self.oracle.excuse_destroyed()
    }

    /// A store that refuses each request makes jobs fail at once. Other troubles delay them, or hide objects from them.
    fn has_misleading_store(&self) -> bool {
        self.world.stores.lock().by_url.values().any(|bucket| {
            !bucket.waiting_troubles.is_empty() || bucket.troubles.iter().any(|trouble| *trouble != Trouble::Denial)
        })
    }

    /// Mostly a pack, and often a new one, because older ones are mostly garbage.
    fn pick_object(&self, url: &str, random: &mut Random) -> Option<String> {
        let mut buckets = self.world.stores.lock();
        let folder = if random.one_in(5) { "" } else { names::PACKS };
        let inside = buckets
            .bucket(url)
            .contents
            .objects
            .keys()
            .filter(|name| name.starts_with(folder));
        let mut names = Vec::from_iter(inside.cloned());
        names.sort_by_key(|name| std::cmp::Reverse(buckets.changed[name]));
        if random.one_in(2) {
            names.truncate(3);
        }
        (!names.is_empty()).then(|| random.pick(&names).clone())
    }

    fn damage_object(&self, kind: DamageKind, (url, name): (&str, &str), random: &mut Random) {
        let mut buckets = self.world.stores.lock();
        let found = buckets.bucket(url).contents.objects.get(name).cloned();
        let Some(mut object) = found.filter(|object| !object.bytes.is_empty()) else {
            return;
        };
        let length = repeatable_length(name, &object.bytes);
        let offset = match random.below(6) {
            0 => random.place(length.min(END_BYTES)),
            1 | 2 => length - 1 - random.place(length.min(END_BYTES)),
            _ => random.place(length),
        };
        let (what, damaged) = match kind {
            DamageKind::FlippedBit => {
                let mut bytes = object.bytes.to_vec();
                bytes[offset] ^= 1 << random.below(8);
                object.bytes = bytes.into();
                (format!("has a flipped bit at byte {offset}"), Some(object))
            }
            DamageKind::BadSector => {
                let start = offset as u64 / SECTOR_BYTES * SECTOR_BYTES;
                object.bad_sector = object.bad_sector.or(Some(start..start + SECTOR_BYTES));
                (format!("has a bad sector at byte {start}"), Some(object))
            }
            DamageKind::Truncation => {
                object.bytes.truncate(offset);
                (format!("is truncated to {offset} bytes"), Some(object))
            }
            DamageKind::Stale => {
                let Some((older, bytes)) = buckets.older_object(url, name) else {
                    return;
                };
                object.bytes = bytes;
                (format!("has the bytes of {older}"), Some(object))
            }
            DamageKind::Loss | DamageKind::Rollback => (String::from("is lost"), None),
        };
        trace::remark(&format!("{url}: {name} {what}"));
        buckets.damage(url, name, damaged);
    }

    fn roll_back(&mut self, url: &str) {
        let mut buckets = self.world.stores.lock();
        let bucket = buckets.bucket(url);
        let Contents { objects, damage } = &bucket.contents;
        let Some(snapshot) = bucket.snapshot.take() else {
            trace::remark(&format!("{url}: somebody takes a snapshot"));
            let intact = |(name, object): (&String, &Object)| {
                let original = damage.get(name).map(|damage| Object::intact(damage.original.clone()));
                (name.clone(), original.unwrap_or_else(|| object.clone()))
            };
            bucket.snapshot = Some(objects.iter().map(intact).collect());
            return;
        };
        trace::remark(&format!("{url}: somebody returns the store to its snapshot"));
        let lost = BTreeSet::from_iter(objects.keys().filter(|name| !snapshot.contains_key(*name)).cloned());
        let deleted = Vec::from_iter(
            snapshot
                .into_iter()
                .filter(|(name, _)| !objects.contains_key(name) && !damage.contains_key(name)),
        );
        for (name, object) in deleted {
            buckets.damage(url, &name, Some(object));
        }
        // A writer must notice a rollback that has taken the newest point.
        let newest = self.oracle.listed().pop();
        let is_newest = |name: &String| names::parse_point(name).is_some_and(|(_, point)| Some(point) == newest);
        let is_noticeable = self.is_idle && lost.iter().any(is_newest);
        for name in lost {
            buckets.damage(url, &name, None);
            buckets.bucket(url).contents.damage.get_mut(&name).unwrap().is_witnessed = is_noticeable;
        }
    }

    pub(super) fn trouble_store(&mut self, kind: TroubleKind, random: &mut Random) {
        let url = random.pick(&self.oracle.vaults[MAIN].urls);
        let mut buckets = self.world.stores.lock();
        let bucket = buckets.bucket(url);
        let trouble = match kind {
            TroubleKind::Outage => *random.pick(&[Trouble::Outage, Trouble::Denial]),
            TroubleKind::Slow => Trouble::Slow,
            TroubleKind::Full => Trouble::Full(if random.one_in(3) { random.place(100_000) } else { 0 }),
            TroubleKind::LostAnswers => Trouble::LostAnswers,
            TroubleKind::LateWrites => Trouble::LateWrites,
            TroubleKind::ShortListings => Trouble::ShortListings(LISTED_FOLDERS[random.place(LISTED_FOLDERS.len())]),
            TroubleKind::WrongAnswers => Trouble::WrongAnswers,
        };
        if matches!(trouble, Trouble::ShortListings(_) | Trouble::Denial) || random.one_in(3) {
            trace::remark(&format!("{url} has the fault {trouble:?}"));
            bucket.begin_trouble(trouble);
        } else {
            let folder = *random.pick(&WRITTEN_FOLDERS);
            trace::remark(&format!(
                "{url} gets the fault {trouble:?} with its next put into {folder}"
            ));
            bucket.waiting_troubles.push((folder, trouble));
        }
        self.has_store_troubles = true;
        self.tended_store.clone_from(url);
    }

    pub(super) fn fail_host(&mut self, fault: HostFault, random: &mut Random) {
        let hosts = self.cluster.hosts();
        let host = *random.pick(&hosts);
        let what = match fault {
            HostFault::Crash => {
                self.world.crash(host);
                String::from("crashes")
            }
            HostFault::Pause => {
                self.world.pause(host);
                String::from("pauses")
            }
            HostFault::Partition => {
                let others = Vec::from_iter(
                    hosts
                        .iter()
                        .copied()
                        .filter(|other| *other != host && !random.one_in(3)),
                );
                let is_one_way = random.one_in(3);
                for other in &others {
                    self.world.network.partition(host, other);
                    if !is_one_way {
                        self.world.network.partition(other, host);
                    }
                }
                format!(
                    "is partitioned from {others:?}{}",
                    if is_one_way { ", but hears them" } else { "" }
                )
            }
            HostFault::ResetConnections => {
                self.world.network.reset(host);
                String::from("loses its connections")
            }
            HostFault::SlowLinks => {
                let latency_ms = 100 + random.below(2000);
                self.world.network.slow_down(host, latency_ms);
                format!("has a latency of up to {latency_ms} ms")
            }
            HostFault::ClockStep => {
                let step_ms = *random.pick(&CLOCK_STEPS_MS);
                self.world.step_clock(host, step_ms);
                format!("steps its clock by {} s", step_ms / 1000)
            }
        };
        trace::remark(&format!("{host} {what}"));
        self.has_host_faults = true;
    }

    /// Ends all faults but the damage.
    pub(super) fn heal(&mut self) {
        if !self.has_faults() {
            return;
        }
        trace::remark("all hosts, links and stores work again");
        self.world.heal_hosts();
        for host in self.cluster.hosts() {
            if !self.world.is_up(host) {
                self.cluster.start(&mut self.world, host);
            }
        }
        for bucket in self.world.stores.lock().by_url.values_mut() {
            bucket.troubles.clear();
            bucket.waiting_troubles.clear();
        }
        // A resumed worker may finish an attempt that the cluster has given up, and late writes may land.
        self.world.run_for(if self.has_host_faults { 10_000 } else { 1000 });
        (self.has_host_faults, self.has_store_troubles) = (false, false);
        self.calm_since_ms = now_ms();
    }
}
