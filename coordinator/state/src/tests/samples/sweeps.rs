//! What samples say of cycles that free space.

use super::*;

impl Dice {
    /// Of the kinds from 56 on.
    pub(super) fn sweep_command(&mut self, kind: u8, vault: VaultId) -> Command {
        match kind {
            56 => Command::BeginSweep {
                vault,
                spec: self.sweep_spec(),
            },
            57 => Command::EndSweep {
                vault,
                begin: self.next(),
                why: self.text(),
            },
            58 => Command::CountList {
                vault,
                begin: self.next(),
            },
            59 => Command::SetSweeping {
                vault,
                paused: self.maybe(|dice| dice.one_in(2)),
                min_age: self.maybe(|dice| dice.time().0),
            },
            60 => Command::ForgetPoints {
                vault,
                points: self.some(Self::point),
            },
            61 => Command::DropGivenUp {
                vault,
                points: self.some(Self::point),
            },
            62 => Command::LosePoints {
                vault,
                points: self.some(Self::point),
            },
            _ => panic!("there are {KINDS} kinds"),
        }
    }

    pub(super) fn sweep_part(&mut self) -> SweepPart {
        let number = self.small();
        let parts = [
            SweepPart::Alone,
            SweepPart::Names,
            SweepPart::Mark { number },
            SweepPart::Move { number },
            SweepPart::List,
            SweepPart::Delete,
        ];
        self.pick(&parts).unwrap()
    }

    fn sweep_spec(&mut self) -> SweepSpec {
        SweepSpec {
            kind: self
                .pick(&[SweepKind::Daily, SweepKind::Now, SweepKind::Dry, SweepKind::Again])
                .unwrap(),
            marks: self.small(),
            moves: self.small(),
            ripe: self.next(),
            young: self.next(),
            moves_max: self.next(),
            is_urgent: self.one_in(2),
            reuses_marks: self.one_in(2),
        }
    }

    pub(super) fn swept(&mut self) -> SweepPartResult {
        SweepPartResult {
            counts: self.counts(),
            list: self.maybe(|dice| PackListSummary {
                stored: dice.next(),
                needed: dice.next(),
                struck: dice.some(|dice| CondemnedBatch {
                    at: dice.next(),
                    packs: dice.next(),
                    bytes: dice.next(),
                }),
                gone: dice.next(),
                moved: dice.next(),
                forgotten: dice.next(),
                has_marks: dice.one_in(2),
            }),
            freed: self.maybe(|dice| FreedTotals {
                packs: dice.next(),
                bytes: dice.next(),
                points: dice.next(),
                damage: dice.damage(),
            }),
        }
    }
    pub(super) fn adoption(&mut self) -> Adoption {
        Adoption {
            claim: self.vault_claim(),
            damage: self.damage(),
            list: ListName {
                cluster: self.next(),
                begin: self.next(),
                session: SessionId(self.next()),
            },
        }
    }
}
