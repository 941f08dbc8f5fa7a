//! Records the vault and claim of a database, and checks them on open.

use tresor_vocabulary::ids::VaultId;

use crate::ids::ClusterId;

/// Schema version. The previous version is read as it is and restamped. Any other version is rebuilt, because the index is only derived data.
pub const INDEX_VERSION: u32 = 3;
/// This version differs only in having longer rows.
const VERSION_BEFORE: u32 = 2;

/// The vault and the claim on it that an index was made under.
///
/// If somebody took the vault over in between, they may have deleted packs. So a later claim needs a rebuild.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The vault whose chunks are indexed.
    pub vault: VaultId,
    /// The cluster or home that may write.
    pub cluster: ClusterId,
    /// The number of its claim.
    pub claim: u64,
}

impl Stamp {
    /// The row: version u32, vault, cluster u64, claim u64; little-endian. The version stays first for ever.
    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = [self.cluster.0.to_le_bytes(), self.claim.to_le_bytes()];
        [&INDEX_VERSION.to_le_bytes()[..], &self.vault.0, numbers.as_flattened()].concat()
    }

    /// Compares a stored row with this stamp. `false` means the previous version: rewrite the stamp. An error says why a rebuild is needed.
    pub(super) fn check(&self, row: &[u8]) -> Result<bool, String> {
        let (version, _) = row.split_first_chunk::<4>().ok_or("its stamp is cut short")?;
        let version = u32::from_le_bytes(*version);
        if ![VERSION_BEFORE, INDEX_VERSION].contains(&version) {
            return Err(format!(
                "it is of index version {version}, this program's is {INDEX_VERSION}"
            ));
        }
        let row: &[u8; 36] = row.try_into().map_err(|_| "its stamp is malformed")?;
        let number = |at: usize| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(&row[at..at + 8]);
            u64::from_le_bytes(bytes)
        };
        let mut vault = [0; 16];
        vault.copy_from_slice(&row[4..20]);
        let found = Self {
            vault: VaultId(vault),
            cluster: ClusterId(number(20)),
            claim: number(28),
        };
        if found.vault != self.vault {
            return Err(format!("it is of vault {}, not {}", found.vault, self.vault));
        }
        if found != *self {
            let Self { cluster, claim, .. } = found;
            return Err(format!(
                "it was made under claim {claim} of {cluster}, not {} of {}",
                self.claim, self.cluster
            ));
        }
        Ok(version == INDEX_VERSION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp {
        vault: VaultId([7; 16]),
        cluster: ClusterId(8),
        claim: 9,
    };

    #[test]
    fn a_stamp_matches_only_itself() {
        assert_eq!(STAMP.check(&STAMP.encode()), Ok(true));
        for other in [
            Stamp {
                vault: VaultId([6; 16]),
                ..STAMP
            },
            Stamp {
                cluster: ClusterId(1),
                ..STAMP
            },
            Stamp { claim: 10, ..STAMP },
        ] {
            assert!(STAMP.check(&other.encode()).is_err(), "{other:?}");
        }
    }

    #[test]
    fn the_version_before_is_known_and_not_current() {
        let mut before = STAMP.encode();
        before[0] = 2;
        assert_eq!(STAMP.check(&before), Ok(false));
    }

    #[test]
    fn another_version_is_told_from_damage_whatever_follows_it() {
        for row in [&[4, 0, 0, 0][..], &[4, 0, 0, 0, 1, 2, 3], &[1, 0, 0, 0]] {
            assert!(STAMP.check(row).is_err_and(|why| why.contains("of index version")));
        }
        assert!(STAMP.check(&[]).is_err());
        assert!(STAMP.check(&STAMP.encode()[..35]).is_err());
    }
}
