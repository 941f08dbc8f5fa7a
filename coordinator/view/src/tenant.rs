//! Confines the requests of limited callers. Pure.
//!
//! Each method that they may call has a rule here, and all others refuse them. A rule replaces names by ids within the caller's scope.
//! So a foreign name gets the same answer as one that does not exist. The handlers of lists filter their rows.

use std::any::Any;

use jiff::tz::TimeZone;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::rows::Job;
use tresor_proto::v1;
use tresor_vocabulary::ids::JobId;
use tresor_vocabulary::values;
use tresor_vocabulary::values::Explainable;

use super::error::{RequestError, found};
use super::resolve;
use super::scope::{Holdings, has_job, items_of};

type Checked = Result<(), RequestError>;

pub struct Tenant<'s> {
    pub state: &'s State,
    pub presence: &'s Presence,
    pub scope: &'s Scope,
    pub actor: &'s Actor,
}

macro_rules! rules {
    ($tenant:ident, $m:ident; $($($method:ident)|+: $request:ident => $rule:expr,)*) => {
        /// The methods with a rule, in snake case.
        pub const METHODS: &[&str] = &[$($(stringify!($method),)+)*];

        /// `request` is the message of `method`.
        pub fn confine($tenant: &Tenant<'_>, method: &str, request: &mut dyn Any) -> Checked {
            $(if [$(stringify!($method)),+].contains(&method) && let Some($m) = request.downcast_mut::<v1::$request>() {
                let _ = &$m;
                return $rule;
            })*
            Err(RequestError::denied("your role is limited to some vaults or labels, and this needs an unlimited one"))
        }
    };
}

rules! { tenant, m;
    who_am_i: WhoAmIRequest => Ok(()),
    start_session: StartSessionRequest => Ok(()),
    create_sign_in_link: CreateSignInLinkRequest => Ok(()),
    end_session: EndSessionRequest => Ok(()),
    get_status: GetStatusRequest => Ok(()),
    list_vaults: ListVaultsRequest => Ok(()),
    list_policies: ListPoliciesRequest => Ok(()),
    list_workers: ListWorkersRequest => Ok(()),
    get_vault: GetVaultRequest => tenant.vault(&m.name),
    get_vault_growth: GetVaultRequest => tenant.whole_vault(&mut m.name),
    get_policy: GetPolicyRequest => tenant.policy(&m.name),
    preview_policy: PreviewPolicyRequest => tenant.preview(m),
    get_item: GetItemRequest => tenant.item(&mut m.name, &m.vault),
    list_items: ListItemsRequest => tenant.vault(&m.vault).and_then(|()| tenant.policy(&m.policy)),
    get_point: GetPointRequest => tenant.point(&mut m.name),
    diff_points: DiffPointsRequest => tenant.point(&mut m.from).and_then(|()| tenant.point(&mut m.to)),
    list_points: ListPointsRequest => tenant.item(&mut m.item, &m.vault),
    hold_point: HoldPointRequest => tenant.hold(&mut m.name),
    release_point: ReleasePointRequest => tenant.hold(&mut m.name),
    undelete_point: UndeletePointRequest => tenant.point(&mut m.name),
    explain: ExplainRequest => tenant.explain(m),
    start_backup: StartBackupRequest => tenant.backup(m),
    // `own_target` checks the target.
    start_restore | plan_restore: StartRestoreRequest => tenant.point(&mut m.point),
    open_files: OpenFilesRequest => without("a host", m.host.is_empty()).and_then(|()| tenant.point(&mut m.point)),
    start_verify: StartVerifyRequest => tenant.verify(m),
    verify_store: VerifyStoreRequest => tenant.whole_vault(&mut m.vault),
    list_machines: ListMachinesRequest => Ok(()),
    protect_item: ProtectItemRequest => tenant.protect(m),
    update_item: UpdateItemRequest => tenant.change_item(m),
    list_channels: ListChannelsRequest => Ok(()),
    // The handler checks the receiver.
    add_channel: AddChannelRequest => tenant.add_channel(m),
    remove_channel: RemoveChannelRequest => tenant.channel(&mut m.name),
    test_channel: TestChannelRequest => tenant.channel(&mut m.name),
    start_drill: StartDrillRequest => tenant.drill(m),
    list_jobs: ListJobsRequest => tenant.item(&mut m.item, &m.vault),
    get_job: GetJobRequest => tenant.job(m.id).map(drop),
    get_job_log: GetJobLogRequest => tenant.job(m.id).map(drop),
    watch_job: WatchJobRequest => tenant.job(m.id).map(drop),
    cancel_job: CancelJobRequest => tenant.steer(m.id),
    retry_job: RetryJobRequest => tenant.retry(m.id),
}

fn without(what: &str, is_absent: bool) -> Checked {
    is_absent
        .then_some(())
        .ok_or_else(|| RequestError::denied(format!("a limited role may not name {what}")))
}

impl Tenant<'_> {
    fn holdings(&self) -> Holdings {
        Holdings::of(self.state, self.presence, self.scope).unwrap_or_default()
    }

    pub(crate) fn vault(&self, name: &str) -> Checked {
        let id = resolve::named(name, |name| resolve::vault(self.state, name))?;
        let is_own = |id| self.scope.vaults.contains(&id) || self.holdings().has_vault(id);
        found(id.is_none_or(is_own).then_some(()), "vault", name)
    }

    fn policy(&self, name: &str) -> Checked {
        let id = resolve::named(name, |name| resolve::policy(self.state, name))?;
        found(
            id.is_none_or(|id| self.holdings().policies.contains_key(&id))
                .then_some(()),
            "policy",
            name,
        )
    }

    fn item(&self, name: &mut String, vault: &str) -> Checked {
        self.vault(vault)?;
        if !name.is_empty() {
            *name = resolve::item_within(self.state, self.scope, name, vault)?.to_string();
        }
        Ok(())
    }

    fn point(&self, name: &mut String) -> Checked {
        *name = resolve::point_within(self.state, self.scope, name, &TimeZone::UTC)?.to_string();
        Ok(())
    }

    /// The log checks this again. But it would first ask for an approval, and it knows no owners during a rolling upgrade.
    fn hold(&self, name: &mut String) -> Checked {
        let point = resolve::point_within(self.state, self.scope, name, &TimeZone::UTC)?;
        *name = point.to_string();
        let checked = self.state.check_hold_owner(point, self.scope);
        checked.map_err(|refusal| RequestError::Denied {
            why: refusal.to_string(),
            hint: String::from("ask an admin; the audit trail shows who placed the hold"),
        })
    }

    fn job(&self, id: u64) -> Result<&Job, RequestError> {
        let job = self.state.jobs().get(&JobId(id));
        found(job.filter(|job| has_job(self.state, self.scope, job)), "job", id)
    }

    /// ◆ A restore of somebody else may have a foreign target, and the vault's upkeep protects its data.
    fn steer(&self, id: u64) -> Checked {
        let job = self.job(id)?;
        let is_backup = job.spec.work.is_backup() && !items_of(self.state, job).is_empty();
        let why = "a limited role may cancel or retry only backups, and its own jobs";
        (is_backup || job.by == *self.actor)
            .then_some(())
            .ok_or_else(|| RequestError::denied(why))
    }

    /// ◆ The target of an old restore may belong to somebody else by now.
    fn retry(&self, id: u64) -> Checked {
        match values::JobKind::of(self.job(id)?.spec.work.profile().word) {
            Some(values::JobKind::Backup | values::JobKind::Verify | values::JobKind::Drill) => self.steer(id),
            _ => Err(RequestError::denied(
                "a limited role may not retry this job; start it again",
            )),
        }
    }

    fn preview(&self, request: &mut v1::PreviewPolicyRequest) -> Checked {
        self.policy(&request.name)?;
        request.spec.iter().try_for_each(|spec| self.policy(&spec.name))?;
        // The answer would tell which vaults exist.
        request.spec.iter_mut().for_each(|spec| spec.copies = None);
        self.item(&mut request.item, "")
    }

    fn explain(&self, request: &mut v1::ExplainRequest) -> Checked {
        match request.kind() {
            Some(Explainable::Job) => self
                .job(found(request.name.parse().ok(), "job", &request.name)?)
                .map(drop),
            Some(Explainable::Item) => self.item(&mut request.name, ""),
            Some(Explainable::Point) | None => self.point(&mut request.name),
        }
    }

    /// ◆ With disks of their own choice, a tenant would back up another's disk, and read it.
    fn backup(&self, request: &mut v1::StartBackupRequest) -> Checked {
        without("disks or an offer", request.spec.is_none() && request.offer.is_empty())?;
        without("a higher priority", request.priority <= 0)?;
        self.item(&mut request.item, &request.vault)
    }

    fn verify(&self, request: &mut v1::StartVerifyRequest) -> Checked {
        self.vault(&request.vault)?;
        if !request.point.is_empty() {
            return self.point(&mut request.point);
        }
        self.whole_vault(&mut request.vault)
    }

    fn whole_vault(&self, name: &mut String) -> Checked {
        self.vault(name)?;
        let only = self
            .scope
            .vaults
            .first()
            .filter(|_| self.scope.vaults.len() == 1)
            .copied();
        let vault = resolve::named(name, |name| resolve::vault(self.state, name))?.or(only);
        let vault = vault.filter(|vault| self.scope.owns_vault(*vault));
        *name = vault
            .ok_or_else(|| RequestError::denied("name a point, or a vault that is yours alone"))?
            .to_string();
        Ok(())
    }

    /// Hooks run on the host, and a lab may have foreign VMs.
    fn drill(&self, request: &mut v1::StartDrillRequest) -> Checked {
        let has_hook = request
            .checks
            .iter()
            .flat_map(|of| &of.checks)
            .any(|check| matches!(check.parse(), Ok(tresor_proto::drill::Check::Hook(_))));
        without(
            "a host, a hook or a lab",
            request.host.is_empty() && request.lab == 0 && !has_hook,
        )?;
        self.point(&mut request.point)
    }
}
