//! The jobs of a recovery plan. They need no permit, so that backups never delay a failover.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_site::{Progress, Run, SITES_FORM, SiteTask};
use tresor_proto::site::SiteOperation;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, VaultId};
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::command::{Outcome, StoreSpec};
use crate::observations::OBSERVATIONS_FORM;

/// See `SiteWork` in `agent.proto`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteJob {
    pub task: SiteTask,
    pub host: String,
    pub term: u64,
    pub machines: Vec<(ItemId, Option<PointId>)>,
    pub arguments: Vec<String>,
    pub timeout: i64,
    pub force: bool,
    pub nonce: u64,
    pub lab: u64,
}

impl SiteJob {
    /// The task with its parameters.
    pub fn operation(&self) -> SiteOperation {
        SiteOperation::decode(self.task, self.force, &self.arguments)
    }

    /// The key of a periodic job.
    pub fn slot(&self) -> (SiteTask, String) {
        match self.task {
            SiteTask::Read | SiteTask::Claim | SiteTask::Report => (self.task, String::new()),
            _ => (self.task, self.host.clone()),
        }
    }
}

/// ◆ Whether a job has failed before, and the run no longer waits for it. A person may have started its VM elsewhere meanwhile.
fn is_unwanted_retry(state: &State, run: &Run, job: JobId) -> bool {
    let step = run.steps.iter().find(|step| step.jobs.values().any(|id| *id == job));
    let has_failed = |row: &crate::rows::Job| row.attempts.iter().any(|attempt| attempt.failure.is_some());
    step.is_none_or(|step| !matches!(step.state, Progress::Running | Progress::Done))
        && state.jobs.get(&job).is_some_and(has_failed)
}

impl JobKind for SiteJob {
    fn profile(&self) -> JobProfile<'_> {
        let first = self.machines.first().filter(|_| self.task == SiteTask::Start);
        JobProfile {
            word: values::JobKind::Recovery.word(),
            log_version: match self.task {
                SiteTask::Report | SiteTask::Withdraw => OBSERVATIONS_FORM,
                _ => SITES_FORM,
            },
            mode: Mode::Detached,
            host: Some(&self.host),
            reach: StoreRequirement::Any,
            point: first.and_then(|(_, point)| *point),
            writes_packs: self.task == SiteTask::Save,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        if state.sites.known("plan of vault", &spec.vault)?.term() != self.term && self.task != SiteTask::Save {
            return Err(Refusal::fenced("the plan has another term"));
        }
        self.profile()
            .point
            .map_or(Ok(()), |point| state.check_point_in(point, spec))
    }

    fn audit_entry(&self, _: &State, _: VaultId) -> (AuditAction, String) {
        (
            AuditAction::AdoptReplica,
            format!("{}:{}", self.host, self.arguments.join(", ")),
        )
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        let (task, vault, host) = (self.task.word(), &names.vault, &self.host);
        format!("runs the recovery task `{task}` of vault {vault} on {host}")
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let (state, vault) = (grant.state, grant.vault_id);
        let site = state.sites.get(&vault).ok_or(LeaseError::Missing("the plan"))?;
        let machine = |(item, point): &(ItemId, Option<PointId>)| {
            let member = site.record.members.get(item);
            let uuid = member
                .map(|member| member.uuid)
                .or_else(|| state.machines.get(item)?.spec.at.id());
            let name = member
                .map(|member| &member.name)
                .or_else(|| Some(&state.items.get(item)?.spec.name));
            let point = point.and_then(|id| Some((id.0.to_vec(), state.points.get(&id)?.manifest.to_vec())));
            let known = site.run.as_ref().and_then(|run| run.machines.get(item).cloned());
            let ((point, manifest), known) = (point.unwrap_or_default(), known.unwrap_or_default());
            v1::SiteMachine {
                item: item.0.to_vec().into(),
                name: name.cloned().unwrap_or_default(),
                uuid: uuid.map_or([0; 16], |uuid| uuid.0).to_vec().into(),
                point: point.into(),
                manifest: manifest.into(),
                old_addresses: known.old_addresses,
                addresses: known.addresses,
                exclude_disks: DiskPattern::texts(&state.bound_exclusions(*item)),
            }
        };
        let mut stores = state.regions(vault);
        let all = stores.keys().cloned().collect();
        stores.retain(|_, region| Some(region.as_str()) == site.other_site());
        Ok(Message::Site(v1::SiteWork {
            task: self.task.word().to_owned(),
            term: self.term,
            standby: state.is_standby(vault),
            force: self.force,
            machines: self.machines.iter().map(machine).collect(),
            members: site.record.members.keys().map(|item| item.0.to_vec().into()).collect(),
            arguments: self.arguments.clone(),
            timeout_ms: self.timeout.unsigned_abs(),
            stores: all,
            peers: stores.into_keys().collect(),
            seen: site.seen.clone(),
            claim: match grant.vault.state.claim() {
                Some(claim) => claim.n,
                // ◆ The release was taken back since the job was queued. Now every claim is a rival.
                None if self.operation() != (SiteOperation::Claim { above_rival: true })
                    && site.record.release.is_none() =>
                {
                    0
                }
                None => site.record.stamp.claim,
            },
            nonce: self.nonce,
            recheck: site.recheck,
            lab: self.lab,
            unconfirmed: site.run.as_ref().is_some_and(|run| {
                run.is_unconfirmed(&self.host, state.now()) || is_unwanted_retry(state, run, grant.session.job)
            }),
            site: site.name.clone(),
            other_site: site.other_site().unwrap_or_default().to_owned(),
            was_first_primary: site.site_of_term(0) == Some(&site.name),
            ..site.plan().map(|plan| plan.mappings(&site.name)).unwrap_or_default()
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let (vault, mut counts) = (done.vault, done.counts().unwrap_or_default());
        let mut site = state.sites.known("plan of vault", &vault)?.clone();
        let items: Vec<ItemId> = self.machines.iter().map(|(item, _)| *item).collect();
        match (self.task, done.outcome, items.as_slice()) {
            (SiteTask::Start, ..) => {}
            (SiteTask::Record, ..) => return super::catalogue::CatalogueJob.complete(state, done),
            (SiteTask::Save, Outcome::Backup(made), &[item]) => {
                state.items.known("item", &item)?;
                state.check_commit(done.index, vault, done.session, made)?;
                state.commit_point(item, None, done.started, made);
                state.change_tag(made.point, |tag| tag.lineage.term = self.term);
                state.mark_branch(made.point);
                counts = made.counts;
                done.owe(state, vec![made.point], counts);
                site.old_disks
                    .entry((item, self.term, self.host.clone()))
                    .and_modify(|old| old.is_saved = true);
            }
            (SiteTask::Claim, Outcome::Site(result, Some(claimed)), _) => {
                // A claim outside a run only outranks the stale claim of an earlier term.
                let is_periodic = site.jobs.get(&self.slot()).is_some_and(|last| last.job == done.job);
                if !is_periodic && site.active_run().is_none_or(|run| run.options.nonce != self.nonce) {
                    return Err(Refusal::fenced("the run has ended"));
                }
                let before = state.vaults.known("vault", &vault)?.state.claim();
                let newer = result.record.as_ref().filter(|record| record.stamp > site.record.stamp);
                if before.is_none() && newer.is_some_and(|record| record.plan.is_none()) {
                    return Err(Refusal::held("the other site has removed the plan"));
                }
                let claimed = Completed {
                    outcome: claimed,
                    whole_in: Vec::new(),
                    ..*done
                };
                super::claim::ClaimJob.complete(state, &claimed)?;
                if let Some(record) = newer.filter(|_| before.is_none()) {
                    site.set_record(record.clone(), (done.index, state.clock.now));
                    record.forks.keys().for_each(|item| state.mark_branches(record, *item));
                }
                match before {
                    Some(claim) => site.record.stamp.claim = claim.n,
                    None => site.detached.clone_from(&site.record.stores),
                }
                site.detached
                    .retain(|url, region| *region != site.name && state.vault_at(url).is_none());
                if let Some(record) = state.site_record(vault).filter(|_| !is_periodic) {
                    site.last_term = before.map_or(site.last_term, |_| site.term());
                    site.released = site.record.release.clone().unwrap_or_default();
                    site.record.begin_term(&site.name, record.stamp.claim);
                }
                (site.stores, site.hosts) = Default::default();
                state.publish(vault, &mut site);
            }
            (SiteTask::Read, Outcome::Site(result, _), _) => {
                (site.read, site.stores, site.seen) = (Some(done.job), result.stores.clone(), result.seen.clone());
                result
                    .record
                    .as_ref()
                    .inspect(|record| state.accept_record(vault, &mut site, record, done.job));
                for (url, _) in result.stores.iter().filter(|(_, store)| !store.outranks) {
                    if let Some(region) = site.detached.get(url).cloned() {
                        let spec = StoreSpec {
                            url: url.clone(),
                            region,
                            follows: true,
                            replaces: None,
                        };
                        // A refused store stays detached, so that its claims are still read.
                        if state.vault_at(url).is_some()
                            || state.enter_store(vault, &spec, "it was away during a failover").is_ok()
                        {
                            site.detached.remove(url);
                        }
                    }
                }
            }
            (SiteTask::Withdraw, Outcome::Site(result, None), _) => state.note_withdrawn(vault, result),
            (task, Outcome::Site(result, None), _) if task != SiteTask::Claim => {
                site.note((task, &self.host), &items, result, state.clock.now);
            }
            _ => return Err(Completed::mismatch()),
        }
        state.sites.insert(vault, site);
        Ok(AttemptEnding::Done(counts))
    }
}
