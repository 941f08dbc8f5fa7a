//! The port of the pipelines that back up the machines of one lease. Their points count together, in the one report that ends the lease.
//!
//! A machine that is done waits in its commit until each of the others has put its manifest, too, or has failed. The last one reports, and all of them hear the
//! answer. If slots of the index have moved, each asks its own ids again, and they meet once more.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use tokio::sync::watch;
use tresor_proto::v1;
use tresor_storage::recipe::{NodeSource, Tree, diff};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};

use super::control::{LeaseControl, report};
use super::failure::Failure;
use super::port::Outcome;
use super::port::machine::{MachineMade, MachinesMade};
use crate::blocking::lock;
use crate::control::{Commit, Control, ControlError, OpenSession, Session};
use crate::extent::Extent;
use crate::live::plan::{LeftOut, Why, notes};
use crate::live::trust::lies;
use crate::metrics::{CHANGES, Metrics};
use crate::slots::Routed;

/// A point that waits to count.
struct Waiting {
    made: MachineMade,
    report: v1::Report,
}

#[derive(Default)]
struct State {
    /// Machines that are still at work.
    open: BTreeSet<ItemId>,
    waiting: Vec<Waiting>,
    failed: Vec<(ItemId, Failure)>,
}

/// How a report was answered.
#[derive(Debug, Clone)]
enum Answer {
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
    /// Nobody knows whether it was taken.
    Unclear(String),
}

impl Answer {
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

/// What the machines of a lease share.
pub(super) struct Together {
    control: Arc<LeaseControl>,
    state: Mutex<State>,
    /// The number of the newest report, and its answer.
    answers: watch::Sender<(u64, Answer)>,
}

impl Together {
    pub(super) fn new(control: Arc<LeaseControl>, items: BTreeSet<ItemId>, failed: Vec<(ItemId, Failure)>) -> Self {
        let state = State {
            open: items,
            waiting: Vec::new(),
            failed,
        };
        Self {
            control,
            state: Mutex::new(state),
            answers: watch::channel((0, Answer::Taken)).0,
        }
    }

    async fn commit(&self, waiting: Waiting) -> Result<(), ControlError> {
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
        // The sender lives as long as this does.
        let (_, answer) = answered.map(|answer| answer.clone()).unwrap_or((0, Answer::Taken));
        answer.result()
    }

    /// Notes that a machine has no point, unless that is known: the others need not wait for it.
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
            report.live |= waiting.report.live;
            made.push(waiting.made);
        }
        let outcome = Outcome::Machines(MachinesMade { made, failed });
        let answer = match self.control.tell(outcome, (counts, report), point).await {
            Ok(()) => Answer::Taken,
            Err(error) => Answer::of(error),
        };
        if matches!(answer, Answer::Moved(_)) {
            // They come back.
            lock(&self.state).open = items;
        }
        self.answers.send_modify(|(number, last)| {
            *number += 1;
            *last = answer;
        });
    }
}

/// A disk whose record of changes is compared with what was read.
pub(super) struct Checked {
    pub(super) disk: String,
    pub(super) parent: Arc<Tree>,
    /// What the record says.
    pub(super) changes: Vec<Extent>,
}

/// How a disk was read: by its changes, or why all of it was.
pub(super) fn how_read(why: Option<Why>) -> String {
    why.map_or_else(|| CHANGES.to_owned(), |why| why.to_string())
}

/// The port of one machine's pipeline.
pub(super) struct MachineControl {
    pub(super) together: Arc<Together>,
    pub(super) item: ItemId,
    /// Its name before those of its disks, where there are others.
    pub(super) prefix: String,
    pub(super) routed: Option<Routed>,
    pub(super) harmed: Vec<PointId>,
    pub(super) less: String,
    pub(super) moment: Option<u64>,
    pub(super) read_all: bool,
    /// Each disk, and why all of it was read.
    pub(super) read: Vec<(String, Option<Why>)>,
    pub(super) left_out: Vec<(String, LeftOut)>,
    pub(super) warnings: Vec<String>,
    /// What the point lacks beside disks, a sentence each.
    pub(super) lacks: Vec<String>,
    /// Bytes that were read to check the record of changes.
    pub(super) bytes_sampled: u64,
    pub(super) checked: Vec<Checked>,
    pub(super) nodes: Arc<dyn NodeSource>,
    pub(super) metrics: Arc<Metrics>,
}

impl MachineControl {
    /// Whether a record of changes was wrong. All of the disk was read, so the point is right; the next ones must not rely on that record.
    async fn has_lied(&self, commit: &Commit) -> bool {
        let ids = &self.together.control.vault.ids;
        let mut has_lied = false;
        for checked in &self.checked {
            let Some(disk) = commit.disks.iter().find(|disk| disk.name == checked.disk) else {
                continue;
            };
            let now = Tree::new(disk.root, ids.clone(), Arc::clone(&self.nodes));
            let differing = match diff(&checked.parent, &now).await {
                Ok(differing) => differing,
                Err(error) => {
                    tracing::warn!(disk = disk.name, %error, "could not check the dirty bitmap of a disk");
                    continue;
                }
            };
            let differing: Vec<Extent> = differing
                .into_iter()
                .map(|(at, length)| Extent::new(at, length))
                .collect();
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
    /// The lease's session, in which each machine has packs of its own.
    async fn open_session(&self, request: OpenSession) -> Result<Session, ControlError> {
        let control = &self.together.control;
        if let Some(point) = request.pins.iter().find(|point| !control.pins.contains(point)) {
            return Err(ControlError::NotLeased(format!("it does not pin point {point}")));
        }
        control.check_claim().await?;
        Ok(control.session)
    }

    async fn commit(&self, mut commit: Commit) -> Result<(), ControlError> {
        commit.counts.bytes_read += self.bytes_sampled;
        let made = self.together.control.made(&commit, self.routed.as_ref(), &self.harmed);
        let made = made.await?;
        let mut report = report(&commit);
        for disk in &mut report.disks {
            let read = self.read.iter().find(|(name, _)| *name == disk.name);
            disk.read = read.map(|(_, why)| how_read(*why)).unwrap_or_default();
            disk.name.insert_str(0, &self.prefix);
        }
        report.warnings.extend(self.warnings.iter().chain(&self.lacks).cloned());
        let waiting = Waiting {
            made: MachineMade {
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

    async fn pins(&self) -> Vec<PointId> {
        self.together.control.pins.clone()
    }

    /// The log closes it with the end of the lease.
    async fn close_session(&self, _: SessionId) {}
}
