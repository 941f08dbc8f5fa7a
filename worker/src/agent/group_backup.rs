//! The `Control` port for the pipelines that back up the VMs of one lease. Their points commit together, in the report that ends the lease.
//!
//! Each VM's commit waits until all other VMs have written their manifests or failed. The last one reports, and all receive the reply.
//! If index slots have moved, each pipeline looks up its ids again, and they all meet once more.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use tokio::sync::watch;
use tresor_proto::v1;
use tresor_storage::recipe::{NodeSource, Tree};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::disk_record::DiskRecord;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_worker_host::blocking::lock;
use tresor_worker_host::extent::Extent;
use tresor_worker_hypervisor::live::plan::{FullReadReason, LeftOut, notes};
use tresor_worker_hypervisor::live::source::differences;
use tresor_worker_hypervisor::live::trust::lies;
use tresor_worker_peers::slots::Routed;
use tresor_worker_pipeline::control::{Commit, Control, ControlError, OpenSession, Session};

use super::control::{LeaseControl, report};
use super::failure::Failure;
use super::port::Outcome;
use super::port::machine::{VmBackupResult, VmBackupResults};
use crate::metrics::{CHANGES, Metrics};

/// A point that waits for the group's commit.
struct PendingPoint {
    made: VmBackupResult,
    report: v1::Report,
}

#[derive(Default)]
struct State {
    /// VMs whose backups are still running.
    open: BTreeSet<ItemId>,
    waiting: Vec<PendingPoint>,
    failed: Vec<(ItemId, Failure)>,
}

/// The coordinator's reply to a report.
#[derive(Debug, Clone)]
enum GroupCommitReply {
    Taken,
    Moved(String),
    Refused {
        kind: Kind,
        why: String,
        hint: String,
    },
    Left {
        holder: String,
        since: String,
    },
    /// It is unknown whether the report was accepted.
    Unclear(String),
}

impl GroupCommitReply {
    fn of(error: ControlError) -> Self {
        match error {
            ControlError::Moved(why) => Self::Moved(why),
            ControlError::Refused { kind, why, hint } => Self::Refused { kind, why, hint },
            ControlError::Left { holder, since } => Self::Left { holder, since },
            error => Self::Unclear(error.to_string()),
        }
    }

    fn result(self) -> Result<(), ControlError> {
        Err(match self {
            Self::Taken => return Ok(()),
            Self::Moved(why) => ControlError::Moved(why),
            Self::Refused { kind, why, hint } => ControlError::Refused { kind, why, hint },
            Self::Left { holder, since } => ControlError::Left { holder, since },
            Self::Unclear(why) => ControlError::Unanswered(why),
        })
    }
}

/// The commit state that the VMs of a lease share.
pub(super) struct GroupCommit {
    control: Arc<LeaseControl>,
    state: Mutex<State>,
    /// The number of the newest report, and its answer.
    answers: watch::Sender<(u64, GroupCommitReply)>,
}

impl GroupCommit {
    pub(super) fn new(control: Arc<LeaseControl>, items: BTreeSet<ItemId>, failed: Vec<(ItemId, Failure)>) -> Self {
        let state = State {
            open: items,
            waiting: Vec::new(),
            failed,
        };
        Self {
            control,
            state: Mutex::new(state),
            answers: watch::channel((0, GroupCommitReply::Taken)).0,
        }
    }

    async fn commit(&self, waiting: PendingPoint) -> Result<(), ControlError> {
        let mut answers = self.answers.subscribe();
        let before = answers.borrow_and_update().0;
        let item = waiting.made.item;
        {
            let mut state = lock(&self.state);
            state.waiting.push(waiting);
            state.open.remove(&item);
        }
        self.report_if_all_are_there().await;
        let answered = answers.wait_for(|(number, _)| *number > before).await;
        // `self` owns the sender, so the channel cannot close.
        let (_, answer) = answered
            .map(|answer| answer.clone())
            .unwrap_or((0, GroupCommitReply::Taken));
        answer.result()
    }

    /// Records that a VM failed, so that the others do not wait for it. Does nothing if the VM has already finished.
    pub(super) async fn fail(&self, item: ItemId, failure: Failure) {
        {
            let mut state = lock(&self.state);
            if !state.open.remove(&item) {
                return;
            }
            state.failed.push((item, failure));
        }
        self.report_if_all_are_there().await;
    }

    async fn report_if_all_are_there(&self) {
        let (waiting, failed) = {
            let mut state = lock(&self.state);
            if !state.open.is_empty() || state.waiting.is_empty() {
                return;
            }
            (std::mem::take(&mut state.waiting), state.failed.clone())
        };
        let point = waiting[0].made.made.point;
        let items: BTreeSet<ItemId> = waiting.iter().map(|waiting| waiting.made.item).collect();
        let mut counts = Counts::default();
        let mut report = v1::Report::default();
        let mut made = Vec::with_capacity(waiting.len());
        for waiting in waiting {
            counts += waiting.made.counts;
            report.disks.extend(waiting.report.disks);
            report.warnings.extend(waiting.report.warnings);
            report.disk_records.extend(waiting.report.disk_records);
            report.live |= waiting.report.live;
            made.push(waiting.made);
        }
        let outcome = Outcome::Machines(VmBackupResults { made, failed });
        let answer = match self.control.tell(outcome, (counts, report), point).await {
            Ok(()) => GroupCommitReply::Taken,
            Err(error) => GroupCommitReply::of(error),
        };
        if matches!(answer, GroupCommitReply::Moved(_)) {
            // Each of these VMs will commit again.
            lock(&self.state).open = items;
        }
        self.answers.send_modify(|(number, last)| {
            *number += 1;
            *last = answer;
        });
    }
}

/// A disk whose dirty bitmap is checked against a full read.
pub(super) struct BitmapCheck {
    pub(super) disk: String,
    pub(super) parent: Arc<Tree>,
    /// The extents that the bitmap marks as dirty.
    pub(super) changes: Vec<Extent>,
}

/// Describes how a disk was read: incrementally, or the reason for a full read.
pub(super) fn how_read(why: Option<FullReadReason>) -> String {
    why.map_or_else(|| CHANGES.to_owned(), |why| why.to_string())
}

/// The `Control` port of one VM's pipeline.
pub(super) struct MachineControl {
    pub(super) together: Arc<GroupCommit>,
    pub(super) item: ItemId,
    /// The item's name as a prefix for disk names, if the lease has several VMs.
    pub(super) prefix: String,
    pub(super) routed: Option<Routed>,
    pub(super) harmed: Vec<PointId>,
    pub(super) less: String,
    pub(super) moment: Option<u64>,
    pub(super) read_all: bool,
    /// Each disk, with the reason if it was read in full.
    pub(super) read: Vec<(String, Option<FullReadReason>)>,
    pub(super) left_out: Vec<(String, LeftOut)>,
    pub(super) warnings: Vec<String>,
    /// Anything other than disks that the point lacks, one sentence each.
    pub(super) lacks: Vec<String>,
    pub(super) disk_record: DiskRecord,
    /// Bytes read to check the dirty bitmap.
    pub(super) bytes_sampled: u64,
    pub(super) checked: Vec<BitmapCheck>,
    pub(super) nodes: Arc<dyn NodeSource>,
    pub(super) metrics: Arc<Metrics>,
}

impl MachineControl {
    /// Whether a dirty bitmap missed a change. This point is correct, because the disk was read in full. Later points must not trust the bitmap.
    async fn has_lied(&self, commit: &Commit) -> bool {
        let ids = &self.together.control.vault.ids;
        let mut has_lied = false;
        for checked in &self.checked {
            let Some(disk) = commit.disks.iter().find(|disk| disk.name == checked.disk) else {
                continue;
            };
            let now = Tree::new(disk.root, ids.clone(), Arc::clone(&self.nodes));
            let differing = match differences(&checked.parent, &now).await {
                Ok(differing) => differing,
                Err(error) => {
                    tracing::warn!(disk = disk.name, %error, "could not check the dirty bitmap of a disk");
                    continue;
                }
            };
            let sizes = (checked.parent.root().size, disk.root.size);
            let lies = lies(&differing, &checked.changes, sizes);
            if let Some(first) = lies.first() {
                has_lied = true;
                self.metrics.machines.note_wrong_record();
                tracing::error!(
                    disk = disk.name,
                    ranges = lies.len(),
                    first = first.offset,
                    "the dirty bitmap of a disk was wrong; backups read all disks of this VM from now on"
                );
            }
        }
        has_lied
    }
}

#[async_trait]
impl Control for MachineControl {
    /// Returns the lease's session, in which each VM writes its own packs.
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError> {
        let control = &self.together.control;
        if let Some(point) = request.pins.iter().find(|point| !control.pins.contains(point)) {
            return Err(ControlError::NotLeased(format!("it does not pin point {point}")));
        }
        // `check_log` has listed the claims for all VMs of the lease.
        Ok(control.session)
    }

    async fn commit(&self, mut commit: Commit) -> Result<(), ControlError> {
        commit.counts.bytes_read += self.bytes_sampled;
        let made = self
            .together
            .control
            .made(&commit, self.routed.as_ref(), &self.harmed)?;
        let mut report = report(&commit);
        for disk in &mut report.disks {
            let read = self.read.iter().find(|(name, _)| *name == disk.name);
            disk.read = read.map(|(_, why)| how_read(*why)).unwrap_or_default();
            disk.name.insert_str(0, &self.prefix);
        }
        report.warnings.extend(self.warnings.iter().chain(&self.lacks).cloned());
        let record = serde_json::json!(self.disk_record).to_string();
        report.disk_records.insert(self.item.to_string(), record);
        let waiting = PendingPoint {
            made: VmBackupResult {
                item: self.item,
                made,
                less: self.less.clone(),
                read_all: self.read_all,
                bitmap_lied: self.has_lied(&commit).await,
                moment: self.moment,
                notes: [self.lacks.clone(), notes(&self.read, &self.left_out)].concat(),
                counts: commit.counts,
            },
            report,
        };
        self.together.commit(waiting).await
    }

    async fn has(&self, point: PointId) -> Result<bool, ControlError> {
        self.together.control.is_logged(point).await
    }

    fn allows_rewrites(&self) -> bool {
        self.together.control.allows_rewrites
    }

    async fn pins(&self) -> Vec<PointId> {
        self.together.control.pins.clone()
    }

    /// The log closes the session when the lease ends.
    async fn close_session(&self, _: SessionId) {}
}
