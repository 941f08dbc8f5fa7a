//! Standby vaults, recovery plans and their runs.

use tresor_coordinator_leader::sites::members;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind, VaultOrigin, VaultSpec, Work};
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::site::{FailoverFlags, Progress, RunKind, RunOptions, SiteChange, SiteObservation};
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{convert, drills, fields, plan_file, resolve, sites};
use tresor_proto::site::SiteOperation;
use tresor_proto::v1;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{VaultId, random_bytes};
use tresor_vocabulary::values::AuditAction;
use tresor_vocabulary::{key_file, zone};

use super::super::caller::Caller;
use super::super::context::{Services, changed};
use super::super::refused::{Answer, Refused};
use super::vaults::read_key_file;

fn options() -> RunOptions {
    RunOptions {
        nonce: u64::from_le_bytes(random_bytes()).max(1),
        ..RunOptions::default()
    }
}

impl Services {
    pub(super) fn times(&self, state: &State) -> (Time, u64) {
        (self.now(state), self.clock.monotonic_ms())
    }

    fn plan_now(&self, vault: VaultId) -> Answer<v1::RecoveryPlan> {
        let presence = self.presence();
        let plan = self
            .handle
            .read(|state| sites::details(sites::view(state, &presence, vault, self.times(state))?));
        Ok(found(plan, "recovery plan", vault)?)
    }

    async fn change_plan(&self, caller: &Caller, key: &[u8], name: &str, change: SiteChange) -> Answer<VaultId> {
        changed!(
            Vault,
            self.change(caller, CommandKind::Site, key, |state| Ok(Command::Site {
                vault: sites::resolve(state, name)?,
                change
            }))
            .await?
        )
    }

    pub(crate) async fn add_standby(&self, caller: &Caller, message: v1::AddStandbyRequest) -> Answer<v1::Vault> {
        let (vault, key) = match &message.managed {
            None => read_key_file(&message.key_file)
                .and_then(|(vault, secret)| Ok((vault, self.wrapped_key(vault, &secret)?)))?,
            managed => (super::keys::vault_of(managed.as_ref())?, Vec::new()),
        };
        let spec = VaultSpec {
            vault,
            name: message.name,
            url: fields::store_url("url", &message.url)?,
            region: fields::line("region", message.region, 64)?,
            profile: String::new(),
            origin: VaultOrigin::TakeOver,
            key,
        };
        let key = &message.idempotency_key;
        match &message.managed {
            Some(managed) => self.add_managed(caller, key, spec, true, managed).await?,
            None => {
                self.change(caller, CommandKind::AddStandby, key, |_| Ok(Command::AddStandby(spec)))
                    .await?
            }
        };
        self.get_vault(
            caller,
            v1::GetVaultRequest {
                name: vault.to_string(),
            },
        )
        .await
    }

    pub(crate) async fn export_vault_key(
        &self,
        caller: &Caller,
        message: v1::ExportVaultKeyRequest,
    ) -> Answer<v1::VaultKeyFile> {
        let spec = self
            .look(|state| {
                let id = resolve::vault(state, &message.vault)?;
                Ok(found(state.vaults().get(&id), "vault", id)?.spec.clone())
            })
            .await?;
        if self.presence().is_of_home() {
            return Err(Refused::held(
                "a home keeps its keys itself",
                "`tresor vault key add` makes a key file",
            ));
        }
        let deadline = self.pairing_deadline(spec.vault, &message)?;
        if message.own_slot {
            return self.add_standby_slot(caller, spec.vault, &spec.name, deadline).await;
        }
        if self.handle.read(|state| state.managed_keys(spec.vault).is_some()) {
            return Err(Refused::held(
                "a key manager holds this key, and a copy could not be revoked",
                "the standby opens the vault with --key-manager NAME:KEY",
            ));
        }
        let secret = self.logged_key(spec.vault, &spec.key)?;
        let secret = secret.first_chunk().ok_or(Refused::Bug("a vault's key is too short"))?;
        // The key leaves only after the audit trail has the entry.
        self.handle
            .change(
                caller.actor.clone(),
                None,
                Command::audit_note(AuditAction::ExportKey, format!("vault {}", spec.name)),
            )
            .await?;
        Ok(v1::VaultKeyFile {
            text: key_file::write(spec.vault, secret).to_string(),
            ..Default::default()
        })
    }

    pub(crate) async fn apply_recovery_plan(
        &self,
        caller: &Caller,
        message: v1::ApplyRecoveryPlanRequest,
    ) -> Answer<v1::ApplyRecoveryPlanResponse> {
        let presence = self.presence();
        let (vault, name, changes, change) = self
            .look(|state| {
                let (vault, plan) = plan_file::parse(state, &message.toml, &self.zone)?;
                if let Some(old) = presence
                    .without_checks
                    .iter()
                    .find(|id| presence.is_present(state, **id, self.clock.monotonic_ms()))
                {
                    return Err(Refused::held(
                        format!("worker {} runs an older version", convert::worker_name(state, *old)),
                        "upgrade all workers first",
                    ));
                }
                let steps = members(state, vault, &plan);
                Ok((
                    vault,
                    plan.name.clone(),
                    sites::changes(state, vault, &plan, &steps),
                    SiteChange::Apply(Box::new(plan), steps),
                ))
            })
            .await?;
        if !message.dry_run && !changes.is_empty() {
            self.change(caller, CommandKind::Site, &message.idempotency_key, |_| {
                Ok(Command::Site { vault, change })
            })
            .await?;
        }
        let version = self
            .handle
            .read(|state| state.sites().get(&vault).map_or(0, |site| site.record.version));
        Ok(v1::ApplyRecoveryPlanResponse { name, version, changes })
    }

    pub(crate) async fn get_recovery_plan(
        &self,
        _: &Caller,
        message: v1::GetRecoveryPlanRequest,
    ) -> Answer<v1::RecoveryPlan> {
        self.plan_now(self.look(|state| Ok(sites::resolve(state, &message.name)?)).await?)
    }

    pub(crate) async fn list_recovery_plans(
        &self,
        _: &Caller,
        _: v1::ListRecoveryPlansRequest,
    ) -> Answer<v1::ListRecoveryPlansResponse> {
        let presence = self.presence();
        self.look(|state| {
            Ok(v1::ListRecoveryPlansResponse {
                plans: sites::all(state, &presence, self.times(state)),
            })
        })
        .await
    }

    pub(crate) async fn remove_recovery_plan(
        &self,
        caller: &Caller,
        message: v1::RecoveryPlanRequest,
    ) -> Answer<v1::Empty> {
        self.change_plan(caller, &message.idempotency_key, &message.name, SiteChange::Remove)
            .await
            .map(|_| v1::Empty {})
    }

    pub(crate) async fn check_recovery_plan(
        &self,
        caller: &Caller,
        message: v1::RecoveryPlanRequest,
    ) -> Answer<v1::RecoveryPlan> {
        let change = SiteChange::Check;
        self.plan_now(
            self.change_plan(caller, &message.idempotency_key, &message.name, change)
                .await?,
        )
    }

    pub(crate) async fn drill_recovery_plan(
        &self,
        caller: &Caller,
        message: v1::DrillRecoveryPlanRequest,
    ) -> Answer<v1::RecoveryPlan> {
        let change = SiteChange::Start(
            RunKind::Drill,
            RunOptions {
                keep: drills::keep(&message.keep)?,
                ..options()
            },
        );
        self.plan_now(
            self.change_plan(caller, &message.idempotency_key, &message.name, change)
                .await?,
        )
    }

    pub(crate) async fn release_recovery_plan(
        &self,
        caller: &Caller,
        message: v1::RecoveryPlanRequest,
    ) -> Answer<v1::RecoveryPlan> {
        // The same log version brings the preflight.
        self.track_protections().await;
        let change = SiteChange::Start(
            RunKind::Release,
            RunOptions {
                is_planned: true,
                ..options()
            },
        );
        self.plan_now(
            self.change_plan(caller, &message.idempotency_key, &message.name, change)
                .await?,
        )
    }

    pub(crate) async fn continue_recovery_run(
        &self,
        caller: &Caller,
        message: v1::ContinueRecoveryRunRequest,
    ) -> Answer<v1::RecoveryPlan> {
        let change = SiteChange::Continue {
            step: message.step.map(|step| step as usize),
            skips: message.skip,
        };
        self.plan_now(
            self.change_plan(caller, &message.idempotency_key, &message.name, change)
                .await?,
        )
    }

    pub(crate) async fn cancel_recovery_run(
        &self,
        caller: &Caller,
        message: v1::RecoveryPlanRequest,
    ) -> Answer<v1::RecoveryPlan> {
        let change = SiteChange::Cancel { nonce: options().nonce };
        self.plan_now(
            self.change_plan(caller, &message.idempotency_key, &message.name, change)
                .await?,
        )
    }

    pub(crate) async fn commit_failover(
        &self,
        caller: &Caller,
        message: v1::RecoveryPlanRequest,
    ) -> Answer<v1::RecoveryPlan> {
        let change = SiteChange::Commit;
        self.plan_now(
            self.change_plan(caller, &message.idempotency_key, &message.name, change)
                .await?,
        )
    }

    fn failover_options(&self, message: &v1::StartFailoverRequest) -> Answer<RunOptions> {
        let mut options = RunOptions {
            is_planned: !message.now,
            is_confirmed: message.fenced,
            uses_old_disks: message.old_disks,
            ..options()
        };
        if !message.at.is_empty() {
            let at = zone::find(&self.cluster_zone())
                .ok()
                .and_then(|zone| fields::parse_point_time(&message.at, &zone));
            options.at = Some(
                at.ok_or_else(|| Refused::invalid("at", "must be a time such as 2026-11-20T14:30"))?
                    .into(),
            );
        }
        if !message.consistency.is_empty() {
            options.consistency = Some(
                Consistency::of(&message.consistency)
                    .ok_or_else(|| Refused::invalid("consistency", "must be crash, filesystem or application"))?,
            );
        }
        let chooses = options.at.is_some() || options.consistency.is_some() || message.common_instant;
        if (chooses || message.old_disks) && !message.now || chooses && message.old_disks {
            return Err(Refused::invalid(
                "now",
                "is needed to choose either points or old disks",
            ));
        }
        Ok(options)
    }

    pub(crate) async fn preview_failover(
        &self,
        _: &Caller,
        message: v1::PreviewFailoverRequest,
    ) -> Answer<v1::FailoverPreview> {
        let (message, presence) = (message.failover.unwrap_or_default(), self.presence());
        let options = RunOptions {
            is_confirmed: true,
            ..self.failover_options(&message)?
        };
        self.look(|state| {
            let vault = sites::resolve(state, &message.name)?;
            let view = found(
                sites::view(state, &presence, vault, self.times(state)),
                "recovery plan",
                vault,
            )?;
            // The preview is refused whenever the run would be.
            let role = (view.is_standby(), state.check_not_fenced(vault).is_err());
            let run = view.site.new_run((RunKind::Failover, options), role, (0, view.now))?;
            Ok(view.preview(&run.plan, &options, failover_flags(&message)))
        })
        .await
    }

    pub(crate) async fn forget_recovery_part(
        &self,
        caller: &Caller,
        message: v1::ForgetRecoveryPartRequest,
    ) -> Answer<v1::RecoveryPlan> {
        let build = |state: &State| {
            let vault = sites::resolve(state, &message.name)?;
            let change = match (message.standby, message.old_disks.as_str()) {
                (true, "") => SiteChange::ForgetStandby,
                (false, name) if !name.is_empty() => {
                    SiteChange::ForgetOldDisks(resolve::item(state, name, &vault.to_string())?)
                }
                _ => return Err(Refused::invalid("old_disks", "or `standby` must be set, but not both")),
            };
            Ok(Command::Site { vault, change })
        };
        let changed = self
            .change(caller, CommandKind::Site, &message.idempotency_key, build)
            .await?;
        self.plan_now(changed!(Vault, changed)?)
    }

    pub(super) async fn observe_site(&self, vault: VaultId, observation: SiteObservation) -> Answer<()> {
        if self.handle.read(|state| state.is_site_news(vault, &observation)) {
            let command = Command::Observe(Observation::Site(vault, observation));
            self.handle.change(Actor::Cluster, None, command).await?;
        }
        Ok(())
    }

    pub(crate) async fn start_failover(
        &self,
        caller: &Caller,
        message: v1::StartFailoverRequest,
    ) -> Answer<v1::RecoveryPlan> {
        let options = self.failover_options(&message)?;
        let flags = failover_flags(&message);
        if flags != FailoverFlags::default() {
            let (vault, is_running) = self
                .look(|state| {
                    let vault = sites::resolve(state, &message.name)?;
                    let run = state.sites().get(&vault).and_then(|site| site.run.as_ref());
                    Ok((vault, run.is_some_and(|run| run.state == Progress::Running)))
                })
                .await?;
            // A repeated request must not take the choice from the run that it has started.
            if !is_running {
                self.observe_site(vault, SiteObservation::Flags(options.nonce, flags))
                    .await?;
            }
        }
        let presence = self.presence();
        let build = |state: &State| {
            let vault = sites::resolve(state, &message.name)?;
            let view = found(
                sites::view(state, &presence, vault, self.times(state)),
                "recovery plan",
                vault,
            )?;
            // The claim fences the other site, so a failover that can start nothing is refused before it.
            if message.now
                && let Err(why) = view.choose_machines(
                    RunKind::Failover,
                    &RunOptions {
                        accepts_gaps: true,
                        ..options
                    },
                )
            {
                return Err(Refused::held(
                    format!("the failover could start no VM: {why}"),
                    "`tresor recovery check` reads the store and the hosts again",
                ));
            }
            Ok(Command::Site {
                vault,
                change: SiteChange::Start(RunKind::Failover, options),
            })
        };
        self.plan_now(changed!(
            Vault,
            self.change(caller, CommandKind::Site, &message.idempotency_key, build)
                .await?
        )?)
    }

    pub(crate) async fn adopt_replica(&self, caller: &Caller, message: v1::AdoptReplicaRequest) -> Answer<v1::Job> {
        let (key, presence) = (fields::key(&message.idempotency_key)?, self.presence());
        let adopt = message
            .paths
            .iter()
            .map(|path| fields::path("paths", path))
            .collect::<Result<Vec<_>, _>>()?;
        if !(1..=128).contains(&adopt.len()) {
            return Err(Refused::invalid("paths", "must name one image for each disk"));
        }
        let build = |state: &State| {
            let item = resolve::item(state, &message.item, "")?;
            let vault = found(state.items().get(&item), "item", item)?.spec.vault;
            let view = sites::view(state, &presence, vault, self.times(state)).filter(|view| {
                view.is_standby() && view.site.active_run().is_none() && view.site.record.members.contains_key(&item)
            });
            let view = view.ok_or_else(|| {
                Refused::held(
                    "only a VM of a plan has a replica, at an idle standby site",
                    "`tresor recovery list` shows this site's role",
                )
            })?;
            let host = convert::worker_name(state, resolve::worker(state, &message.host)?);
            let point = found(state.newest_point(item), "point of item", item)?;
            Ok((
                vault,
                Work::Site(view.job_for(SiteOperation::Replicate { adopt }, &host, vec![(item, Some(point))])),
            ))
        };
        self.job_of(self.enqueue(caller, key, None, 0, build).await?, "recovery")
    }
}

fn failover_flags(message: &v1::StartFailoverRequest) -> FailoverFlags {
    FailoverFlags {
        starts_all: message.start_all,
        uses_common_instant: message.common_instant,
    }
}
