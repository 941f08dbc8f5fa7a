//! Converts between the port's types for VMs and the messages of `agent.proto`.

use std::path::PathBuf;
use std::time::Duration;

use tresor_proto::v1;
use tresor_vocabulary::exclusion::{DiskNames, DiskPattern};
use tresor_vocabulary::ids::{ItemId, MachineId};
use tresor_vocabulary::values::{BarrierAction, BarrierStep};

use super::{array, none_if_empty, point_made, some_id, unreadable};
use crate::failure::Failure;
use crate::port::guest::{FullReadReason, QuiescePolicy, VmRunState};
use crate::port::machine::{
    DiscoveredVm, Hook, MachineTarget, MachineWork, VmBackupResult, VmBackupResults, VmLookupKey,
};
use crate::port::{CallError, LeaseId, Life};

pub(super) fn machine_work(work: v1::MachineWork) -> Result<MachineWork, String> {
    Ok(MachineWork {
        at: match work.offer {
            Some(offer) => VmLookupKey::Offer(offer),
            None if !work.provider.is_empty() => VmLookupKey::Provider(work.provider),
            None if !work.qmp.is_empty() => VmLookupKey::Qmp(PathBuf::from(work.qmp)),
            None => VmLookupKey::Libvirt(MachineId(array("VM's UUID", &work.uuid)?)),
        },
        hold: match work.freeze.as_str() {
            "agent" => QuiescePolicy::Freeze,
            "suspend" => QuiescePolicy::Suspend,
            "none" => QuiescePolicy::Nothing,
            other => return Err(format!("{other:?} is no way to hold a guest")),
        },
        mounts: work.mounts,
        hook: none_if_empty(work.hook).map(|name| Hook {
            name,
            may_fail: work.hook_may_fail,
            limit: Duration::from_millis(work.hook_limit_ms.into()),
        }),
        // A later version may send other reasons. A full read is always safe.
        read_all: match work.read_all.as_str() {
            "" => None,
            "distrusted" => Some(FullReadReason::Distrusted),
            _ => Some(FullReadReason::Due),
        },
        moment: Some(work.moment).filter(|moment| *moment != 0),
        time_slice: (work.time_slice_ms > 0).then(|| Duration::from_millis(work.time_slice_ms.into())),
        is_slow: work.slow,
        excluded_disks: DiskPattern::parse_known(&work.exclude_disks),
    })
}

pub(super) fn machine_target(target: v1::MachineTarget) -> MachineTarget {
    let v1::MachineTarget {
        name,
        same_identity,
        networks,
        start,
    } = target;
    MachineTarget {
        name,
        same_identity,
        networks,
        start,
    }
}

pub(super) fn machines_made(done: &VmBackupResults) -> v1::MachinesMade {
    let made = |made: &VmBackupResult| v1::MachineMade {
        item: made.item.0.to_vec().into(),
        point: Some(point_made(&made.made)),
        less: made.less.clone(),
        read_all: made.read_all,
        bitmap_lied: made.bitmap_lied,
        moment: made.moment.unwrap_or(0),
        notes: made.notes.clone(),
        counts: Some(made.counts.into()),
    };
    let failed = |(item, failure): &(ItemId, Failure)| v1::MachineFailed {
        item: item.0.to_vec().into(),
        kind: v1::FailRequest::word_of(failure.kind).to_owned(),
        message: failure.message.clone(),
        hint: failure.hint.clone(),
    };
    v1::MachinesMade {
        made: done.made.iter().map(made).collect(),
        failed: done.failed.iter().map(failed).collect(),
    }
}

pub fn report_machines(life: Life, machines: &[DiscoveredVm], drill_memory: u64) -> v1::ReportMachinesRequest {
    let seen = |seen: &DiscoveredVm| v1::SeenMachine {
        uuid: seen.machine.0.to_vec().into(),
        name: seen.name.clone(),
        state: match seen.state {
            VmRunState::Running => "running",
            VmRunState::Paused(_) => "paused",
            VmRunState::Off | VmRunState::Other(_) => "off",
        }
        .to_owned(),
        bytes: seen.bytes,
        disks: seen.disks,
        disk_names: seen
            .disk_names
            .iter()
            .cloned()
            .map(|DiskNames { target, serial, path }| v1::SeenDisk { target, serial, path })
            .collect(),
        metadata: seen.metadata.clone(),
        missing_secret: seen.missing_secret.clone(),
        copy: Some(seen.copy.clone()),
        restored_from: seen
            .restored_from
            .map(|item| item.0.to_vec().into())
            .unwrap_or_default(),
        marked_by: seen.marked_by.iter().map(|item| item.0.to_vec().into()).collect(),
    };
    v1::ReportMachinesRequest {
        life: life.0.to_vec().into(),
        machines: machines.iter().map(seen).collect(),
        inventory: None,
        drill_memory,
    }
}

pub fn forget(message: v1::ReportMachinesResponse) -> Result<Vec<(MachineId, ItemId)>, CallError> {
    let read = |mark: v1::Mark| {
        let machine = MachineId(array("VM's UUID", &mark.machine)?);
        Ok::<_, String>((machine, ItemId(array("item id", &mark.item)?)))
    };
    let marks = message.forget.into_iter().map(read);
    marks.collect::<Result<_, _>>().map_err(unreadable)
}

pub fn gather(life: Life, lease: LeaseId, reached: BarrierStep) -> v1::GatherRequest {
    v1::GatherRequest {
        life: life.0.to_vec().into(),
        lease: some_id(lease),
        reached: reached.into(),
    }
}

/// Returns `None` while some jobs of the group have not reached the barrier.
pub(crate) fn gathered(message: &v1::GatherResponse) -> Option<BarrierAction> {
    // Continuing alone is safe after an unknown value, because it claims no group consistency.
    (!message.next.is_empty()).then(|| message.next().unwrap_or(BarrierAction::Alone))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn work() -> v1::MachineWork {
        v1::MachineWork {
            uuid: vec![7; 16].into(),
            freeze: String::from("agent"),
            hook: String::from("postgres"),
            hook_limit_ms: 30_000,
            ..Default::default()
        }
    }

    #[test]
    fn a_machine_is_found_by_its_uuid_or_its_socket_and_never_by_half_of_one() {
        let by_uuid = machine_work(work()).unwrap();
        assert_eq!(by_uuid.at, VmLookupKey::Libvirt(MachineId([7; 16])));
        assert_eq!(by_uuid.hook.unwrap().limit, Duration::from_secs(30));
        assert_eq!((by_uuid.read_all, by_uuid.moment), (None, None));
        let by_socket = v1::MachineWork {
            uuid: Vec::new().into(),
            qmp: String::from("/run/web.qmp"),
            ..work()
        };
        let socket = PathBuf::from("/run/web.qmp");
        assert_eq!(machine_work(by_socket).unwrap().at, VmLookupKey::Qmp(socket));
        let half = v1::MachineWork {
            uuid: vec![7; 8].into(),
            ..work()
        };
        assert!(machine_work(half).is_err());
    }

    #[test]
    fn a_way_to_hold_a_guest_that_is_not_known_is_refused_and_a_reason_to_read_all_is_followed() {
        let odd = v1::MachineWork {
            freeze: String::from("of tomorrow"),
            ..work()
        };
        assert!(machine_work(odd).unwrap_err().contains("of tomorrow"));
        for (word, why) in [
            ("due", FullReadReason::Due),
            ("distrusted", FullReadReason::Distrusted),
            ("of tomorrow", FullReadReason::Due),
        ] {
            let asked = v1::MachineWork {
                read_all: word.to_owned(),
                ..work()
            };
            assert_eq!(machine_work(asked).unwrap().read_all, Some(why), "{word}");
        }
    }

    #[test]
    fn who_hears_a_word_that_is_not_known_claims_no_common_moment() {
        let next = |word: &str| gathered(&v1::GatherResponse { next: word.to_owned() });
        assert_eq!(next(""), None);
        assert_eq!(next("together"), Some(BarrierAction::Together));
        assert_eq!(next("of tomorrow"), Some(BarrierAction::Alone));
    }
}
