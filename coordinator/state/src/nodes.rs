//! Coordinators and workers: they join with a token, register, are drained, and are removed for good.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{
    LONG_LINE_MAX, check_count, check_label, check_labels, check_line, check_long_line,
};
use tresor_vocabulary::ids::{MemberId, WorkerId};

use super::command::{MemberSpec, WorkerCapabilities, WorkerSpec};
use super::entry::Time;
use super::limits::LimitSubject;
use super::rows::{Member, Worker};
use super::{NODES_MAX, State};

/// The name of [`NODES_MAX`] in refusals.
const NODES: &str = "nodes, removed ones included";
const STORES_MAX: usize = 64;

fn check_facts(facts: &WorkerCapabilities) -> Result<(), Refusal> {
    check_line("host", &facts.host)?;
    check_line("version", &facts.version)?;
    check_labels("labels", &facts.labels)?;
    check_count("stores", facts.stores.len(), STORES_MAX)?;
    for store in &facts.stores {
        check_long_line("stores", store, LONG_LINE_MAX)?;
    }
    check_line("region", &facts.region)?;
    check_line("serves", &facts.serves)?;
    if !facts.serves.is_empty() && !is_address(&facts.serves) {
        return Err(Refusal::invalid("serves", "must be host:port"));
    }
    Ok(())
}

/// Whether a text is `host:port`; the host is not looked up.
fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        let digits = !port.is_empty() && port.bytes().all(|c| c.is_ascii_digit());
        !host.is_empty()
            && !host.contains(char::is_whitespace)
            && digits
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

impl State {
    pub(super) fn add_member(&mut self, index: u64, spec: &MemberSpec) -> Result<Reply, Refusal> {
        check_label("name", &spec.name)?;
        check_label("address", &spec.address)?;
        let others = || self.members.values().filter(|member| !member.removed);
        if others().any(|member| member.name == spec.name) {
            return Err(Refusal::exists("coordinator", &spec.name));
        }
        if others().any(|member| member.address == spec.address) {
            let beside = format!(" at {}", spec.address);
            return Err(Refusal::exists_beside("coordinator", &spec.name, beside));
        }
        let joined = self.members.values().filter(|row| self.is_of_this_cluster(row.joined));
        Refusal::check_room(NODES, joined.count(), NODES_MAX)?;
        if self.members.contains(&spec.number(index)) {
            return Err(Refusal::exists("coordinator", spec.number(index)));
        }
        self.use_join_token(spec.token, "coordinator")?;
        Ok(Reply::Made(self.enter_member(index, spec).0))
    }

    /// Inserts a validated coordinator, and returns its id.
    pub(super) fn enter_member(&mut self, index: u64, spec: &MemberSpec) -> MemberId {
        let id = spec.number(index);
        let row = Member {
            name: spec.name.clone(),
            address: spec.address.clone(),
            joined: self.clock.now,
            removed: false,
        };
        self.members.insert(id, row);
        id
    }

    /// Whether a node joined this cluster, and not the lost one that it was recovered from. The clock never goes back.
    fn is_of_this_cluster(&self, joined: Time) -> bool {
        self.cluster().is_none_or(|cluster| joined >= cluster.created)
    }

    pub(super) fn remove_member(&mut self, id: MemberId) -> Result<Reply, Refusal> {
        let left = self.members.values().filter(|member| !member.removed).count();
        let Some(member) = self.members.get(&id).filter(|member| !member.removed) else {
            return Err(Refusal::missing("coordinator", id));
        };
        if left == 1 {
            return Err(Refusal::held(format!("coordinator {} is the only one", member.name)));
        }
        self.members.change(&id, |member| member.removed = true);
        Ok(Reply::Done)
    }

    pub(super) fn add_worker(&mut self, index: u64, spec: &WorkerSpec) -> Result<Reply, Refusal> {
        check_label("name", &spec.name)?;
        if self.views.worker_names.contains_key(&spec.name) {
            return Err(Refusal::exists("worker", &spec.name));
        }
        let joined = self.workers.values().filter(|row| self.is_of_this_cluster(row.joined));
        Refusal::check_room(NODES, joined.count(), self.workers_max())?;
        self.use_join_token(spec.token, "worker")?;
        let id = WorkerId(index);
        self.views.worker_names.insert(spec.name.clone(), id);
        let row = Worker {
            name: spec.name.clone(),
            joined: self.clock.now,
            life: None,
            facts: WorkerCapabilities::default(),
            drained: false,
            removed: false,
            kept_life: None,
        };
        self.workers.insert(id, row);
        self.inherit_trust(index, id, spec.token);
        Ok(Reply::Made(index))
    }

    /// A worker that is not removed.
    pub(super) fn present_worker(&self, id: WorkerId) -> Result<&Worker, Refusal> {
        let row = self.workers.get(&id).filter(|row| !row.removed);
        row.ok_or_else(|| Refusal::missing("worker", id))
    }

    fn worker_mut(&mut self, id: WorkerId) -> Result<&mut Worker, Refusal> {
        self.present_worker(id)?;
        Ok(self.workers.get_mut(&id).expect("it was just there"))
    }

    pub(super) fn register(
        &mut self,
        index: u64,
        id: WorkerId,
        life: [u8; 16],
        facts: &WorkerCapabilities,
        kept_life: Option<[u8; 16]>,
    ) -> Result<Reply, Refusal> {
        check_facts(facts)?;
        if kept_life == Some(life) {
            let rule = "is the life that begins: it has used nothing yet";
            return Err(Refusal::invalid("kept_life", rule));
        }
        let worker = self.worker_mut(id)?;
        let restarted = (worker.life.replace(life) != Some(life)).then(|| worker.name.clone());
        worker.facts = facts.clone();
        worker.kept_life = kept_life;
        if let Some(host) = restarted {
            self.sites.change_all(|site| site.note_restart(&host));
        }
        if facts.serves.is_empty() {
            self.free_slots(index, id);
        }
        Ok(Reply::Done)
    }

    pub(super) fn drain(&mut self, id: WorkerId, drained: bool) -> Result<Reply, Refusal> {
        self.worker_mut(id)?.drained = drained;
        Ok(Reply::Done)
    }

    pub(super) fn remove_worker(&mut self, index: u64, id: WorkerId) -> Result<Reply, Refusal> {
        let worker = self.worker_mut(id)?;
        worker.removed = true;
        worker.life = None;
        worker.kept_life = None;
        let name = worker.name.clone();
        self.views.worker_names.remove(&name);
        self.free_slots(index, id);
        self.certificates.remove(&id);
        self.worker_hosts.remove(&id);
        self.protocol_levels.remove(&id);
        self.worker_trusts.remove(&id);
        self.detached_reads.remove(&id);
        self.note_ephemeral_removed(id);
        self.limits.remove(&LimitSubject::Worker(id));
        self.clock.removals = index;
        Ok(Reply::Done)
    }
}
