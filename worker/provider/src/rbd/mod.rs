//! The built-in provider for Ceph RBD. A machine is a list of images, and a mark is a snapshot on each.

mod ceph;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, Write as _};
use std::process::Command;
use std::sync::atomic::Ordering;

use serde::Deserialize as _;
use serde_json::{Value, json};
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_vocabulary::provider::parse_mark;
use tresor_worker_host::extent::Extent;

use crate::check::RESTORED;
use crate::protocol::{Action, NewDisk, Parent, ProviderError, RANGES_MAX, RangeKind, Request, Result, VERSION};
use ceph::{Ceph, Running, Snap};

const VERBS: [&str; 10] = [
    "list", "marks", "forget", "begin", "ranges", "end", "create", "finish", "write", "remove",
];
/// A part of an image's name until its restore has finished.
const UNFINISHED: &str = ".tresor-unfinished-";

/// Answers requests until the end of input, and then cleans up. The working directory is private.
pub fn serve() -> io::Result<()> {
    let mut provider: Option<Rbd> = None;
    let (sender, lines) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        io::stdin().lines().for_each(|line| drop(sender.send(line)));
        ceph::INPUT_HAS_ENDED.store(true, Ordering::Relaxed);
    });
    for line in lines {
        let message: Value = serde_json::from_str(&line?)?;
        let answer = match (Request::deserialize(&message)?, &mut provider) {
            (
                Request::Hello {
                    settings,
                    timeout_seconds,
                    ..
                },
                _,
            ) => Ceph::new(&settings, timeout_seconds).map(|ceph| {
                provider = Some(Rbd {
                    ceph,
                    disks: Vec::new(),
                    begun: Vec::new(),
                    created: Vec::new(),
                });
                json!({"version": VERSION, "verbs": VERBS})
            }),
            (request, Some(provider)) => provider.answer(request),
            (_, None) => Err(ProviderError::invalid("hello must come first")),
        };
        let mut answer = answer.unwrap_or_else(|error| json!({ "error": error }));
        answer["id"] = message["id"].clone();
        writeln!(io::stdout(), "{answer}")?;
    }
    Ok(())
}

struct Rbd {
    ceph: Ceph,
    disks: Vec<Disk>,
    /// The images and marks that the end of input removes.
    begun: Vec<(String, String)>,
    created: Vec<NewImage>,
}

struct Disk {
    image: String,
    identity: String,
    snapshot: Snap,
    parent: Option<Snap>,
    diffs: BTreeMap<RangeKind, Vec<Extent>>,
    _export: Running,
}

struct NewImage {
    temporary: String,
    name: String,
    export: Option<Running>,
}

fn disk_name(image: &str) -> &str {
    image.rsplit('/').next().unwrap_or(image)
}

/// Works on all images at once, because a hook may hold the guest meanwhile.
fn each<I: Sync, T: Send>(inputs: &[I], work: impl Fn(usize, &I) -> Result<T> + Sync) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = inputs
            .iter()
            .enumerate()
            .map(|(at, input)| scope.spawn(move || work(at, input)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("it does not panic"))
            .collect()
    })
}

impl Rbd {
    fn answer(&mut self, request: Request) -> Result<Value> {
        let ceph = &self.ceph;
        match request {
            Request::List { protected } => return self.list(&protected),
            Request::Begin {
                machine,
                mark,
                parent,
                off,
                ..
            } => return self.begin(&machine, &mark, parent.as_ref(), off),
            Request::Ranges { disk, kind, offset } => return self.ranges(&disk, kind, offset),
            Request::End => return self.end(),
            Request::Create { name, disks, .. } => return self.create(&name, &disks),
            Request::Finish { start, networks } => return self.finish(start || !networks.is_empty()),
            Request::Marks { machine } => {
                // This verb precedes the hook, so the guest does not wait for the probe.
                ceph.cluster()?;
                let snapshots = each(&ceph.images(&machine)?, |_, image| ceph.snapshots(image))?.concat();
                let marks = snapshots
                    .iter()
                    .map(|snapshot| &snapshot.name)
                    .filter(|name| parse_mark(name).is_some());
                return Ok(json!({"marks": std::collections::BTreeSet::from_iter(marks)}));
            }
            Request::Forget { machine, mark } if parse_mark(&mark).is_some() => {
                drop(each(&ceph.images(&machine)?, |_, image| ceph.forget(image, &mark))?);
            }
            Request::Remove { machine } if machine.split(',').all(|image| image.contains(RESTORED)) => {
                drop(each(&ceph.images(&machine)?, |_, image| ceph.rbd(&["remove", image]))?);
            }
            Request::Write {
                machine,
                disk,
                action,
                offset,
                length,
                byte,
            } => {
                for image in ceph
                    .images(&machine)?
                    .into_iter()
                    .filter(|image| disk_name(image) == disk)
                {
                    let io = |line: String| {
                        ceph::run(Command::new("qemu-io").args(["-c", &line, &ceph.node(image, None)])).map(drop)
                    };
                    match action {
                        Action::Fill => io(format!("write -P {byte} {offset} {length}")),
                        Action::Discard => io(format!("discard {offset} {length}")),
                        Action::Grow => ceph.rbd(&["resize", image, &format!("--size={}B", offset + length)]),
                    }?;
                }
            }
            _ => return Err(ProviderError::invalid("it removes only what Tresor has made")),
        }
        Ok(json!({}))
    }

    /// The images of a protected machine are listed as that machine, so that no rule protects them again.
    fn list(&self, protected: &[String]) -> Result<Value> {
        self.ceph.cluster()?;
        let mut images: BTreeMap<String, (u64, Vec<String>)> = BTreeMap::new();
        for pool in &self.ceph.pools {
            warn(self.ceph.forget_in_trash(pool));
            for row in self.ceph.query::<Vec<Value>>(&["list", "--long", pool])? {
                let (bytes, marks) = images
                    .entry(format!("{pool}/{}", row["image"].as_str().unwrap_or_default()))
                    .or_default();
                match row["snapshot"].as_str() {
                    Some(name) => marks.extend(parse_mark(name).map(|_| name.to_owned())),
                    None => *bytes = row["size"].as_u64().unwrap_or(0),
                }
            }
        }
        let whole: Vec<&String> = protected
            .iter()
            .filter(|machine| machine.split(',').all(|image| images.contains_key(image)))
            .collect();
        let taken: std::collections::BTreeSet<&str> = whole.iter().flat_map(|machine| machine.split(',')).collect();
        let others = images
            .keys()
            .filter(|image| !taken.contains(image.as_str()) && !image.contains(UNFINISHED) && !image.contains(','));
        let machines = whole.iter().copied().chain(others).map(|id| {
            let parts: Vec<_> = id.split(',').map(|image| &images[image]).collect();
            let (pool, name) = id.split(',').next().and_then(|first| first.rsplit_once('/')).unwrap_or_default();
            let bytes: u64 = parts.iter().map(|(bytes, _)| bytes).sum();
            let marks: Vec<_> = parts.iter().flat_map(|(_, marks)| marks).collect();
            json!({"id": id, "name": name, "bytes": bytes, "disks": parts.len(), "metadata": {"pool": pool}, "marks": marks})
        });
        Ok(json!({"machines": Vec::from_iter(machines)}))
    }

    fn begin(&mut self, machine: &str, mark: &str, parent: Option<&Parent>, is_off: bool) -> Result<Value> {
        let ceph = &self.ceph;
        let images = ceph.images(machine)?;
        ceph.cluster()?;
        self.begun
            .extend(images.iter().map(|image| ((*image).to_owned(), mark.to_owned())));
        self.disks = each(&images, |at, image| {
            ceph.check_lock(image, is_off)?;
            ceph.rbd(&["snap", "create", "--no-progress", &format!("{image}@{mark}")])?;
            let snapshots = ceph.snapshots(image)?;
            let named = |name: &str| snapshots.iter().find(|snapshot| snapshot.name == name).cloned();
            // Each tool of Ceph needs a tenth of a second to connect.
            let (identity, export) = std::thread::scope(|scope| {
                let identity = scope.spawn(|| ceph.identity(image));
                let export = ceph.export(image, Some(mark), &at.to_string());
                (identity.join().expect("it does not panic"), export)
            });
            Ok(Disk {
                image: (*image).to_owned(),
                identity: identity?,
                snapshot: named(mark)
                    .ok_or_else(|| ProviderError::retry(format!("somebody has removed the new snapshot of {image}")))?,
                // ◆ Somebody may have removed the parent's snapshot and made it again. The diff would then lack the writes in between.
                parent: parent
                    .and_then(|parent| named(&parent.mark).filter(|snapshot| parent.token[*image] == snapshot.id)),
                diffs: BTreeMap::new(),
                _export: export?,
            })
        })?;
        let disks = self.disks.iter().enumerate().map(|(at, disk)| {
            let changes = match parent.filter(|_| disk.parent.is_some()) {
                Some(parent) => json!({"since": parent.point, "ranges": true}),
                None => json!({"unknown": "the image has no snapshot of the last point"}),
            };
            // ◆ QEMU takes its allocation from fast-diff, so holes come from the exact diff.
            json!({"name": disk_name(&disk.image), "identity": disk.identity, "size": disk.snapshot.size,
                "nbd": {"socket": at.to_string()}, "changes": changes, "allocation": "ranges"})
        });
        // ◆ Several images have no common instant: neither `rbd diff` nor QEMU opens a group snapshot.
        Ok(
            json!({"one_moment": images.len() == 1, "reason": "Ceph cannot freeze a guest", "disks": Vec::from_iter(disks)}),
        )
    }

    fn ranges(&mut self, name: &str, kind: RangeKind, offset: u64) -> Result<Value> {
        let is_changed = kind == RangeKind::Changed;
        let disk = self
            .disks
            .iter_mut()
            .find(|disk| disk_name(&disk.image) == name && (disk.parent.is_some() || !is_changed));
        let disk = disk.ok_or_else(|| ProviderError::invalid("the offer does not have these ranges"))?;
        let all = match disk.diffs.entry(kind) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(self.ceph.diff(
                &disk.image,
                disk.parent.as_ref().filter(|_| is_changed),
                &disk.snapshot,
            )?),
        };
        let rest = &all[all.partition_point(|extent| extent.offset < offset)..];
        let ranges: Vec<_> = rest
            .iter()
            .take(RANGES_MAX)
            .map(|extent| (extent.offset, extent.length))
            .collect();
        Ok(json!({"ranges": ranges, "until": rest.get(RANGES_MAX).map_or(disk.snapshot.size, |next| next.offset)}))
    }

    /// The tools have opened both snapshots by name. Ceph never reuses an id, so equal ids prove that they were ours.
    fn end(&mut self) -> Result<Value> {
        let disks = std::mem::take(&mut self.disks);
        let are_same = each(&disks, |_, disk| {
            let now = self.ceph.snapshots(&disk.image)?;
            Ok(disk
                .parent
                .iter()
                .chain([&disk.snapshot])
                .all(|snapshot| now.contains(snapshot)))
        })?;
        self.begun.clear();
        let token: BTreeMap<_, _> = disks.iter().map(|disk| (&disk.image, disk.snapshot.id)).collect();
        Ok(json!({"steady": !are_same.contains(&false), "token": token}))
    }

    fn create(&mut self, machine: &str, disks: &[NewDisk]) -> Result<Value> {
        let ceph = &self.ceph;
        let ([_], Some((pool, _))) = (&ceph.images(machine)?[..], machine.rsplit_once('/')) else {
            return Err(ProviderError::invalid(
                "name one image; several disks become IMAGE-DISK",
            ));
        };
        let existing: Vec<String> = ceph
            .query::<Vec<String>>(&["list", pool])?
            .iter()
            .map(|name| format!("{pool}/{name}"))
            .collect();
        let mut targets = Vec::new();
        for (at, disk) in disks.iter().enumerate() {
            let name = if disks.len() == 1 {
                machine.to_owned()
            } else {
                format!("{machine}-{}", disk.name.replace(['/', '@', ','], "_"))
            };
            if existing.contains(&name) {
                return Err(ProviderError::invalid(format!("image {name} exists"))
                    .with_hint("choose another name; a restore replaces no image"));
            }
            // Ceph refuses to remove the image of a restore that still runs. ◆ The random suffix keeps two restores out of one image.
            let prefix = format!("{name}{UNFINISHED}");
            existing
                .iter()
                .filter(|image| image.starts_with(&prefix))
                .for_each(|leftover| warn(ceph.rbd(&["remove", "--no-progress", leftover])));
            let temporary = format!("{prefix}{}", hex(&random_bytes::<8>()));
            ceph.rbd(&[
                "create",
                &temporary,
                &format!("--size={}B", disk.size.next_multiple_of(512)),
            ])?;
            targets
                .push(json!({"name": disk.name, "address": name, "nbd": {"socket": at.to_string()}, "zeroed": true}));
            let export = ceph.export(&temporary, None, &at.to_string());
            self.created.push(NewImage {
                temporary,
                name,
                export: None,
            });
            self.created[at].export = Some(export?);
        }
        Ok(json!({ "disks": targets }))
    }

    /// Ceph refuses to rename onto an existing image.
    fn finish(&mut self, wants_vm: bool) -> Result<Value> {
        for image in &mut self.created {
            image.export = None;
            self.ceph.rbd(&["rename", &image.temporary, &image.name])?;
            image.temporary.clone_from(&image.name);
        }
        let names: Vec<String> = self.created.drain(..).map(|image| image.name).collect();
        let warnings =
            Vec::from_iter(wants_vm.then_some("Ceph has only disks, so --start and --network need --machine"));
        Ok(json!({"machine": names.join(","), "warnings": warnings}))
    }
}

fn warn(result: Result<()>) {
    if let Err(error) = result {
        let _ = writeln!(io::stderr(), "could not clean up: {}", error.message);
    }
}

impl Drop for Rbd {
    fn drop(&mut self) {
        self.disks.clear();
        self.begun
            .iter()
            .for_each(|(image, mark)| warn(self.ceph.forget(image, mark)));
        for image in self.created.drain(..) {
            drop(image.export);
            warn(self.ceph.rbd(&["remove", "--no-progress", &image.temporary]));
        }
    }
}
