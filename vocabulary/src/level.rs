//! Verify levels.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How thorough a verify is. The coordinators' log stores a level by its position in this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Level {
    /// Checks that all objects exist.
    Names,
    /// Also checks their lengths and checksums.
    Checks,
    /// Also decrypts them, and verifies their chunks.
    Contents,
    /// Every chunk of every recipe resolves; chunks are not read.
    Recipes,
    /// Runs all checks.
    All,
}

impl Level {
    /// All variants, in declaration order.
    pub const ALL: [Self; 5] = [Self::Names, Self::Checks, Self::Contents, Self::Recipes, Self::All];

    /// Its name in messages, options and JSON.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Names => "names",
            Self::Checks => "checks",
            Self::Contents => "contents",
            Self::Recipes => "recipes",
            Self::All => "all",
        }
    }

    /// Parses a name. `None` for an unknown one, such as that of a later version.
    pub fn of(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.word() == word)
    }

    /// Whether it reads all bytes of the vault.
    pub const fn reads(self) -> bool {
        matches!(self, Self::Checks | Self::Contents | Self::All)
    }

    /// Whether it decrypts the objects that it reads.
    pub const fn opens(self) -> bool {
        matches!(self, Self::Contents | Self::All)
    }

    /// Whether it looks for every chunk of every recipe.
    pub const fn resolves(self) -> bool {
        matches!(self, Self::Recipes | Self::All)
    }

    /// Whether it requires the vault's keys.
    pub const fn needs_keys(self) -> bool {
        self.opens() || self.resolves()
    }

    /// Whether it finds everything that the other one finds.
    pub const fn covers(self, other: Self) -> bool {
        (self.reads() || !other.reads()) && (self.opens() || !other.opens()) && (self.resolves() || !other.resolves())
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_covers_those_that_look_at_less_of_the_same() {
        let covered = |level: Level| {
            let covered = Level::ALL.into_iter().filter(|other| level.covers(*other));
            covered.map(Level::word).collect::<Vec<_>>()
        };
        assert_eq!(covered(Level::Names), ["names"]);
        assert_eq!(covered(Level::Checks), ["names", "checks"]);
        assert_eq!(covered(Level::Contents), ["names", "checks", "contents"]);
        assert_eq!(covered(Level::Recipes), ["names", "recipes"]);
        assert_eq!(covered(Level::All), Level::ALL.map(Level::word));
        let reading = Level::ALL.into_iter().filter(|level| level.reads());
        assert_eq!(
            reading.map(Level::word).collect::<Vec<_>>(),
            ["checks", "contents", "all"]
        );
    }

    #[test]
    fn every_level_keeps_its_place_in_the_log_and_has_a_word_of_its_own() {
        for (place, level) in Level::ALL.into_iter().enumerate() {
            assert_eq!(level as usize, place, "{level}");
            assert_eq!(Level::of(level.word()), Some(level));
        }
        assert_eq!(Level::of("thorough"), None);
    }
}
