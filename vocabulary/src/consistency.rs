//! How consistent a recovery point is.

use serde::{Deserialize, Serialize};

/// How consistent the disks of a recovery point are, with each other and in themselves.
///
/// The coordinators' log stores it by its position in this list, a manifest by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Consistency {
    /// As after a power cut.
    Crash,
    /// File systems were quiesced.
    Filesystem,
    /// Applications were quiesced, too.
    Application,
}

impl Consistency {
    /// All variants, from weakest to strongest.
    pub const ALL: [Self; 3] = [Self::Crash, Self::Filesystem, Self::Application];

    /// Its name in manifests, messages, metrics and JSON.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Filesystem => "filesystem",
            Self::Application => "application",
        }
    }

    /// Parses a name. `None` for an unknown one, such as that of a later version.
    pub fn of(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|consistency| consistency.word() == word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_consistency_keeps_its_place_in_the_log_and_has_a_word_of_its_own() {
        for (place, consistency) in Consistency::ALL.into_iter().enumerate() {
            assert_eq!(consistency as usize, place, "{consistency:?}");
            assert_eq!(Consistency::of(consistency.word()), Some(consistency));
        }
        assert_eq!(Consistency::of("perfect"), None);
    }
}
