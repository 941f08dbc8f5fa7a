//! Passes each command to the code that applies it.

use tresor_coordinator_base::reply::{Refusal, Reply};

use crate::command::Command;
use crate::entry::Entry;
use crate::{State, drills, extensions};

impl State {
    /// Makes the change or refuses it: every refusal comes before the first change.
    pub(crate) fn decide(&mut self, index: u64, entry: &Entry) -> Result<Reply, Refusal> {
        let actor = &entry.actor;
        match &entry.command {
            Command::Found(founding) => return self.found(index, founding),
            _ if self.cluster.is_empty() => return Err(Refusal::held("the cluster does not exist yet")),
            _ => self.check_actor(entry)?,
        }
        match &entry.command {
            Command::Found(_) => unreachable!("decided above"),
            Command::RaiseVersion { to } => self.raise_version(*to),
            Command::StopExpiry { step } => self.stop_expiry(*step),
            Command::ConfirmClock => self.confirm_clock(),
            Command::AddMember(spec) => self.add_member(index, spec),
            Command::RemoveMember { member } => self.remove_member(*member),
            Command::AddVault(spec) => self.add_vault(index, actor, spec),
            Command::RemoveVault { vault } => self.remove_vault(*vault),
            Command::CreatePolicy { policy, spec } => self.create_policy(index, *policy, spec),
            Command::UpdatePolicy { policy, version, spec } => self.update_policy(index, *policy, *version, spec),
            Command::RemovePolicy { policy } => self.remove_policy(*policy),
            Command::Protect { item, spec, also } => self.protect(index, *item, spec, *also, None),
            Command::UpdateItem { item, version, spec } => self.update_item(index, *item, *version, spec, false),
            Command::Unprotect { item } => self.unprotect(*item),
            Command::Hold { point, reason } => self.hold(actor, *point, reason),
            Command::Release { point } => self.release(actor, *point),
            Command::HidePoints { points, by_retention } => self.hide_points(points, *by_retention),
            Command::ShowPoint { point } => self.show_point(*point),
            Command::GiveUpPoints { points } => self.give_up_points(points),
            Command::AdoptPoints { vault, points } => self.adopt_points(*vault, points),
            Command::Enqueue(spec) => self.enqueue(index, actor, spec),
            Command::Lease { job, worker, life } => self.lease(index, *job, *worker, *life),
            Command::ExpireLease { job, epoch, retry_at } => self.expire_lease(actor, *job, *epoch, *retry_at),
            Command::Complete(completion) => self.complete(index, actor, completion),
            Command::Fail {
                job,
                epoch,
                failure,
                retry_at,
            } => self.fail(actor, *job, *epoch, failure, *retry_at),
            Command::Cancel { job } => self.cancel(*job),
            Command::Retry { job } => self.retry(*job),
            Command::AddWorker(spec) => self.add_worker(index, spec),
            Command::Divide { job, epoch, change } => self.divide(index, actor, (*job, *epoch), change),
            Command::AddEphemeralWorker(spec) => self.add_ephemeral_worker(index, spec),
            Command::Register {
                worker,
                life,
                facts,
                kept_life,
            } => self.register(index, *worker, *life, facts, *kept_life),
            Command::Drain { worker, drained } => self.drain(*worker, *drained),
            Command::RemoveWorker { worker } => self.remove_worker(index, *worker),
            Command::GrantSlots { seen, grants } => self.grant_slots(index, *seen, grants),
            Command::ReportFindings { vault, harmed } => self.report_findings(index, *vault, harmed),
            Command::CreateApiToken(spec) => self.create_api_token(spec),
            Command::CreateJoinToken(spec) => self.create_join_token(spec),
            Command::RevokeToken { token } => self.revoke_token(*token),
            Command::Note { .. } => Ok(Reply::Done),
            Command::SetLimit { subject, rule } => self.set_limit(index, subject, rule),
            Command::RemoveLimit { subject, windows } => self.remove_limit(index, subject, windows.as_deref()),
            Command::AddChannel(spec) => self.add_channel(index, spec),
            Command::RemoveChannel { name } => self.remove_channel(name),
            Command::Tell(telling) => self.tell(index, telling),
            Command::NoteSent { message, outcome } => self.note_sent(*message, outcome),
            Command::KeepLog { job, epoch, log } => self.keep_log(actor, *job, *epoch, log),
            Command::NoteTested { channel } => self.note_tested(channel),
            Command::NoteCertificates { used } => self.note_certificates(used),
            Command::TurnClockBack { to } => self.turn_clock_back(*to),
            Command::DatePoints { points } => self.date_points(points),
            Command::MoveVault { vault, url } => self.move_vault(*vault, url),
            Command::BelieveClock => self.believe_clock(),
            Command::ProtectMachine {
                item,
                spec,
                machine,
                also,
            } => self.protect_machine(index, actor, *item, spec, machine, *also),
            Command::SetMachine {
                item,
                version,
                spec,
                machine,
            } => self.set_machine(index, *item, *version, spec, machine),
            Command::SetTogether {
                policy,
                version,
                spec,
                together,
            } => self.set_together(index, *policy, *version, spec, *together),
            Command::AddRule { name, spec } => self.add_rule(index, name, spec),
            Command::RemoveRule { name } => self.remove_rule(name),
            Command::DeclineMachine { machine, item } => self.decline_files(*machine, *item),
            Command::BeginSweep { vault, spec } => self.begin_sweep(index, *vault, spec),
            Command::EndSweep { vault, begin, why } => self.end_sweep(index, *vault, *begin, why),
            Command::CountList { vault, begin } => self.count_list(index, *vault, *begin),
            Command::SetSweeping { vault, paused, min_age } => self.set_sweeping(*vault, *paused, *min_age),
            Command::ForgetPoints { vault, points } => self.forget_points(index, actor, *vault, points),
            Command::DropGivenUp { vault, points } => self.drop_given_up(*vault, points),
            Command::LosePoints { vault, points } => self.lose_points(*vault, points),
            Command::AddStore { vault, spec } => self.add_store(*vault, spec),
            Command::SetStore { vault, store, change } => self.set_store(*vault, *store, *change),
            Command::RemoveStore {
                vault,
                store,
                deletes,
                is_lost,
            } => self.remove_store(*vault, *store, (*deletes, *is_lost)),
            Command::TurnStores { vault, to, waits } => self.turn_stores(*vault, to, *waits),
            Command::DoubtStore {
                vault,
                store,
                why,
                damage,
            } => self.doubt_store(*vault, *store, why, damage),
            Command::NoteDeleted { vault, store, points } => self.note_deleted(*vault, *store, points),
            Command::NoteCopied { job, epoch, copied } => self.note_copied(index, actor, (*job, *epoch), copied),
            Command::SetLeast { vault, least } => self.set_least(*vault, *least),
            Command::StartVisit(spec) => self.start_visit(actor, spec),
            Command::EndVisit { visit } => Ok(self.end_visit(*visit)),
            Command::NoteHosts { hosts } => self.note_hosts(hosts),
            Command::LeaveOut { job, epoch, points } => self.leave_out(actor, (*job, *epoch), points),
            Command::NoteStore { vault, store, finding } => self.note_store(*vault, *store, finding),
            Command::SetPolicy {
                policy,
                version,
                spec,
                together,
                drills,
            } => {
                drills.iter().try_for_each(drills::check_schedule)?;
                let reply = self.set_together(index, *policy, *version, spec, *together)?;
                self.set_policy_drills(*policy, drills.as_ref());
                Ok(reply)
            }
            Command::SetItemDrills {
                item,
                checks,
                is_exempt,
            } => self.set_item_drills(*item, checks, *is_exempt),
            Command::RecordDrill { job, epoch, report } => self.record_drill(actor, (*job, *epoch), report),
            Command::Site { vault, change } => self.change_site(*vault, change),
            Command::QueueForSite { spec, step } => self.queue_for_site(spec, step.as_ref()),
            Command::AddStandby(spec) => self.add_standby(index, spec),
            Command::AdoptTagged { vault, points } => self.adopt_tagged(*vault, points),
            Command::AddStoreAt { vault, spec, at } => self.add_store_at(*vault, spec, *at),
            Command::Keys { vault, change } => self.change_keys(actor, *vault, change),
            Command::SetLock { vault, store, policy } => self.set_lock(*vault, *store, *policy),
            Command::SetStorageClass { vault, store, class } => self.set_storage_class(*vault, *store, *class),
            Command::Approval(change) => self.change_approvals(actor, change),
            Command::AcceptItem { item, clean } => self.accept_item(*item, *clean),
            Command::Access(change) => self.change_access(change),
            Command::Extended(command, extension) => {
                self.decide_extended(index, &extensions::plain_entry(entry, command), extension)
            }
            Command::SetPrices { vault, store, pricing } => {
                self.set_prices(*vault, *store, pricing.as_deref().copied())
            }
            Command::MassRestore(change) => self.change_mass_restore(index, actor, change),
            Command::SetTrust { worker, trust } => self.set_trust(index, *worker, trust),
            Command::SetConnection { url, connection } => self.set_connection(index, url, connection.as_deref()),
            Command::SetZone(zone) => self.set_zone(zone),
            Command::AcceptRisk { vault, risk } => self.accept_risk(*vault, *risk),
            Command::Observe(observation) => self.record(index, observation),
            Command::LocateItem { item, worker } => self.locate_item(*item, worker),
            Command::ConfirmKeyCopy => {
                self.key_copy.insert((), self.clock.now);
                Ok(Reply::Done)
            }
        }
    }
}
