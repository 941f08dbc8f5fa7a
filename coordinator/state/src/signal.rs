//! The ransomware signal: compares a backup with the item's usual ones, in the entry that commits its point.
//!
//! Stored bytes alone cannot tell encryption from new media or an upgrade. Scrambled bytes can: they look random, and replace data.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_proto::stored_texts::Hold;

use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::AuditAction;

use super::State;
use super::audit::{AuditDescription, point_name};
use super::entry::{Actor, Time};

pub use tresor_vocabulary::human::CLEAN_HOLD;

const DAY: i64 = 24 * 3600 * 1000;

/// How long the point before a large change stays.
pub const KEEP_MS: i64 = 14 * DAY;

/// The usual is the median of so many backups.
const HISTORY: std::ops::RangeInclusive<usize> = 5..=14;

/// The estimate of fewer bytes is too coarse.
const BYTES_MIN: u64 = 4 << 20;

/// The bytes of one backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    pub data: u64,
    pub stored: u64,
    pub scrambled: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    pub at: Time,
    pub clean: PointId,
    /// The worst backup since then.
    pub sample: Sample,
    pub usual: u64,
    /// ◆ Backups since then. They are not usual before a person accepts them, or repeated attacks would become normal.
    pending: Vec<Sample>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Usual,
    /// The clean point stays for [`KEEP_MS`].
    Keep,
    /// The clean point is to be held.
    Suspect,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    history: Vec<Sample>,
    /// The sum of the short points after this time. An attack spreads over many of them.
    pub open: Option<(Time, Sample)>,
    pub suspect: Option<Suspect>,
}

fn push(samples: &mut Vec<Sample>, sample: Sample) {
    samples.push(sample);
    samples.drain(..samples.len().saturating_sub(*HISTORY.end()));
}

impl Signal {
    /// The usual, if `sample` has more than four times as much, and more than 1 % of the data.
    fn exceeded(&self, sample: Sample, bytes: fn(&Sample) -> u64) -> Option<u64> {
        let mut all = Vec::from_iter(self.history.iter().map(bytes));
        all.sort_unstable();
        let usual = *all.get(all.len() / 2).filter(|_| HISTORY.contains(&all.len()))?;
        (bytes(&sample) > usual.saturating_mul(4).max(sample.data / 100).max(BYTES_MIN)).then_some(usual)
    }

    /// Judges a new point as log version 15 does. `clean` is the point before it, or before the open sum, with its time.
    pub fn observe(&mut self, new: Sample, is_short: bool, clean: (PointId, Time), now: Time) -> Verdict {
        let was_suspect = self.suspect.is_some();
        let verdict = self.judge(new, is_short, clean, now);
        if was_suspect && holds(Rule::CleanHold) {
            Verdict::Usual
        } else {
            verdict
        }
    }

    /// As [`Self::observe`], but also judges the changes that follow a suspect one.
    ///
    /// ◆ The first alarm may be false. So each further large change keeps its own predecessor.
    pub fn judge(&mut self, new: Sample, is_short: bool, clean: (PointId, Time), now: Time) -> Verdict {
        let (since, sum) = self.open.take().unwrap_or((clean.1, Sample::default()));
        let sample = Sample {
            stored: sum.stored.saturating_add(new.stored),
            scrambled: sum.scrambled.saturating_add(new.scrambled),
            ..new
        };
        let is_wiped = HISTORY.contains(&self.history.len())
            && self
                .history
                .last()
                .is_some_and(|last| last.data / 4 > new.data.max(BYTES_MIN));
        let is_large = self.exceeded(sample, |sample| sample.stored).is_some() || is_wiped;
        // ◆ Later points do not move the hold. Else the next backup would make an encrypted point the clean one.
        self.suspect.take_if(|_| !holds(Rule::CleanHold));
        let verdict = match (self.exceeded(sample, |sample| sample.scrambled), &mut self.suspect) {
            (Some(usual), suspect @ None) => {
                *suspect = Some(Suspect {
                    at: now,
                    clean: clean.0,
                    sample,
                    usual,
                    pending: Vec::new(),
                });
                Verdict::Suspect
            }
            (usual, Some(suspect)) => {
                suspect.sample = std::cmp::max_by_key(sample, suspect.sample, |sample| sample.scrambled);
                match usual {
                    Some(_) => Verdict::Suspect,
                    None if is_large => Verdict::Keep,
                    None => Verdict::Usual,
                }
            }
            _ if is_large => Verdict::Keep,
            _ => Verdict::Usual,
        };
        match &mut self.suspect {
            _ if is_short && now.since(since) < DAY => self.open = Some((since, sample)),
            Some(suspect) if holds(Rule::Usual) => push(&mut suspect.pending, sample),
            _ => push(&mut self.history, sample),
        }
        verdict
    }

    /// Makes the suspect backups usual, and returns the clean point.
    pub fn accept(&mut self) -> Option<PointId> {
        let suspect = self.suspect.take()?;
        for sample in suspect.pending.into_iter().chain(self.open.take().map(|(_, sum)| sum)) {
            push(&mut self.history, sample);
        }
        Some(suspect.clean)
    }
}

impl State {
    pub fn suspect(&self, item: ItemId) -> Option<&Suspect> {
        self.signals.get(&item)?.suspect.as_ref()
    }

    /// A copy item is left out while its source has the mark, too.
    pub fn suspects(&self) -> impl Iterator<Item = (ItemId, &Suspect)> {
        self.signals
            .iter()
            .filter_map(|(item, signal)| Some((*item, signal.suspect.as_ref()?)))
            .filter(|(item, _)| {
                self.source_of(*item)
                    .is_none_or(|source| self.suspect(source).is_none())
            })
    }

    /// Whether a short point outlives its plan's `keep`: it is held or locked, or the signal keeps it or measures from it.
    pub fn keeps_short(&self, point: PointId, now: super::entry::Time) -> bool {
        self.points.get(&point).is_some_and(|row| {
            let start = self.signals.get(&row.item).and_then(|signal| Some(signal.open?.0));
            row.held.is_some() || row.keep_until > Some(now) || start == Some(row.time)
        })
    }

    pub(super) fn is_last_clean(&self, point: PointId) -> bool {
        self.points
            .get(&point)
            .and_then(|row| self.suspect(row.item))
            .is_some_and(|suspect| suspect.clean == point)
    }

    /// ◆ The hold comes with the commit, so retention never sees the new point without it.
    pub(super) fn observe(&mut self, point: PointId, sample: Sample) -> Option<()> {
        let (item, now) = (self.points.get(&point)?.item, self.clock.now);
        let mut signal = self.signals.get(&item).cloned().unwrap_or_default();
        let others = || {
            let current = self
                .points_of(item)
                .filter(|other| *other != point && self.is_current(*other));
            current.filter_map(|other| Some((other, self.points.get(&other).filter(|row| !row.harmed)?.time)))
        };
        let clean = others()
            .find(|(_, time)| signal.open.is_none_or(|(since, _)| *time <= since))
            .or_else(|| others().next_back())?;
        let is_short = self.tag(point).lineage.is_short;
        let verdict = match self.tracks_protections() && holds(Rule::FurtherChange) {
            true => signal.judge(sample, is_short, clean, now),
            false => signal.observe(sample, is_short, clean, now),
        };
        let is_held = self
            .points
            .get(&clean.0)?
            .held
            .as_deref()
            .is_some_and(|why| Hold::of(why) == Hold::LastClean);
        match verdict {
            Verdict::Suspect if is_held && self.suspect(item).is_some() => {}
            Verdict::Usual => {}
            Verdict::Keep => self.change_point(clean.0, |row| {
                row.keep_until = row.keep_until.max(Some(now.plus(KEEP_MS)));
            }),
            Verdict::Suspect => {
                self.change_point(clean.0, |row| {
                    row.held = row
                        .held
                        .take()
                        .filter(|why| Hold::of(why) != Hold::Failover)
                        .or_else(|| Some(Hold::LastClean.text().into()));
                });
                self.remember(
                    AuditDescription::new(AuditAction::HoldLastCleanPoint, &point_name(self, clean.0)),
                    &Actor::Cluster,
                    &Reply::Done,
                );
            }
        }
        self.signals.insert(item, signal);
        Some(())
    }

    pub(super) fn accept_item(&mut self, item: ItemId, clean: PointId) -> Result<Reply, Refusal> {
        self.suspect(item)
            .filter(|suspect| suspect.clean == clean)
            .ok_or_else(|| Refusal::held("the item has no suspect change"))?;
        self.signals.change(&item, |signal| _ = signal.accept());
        let has_hold = |point: &PointId| {
            self.points
                .get(point)
                .and_then(|row| row.held.as_deref())
                .is_some_and(|why| Hold::of(why) == Hold::LastClean)
        };
        let later = self
            .points_of(item)
            .filter(|_| self.tracks_protections())
            .filter(has_hold);
        for point in Vec::from_iter(later.chain([clean])) {
            self.change_point(point, |row| {
                _ = row.held.take_if(|why| Hold::of(why) == Hold::LastClean);
            });
        }
        for copy_item in Vec::from_iter(self.copy_items_of(item)) {
            if let Some(clean) = self.suspect(copy_item).map(|suspect| suspect.clean) {
                self.accept_item(copy_item, clean)?;
            }
        }
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_false_alarm_does_not_hide_the_attack_that_follows() {
        let mut signal = Signal::default();
        let mut judge = |stored: u64, scrambled: u64| {
            let sample = Sample {
                data: 1 << 30,
                stored: stored << 20,
                scrambled: scrambled << 20,
            };
            signal.judge(sample, false, (PointId([1; 16]), Time(0)), Time(0))
        };
        for _ in 0..5 {
            assert_eq!(judge(1, 0), Verdict::Usual);
        }
        let verdicts = [judge(20, 20), judge(1, 0), judge(500, 0), judge(1000, 1000)];
        assert_eq!(
            verdicts,
            [Verdict::Suspect, Verdict::Usual, Verdict::Keep, Verdict::Suspect]
        );
    }
}
