//! Converts the report of a recovery task to its result in the log.

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::site::{
    HostResult, MachineResult, PrimaryReport, Record, SiteObservation, SiteResult, SiteTask, StandbyReport,
    StartFindings, StoreView,
};
use tresor_coordinator_state::start_plans::StartPlan;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::work::SiteJob;
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, VaultId, WorkerId};

use super::super::refused::{Answer, Refused};
use super::report_parsing::fixed;
use super::{AgentService, own_attempt};

/// The most lines of one kind that the log keeps for a host or a VM.
const LINES_MAX: usize = 16;
/// The most VMs whose findings share a log entry.
const VMS_AN_ENTRY: usize = 32;
/// The changed devices of one VM that the log keeps.
const DEVICES_MAX: usize = 64;

impl AgentService {
    /// Logs what is new in a task's findings. That precedes the job's end, so no leader sees a finished check without them.
    pub(super) async fn record_site_findings(
        &self,
        worker: WorkerId,
        (job, epoch): (JobId, Epoch),
        report: &v1::SiteReport,
    ) -> Answer<()> {
        let news = self.services.handle.read(|state| {
            let spec = &own_attempt(state, worker, job, epoch).ok()?.0.spec;
            let mut found = of_machines(spec.work.site()?, report);
            let plans = start_plans(state, spec.vault, spec.work.site()?, report);
            found.extend(of_other_site(state, spec.vault, report));
            if let Some(standby) = &report.standby {
                self.services.resources.note_standby(spec.vault, &standby.content);
            }
            found.retain(|observation| state.is_site_news(spec.vault, observation));
            let found = found.into_iter().map(|found| Observation::Site(spec.vault, found));
            Some(Vec::from_iter(found.chain(plans)))
        });
        for observation in news.unwrap_or_default() {
            self.observe(observation).await?;
        }
        Ok(())
    }
}

fn of_machines(job: &SiteJob, report: &v1::SiteReport) -> Vec<SiteObservation> {
    let mut found = Vec::new();
    for machines in report.machines.chunks(VMS_AN_ENTRY) {
        let (mut starts, mut obstacles) = (BTreeMap::new(), BTreeMap::new());
        for vm in machines {
            let Ok(item) = ItemId::from_slice(&vm.item) else {
                continue;
            };
            obstacles.extend(vm.obstacles.as_ref().map(|found| (item, lines(&found.lines))));
            let lacks = match &vm.lacks {
                Some(found) => sentences(&found.lines),
                None if job.task == SiteTask::Inspect => {
                    vec![String::from("its host could not list the devices that it lacks")]
                }
                None => continue,
            };
            let host = job.host.clone();
            starts.insert(item, StartFindings { host, lacks });
        }
        found.extend((!starts.is_empty()).then_some(SiteObservation::Starts(starts)));
        found.extend((!obstacles.is_empty()).then_some(SiteObservation::Obstacles(obstacles)));
    }
    found
}

/// The plans of a report that the log does not have yet.
fn start_plans(state: &State, vault: VaultId, job: &SiteJob, report: &v1::SiteReport) -> Vec<Observation> {
    let device = |device: &v1::DevicePlan| v1::DevicePlan {
        device: line(&device.device),
        fate: line(&device.fate),
        detail: line(&device.detail),
    };
    let plan_of = |vm: &v1::SiteMachineReport| {
        let (item, found) = (ItemId::from_slice(&vm.item).ok()?, vm.start_plan.as_ref()?);
        let plan = StartPlan {
            host: job.host.clone(),
            devices: found.devices.iter().take(DEVICES_MAX).map(device).collect(),
            demoted_volumes: lines(&found.demoted_volumes),
        };
        (state.has_damage_tables() && state.start_plan(item) != Some(&plan)).then_some((item, Tagged(plan)))
    };
    let plans = Vec::from_iter(report.machines.iter().filter_map(plan_of));
    let entries = plans.chunks(VMS_AN_ENTRY / 4);
    entries
        .map(|plans| Observation::StartPlans(vault, plans.to_vec()))
        .collect()
}

fn of_other_site(state: &State, vault: VaultId, report: &v1::SiteReport) -> Option<SiteObservation> {
    if state.is_standby(vault) {
        let bytes = &report.stores.first()?.record;
        let known = state.sites().get(&vault)?.record.stamp;
        let record = Record::decode(bytes).filter(|record| record.stamp >= known)?;
        return Some(SiteObservation::Primary(PrimaryReport::decode_after(&record, bytes)));
    }
    let standby = report.standby.as_ref()?;
    Some(SiteObservation::Standby {
        object: line(&standby.name),
        slot: line(&standby.slot),
        report: StandbyReport::decode(&standby.content)?,
    })
}

fn line(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(400).collect()
}

fn lines(texts: &[String]) -> Vec<String> {
    texts.iter().take(LINES_MAX).map(|text| line(text)).collect()
}

/// As [`lines`], and says how many it leaves out.
fn sentences(texts: &[String]) -> Vec<String> {
    let more = texts.len().checked_sub(LINES_MAX).filter(|more| *more > 0);
    lines(texts)
        .into_iter()
        .chain(more.map(|more| format!("{more} more devices are missing")))
        .collect()
}

pub(super) fn result(report: &v1::SiteReport) -> Answer<SiteResult> {
    let host = HostResult {
        problems: lines(&report.problems),
        warnings: lines(&report.warnings),
        memory: report.memory,
        waits: report.waits,
    };
    let mut result = SiteResult {
        seen: line(&report.seen),
        host,
        ..SiteResult::default()
    };
    for store in &report.stores {
        let record = Record::decode(&store.record);
        if record.is_none() && !store.record.is_empty() {
            return Err(Refused::invalid(
                "record",
                "is of a newer version; upgrade the coordinators of this site",
            ));
        }
        result.stores.insert(
            store.url.clone(),
            StoreView {
                claim: store.claim,
                outranks: store.outranks,
                stamp: record.as_ref().map(|record| record.stamp),
            },
        );
        result.record = result
            .record
            .into_iter()
            .chain(record)
            .max_by_key(|record| record.stamp);
    }
    for vm in &report.machines {
        result.machines.insert(
            ItemId(fixed("item", &vm.item)?),
            MachineResult {
                memory: vm.memory,
                replica: PointId::from_slice(&vm.replica).ok(),
                old_term: vm.old_term,
                is_saved: vm.saved,
                paths: line(&vm.paths.join(", ")),
                old_addresses: lines(&vm.old_addresses),
                addresses: lines(&vm.addresses),
            },
        );
    }
    Ok(result)
}
