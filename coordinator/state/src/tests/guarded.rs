//! Somebody has decided about every command whether it needs an approval.

use strum::VariantArray as _;

use super::samples::Dice;
use super::*;
use crate::command::CommandKind;
use crate::extensions::Extension;

const GUARDED: &str = "AcceptItem AddRule AddStore AddStoreAt ConfirmClock CreateJoinToken ForgetPoints GiveUpPoints \
    HidePoints LocateItem LosePoints Release RemoveChannel RemoveMember RemoveStore SetLock SetStore \
    SetStorageClass TurnStores";

/// Their values or the state decide. The leader's tests have the cases.
const GUARDED_AT_TIMES: &str = "AcceptRisk Access Approval BeginSweep CreateApiToken DeclineMachine Enqueue Extended Hold Keys Protect ProtectMachine QueueForSite \
    RemoveVault Retry SetConnection SetLeast SetMachine SetPolicy SetSweeping SetTogether SetTrust Site Unprotect UpdateItem UpdatePolicy";

const HARMLESS: &str = "AddChannel AddEphemeralWorker AddMember AddStandby AddVault AddWorker AdoptPoints \
    AdoptTagged BelieveClock Cancel \
    Complete ConfirmKeyCopy CountList CreatePolicy DatePoints Divide DoubtStore Drain \
    DropGivenUp EndSweep EndVisit ExpireLease Fail Found GrantSlots KeepLog Lease LeaveOut \
    MassRestore MoveVault Note NoteCertificates NoteCopied NoteDeleted NoteHosts NoteSent NoteStore NoteTested \
    Observe RaiseVersion RecordDrill Register RemoveLimit RemovePolicy RemoveRule RemoveWorker \
    ReportFindings RevokeToken SetItemDrills SetLimit SetPrices SetZone ShowPoint StartVisit StopExpiry Tell \
    TurnClockBack";

#[test]
fn every_command_is_marked_as_guarded_or_harmless() {
    let ((bench, _), mut dice) = (Bench::with_points(1), Dice(1));
    for kind in CommandKind::VARIANTS {
        let marks =
            [GUARDED, GUARDED_AT_TIMES, HARMLESS].map(|list| list.split(' ').any(|name| name == format!("{kind:?}")));
        assert_eq!(
            marks.iter().filter(|mark| **mark).count(),
            1,
            "mark {kind:?} here, and in `State::guard`"
        );
        for _ in 0..20 {
            let entry = Entry {
                now: bench.now,
                actor: Actor::Founder,
                key: None,
                command: match kind {
                    CommandKind::Extended => dice
                        .command(CommandKind::SetPolicy as u8)
                        .extended(Some(Extension::Copies(None))),
                    CommandKind::AcceptRisk => Command::AcceptRisk {
                        vault: VAULT,
                        risk: crate::integrity::Risk::Loss,
                    },
                    CommandKind::SetPrices => Command::SetPrices {
                        vault: VAULT,
                        store: 0,
                        pricing: None,
                    },
                    CommandKind::MassRestore => Command::MassRestore(crate::mass_restores::MassChange::Cancel(1)),
                    CommandKind::SetTrust => Command::SetTrust {
                        worker: WorkerId(1),
                        trust: crate::tagged::Tagged::default(),
                    },
                    CommandKind::SetConnection => Command::SetConnection {
                        url: String::from("s3://bucket"),
                        connection: None,
                    },
                    CommandKind::SetZone => Command::SetZone(String::from("Asia/Tokyo")),
                    _ => dice.command(*kind as u8),
                },
            };
            assert!(marks[1] || bench.state.guard(&entry).is_some() == marks[0], "{entry:?}");
        }
    }
}
