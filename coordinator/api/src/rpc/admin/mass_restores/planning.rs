//! Plans a mass restore with its workers. The log knows neither the size of a point nor the room on a host.
//!
//! 1. Each host previews the first item. That shows its space and memory, and whether it can take part.
//! 2. The hosts preview all items in turn, which measures them. The items are then spread by these sizes.
//! 3. For a preview, each item's final host looks for obstacles, and each host measures its link.
//!
//! A call ends in time, and says how many items are unchecked. The next call with the same preview id continues.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::{StreamExt as _, stream};
use tresor_coordinator_leader::limits::LimitPlans;
use tresor_coordinator_leader::mass_restores::{Spread, takes_jobs};
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::mass_restores::{
    HostRoom, Hosts, ItemEnd, ItemMove, MassItem, MassOptions, MassRestore, Needs, PlannedItem,
};
use tresor_coordinator_view::mass_restore::{self, ChosenItem};
use tresor_coordinator_view::{convert, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::values::JobState;

use super::super::jobs::vault_of_point;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

/// After so many milliseconds a call asks no more workers. The last answer may take 24 s, and a call ends after 60 s.
const ASKING_MS: u64 = 15_000;
/// Previews in flight on each host, and on all. Other probes get the rest of the table.
const PROBES_A_HOST: usize = 4;
const PROBES_MAX: usize = 32;
/// How long the answers of one preview are kept, in milliseconds.
const KEPT_MS: u64 = 15 * 60 * 1000;
const PREVIEWS_MAX: usize = 8;
const HOSTS_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Preview,
    Start,
}

/// What a worker has found out about one item on its host.
#[derive(Debug, Clone, Default)]
struct Finding {
    /// `None` if the worker could not read the point.
    needs: Option<Needs>,
    room: HostRoom,
    obstacle: Option<String>,
    /// The obstacle is the item's own: its size, or a file that exists. It says nothing against the host.
    is_of_item: bool,
    bytes_per_second: u64,
}

impl Finding {
    fn of(plan: &v1::RestorePlan) -> Self {
        let sum = |of: fn(&v1::DiskPlan) -> u64| plan.disks.iter().map(of).fold(0, u64::saturating_add);
        let needs = Needs {
            download: sum(|disk| disk.bytes_fetched),
            space: sum(|disk| disk.bytes_needed),
            memory: plan.memory.unwrap_or(0),
        };
        let space = plan.disks.iter().filter_map(|disk| disk.bytes_free).min();
        Self {
            needs: Some(needs),
            room: HostRoom {
                space,
                memory: plan.memory_free,
            },
            obstacle: tresor_proto::some(plan.refused.clone()),
            is_of_item: plan.disks.iter().any(|disk| disk.exists) || space.is_some_and(|free| free < needs.space),
            bytes_per_second: plan.bytes_per_second,
        }
    }
}

/// Asks the worker on `host` to preview one item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    point: PointId,
    name: String,
    is_disks_only: bool,
    host: String,
    measures_link: bool,
}

type Findings = BTreeMap<Question, Finding>;

fn question(item: &MassItem, host: &str, measures_link: bool) -> Option<Question> {
    Some(Question {
        point: item.point?,
        name: item.name.clone(),
        is_disks_only: item.is_disks_only,
        host: host.to_owned(),
        measures_link,
    })
}

/// The findings of recent previews by their id, each with its options and the time of its first call.
#[derive(Debug, Default)]
pub(crate) struct PreviewAnswers(Mutex<BTreeMap<String, (u64, MassOptions, Findings)>>);

impl PreviewAnswers {
    fn current(&self, now_ms: u64) -> MutexGuard<'_, BTreeMap<String, (u64, MassOptions, Findings)>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (since, ..)| now_ms < *since + KEPT_MS);
        all
    }

    fn get(&self, id: &str, options: &MassOptions, now_ms: u64) -> Findings {
        let all = self.current(now_ms);
        let known = all.get(id).filter(|(_, of, _)| of == options);
        known.map(|(.., findings)| findings.clone()).unwrap_or_default()
    }

    fn keep(&self, id: &str, options: &MassOptions, findings: &Findings, now_ms: u64) {
        let mut all = self.current(now_ms);
        let since = all.remove(id).map_or(now_ms, |(since, ..)| since);
        let oldest = all
            .iter()
            .min_by_key(|(_, (since, ..))| *since)
            .map(|(id, _)| id.clone());
        if let Some(oldest) = oldest.filter(|_| all.len() >= PREVIEWS_MAX) {
            all.remove(&oldest);
        }
        all.insert(id.to_owned(), (since, options.clone(), findings.clone()));
    }
}

/// Asks workers, and remembers their answers.
struct Survey<'a> {
    services: &'a Services,
    options: &'a MassOptions,
    findings: Findings,
    until_ms: u64,
    at_once: usize,
}

impl<'a> Survey<'a> {
    fn new(services: &'a Services, options: &'a MassOptions, hosts: usize) -> Self {
        Self {
            services,
            options,
            findings: Findings::new(),
            until_ms: services.clock.monotonic_ms() + ASKING_MS,
            at_once: (hosts * PROBES_A_HOST).clamp(1, PROBES_MAX),
        }
    }

    /// Asks the questions that have no answer yet, until the time is up.
    async fn ask(&mut self, questions: impl Iterator<Item = Question>) {
        let open = Vec::from_iter(questions.filter(|question| !self.findings.contains_key(question)));
        let (services, options, until_ms) = (self.services, self.options, self.until_ms);
        let answers = stream::iter(open).map(|question| async move {
            if services.clock.monotonic_ms() >= until_ms {
                return None;
            }
            let item = MassItem {
                point: Some(question.point),
                name: question.name.clone(),
                is_disks_only: question.is_disks_only,
                ..MassItem::default()
            };
            let work = options.work(&item, &question.host)?;
            let finding = match Box::pin(services.preview_work(&work, !question.measures_link)).await {
                Ok(plan) => Finding::of(&plan),
                Err(error) => Finding {
                    obstacle: Some(error.to_string()),
                    ..Finding::default()
                },
            };
            Some((question, finding))
        });
        let answers: Vec<_> = answers.buffer_unordered(self.at_once).collect().await;
        self.findings.extend(answers.into_iter().flatten());
    }

    fn finding(&self, item: &MassItem, host: &str) -> Option<&Finding> {
        self.findings.get(&question(item, host, false)?)
    }

    /// Notes the room of each host. A host that refuses `sample` is left out, unless all do.
    async fn check_hosts(&mut self, hosts: &mut Hosts, sample: &MassItem, warnings: &mut Vec<String>) {
        self.ask(hosts.keys().filter_map(|host| question(sample, host, false)))
            .await;
        let mut refusing = BTreeMap::new();
        for (host, room) in hosts.iter_mut() {
            let finding = self.finding(sample, host).cloned().unwrap_or_default();
            *room = finding.room;
            refusing.extend(
                finding
                    .obstacle
                    .filter(|_| !finding.is_of_item)
                    .map(|why| (host.clone(), why)),
            );
        }
        if refusing.len() < hosts.len() {
            hosts.retain(|host, _| !refusing.contains_key(host));
            warnings.extend(
                refusing
                    .iter()
                    .map(|(host, why)| format!("host {host} is left out: {why}")),
            );
        }
    }

    /// Sets the needs of all items with a point. An item that no worker has measured gets the average of the others.
    async fn measure(&mut self, items: &mut [MassItem], hosts: &Hosts) {
        let in_turn = items.iter().zip(hosts.keys().cycle());
        let questions =
            in_turn.filter_map(|(item, host)| question(item, if item.is_bound { &item.host } else { host }, false));
        self.ask(questions).await;
        let measured = self
            .findings
            .iter()
            .filter_map(|(asked, finding)| Some((asked.point, finding.needs?)));
        let measured: BTreeMap<PointId, Needs> = measured.collect();
        let average = |of: fn(&Needs) -> u64| measured.values().map(|needs| of(needs) / measured.len() as u64).sum();
        let average = Needs {
            download: average(|needs| needs.download),
            space: average(|needs| needs.space),
            memory: average(|needs| needs.memory),
        };
        for item in items {
            if let Some(point) = item.point {
                item.needs = measured.get(&point).copied().unwrap_or(average);
            }
        }
    }
}

pub(super) struct MassPlan {
    pub(super) hosts: Hosts,
    /// An item that gets no job has its end already. In a preview, so has one with an obstacle.
    items: Vec<MassItem>,
    pub(super) warnings: Vec<String>,
    unchecked: u64,
    /// The measured bytes per second, by host.
    links: BTreeMap<String, u64>,
}

impl MassPlan {
    pub(super) fn planned_items(&self) -> Vec<PlannedItem> {
        let planned = |item: &MassItem| {
            Some(PlannedItem {
                item: item.item?,
                name: item.name.clone(),
                point: item.point,
                is_disks_only: item.is_disks_only,
                priority: item.priority,
                needs: item.needs,
                host: match &item.end {
                    Some(ItemEnd::Failed(why)) => Err(why.clone()),
                    _ => Ok(item.host.clone()),
                },
                is_bound: item.is_bound,
            })
        };
        self.items.iter().filter_map(planned).collect()
    }

    pub(super) fn preview(
        &self,
        state: &State,
        presence: &Presence,
        (limits, now): (&LimitPlans, Time),
        options: &MassOptions,
    ) -> v1::MassRestore {
        let items = self
            .items
            .iter()
            .map(|item| mass_restore::item_message(state, presence, options, item));
        let with_job = Vec::from_iter(self.items.iter().filter(|item| item.end.is_none()));
        v1::MassRestore {
            seconds: mass_restore::seconds(state, (limits, now.timestamp()), options, &with_job, &self.links),
            unchecked: self.unchecked,
            warnings: self.warnings.clone(),
            ..mass_restore::summary(options, &self.hosts, items.collect())
        }
    }

    fn spread(&mut self, options: &MassOptions) {
        let mut spread = Spread::new(&self.hosts, options);
        for item in self.items.iter().filter(|item| item.is_bound) {
            spread.add(&item.host, item.needs);
        }
        for item in self
            .items
            .iter_mut()
            .filter(|item| item.end.is_none() && !item.is_bound)
        {
            match spread.place(item.needs) {
                Ok(host) => item.host = host,
                Err(lack) => item.end = Some(ItemEnd::Failed(lack.to_string())),
            }
        }
    }

    /// Has each item's host look for obstacles, and each host measure its link with its largest item.
    async fn inspect(&mut self, survey: &mut Survey<'_>) {
        let placed = || self.items.iter().filter(|item| item.end.is_none());
        survey
            .ask(placed().filter_map(|item| question(item, &item.host, false)))
            .await;
        let mut largest = Vec::from_iter(self.hosts.keys().filter_map(|host| {
            placed()
                .filter(|item| item.host == *host)
                .max_by_key(|item| item.needs.download)
        }));
        let services = survey.services;
        services.with_plans(|state, plans| {
            let now = services.now(state).timestamp();
            largest.retain(|item| !mass_restore::has_download_limit(state, plans.limits(), item, now));
        });
        let questions = Vec::from_iter(largest.iter().filter_map(|item| question(item, &item.host, true)));
        survey.ask(questions.iter().cloned()).await;
        let mut unmeasured_links = 0;
        for question in questions {
            match survey.findings.get(&question).map(|finding| finding.bytes_per_second) {
                None => unmeasured_links += 1,
                Some(0) => {}
                Some(rate) => drop(self.links.insert(question.host, rate)),
            }
        }
        for item in self.items.iter_mut().filter(|item| item.end.is_none()) {
            match survey.finding(item, &item.host) {
                Some(finding) => item.end = finding.obstacle.clone().map(ItemEnd::Failed),
                None => self.unchecked += 1,
            }
        }
        self.unchecked = self.unchecked.max(unmeasured_links);
    }
}

/// The host on which an earlier mass restore has restored each VM, or still may. ◆ A repeated command must not make a second VM elsewhere.
fn earlier_hosts(state: &State, options: &MassOptions) -> BTreeMap<(ItemId, String), String> {
    let mut hosts = BTreeMap::new();
    for (id, row) in state.mass_restores().iter() {
        let is_same_kind = match (&row.options.machine, &options.machine) {
            _ if row.options.provider() != options.provider() => false,
            (None, None) => row.options.folder == options.folder,
            (earlier, now) => earlier.is_some() && now.is_some(),
        };
        for (_, item) in state.mass_items(*id).filter(|_| is_same_kind) {
            let has_begun = !state.mass_item_state(item).can_retry() || state.is_bound_to_host(&row.options, item);
            hosts.extend(
                item.item
                    .filter(|_| has_begun)
                    .map(|id| ((id, item.name.clone()), item.host.clone())),
            );
        }
    }
    hosts
}

impl Services {
    /// Resolves the names of workers. Of several, those that take no jobs now are left out.
    fn hosts_named(&self, state: &State, names: &[String], warnings: &mut Vec<String>) -> Answer<Hosts> {
        if names.is_empty() || names.len() > HOSTS_MAX {
            return Err(Refused::invalid("hosts", format!("must be 1 to {HOSTS_MAX}")));
        }
        let mut hosts = Hosts::new();
        for name in names {
            hosts.insert(
                convert::worker_name(state, resolve::worker(state, name)?),
                HostRoom::default(),
            );
        }
        if hosts.len() > 1 {
            let (presence, now_ms) = (self.known(), self.clock.monotonic_ms());
            let away = hosts.extract_if(.., |host, _| !takes_jobs(state, &presence, host, now_ms));
            warnings.extend(away.map(|(host, _)| format!("host {host} is left out: it takes no jobs now")));
        }
        if hosts.is_empty() {
            return Err(Refused::held(
                "none of these hosts takes jobs now",
                "tresor worker list",
            ));
        }
        Ok(hosts)
    }

    /// The items and hosts of a request, before any worker is asked.
    fn sketch(&self, state: &State, request: &v1::MassRestoreRequest, options: &MassOptions) -> Answer<MassPlan> {
        if options.replaces() && request.hosts.len() > 1 {
            return Err(Refused::invalid(
                "hosts",
                "must be one, because only one host has the disks to replace",
            ));
        }
        let mass_restore::Selection { items, mut warnings } = mass_restore::select(state, request)?;
        let mut names = request.hosts.clone();
        if let Some(name) = options.provider().filter(|_| names.is_empty()) {
            let provider = self.known().providers.0.get(name).cloned().unwrap_or_default();
            let able = provider.usable().filter(|worker| !state.trust(*worker).is_limited());
            names.extend(able.map(|worker| convert::worker_name(state, worker)));
            if names.is_empty() {
                let why = format!("no worker can use provider {name} now");
                return Err(Refused::held(why, "tresor provider list"));
            }
        }
        let hosts = self.hosts_named(state, &names, &mut warnings)?;
        let earlier = earlier_hosts(state, options);
        let items = items.into_iter().map(
            |ChosenItem {
                 item,
                 name,
                 point,
                 priority,
             }| {
                let unlocked = point.clone().and_then(|point| {
                    let unlocked = vault_of_point(state, point).and_then(|vault| self.check_unlocked(state, vault));
                    unlocked.map_err(|error| error.to_string())
                });
                let earlier = earlier.get(&(item, name.clone()));
                let is_there = |host: &&String| request.hosts.contains(host) || hosts.contains_key(*host);
                if let Some(host) = earlier.filter(|host| !is_there(host) && options.machine.is_some()) {
                    warnings.push(format!(
                        "an earlier mass restore has put {name} on {host}; make sure that it does not run there"
                    ));
                }
                let host = earlier.filter(is_there).filter(|_| unlocked.is_ok());
                MassItem {
                    item: Some(item),
                    name,
                    point: point.ok(),
                    is_disks_only: request.allow_disks
                        && !state.machines().contains(&state.source_of(item).unwrap_or(item)),
                    priority,
                    host: host.cloned().unwrap_or_default(),
                    is_bound: host.is_some(),
                    end: unlocked.err().map(ItemEnd::Failed),
                    ..MassItem::default()
                }
            },
        );
        Ok(MassPlan {
            items: items.collect(),
            hosts,
            warnings,
            unchecked: 0,
            links: BTreeMap::new(),
        })
    }

    pub(super) async fn plan_many(
        &self,
        request: &v1::MassRestoreRequest,
        options: &MassOptions,
        purpose: Purpose,
    ) -> Answer<MassPlan> {
        let (asked, with) = (request.clone(), options.clone());
        let mut plan = self
            .look_long(move |services, state| services.sketch(state, &asked, &with))
            .await??;
        // With one host there is nothing to choose, and each job reports its own obstacles.
        if purpose == Purpose::Start && (request.hosts.len() == 1 || plan.hosts.len() == 1 && request.hosts.is_empty())
        {
            plan.spread(options);
            return Ok(plan);
        }
        let id = tresor_proto::some(request.preview_id.chars().take(64).collect());
        let mut survey = Survey::new(self, options, plan.hosts.len());
        if let Some(id) = &id {
            survey.findings = self.previews.get(id, options, self.clock.monotonic_ms());
        }
        let candidates = plan.items.iter().filter(|item| item.end.is_none());
        if let Some(sample) = candidates.min_by_key(|item| (item.is_disks_only, item.is_bound)) {
            survey.check_hosts(&mut plan.hosts, sample, &mut plan.warnings).await;
        }
        survey.measure(&mut plan.items, &plan.hosts).await;
        plan.spread(options);
        if purpose == Purpose::Preview {
            plan.inspect(&mut survey).await;
        }
        if let Some(id) = &id {
            self.previews
                .keep(id, options, &survey.findings, self.clock.monotonic_ms());
        }
        Ok(plan)
    }

    /// Chooses a host for each item that has failed or was cancelled. `names` replace the hosts of the mass restore, if there are any.
    pub(super) async fn plan_retry(
        &self,
        id: u64,
        row: &MassRestore,
        names: &[String],
        warnings: &mut Vec<String>,
    ) -> Answer<(Hosts, Vec<ItemMove>)> {
        let options = &row.options;
        let (mut hosts, items) = self.handle.read(|state| {
            let known = Vec::from_iter(
                row.hosts
                    .keys()
                    .filter(|host| state.worker_named(host).is_some())
                    .cloned(),
            );
            let hosts = self.hosts_named(state, if names.is_empty() { &known } else { names }, warnings)?;
            let items = state.mass_items(id).map(|(number, item)| {
                let item_state = state.mass_item_state(item);
                let item = MassItem {
                    is_bound: state.is_bound_to_host(options, item),
                    point: item.point.filter(|point| state.points().contains(point)),
                    ..item.clone()
                };
                (number, item_state, item)
            });
            Ok::<_, Refused>((hosts, Vec::from_iter(items)))
        })?;
        let wanted = Vec::from_iter(items.iter().filter(|(_, state, _)| state.can_retry()));
        if let Some((.., sample)) = wanted.iter().find(|(.., item)| item.point.is_some() && !item.is_bound) {
            let mut survey = Survey::new(self, options, hosts.len());
            survey.check_hosts(&mut hosts, sample, warnings).await;
        }
        // The room of a host includes what its restored items have taken.
        for (.., item) in items.iter().filter(|(_, state, _)| *state == JobState::Done) {
            if let Some(room) = hosts.get_mut(&item.host) {
                room.space = room.space.map(|space| space.saturating_add(item.needs.space));
                let running = if options.starts_vms() { item.needs.memory } else { 0 };
                room.memory = room.memory.map(|memory| memory.saturating_add(running));
            }
        }
        let mut spread = Spread::new(&hosts, options);
        for (.., item) in items
            .iter()
            .filter(|(_, state, item)| !state.can_retry() || item.is_bound)
        {
            spread.add(&item.host, item.needs);
        }
        let mut moves = Vec::new();
        for (number, _, item) in wanted {
            let name = &item.name;
            let host = match item.point {
                None => Err(String::from("it has no recovery point")),
                Some(_) if item.is_bound => Ok(item.host.clone()),
                // Its partial files are there.
                Some(_) if item.was_attempted && names.is_empty() && spread.fits(&item.host, item.needs) => {
                    spread.add(&item.host, item.needs);
                    Ok(item.host.clone())
                }
                Some(_) => spread.place(item.needs).map_err(|lack| lack.to_string()),
            };
            match host {
                Ok(host) if item.is_bound && !hosts.contains_key(&host) => {
                    warnings.push(format!(
                        "{name} stays on {host}, where an earlier attempt may have changed it"
                    ));
                    moves.push((*number, host));
                }
                Ok(host) => moves.push((*number, host)),
                Err(why) => warnings.push(format!("{name} is not retried: {why}")),
            }
        }
        Ok((hosts, moves))
    }
}
