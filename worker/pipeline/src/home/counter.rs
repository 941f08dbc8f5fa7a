//! Allocates the session numbers of a vault in a home. Each number is saved before it is used.
//!
//! A number can repeat if a home was rolled back, lost the counter, or runs twice. Object names still differ, by their random part id.
//! The number only gives an order: for display, and for a cluster's catalogues, of which the highest is current.
//! So it must exceed all numbers of our cluster in the vault. [`SessionCounter::raise`] ensures that whenever the home opens the vault to write.
//! A missing or damaged counter therefore restarts there, and nothing fails.

use std::path::{Path, PathBuf};

use tresor_vocabulary::ids::{SessionId, hex};

use crate::control::ControlError;
use crate::files;

/// Higher numbers are ignored, so that a forged object name cannot exhaust the counter.
const SEEN_MAX: u64 = 1 << 62;

/// Use it only under the vault's lock.
#[derive(Debug)]
pub struct SessionCounter {
    path: PathBuf,
    /// The last allocated number, or 0.
    last: u64,
}

impl SessionCounter {
    /// Reads the counter; a missing or damaged one counts from 0.
    pub fn open(path: &Path) -> Result<Self, ControlError> {
        let text = match files::read(path) {
            Ok(text) => text,
            Err(ControlError::Damaged { .. }) => Some(String::new()),
            Err(e) => return Err(e),
        };
        let last = text.as_deref().and_then(parse);
        if last.is_none() && text.is_some() {
            tracing::warn!(path = %path.display(), "the session counter is damaged; continuing after the newest session in the vault");
        }
        Ok(Self {
            path: path.to_owned(),
            last: last.unwrap_or(0),
        })
    }

    /// Records that this number is in use.
    pub fn raise(&mut self, seen: u64) {
        if seen <= SEEN_MAX {
            self.last = self.last.max(seen);
        }
    }

    /// Durably allocates the next number. If the file cannot be written, no number is allocated.
    pub fn use_up(&mut self) -> Result<SessionId, ControlError> {
        let next = self
            .last
            .checked_add(1)
            .ok_or_else(|| files::damaged(&self.path, "there are no session numbers left"))?;
        files::replace(&self.path, format!("{next} {}\n", check(next)).as_bytes())?;
        self.last = next;
        Ok(SessionId(next))
    }
}

fn parse(text: &str) -> Option<u64> {
    let (number, sum) = text.trim_end().split_once(' ')?;
    let number = number.parse().ok()?;
    (sum == check(number)).then_some(number)
}

/// A checksum against lost or flipped digits. It guards only against accidents.
fn check(number: u64) -> String {
    let mixed = number
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .rotate_left(29)
        .wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hex(&mixed.to_be_bytes()[..4])
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_used_up_before_it_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("session");
        let mut counter = SessionCounter::open(&path).unwrap();
        assert_eq!(counter.use_up().unwrap(), SessionId(1));
        let mut again = SessionCounter::open(&path).unwrap();
        assert_eq!(again.last, 1);
        assert_eq!(again.use_up().unwrap(), SessionId(2));
    }

    #[test]
    fn a_number_that_cannot_be_stored_is_not_given() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gone/session");
        let mut counter = SessionCounter::open(&path).unwrap();
        assert!(counter.use_up().is_err());
        assert_eq!(counter.last, 0);
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        assert_eq!(counter.use_up().unwrap(), SessionId(1));
    }

    #[test]
    fn a_damaged_counter_starts_from_what_the_vault_shows() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("session");
        for text in ["", "17", "17 00000000\n", "x", "-1 0", "\u{fffd}"] {
            std::fs::write(&path, text).unwrap();
            let mut counter = SessionCounter::open(&path).unwrap();
            assert_eq!(counter.last, 0, "{text:?}");
            counter.raise(41);
            assert_eq!(counter.use_up().unwrap(), SessionId(42));
        }
        std::fs::write(&path, [0xff, 0xfe]).unwrap();
        assert_eq!(SessionCounter::open(&path).unwrap().last, 0);
    }

    #[test]
    fn a_counter_that_knows_more_than_the_vault_stays() {
        let dir = tempfile::tempdir().unwrap();
        let mut counter = SessionCounter::open(&dir.path().join("session")).unwrap();
        counter.use_up().unwrap();
        counter.use_up().unwrap();
        counter.raise(1);
        // Normal use never reaches this value.
        counter.raise(u64::MAX);
        assert_eq!(counter.last, 2);
    }
}
