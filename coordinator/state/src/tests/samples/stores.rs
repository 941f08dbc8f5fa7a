//! What samples say of vaults with several stores.

use super::*;
use crate::divisions::DivisionChange;
use crate::work::StoreJob;
use tresor_vocabulary::level::Level;
use tresor_vocabulary::storage_class::StorageClass;

impl Dice {
    /// Of the kinds from 63 on, and of kinds 74, 75 and 94.
    pub(in crate::tests) fn store_command(&mut self, kind: u8, vault: VaultId) -> Command {
        let store = self.store();
        match kind {
            63 => Command::AddStore {
                vault,
                spec: self.store_spec(),
            },
            64 => {
                let is_so = self.one_in(2);
                let changes = [
                    StoreChange::Follows(is_so),
                    StoreChange::Drained(is_so),
                    StoreChange::Away(is_so),
                    StoreChange::ReadEvery(self.time().0),
                ];
                let change = self.pick(&changes).unwrap();
                Command::SetStore { vault, store, change }
            }
            65 => Command::RemoveStore {
                vault,
                store,
                deletes: self.one_in(2),
                is_lost: self.one_in(2),
            },
            66 => Command::TurnStores {
                vault,
                to: self.some(Self::store),
                waits: self.one_in(2),
            },
            67 => Command::DoubtStore {
                vault,
                store,
                why: self.text(),
                damage: self.damage(),
            },
            68 => Command::NoteCopied {
                job: JobId(self.next()),
                epoch: Epoch(self.next()),
                copied: self.copied(),
            },
            69 => Command::SetLeast { vault, least: store },
            70 => Command::NoteDeleted {
                vault,
                store,
                points: self.some(Self::point),
            },
            74 => Command::LeaveOut {
                job: JobId(self.next()),
                epoch: Epoch(self.next()),
                points: self.some(Self::point),
            },
            75 => Command::NoteStore {
                vault,
                store,
                finding: match self.below(4) {
                    0 => StoreFinding::Access(Some((Fault::Lost, self.text()))),
                    1 => StoreFinding::Suspicion(self.text(), Some(self.point())),
                    2 => StoreFinding::Evicting(self.damage()),
                    _ => StoreFinding::Evicted(self.next()),
                },
            },
            94 => Command::SetStorageClass {
                vault,
                store,
                class: self.maybe(|_| StorageClass::AzureCold),
            },
            _ => panic!("there are {KINDS} kinds"),
        }
    }

    fn store(&mut self) -> u16 {
        u16::try_from(self.below(4)).unwrap()
    }

    pub(super) fn store_spec(&mut self) -> StoreSpec {
        StoreSpec {
            url: self.text(),
            region: self.text(),
            follows: self.one_in(2),
            replaces: self.maybe(Self::store),
        }
    }

    pub(super) fn store_work(&mut self) -> Work {
        let level = self.pick(&Level::ALL).unwrap();
        let tasks = [
            StoreTask::Copy,
            StoreTask::Verify(level),
            StoreTask::Test,
            StoreTask::Empty,
        ];
        Work::Store(StoreJob {
            store: self.store(),
            task: self.pick(&tasks).unwrap(),
        })
    }

    fn pack(&mut self) -> PackName {
        PackName {
            cluster: self.next(),
            session: SessionId(self.next()),
            part: self.next(),
            pack: self.small(),
        }
    }

    fn placed(&mut self) -> ObjectPlacement {
        ObjectPlacement {
            whole_in: self.some(Self::store),
            parts: self.some(|dice| PartUpload {
                part: dice.next(),
                packs: dice.small(),
                segments: dice.small(),
            }),
            relies: self.some(|dice| PackRun {
                first: dice.pack(),
                count: dice.small(),
            }),
        }
    }

    fn copied(&mut self) -> CopyProgress {
        CopyProgress {
            done: self.next(),
            level: self.next(),
            passed: self.next(),
            swept: self.next(),
            is_compared: self.one_in(2),
            last: self.maybe(Self::pack),
            lost: self.damage(),
            harmed: self.some(Self::point),
            mended: self.damage(),
        }
    }

    /// An outcome that only vaults with several stores have.
    pub(super) fn store_outcome(&mut self) -> Outcome {
        let outcome = Box::new(Outcome::Done { counts: self.counts() });
        match self.below(3) {
            0 => Outcome::Placed {
                outcome,
                placed: self.placed(),
            },
            1 => Outcome::Inherited {
                outcome,
                stores: self.some(Self::store_spec),
            },
            _ => Outcome::Copied {
                counts: self.counts(),
                copied: self.copied(),
            },
        }
    }
}

impl Dice {
    pub(in crate::tests) fn division_change(&mut self) -> DivisionChange {
        let id = self.below(3);
        match self.one_in(3) {
            true => DivisionChange::Settle {
                remove: vec![id],
                checkpoint: self.one_in(2).then(|| vec![2; 40]),
            },
            false => DivisionChange::Add { id, task: vec![1; 40] },
        }
    }
}
