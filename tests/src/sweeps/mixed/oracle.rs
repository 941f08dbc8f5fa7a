//! Tests the cluster's promises by acting on the stores. It asks the cluster only what it promises.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::tz::TimeZone;
use tresor_coordinator::lead::plans::Plans;
use tresor_coordinator::state::access::{AccessChange, Scope};
use tresor_coordinator::state::command::Command;
use tresor_coordinator::state::entry::Actor;
use tresor_coordinator::state::locks::LockTask;
use tresor_coordinator::state::work::VerifyJob;
use tresor_coordinator::view::explain::explain;
use tresor_coordinator::view::status::{Census, ClusterView};
use tresor_proto::v1;
use tresor_storage::backend::{Copies, Member};
use tresor_storage::vault::VaultReader;

use super::{DAY, MixedLife, TEAMS};

/// A cure may uncover the next one.
const CURES_MAX: usize = 6;

impl MixedLife {
    pub(super) async fn keeps_promises(&mut self) -> Result<(), String> {
        self.safe_items_restore().await?;
        self.immutable_points_survive().await?;
        self.protections_stay()
    }

    fn view<T>(&self, look: impl FnOnce(ClusterView<'_>) -> T) -> T {
        let (mut plans, now) = (Plans::default(), self.cluster.log.now());
        self.read(|state| {
            plans.refresh(state);
            look(ClusterView {
                state,
                plans: &plans,
                presence: &self.presence,
                now,
                now_ms: self.now_ms,
                coordinators: &[],
            })
        })
    }

    /// What `tresor status --check` tells a team.
    fn is_safe_for(&self, team: &str) -> bool {
        let scope = Scope {
            labels: BTreeMap::from([("team".into(), team.into())]),
            ..Scope::default()
        };
        let report = self.view(|seen| Census::of(seen, &scope, &TimeZone::UTC, None).report(seen, true));
        report.verdict.unwrap().is_safe()
    }

    /// What `tresor explain item` tells the admin.
    fn conditions_of(&self, team: &str) -> Vec<v1::Condition> {
        let request = v1::ExplainRequest {
            kind: "item".into(),
            name: team.into(),
        };
        self.view(|seen| explain(seen, &Scope::default(), &request))
            .unwrap()
            .conditions
    }

    /// An item that is called safe restores the right bytes.
    pub(super) async fn safe_items_restore(&self) -> Result<(), String> {
        let ground = &self.cluster.ground;
        let members = self.buckets.keys().map(|number| Member {
            number: *number,
            backend: ground.backend(*number),
            writes: false,
        });
        let copies = Arc::new(Copies::new(members.collect(), 0, 0, Arc::default()));
        let vault = ground.stage.vault.in_store(ground.backend(0)).in_copies(copies);
        let reader = Arc::new(VaultReader::new(Arc::new(vault), None).without_search());
        for ((item, _), team) in self.items.iter().zip(TEAMS) {
            let is_safe = self.is_safe_for(team);
            if is_safe
                != self
                    .conditions_of(team)
                    .iter()
                    .all(|condition| condition.state == "true")
            {
                return Err(format!("team {team} gets another verdict than the admin"));
            }
            if !is_safe {
                continue;
            }
            let restored = match self.read(|state| state.newest_point(*item)) {
                _ if self.is_key_revoked => Err(String::from("no key opens it")),
                Some(point) => ground.restores(&reader, *item, point).await,
                None => Err(String::from("it has no point")),
            };
            restored.map_err(|why| format!("item {team} is called safe, and does not restore: {why}"))?;
            if let Some(target) = &self.copy_target
                && target.restores_copies_of(*item).await? == 0
            {
                return Err(format!("item {team} is called safe, and has no backup copy"));
            }
        }
        Ok(())
    }

    /// A point that is called immutable restores after every deletable version is deleted.
    async fn immutable_points_survive(&mut self) -> Result<(), String> {
        let now = self.cluster.log.now().timestamp();
        let newest = self.read(|state| {
            self.items
                .iter()
                .filter_map(|(item, _)| state.newest_point(*item))
                .collect::<Vec<_>>()
        });
        for (store, bucket) in &self.buckets {
            for (item, point, until) in bucket.promised() {
                // All points would take too long at each step.
                let is_tested = newest.contains(&point) || self.random.one_in(4);
                if is_tested
                    && until > now
                    && let Some(why) = bucket.loses_before((item, point), until).await
                {
                    return Err(format!(
                        "point {point} is called immutable in store {store}, and is lost: {why}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// No hold, point lock, storage class or two-person rule has ended by itself.
    fn protections_stay(&self) -> Result<(), String> {
        let (now, vault, log) = (self.cluster.log.now(), self.vault(), &self.cluster.log);
        if self.read(|state| state.storage_class(vault, state.store_url(vault, 0).unwrap())) != self.storage_class {
            return Err(String::from("the store has lost its storage class"));
        }
        let attempt = |actor: Actor, point| {
            let before = log.copy();
            let is_removed = log
                .asks(
                    actor,
                    Command::ForgetPoints {
                        vault,
                        points: vec![point],
                    },
                )
                .is_ok();
            log.falls_back(before);
            is_removed
        };
        for (point, _) in self
            .kept
            .iter()
            .filter(|(_, until)| until.is_none_or(|until| until > now))
        {
            let is_visible = self.read(|state| state.is_current(*point));
            // A lock in a store that the new owner lacks keeps the point, too.
            if !is_visible || attempt(Actor::Cluster, *point) {
                return Err(format!("point {point} has lost its protection"));
            }
        }
        let unkept = self
            .cluster
            .points()
            .into_iter()
            .find(|point| !self.kept.contains_key(point));
        let user = Actor::Local { uid: 1000 };
        match unkept.filter(|point| self.has_rule && attempt(user, *point)) {
            Some(point) => Err(format!(
                "one person can remove point {point}, despite the two-person rule"
            )),
            None => Ok(()),
        }
    }

    /// Without new faults, the printed cures make all items safe.
    pub(super) async fn becomes_safe(&mut self) -> Result<(), String> {
        let mut unmet = Vec::new();
        for _ in 0..CURES_MAX {
            unmet.clear();
            for (at, team) in TEAMS.into_iter().enumerate() {
                for condition in self
                    .conditions_of(team)
                    .into_iter()
                    .filter(|condition| condition.state != "true")
                {
                    Box::pin(self.follows(at, &condition.cure)).await?;
                    unmet.push(condition);
                }
            }
            if unmet.is_empty() {
                return Ok(());
            }
            self.cluster.log.passes(DAY / 12);
            self.runs_due_checks().await;
        }
        Err(format!("the cures do not help: {unmet:?}"))
    }

    /// Runs the first command of a cure, as an operator who reads it.
    async fn follows(&mut self, at: usize, cure: &str) -> Result<(), String> {
        let (_, command) = cure
            .split_once("tresor ")
            .ok_or_else(|| format!("no command in the cure {cure:?}"))?;
        let words = Vec::from_iter(command.split([' ', '`']));
        match words[..] {
            ["backup", ..] => self.backs_up(at).await,
            ["vault", "quota", ..] => {
                self.cluster
                    .log
                    .does(Command::Access(AccessChange::Quota(self.vault(), None)));
            }
            ["vault", "verify", _, "--level", level] => {
                self.verifies(VerifyJob {
                    point: None,
                    level: level.into(),
                })
                .await;
            }
            ["vault", "store", "set", _, store, "--lock", ..] => self.bucket(store.parse().unwrap()).locks().await?,
            ["vault", "store", "verify", _, store, "--level", "locks"] => {
                let bucket = self.bucket(store.parse().unwrap());
                bucket.runs(LockTask::Repair).await?;
                bucket.shows_repairs();
            }
            // These commands only show what the cluster is doing by itself.
            ["vault", "show", ..] | ["job", "list", ..] => {}
            _ => return Err(format!("the simulation cannot follow the cure {cure:?}")),
        }
        Ok(())
    }
}
