//! `tresor provider check`: tests a provider against the rules, on a machine that it may overwrite.
//!
//! The check opens snapshots as a backup does, and compares their changes with full reads, block by block. It uses no vault, because
//! whole chunks and samples would hide a provider's small mistakes.

use std::collections::BTreeMap;

use tokio_util::sync::CancellationToken;
use tresor_storage::bounds::SEGMENT;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::provider::{mark, parse_mark};
use tresor_worker_disk::source::buffer;
use tresor_worker_host::extent::{self, Extent};
use tresor_worker_hypervisor::live::LiveConfig;
use tresor_worker_hypervisor::live::job::{LiveJob, TrackedChanges};
use tresor_worker_hypervisor::live::snapshot::Snapshot as _;

use crate::backup::{BackupSpec, OpenOffer};
use crate::protocol::{Action, NewDisk, ProviderError, Request, Result};
use crate::restore::NewMachine;
use crate::session::Session;
use crate::trust::Record;

const BLOCK: u64 = 4096;
const MIB: u64 = 1 << 20;
/// The hashes of a larger disk would need too much memory.
const SIZES: std::ops::RangeInclusive<u64> = 8 * MIB..=64 << 30;
/// A part of the name of each machine that the check restores.
pub(crate) const RESTORED: &str = "-tresor-check-copy";

/// The check's user.
pub trait Operator {
    /// Shows the result of a rule; `failure` says how it was broken.
    fn report(&mut self, rule: &'static str, failure: Option<&str>);
    /// Asks for a change that the provider cannot make, and waits for it. False if nobody answers.
    fn ask(&mut self, task: &str) -> bool;
}

/// The hash of each block of each disk; 0 for zeros.
type Contents = BTreeMap<String, Vec<u64>>;

#[derive(Clone)]
struct Point {
    id: PointId,
    record: Record,
    contents: Contents,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expect {
    Incremental,
    Anything,
}

struct Check<'a> {
    host: &'a LiveConfig,
    provider: &'a str,
    machine: String,
    /// The process for all calls outside backups and restores.
    control: Session,
    operator: &'a mut dyn Operator,
    items: [ItemId; 2],
    /// Each item's newest point.
    points: [Option<Point>; 2],
    writes: u8,
    restored: Vec<String>,
}

fn ensure(holds: bool, failure: impl Into<String>) -> Result<()> {
    if holds {
        Ok(())
    } else {
        Err(ProviderError::invalid(failure))
    }
}

/// Stops at the first broken rule, and cleans up. An error means that the check could not begin.
pub async fn run(
    host: &LiveConfig,
    provider: &str,
    machine: &str,
    operator: &mut dyn Operator,
    stop: &CancellationToken,
) -> Result<()> {
    let control = Session::start(host, provider).await?;
    let machine = control.find(machine).await?.id;
    // The ids are fixed, so a check removes the marks of a killed one.
    let items = [ItemId([0xc1; 16]), ItemId([0xc2; 16])];
    let mut check = Check {
        host,
        provider,
        machine,
        control,
        operator,
        items,
        points: [None, None],
        writes: 0,
        restored: Vec::new(),
    };
    stop.run_until_cancelled(Box::pin(check.rules())).await;
    check
        .rule("nothing is left over", async |check| check.clean_up().await)
        .await;
    check.control.close().await;
    Ok(())
}

impl Check<'_> {
    async fn rule(&mut self, rule: &'static str, steps: impl AsyncFnOnce(&mut Self) -> Result<()>) -> Option<()> {
        let result = Box::pin(steps(self)).await;
        self.operator
            .report(rule, result.as_ref().err().map(|error| error.message.as_str()));
        result.ok()
    }

    async fn rules(&mut self) -> Option<()> {
        self.rule("a first backup has all data", async |it| {
            it.back_up(0, Expect::Anything).await
        })
        .await?;
        self.rule("an unchanged disk is not read in full", async |it| {
            it.back_up(0, Expect::Incremental).await
        })
        .await?;
        self.rule("writes are reported", async |it| {
            it.changes(Action::Fill, Expect::Incremental).await
        })
        .await?;
        self.rule("discards are reported", async |it| {
            it.change(Action::Discard).await?;
            it.back_up(0, Expect::Incremental).await
        })
        .await?;
        self.rule("a grown disk is read correctly", async |it| {
            it.changes(Action::Grow, Expect::Anything).await
        })
        .await?;
        self.rule("two items keep their own changes", async |it| {
            it.back_up(1, Expect::Anything).await?;
            it.changes(Action::Fill, Expect::Incremental).await?;
            it.back_up(1, Expect::Incremental).await
        })
        .await?;
        self.rule("a wrong token gives no wrong changes", async |it| {
            it.change(Action::Fill).await?;
            it.back_up(1, Expect::Anything).await?;
            if let [Some(own), Some(other)] = &mut it.points {
                own.record.token = other.record.token.clone();
            }
            it.back_up(0, Expect::Anything).await
        })
        .await?;
        self.rule("a lost mark gives no wrong changes", async |it| {
            it.lost_mark(false).await
        })
        .await?;
        self.rule("a replaced mark gives no wrong changes", async |it| {
            it.lost_mark(true).await
        })
        .await?;
        if self.control.has("write") {
            self.rule("a snapshot that changes is not steady", async |it| {
                it.steadiness().await
            })
            .await?;
        }
        self.rule("interrupted backups lose no change and leave no mark", async |it| {
            it.interruptions().await
        })
        .await?;
        if self.control.has("create") {
            self.rule(
                "a restore has all data, appears last and replaces nothing",
                async |it| it.restores().await,
            )
            .await?;
        }
        Some(())
    }

    fn last(&self) -> &Point {
        self.points[0].as_ref().expect("the first rule has made a point")
    }

    fn spec(&self, item: usize) -> BackupSpec {
        let parent = self.points[item].as_ref().map(|point| (point.id, point.record.clone()));
        BackupSpec {
            parent,
            allow_live: true,
            ..BackupSpec::new(
                format!("{}:{}", self.provider, self.machine),
                self.items[item],
                PointId::random(),
            )
        }
    }

    async fn open(&self, spec: BackupSpec) -> Result<(OpenOffer, LiveJob)> {
        Box::pin(OpenOffer::open(self.host, spec, &Default::default())).await
    }

    /// Changes each disk at its start, at its end, and at a place that only this disk has.
    async fn change(&mut self, action: Action) -> Result<()> {
        if !self.control.has("write") {
            return self.ask(match action {
                Action::Fill => "write about 1 MiB of new data to each disk of the machine, and sync",
                Action::Discard => "delete some data on the machine, and discard (trim) their space",
                Action::Grow => "grow a disk of the machine",
            });
        }
        self.writes = self.writes % 250 + 1;
        for (at, (disk, (_, size))) in (0..).zip(&self.last().record.disks) {
            let own = (MIB + at % 8 * MIB / 2, MIB / 2);
            let ranges = match action {
                Action::Fill => vec![(512, 512), own, (size - BLOCK, BLOCK)],
                Action::Discard => vec![own],
                Action::Grow => vec![(*size, MIB)],
            };
            for (offset, length) in ranges {
                self.control
                    .call(Request::Write {
                        machine: self.machine.clone(),
                        disk: disk.clone(),
                        action,
                        offset,
                        length,
                        byte: self.writes,
                    })
                    .await?;
            }
        }
        Ok(())
    }

    fn ask(&mut self, task: &str) -> Result<()> {
        ensure(self.operator.ask(task), format!("nobody confirmed this step: {task}"))
    }

    async fn changes(&mut self, action: Action, expect: Expect) -> Result<()> {
        let before = self.last().contents.clone();
        self.change(action).await?;
        self.back_up(0, expect).await?;
        // An earlier check may have left the same bytes.
        if self.last().contents == before {
            self.change(action).await?;
            self.back_up(0, expect).await?;
        }
        ensure(self.last().contents != before, "the snapshot does not show the change")
    }

    async fn back_up(&mut self, item: usize, expect: Expect) -> Result<()> {
        let point = self.point(self.spec(item), self.points[item].as_ref(), expect).await?;
        self.points[item] = Some(point);
        Ok(())
    }

    async fn point(&self, spec: BackupSpec, parent: Option<&Point>, expect: Expect) -> Result<Point> {
        let id = spec.point;
        let (offer, job) = self.open(spec).await?;
        let point = async {
            let contents = read(&job, None).await?;
            for (disk, offered) in job.disks.iter().zip(&offer.disks) {
                let (name, blocks) = (&disk.name, &contents[&disk.name]);
                covers(
                    &offered.claimed_allocation().await?,
                    &[],
                    blocks,
                    &format!("the allocation of disk {name} omits data"),
                )?;
                let length = match (&disk.record, parent) {
                    (Ok(TrackedChanges::Bitmap(changed) | TrackedChanges::Diff(changed)), Some(parent)) => {
                        covers(
                            changed,
                            &parent.contents[name],
                            blocks,
                            &format!("the changes of disk {name} omit a change"),
                        )?;
                        extent::length(changed)
                    }
                    _ => u64::MAX,
                };
                let why = disk
                    .record
                    .as_ref()
                    .err()
                    .map_or(String::from("its changes name all of it"), ToString::to_string);
                ensure(
                    expect == Expect::Anything || length < disk.source.size(),
                    format!("disk {name} is read in full, because {why}"),
                )?;
            }
            Ok(Point {
                id,
                contents,
                record: offer.end().await?,
            })
        }
        .await;
        offer.release(point.is_ok()).await;
        point
    }

    async fn lost_mark(&mut self, is_replaced: bool) -> Result<()> {
        self.change(Action::Fill).await?;
        let point = self.last().id;
        self.control.forget(&self.machine, &mark(self.items[0], point)).await?;
        if is_replaced {
            self.point(
                BackupSpec {
                    point,
                    parent: None,
                    ..self.spec(0)
                },
                None,
                Expect::Anything,
            )
            .await?;
        }
        self.back_up(0, Expect::Anything).await
    }

    async fn steadiness(&mut self) -> Result<()> {
        let (offer, job) = self.open(self.spec(0)).await?;
        let before = read(&job, None).await?;
        // A platform may also refuse the write.
        let _ = self.change(Action::Fill).await;
        let has_changed = read(&job, None).await.is_ok_and(|after| after != before);
        let is_steady = offer.end().await.is_ok();
        offer.release(false).await;
        ensure(
            !(has_changed && is_steady),
            "a write showed in the snapshot, but `end` called it steady",
        )
    }

    async fn own_marks(&self, item: usize) -> Result<Vec<PointId>> {
        let marks = self.control.marks(&self.machine).await?;
        Ok(marks
            .iter()
            .filter_map(|mark| parse_mark(mark))
            .filter(|(owner, _)| *owner == self.items[item])
            .map(|(_, point)| point)
            .collect())
    }

    /// Ends the input, or kills the provider, before and after `end`. No other verb of a backup changes the platform.
    async fn interruptions(&mut self) -> Result<()> {
        self.change(Action::Fill).await?;
        for (is_killed, has_ended) in [(false, false), (false, true), (true, false), (true, true)] {
            let (offer, _) = self.open(self.spec(0)).await?;
            if has_ended {
                offer.end().await?;
            }
            offer.close_disks().await;
            let session = offer.holder.session()?;
            if is_killed {
                session.kill().await;
            } else {
                session.close().await;
            }
            let count = self.own_marks(0).await?.len();
            ensure(
                is_killed || has_ended || count <= 1,
                "the end of input after `begin` left a mark",
            )?;
            ensure(
                !has_ended || count == 2,
                "`marks` must show the parent's mark and the new one after `end`",
            )?;
        }
        self.back_up(0, Expect::Incremental).await?;
        ensure(
            self.own_marks(0).await? == [self.last().id],
            "the next backup did not leave exactly its own mark",
        )
    }

    async fn restores(&mut self) -> Result<()> {
        let name = format!("{}{RESTORED}", self.machine.split(',').next().unwrap_or_default());
        let (offer, job) = self.open(self.spec(0)).await?;
        let restored = Box::pin(self.restore(&name, &job)).await;
        offer.release(false).await;
        let contents = restored?;
        let spec = BackupSpec::new(
            format!("{}:{}", self.provider, self.restored[0]),
            self.items[0],
            PointId::random(),
        );
        let copy = self
            .point(
                BackupSpec {
                    is_temporary: true,
                    allow_live: true,
                    ..spec
                },
                None,
                Expect::Anything,
            )
            .await?
            .contents;
        // A platform may name the new disks differently.
        ensure(
            copy.len() == contents.len() && contents.values().all(|disk| copy.values().any(|other| other == disk)),
            "the restored disks differ",
        )
    }

    async fn restore(&mut self, name: &str, job: &LiveJob) -> Result<Contents> {
        let disks: Vec<_> = job
            .disks
            .iter()
            .map(|disk| NewDisk {
                name: disk.name.clone(),
                size: disk.source.size(),
                sector: disk.sector_size.unwrap_or(512),
            })
            .collect();
        let (host, text) = (self.host, format!("{}:{name}", self.provider));
        let create = || NewMachine::create(host, &text, &disks, &job.attached.files);
        for is_killed in [true, false] {
            let new = create().await?;
            if is_killed {
                new.session.kill().await;
            }
            new.abandon().await;
            let listed = self.control.list(Vec::new()).await?;
            ensure(
                listed
                    .iter()
                    .all(|machine| !machine.id.starts_with(name) && machine.name != name),
                "an unfinished machine is listed",
            )?;
        }
        let new = create().await?;
        let contents = read(job, Some(&new)).await?;
        self.restored.push(new.finish(BTreeMap::new(), false).await?.0);
        if let Ok(second) = create().await {
            second.abandon().await;
            ensure(false, "`create` accepted the name of an existing machine")?;
        }
        Ok(contents)
    }

    async fn clean_up(&mut self) -> Result<()> {
        // A broken rule may have ended the first process.
        self.control.close().await;
        self.control = Session::start(self.host, self.provider).await?;
        for item in 0..2 {
            self.control.forget_item(&self.machine, self.items[item], None).await?;
            ensure(self.own_marks(item).await?.is_empty(), "`forget` left a mark")?;
        }
        for machine in std::mem::take(&mut self.restored) {
            match self.control.has("remove") {
                true => drop(self.control.call(Request::Remove { machine }).await?),
                false => self.ask(&format!("delete the restored machine {machine} with its disks"))?,
            }
        }
        Ok(())
    }
}

/// Reads all disks in full, and writes them to `copy` as a restore would.
async fn read(job: &LiveJob, copy: Option<&NewMachine>) -> Result<Contents> {
    let mut contents = Contents::new();
    for (at, disk) in job.disks.iter().enumerate() {
        let (size, sink) = (disk.source.size(), copy.map(|new| &new.disks[at].1));
        ensure(SIZES.contains(&size), "the check needs disks of 8 MiB to 64 GiB")?;
        let blocks = contents.entry(disk.name.clone()).or_default();
        for offset in (0..size).step_by(SEGMENT as usize) {
            let data = disk
                .source
                .read(offset, buffer(SEGMENT.min(size - offset) as usize))
                .await?
                .freeze();
            for (at, piece) in (offset..).step_by(MIB as usize).zip(data.chunks(MIB as usize)) {
                let hashes: Vec<u64> = piece.chunks(BLOCK as usize).map(hash).collect();
                if let Some(sink) = sink.filter(|sink| !sink.is_zeroed() || hashes.iter().any(|hash| *hash != 0)) {
                    sink.write(at, vec![data.slice_ref(piece)]).await?;
                }
                blocks.extend(hashes);
            }
        }
        disk.source.finish().await?;
        if let Some(sink) = sink {
            sink.finish().await?;
        }
    }
    Ok(contents)
}

fn hash(block: &[u8]) -> u64 {
    match *block == [0; BLOCK as usize][..block.len()] {
        true => 0,
        false => u64::from_le_bytes(
            *blake3::hash(block)
                .as_bytes()
                .first_chunk()
                .expect("a hash has 32 bytes"),
        ),
    }
}

/// Checks that `extents` touch every block that differs.
fn covers(extents: &[Extent], before: &[u64], now: &[u64], failure: &str) -> Result<()> {
    let is_named = |at: u64| {
        extents
            .get(extents.partition_point(|extent| extent.end() <= at))
            .is_some_and(|extent| extent.offset < at + BLOCK)
    };
    let differing = (0..now.len()).filter(|block| before.get(*block).unwrap_or(&0) != &now[*block]);
    let omitted = differing.map(|block| block as u64 * BLOCK).find(|at| !is_named(*at));
    omitted.map_or(Ok(()), |at| ensure(false, format!("{failure} at byte {at}")))
}
