//! Counts the sessions of a vault in a home. It saves each number before the session uses it.
//!
//! Object names do not depend on this number, because each process adds a random part id. So two sessions with the same
//! number never write the same name. That can happen if a home was set back, lost the counter, or runs twice. The
//! number only gives an order: for people, and for the catalogues of one cluster, of which the highest counts. So it
//! must be above all numbers of our cluster in the vault. [`SessionCounter::raise`] makes sure of that whenever the
//! home opens the vault to write. A missing or damaged counter therefore starts there, and nothing fails.

use std::path::{Path, PathBuf};

use tresor_vocabulary::ids::{SessionId, hex};

use crate::control::ControlError;
use crate::files;

/// Numbers above this are nobody's: a forged name in a store must not use up all that there are.
const SEEN_MAX: u64 = 1 << 62;

/// The counter, to be used under the vault's lock only.
#[derive(Debug)]
pub struct SessionCounter {
    path: PathBuf,
    /// The last number used up, 0 for none.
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

    /// Says that this number was used.
    pub fn raise(&mut self, seen: u64) {
        if seen <= SEEN_MAX {
            self.last = self.last.max(seen);
        }
    }

    /// Uses up the next number: when this returns, no later opening of this home gives it again.
    ///
    /// # Errors
    /// When the file cannot be written; the number is then not given.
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

/// A digit lost or flipped must not look like a number; this guards against accidents only.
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
        // No honest counter gets there.
        counter.raise(u64::MAX);
        assert_eq!(counter.last, 2);
    }
}
