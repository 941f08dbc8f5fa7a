//! The closed sets of values that messages carry as words: states, kinds, roles and actions. Each set is declared once, here.
//!
//! A sender writes `value.word()`. A reader gets an `Option`, because a later version may send a word that it does not know.
//! A client prints such a word unchanged, and a worker refuses it.
//!
//! A rule about a set is a method without a default arm. So a new value fails the build wherever somebody must decide about it.
//! For that reason the enums are exhaustive, and later versions extend them. Programs outside Tresor should read the words.

/// Declares an enum with one word for each variant. Words are part of the API, so none ever changes.
macro_rules! closed_set {
    ($(#[$meta:meta])* $name:ident { $($(#[$variant_meta:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$variant_meta])* $variant,)+
        }

        impl $name {
            /// The words, in the order of the declaration.
            pub const WORDS: [&'static str; [$($word),+].len()] = [$($word),+];
            /// The values, in the order of the declaration.
            pub const ALL: [Self; Self::WORDS.len()] = [$(Self::$variant),+];

            /// The value's name in messages, metrics and JSON.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }

            /// The value with this name.
            pub fn of(word: &str) -> Option<Self> {
                match word {
                    $($word => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.word())
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.word().to_owned()
            }
        }
    };
}

mod audit;
mod cluster;
mod conditions;
mod cures;
mod jobs;
mod protection;
mod recovery;
mod roles;
mod vaults;

pub use audit::*;
pub use cluster::*;
pub use conditions::*;
pub use cures::*;
pub use jobs::*;
pub use protection::*;
pub use recovery::*;
pub use roles::*;
pub use vaults::*;

pub use crate::consistency::Consistency;
pub use crate::failure::Kind as FailureKind;
pub use crate::level::Level;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_found_by_its_exact_word_only() {
        assert_eq!(StoreState::ALL.map(StoreState::word), StoreState::WORDS);
        assert_eq!(StoreState::WORDS.map(StoreState::of), StoreState::ALL.map(Some));
        assert_eq!(["", "Whole", "taken-over", "frozen"].map(StoreState::of), [None; 4]);
    }

    #[test]
    fn a_store_that_takes_backups_also_receives_replication() {
        for state in StoreState::ALL {
            assert!(!state.takes_backups() || state.receives_replication(), "{state}");
            assert!(!state.is_retired() || !state.receives_replication(), "{state}");
        }
    }
}
