//! The ransomware signal: compares a backup with the item's usual ones. Pure.
//!
//! Stored bytes alone cannot tell encryption from new media or an upgrade. Scrambled bytes can: they look random, and replace data.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};

use crate::Time;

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

    /// Judges a new point. `clean` is the point before it, or before the open sum, with its time.
    pub fn observe(&mut self, new: Sample, is_short: bool, clean: (PointId, Time), now: Time) -> Verdict {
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
            (_, Some(suspect)) => {
                suspect.sample = std::cmp::max_by_key(sample, suspect.sample, |sample| sample.scrambled);
                Verdict::Usual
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
