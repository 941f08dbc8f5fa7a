//! Chunking profiles. A vault never changes its profile, because chunks of two profiles hardly ever match.

use std::fmt;
use std::str::FromStr;

use crate::error::FormatError;

/// The distribution of chunk sizes. Recipe roots store the discriminant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Profile {
    /// 16 KiB at least, about 28 KiB on average, 128 KiB at most. VM disks deduplicate best with this.
    #[default]
    Grain32k = 1,
    /// 16 KiB at least, about 60 KiB on average: half as many chunks, 4 % more bytes.
    Grain64k = 2,
    /// Always 64 KiB: for database disks whose data never moves, and for comparison.
    Fixed64k = 3,
}

/// The parameters of a profile, in grains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lengths {
    pub(crate) min: u32,
    /// A chunk of at least `min` grains ends after a grain whose MAC is 0 modulo this. 0: never.
    pub(crate) divisor: u64,
    pub(crate) max: u32,
}

impl Profile {
    /// All profiles.
    pub const ALL: [Self; 3] = [Self::Grain32k, Self::Grain64k, Self::Fixed64k];

    pub(crate) const fn lengths(self) -> Lengths {
        let (min, divisor, max) = match self {
            Self::Grain32k => (4, 4, 32),
            Self::Grain64k => (4, 12, 32),
            Self::Fixed64k => (16, 0, 16),
        };
        Lengths { min, divisor, max }
    }

    /// Its name in the vault's header.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Grain32k => "grain-32k",
            Self::Grain64k => "grain-64k",
            Self::Fixed64k => "fixed-64k",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Profile {
    type Err = FormatError;
    fn from_str(name: &str) -> Result<Self, FormatError> {
        Self::ALL.into_iter().find(|p| p.name() == name).ok_or_else(|| {
            FormatError::Mismatch(
                "profile",
                String::from("grain-32k, grain-64k or fixed-64k"),
                name.chars().take(40).collect(),
            )
        })
    }
}

const _: () = assert!(Profile::Grain64k.lengths().max <= crate::bounds::CHUNK_GRAINS_MAX);
