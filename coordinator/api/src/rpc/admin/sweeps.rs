//! Starts, dry-runs, pauses and resumes a vault's garbage collection.

use tresor_coordinator_leader::{checks, pass, sweeps};
use tresor_coordinator_state::Reply;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, SweepKind};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_view::{fields, resolve, sweep};
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::SweepAction;

use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed};
use crate::rpc::refused::{Answer, Refused};

/// ◆ A feature starts only once all nodes support it. If a node lacks pack lists, indexes would return packs that are about to be deleted.
pub(super) fn check_ready(unready: &[String], what: &str) -> Answer<()> {
    if unready.is_empty() {
        return Ok(());
    }
    let why = format!(
        "every coordinator and worker needs a version that can {what}, and these have not said that theirs can: {}",
        unready.join(", ")
    );
    let hint = "if they have just lost their coordinator, wait until they are back; else update tresor there, or remove those that are gone for good";
    Err(Refused::held(why, hint))
}

impl Services {
    /// Returns the garbage collection status after the action.
    pub(crate) async fn sweep_vault(&self, caller: &Caller, message: v1::SweepVaultRequest) -> Answer<v1::Sweep> {
        let min_age = fields::span("min_age", &message.min_age)?;
        let (begins, paused) = match message.action() {
            Some(SweepAction::Due) => return self.sweep_what_is_due(&message.name).await,
            Some(SweepAction::Verify) => return self.verify_what_is_due(&message.name).await,
            Some(SweepAction::Now) => (Some(SweepKind::Now), None),
            Some(SweepAction::Try) => (Some(SweepKind::Dry), None),
            Some(SweepAction::Pause) => (None, Some(true)),
            Some(SweepAction::Resume) => (None, Some(false)),
            None if message.action.is_empty() && min_age.is_some() => (None, None),
            None => {
                return Err(Refused::invalid(
                    "action",
                    "must be now, try, due, verify, pause or resume",
                ));
            }
        };
        let key = &message.idempotency_key;
        let made = if let Some(kind) = begins {
            if min_age.is_some() {
                return Err(Refused::invalid("min_age", "does not go together with this action"));
            }
            let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
            let begin = self.change(caller, Kind::BeginSweep, key, |state| {
                let vault = resolve::vault(state, &message.name)?;
                state.check_not_fenced(vault)?;
                // Once the cluster uses pack lists, workers that have not reported their version get no work, so they block nothing.
                if !state.knows_lists() {
                    check_ready(&sweeps::unready(state, &presence, now_ms), "run garbage collection")?;
                }
                let spec = sweeps::spec(state, &presence, vault, kind, (self.now(state), now_ms));
                Ok(Command::BeginSweep { vault, spec })
            });
            begin.await?
        } else {
            let set = self.change(caller, Kind::SetSweeping, key, |state| {
                Ok(Command::SetSweeping {
                    vault: resolve::vault(state, &message.name)?,
                    paused,
                    min_age,
                })
            });
            set.await?
        };
        let vault = changed!(Vault, made)?;
        if paused != Some(true) {
            self.known().want_space(vault);
        }
        Ok(self.sweep_of(vault))
    }

    /// Runs a vault's due steps now. A waiting command polls this, so that no step waits for the leader's next pass.
    /// The run then also continues if the command becomes the standalone node meanwhile.
    async fn sweep_what_is_due(&self, name: &str) -> Answer<v1::Sweep> {
        let vault = self.look(|state| Ok(resolve::vault(state, name)?)).await?;
        self.known().want_space(vault);
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        if presence.is_of_one_command() {
            // A per-command node does not apply retention by itself.
            let expired = self.with_plans(|state, plans| pass::expired_in(state, plans, vault, self.now(state)));
            self.do_what_is_due(expired).await?;
        }
        self.copy_what_is_due(vault).await?;
        let due = self
            .handle
            .read(|state| sweeps::due_in(state, &presence, vault, (self.now(state), now_ms)));
        self.do_what_is_due(due).await?;
        Ok(self.sweep_of(vault))
    }

    /// Queues the due verify jobs. A per-command node does so only on request.
    async fn verify_what_is_due(&self, name: &str) -> Answer<v1::Sweep> {
        let vault = self.look(|state| Ok(resolve::vault(state, name)?)).await?;
        let mut verify_jobs = Vec::new();
        for command in self
            .handle
            .read(|state| checks::due_in(state, &mut self.known(), vault, self.now(state)))
        {
            if let Reply::Made(job) = self.handle.change(Actor::Cluster, None, command).await?.reply {
                verify_jobs.push(job);
            }
        }
        Ok(v1::Sweep {
            verify_jobs,
            ..self.sweep_of(vault)
        })
    }

    /// Proposes the commands that are still due. The leader's own pass may have applied them first.
    pub(super) async fn do_what_is_due(&self, commands: Vec<Command>) -> Answer<()> {
        for command in commands {
            self.handle.change_if_due(Actor::Cluster, command).await?;
        }
        Ok(())
    }

    /// A vault's garbage collection status; empty before the first run.
    fn sweep_of(&self, vault: VaultId) -> v1::Sweep {
        let stands = self.handle.read(|state| sweep::message(state, vault));
        stands.unwrap_or_default()
    }
}
