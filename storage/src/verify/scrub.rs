//! Selects the objects that one scrub reads. Pure.
//!
//! Each object is due once in its period, at a time that follows from the hash of its name. So consecutive intervals read each object
//! exactly once a period, however irregular they are, and whichever objects come and go. Nobody has to keep a cursor.

use tresor_vocabulary::ids::ItemId;

use crate::ids::PackId;
use crate::vault::names;

/// Weekly, in the usual period of 28 days.
const NEWEST_READS_IN_A_PERIOD: i64 = 4;

/// The objects that fall due in an interval. All numbers are milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct ScrubShare {
    /// The start of the interval, as a Unix time.
    pub from: i64,
    /// Its exclusive end.
    pub until: i64,
    /// 0: no pack is due.
    pub pack_period: i64,
    /// The period of the other objects, and of the recipes in packs.
    pub object_period: i64,
}

impl ScrubShare {
    pub(super) fn has_pack(self, pack: PackId) -> bool {
        self.is_due(&names::pack(pack), self.pack_period)
    }

    pub(super) fn has_object(self, name: &str) -> bool {
        self.is_due(name, self.object_period)
    }

    /// An item's points share most of their recipes, so they are read together.
    pub(super) fn has_recipes_of(self, item: ItemId) -> bool {
        self.has_object(&points_folder(item))
    }

    /// Each new point inherits the damage of the newest point's recipes, so these are read more often.
    pub(super) fn has_newest_recipes_of(self, item: ItemId) -> bool {
        self.is_due(&points_folder(item), self.object_period / NEWEST_READS_IN_A_PERIOD)
    }

    fn is_due(self, name: &str, period: i64) -> bool {
        let hash = *blake3::hash(name.as_bytes())
            .as_bytes()
            .first_chunk()
            .expect("a hash has 32 bytes");
        let wait = (i128::from(u64::from_le_bytes(hash)) - i128::from(self.from)).checked_rem_euclid(period.into());
        wait.is_some_and(|wait| wait < self.until.saturating_sub(self.from).into())
    }
}

fn points_folder(item: ItemId) -> String {
    format!("{}{item}/", names::POINTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn irregular_intervals_read_each_object_once_a_period() {
        let share = |times: &[i64]| ScrubShare {
            from: times[0],
            until: times[1],
            pack_period: 0,
            object_period: 1000,
        };
        let shares = Vec::from_iter([7300, 7400, 7401, 7401, 8100, 8300].windows(2).map(share));
        let names = Vec::from_iter((0..2000).map(|number| format!("moved/{number}")));
        for name in &names {
            assert_eq!(shares.iter().filter(|share| share.has_object(name)).count(), 1);
            assert!(!shares[3].is_due(name, 0));
        }
        let tenth = names.iter().filter(|name| shares[0].has_object(name)).count();
        assert!((160..240).contains(&tenth), "{tenth}");
    }
}
