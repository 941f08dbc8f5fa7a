//! Starts, previews, shows, retries and cancels mass restores. `planning` has the work with the workers.

mod planning;

use futures::future::join_all;
use tresor_coordinator_leader::mass_restores::next_jobs;
use tresor_coordinator_security::role::Permission;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_state::mass_restores::{MassChange, MassOptions, MassRestore};
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{fields, machine, mass_restore};
use tresor_proto::v1;
use tresor_vocabulary::provider::TARGET;

pub(crate) use self::planning::PreviewAnswers;
use self::planning::Purpose;
use super::jobs::restore_target;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed, made_before};
use crate::rpc::permissions::Access;
use crate::rpc::refused::{Answer, Refused, denied};

fn row_of(state: &State, id: u64) -> Answer<&MassRestore> {
    Ok(found(state.mass_restores().get(&id), "mass restore", id)?)
}

/// Callers without `ManageJobs` may change only their own mass restores.
fn own_row<'s>(state: &'s State, caller: &Caller, id: u64) -> Answer<&'s MassRestore> {
    let row = row_of(state, id)?;
    if row.by.as_ref() != Some(&caller.actor) && !Access::With(Permission::ManageJobs).is_given_to(&caller.role) {
        let (name, role) = (&caller.name, &caller.role);
        return Err(denied(format!(
            "{name} did not start mass restore {id}, and the role {role} may change only its own"
        )));
    }
    Ok(row)
}

/// ◆ The targets are in a directory of the caller's choice, so they may be the disks of other items.
fn check_may_replace(caller: &Caller, options: &MassOptions) -> Answer<()> {
    match caller.scope.own_disks_only && options.replaces() {
        true => Err(denied(String::from(
            "your role may replace only an item's own disks; a mass restore needs a token with --overwrite-any",
        ))),
        false => Ok(()),
    }
}

impl Services {
    fn mass_options(&self, caller: &Caller, message: &v1::MassRestoreRequest) -> Answer<MassOptions> {
        let mut restore = message.restore.clone().unwrap_or_default();
        let provider = restore.provider.clone();
        if [&restore.point, &restore.disk, &restore.host]
            .iter()
            .any(|text| !text.is_empty())
        {
            return Err(Refused::invalid("restore", "names no point, disk or host"));
        }
        if !provider.is_empty() {
            if !tresor_vocabulary::ids::is_name(&provider) {
                return Err(Refused::invalid("restore.provider", "must be a provider's name alone"));
            }
            // Any name serves to check the options.
            restore.provider.push_str(":item");
        } else if message.hosts.is_empty() {
            return Err(Refused::invalid("hosts", "must name a worker"));
        }
        if !self.handle.read(State::has_damage_tables) {
            return Err(Refused::NotUpgraded("a mass restore"));
        }
        let target = restore_target(&restore)?;
        let options = MassOptions {
            folder: if provider.is_empty() {
                target.path
            } else {
                format!("{TARGET}{provider}")
            },
            format: target.format,
            overwrite: target.overwrite,
            in_place: target.in_place,
            machine: restore.machine.map(machine::target),
            start_now: restore.start_now,
            limit: restore.limit.map(|limit| self.read_limit(&limit)).transpose()?,
        };
        check_may_replace(caller, &options)?;
        Ok(options)
    }

    pub(crate) async fn plan_mass_restore(
        &self,
        caller: &Caller,
        message: v1::MassRestoreRequest,
    ) -> Answer<v1::MassRestore> {
        self.handle.barrier().await?;
        let options = self.mass_options(caller, &message)?;
        let plan = Box::pin(self.plan_many(&message, &options, Purpose::Preview)).await?;
        let presence = self.presence();
        Ok(self.with_plans(|state, plans| plan.preview(state, &presence, (plans.limits(), self.now(state)), &options)))
    }

    pub(crate) async fn start_mass_restore(
        &self,
        caller: &Caller,
        message: v1::MassRestoreRequest,
    ) -> Answer<v1::MassRestore> {
        let key = fields::key(&message.idempotency_key)?;
        let made = self
            .look(|state| Ok(made_before(state, Kind::MassRestore, &key)))
            .await?;
        let (made, warnings) = match made {
            Some(made) => (made, Vec::new()),
            None => {
                let options = self.mass_options(caller, &message)?;
                let plan = Box::pin(self.plan_many(&message, &options, Purpose::Start)).await?;
                let change = MassChange::Start(Tagged(options), Tagged(plan.hosts.clone()), plan.planned_items());
                let made = self.change(caller, Kind::MassRestore, &key, |_| Ok(Command::MassRestore(change)));
                (made.await?, plan.warnings)
            }
        };
        let started = self.queue_items(caller, changed!(MassRestore, made)?).await?;
        Ok(v1::MassRestore { warnings, ..started })
    }

    /// Queues the jobs at once, so that the answer names them. The leader's pass queues those that a lost leader has left.
    async fn queue_items(&self, caller: &Caller, id: u64) -> Answer<v1::MassRestore> {
        loop {
            let commands = self.handle.read(|state| next_jobs(state, id));
            if commands.is_empty() {
                return self.mass_restore_now(id);
            }
            let changes = commands
                .into_iter()
                .map(|command| self.handle.change(caller.actor.clone(), None, command));
            join_all(changes)
                .await
                .into_iter()
                .try_for_each(|applied| applied.map(drop))?;
        }
    }

    fn mass_restore_now(&self, id: u64) -> Answer<v1::MassRestore> {
        self.handle
            .read(|state| Ok(mass_restore::message(state, &self.known(), id, row_of(state, id)?)))
    }

    pub(crate) async fn get_mass_restore(
        &self,
        _: &Caller,
        message: v1::GetMassRestoreRequest,
    ) -> Answer<v1::MassRestore> {
        let newest = |state: &State| {
            let newest = state.mass_restores().iter().next_back();
            let none = || {
                Refused::held(
                    "no mass restore is on record",
                    "`tresor restore --all-of HOST --machine OTHER` starts one",
                )
            };
            newest.map(|(id, _)| *id).ok_or_else(none)
        };
        let id = self.look(|state| if message.id == 0 { newest(state) } else { Ok(message.id) });
        self.mass_restore_now(id.await?)
    }

    pub(crate) async fn list_mass_restores(
        &self,
        _: &Caller,
        _: v1::ListMassRestoresRequest,
    ) -> Answer<v1::ListMassRestoresResponse> {
        let presence = self.presence();
        self.look_long(move |_, state| {
            let rows = state.mass_restores().iter().rev();
            let without_items = rows.map(|(id, row)| v1::MassRestore {
                items: Vec::new(),
                ..mass_restore::message(state, &presence, *id, row)
            });
            v1::ListMassRestoresResponse {
                mass_restores: without_items.collect(),
            }
        })
        .await
    }

    pub(crate) async fn retry_mass_restore(
        &self,
        caller: &Caller,
        message: v1::RetryMassRestoreRequest,
    ) -> Answer<v1::MassRestore> {
        let (key, id) = (fields::key(&message.idempotency_key)?, message.id);
        let row = self.look(|state| match made_before(state, Kind::MassRestore, &key) {
            Some(_) => Ok(None),
            None => own_row(state, caller, id).cloned().map(Some),
        });
        let mut warnings = Vec::new();
        if let Some(row) = row.await? {
            check_may_replace(caller, &row.options)?;
            let (hosts, moves) = Box::pin(self.plan_retry(id, &row, &message.hosts, &mut warnings)).await?;
            let hosts = if moves.is_empty() { row.hosts } else { hosts };
            let change = MassChange::Retry(id, Tagged(hosts), moves);
            self.change(caller, Kind::MassRestore, &key, |_| Ok(Command::MassRestore(change)))
                .await?;
        }
        let retried = self.queue_items(caller, id).await?;
        Ok(v1::MassRestore { warnings, ..retried })
    }

    pub(crate) async fn cancel_mass_restore(
        &self,
        caller: &Caller,
        message: v1::CancelMassRestoreRequest,
    ) -> Answer<v1::MassRestore> {
        self.change(caller, Kind::MassRestore, &message.idempotency_key, |state| {
            own_row(state, caller, message.id)?;
            Ok(Command::MassRestore(MassChange::Cancel(message.id)))
        })
        .await?;
        self.mass_restore_now(message.id)
    }
}
