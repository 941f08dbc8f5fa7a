//! Read access to the tables of the state.

use super::*;

impl State {
    /// `None` before the cluster is bootstrapped.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get(&())
    }

    /// Whether a person has confirmed that the cluster key has a copy.
    pub fn has_key_copy(&self) -> bool {
        !self.key_copy.is_empty()
    }

    /// Like [`Command::ConfirmKeyCopy`], but without an entry that would shift a test's log indexes.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn assume_key_copy(&mut self) {
        self.key_copy.insert((), self.clock.now);
    }

    /// The clock, the versions and what else changes with every entry.
    pub fn marks(&self) -> &LogCounters {
        &self.clock
    }

    pub fn now(&self) -> Time {
        self.clock.now
    }

    pub fn members(&self) -> &Table<MemberId, Member> {
        &self.members
    }

    pub fn vaults(&self) -> &Table<VaultId, Vault> {
        &self.vaults
    }

    pub fn policies(&self) -> &Table<PolicyId, Policy> {
        &self.policies
    }

    pub fn items(&self) -> &Table<ItemId, Item> {
        &self.items
    }

    /// VM settings, for items that are VMs.
    pub fn machines(&self) -> &Table<ItemId, Machine> {
        &self.machines
    }

    /// VMs that a user has unprotected.
    pub fn declined(&self) -> &Table<MachineId, ExcludedVm> {
        &self.declined
    }

    pub fn notes(&self) -> &Table<PointId, PointNote> {
        &self.notes
    }

    /// The quiescing mode of each policy that is a consistency group.
    pub fn together(&self) -> &Table<PolicyId, GroupQuiesce> {
        &self.together
    }

    /// The pack list in effect and the active garbage collection run, for vaults that have had a run.
    pub fn sweeps(&self) -> &Table<VaultId, Sweep> {
        &self.sweeps
    }

    /// The stores of replicated vaults, with their progress. Other vaults have no row.
    pub fn stores(&self) -> &Table<VaultId, Stores> {
        &self.stores
    }

    /// Purge requests whose data are not deleted yet, by the entry that made them.
    pub fn forgotten(&self) -> &Table<u64, PurgeRequest> {
        &self.forgotten
    }

    /// Includes soft-deleted points.
    pub fn points(&self) -> &Table<PointId, Point> {
        &self.points
    }

    pub fn given_up(&self) -> &Table<PointId, GivenUp> {
        &self.given_up
    }

    pub fn limits(&self) -> &Table<LimitSubject, Limit> {
        &self.limits
    }

    pub fn channels(&self) -> &Table<String, Channel> {
        &self.channels
    }

    /// Undelivered messages by number, oldest first.
    pub fn outbox(&self) -> &Table<u64, OutboxMessage> {
        &self.outbox
    }

    /// What notifications have already reported.
    pub fn told(&self) -> &Table<ReportKey, ReportRecord> {
        &self.told
    }

    /// Includes ended jobs.
    pub fn jobs(&self) -> &Table<JobId, Job> {
        &self.jobs
    }

    /// Includes removed workers.
    pub fn workers(&self) -> &Table<WorkerId, Worker> {
        &self.workers
    }

    /// Open sessions.
    pub fn sessions(&self) -> &Table<SessionId, Session> {
        &self.sessions
    }

    /// Slots of the index that have an owner.
    pub fn slots(&self) -> &Table<u16, Slot> {
        &self.slots
    }

    /// Includes revoked and expired tokens.
    pub fn tokens(&self) -> &Table<TokenId, Token> {
        &self.tokens
    }

    /// Console sign-ins, including some expired ones.
    pub fn visits(&self) -> &Table<TokenId, BrowserSignIn> {
        &self.visits
    }

    pub fn audit(&self) -> &Table<u64, AuditRecord> {
        &self.audit
    }
}
