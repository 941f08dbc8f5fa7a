//! Jobs at random.

use super::*;
use crate::work::{
    BackupJob, FilesJob, GroupBackupJob, InstantRestoreJob, MachineRestoreJob, RestoreJob, ServeJob, SweepJob,
    VerifyJob,
};

impl Dice {
    fn restore_target(&mut self) -> RestoreTarget {
        RestoreTarget {
            disk: self.text(),
            path: self.text(),
            format: self.text(),
            overwrite: self.one_in(2),
            in_place: self.one_in(2),
        }
    }

    fn machine_target(&mut self) -> MachineTarget {
        MachineTarget {
            name: self.text(),
            same_identity: self.one_in(2),
            networks: self.labels(),
            start: self.one_in(2),
        }
    }

    pub(super) fn job_spec(&mut self) -> JobSpec {
        let work = match self.below(13) {
            12 => self.site_work(),
            10 => self.store_work(),
            6 => Work::Sweep(SweepJob {
                begin: self.next(),
                part: self.sweep_part(),
            }),
            0 => Work::Backup(BackupJob {
                item: ItemId(self.bytes()),
                keep_until: self.maybe(Self::time),
            }),
            1 => Work::Restore(RestoreJob {
                point: self.point(),
                host: self.text(),
                target: self.restore_target(),
            }),
            2 => Work::Verify(VerifyJob {
                point: self.maybe(Self::point),
                level: self.text(),
            }),
            3 => Work::Claim,
            4 => Work::Together(GroupBackupJob {
                items: self.some(|dice| ItemId(dice.bytes())),
                moment: self.next(),
                jobs: self.small(),
                made: self.some(|dice| MemberBackupCounts {
                    item: ItemId(dice.bytes()),
                    bytes_logical: dice.next(),
                    bytes_read: dice.next(),
                    bytes_new: dice.next(),
                    bytes_stored: dice.next(),
                }),
            }),
            5 => Work::RestoreMachine(MachineRestoreJob {
                point: self.point(),
                host: self.text(),
                target: self.restore_target(),
                machine: self.machine_target(),
            }),
            7 => Work::Serve(ServeJob {
                point: self.point(),
                host: self.text(),
                disks: self.some(Self::text),
                listen: self.text(),
            }),
            8 => Work::Files(FilesJob {
                point: self.point(),
                host: self.text(),
            }),
            9 => Work::StartMachine(InstantRestoreJob {
                point: self.point(),
                host: self.text(),
                target: self.restore_target(),
                machine: self.machine_target(),
            }),
            _ => Work::Catalogue,
        };
        JobSpec {
            vault: VaultId(self.bytes()),
            work,
            priority: self.small().cast_signed(),
            not_before: self.time(),
            occurrence: self.maybe(Self::time),
        }
    }
}
