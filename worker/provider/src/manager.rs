//! Connects the leader with the provider of a manager, for as long as this worker lists it.
//!
//! One process follows the manager's changes, and releases holds. Some others answer the questions of jobs and sign-ins.
//! So a burst of backups never delays the news that makes them give way.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tresor_proto::v1::{self, ManagerStep};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::random_bytes;
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::port::CallError;

use crate::config::Config;
use crate::discovery::Discovery;
use crate::protocol::{ChangedMachines, HoldPurpose, ManagedMachine, ManagerUser, ProviderError, Request, Result};
use crate::session::Session;

/// The pauses between requests for changes. libvirt lets a manager's action wait 30 s for a backup job to end.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
const WATCH_PAUSE: Duration = Duration::from_secs(4);
/// After so many failures in a row, another worker may try.
const FAILURES_MAX: u32 = 8;
/// The most releases between two requests for changes.
const RELEASES_MAX: usize = 16;

/// The token of each hold, by its machine and its name. A hold that only the platform has recorded has none.
type Holds = BTreeMap<(String, String), Value>;

struct Link<'a> {
    worker: &'a Discovery,
    provider: &'a str,
    holds: Mutex<Holds>,
    /// Ends an idle pause when a job begins.
    has_new_hold: Notify,
}

/// Runs until another worker lists the provider, or its file changes. Returns `false` if the coordinator is too old for managers.
pub(crate) async fn serve(worker: &Discovery, provider: &str, session: &Session) -> Result<bool> {
    let link = Link {
        worker,
        provider,
        holds: Mutex::default(),
        has_new_hold: Notify::new(),
    };
    let answering = async {
        tokio::join!(
            link.answer_questions(),
            link.answer_questions(),
            link.answer_questions(),
            link.answer_questions()
        )
    };
    tokio::select! {
        ended = link.follow_changes(session) => ended,
        _ = answering => Ok(true),
    }
}

impl Link<'_> {
    fn settings(&self) -> Option<(std::path::PathBuf, serde_json::Map<String, Value>)> {
        let config = Config::load(&self.worker.host.providers, self.provider).ok()?;
        Some((config.program, config.settings))
    }

    async fn follow_changes(&self, session: &Session) -> Result<bool> {
        let settings = self.settings();
        let (mut cursor, mut missing, mut failures) = (Value::Null, Vec::new(), 0);
        while self.settings() == settings {
            let mut report = v1::ReportManagedRequest {
                life: self.worker.life.0.to_vec().into(),
                provider: self.provider.to_owned(),
                is_first: cursor.is_null(),
                ..Default::default()
            };
            match self
                .changes(session, cursor.clone(), std::mem::take(&mut missing))
                .await
            {
                Ok(changed) => {
                    (cursor, failures) = (changed.cursor, 0);
                    (report.has_more, report.unlisted) = (changed.more, changed.unlisted);
                    report.machines = changed.machines.into_iter().map(message).collect();
                }
                Err(error) => {
                    if failures == 0 {
                        tracing::warn!(
                            provider = self.provider,
                            why = error.message,
                            "could not ask a manager for its changes"
                        );
                    }
                    failures += 1;
                    report.gives_up = failures >= FAILURES_MAX || session.check_alive().is_err();
                    report.error = error.text();
                }
            }
            report.holds = lock(&self.holds).keys().map(|(_, hold)| hold.clone()).collect();
            let has_more = report.has_more;
            let answer = match self.worker.coordinator.report_managed(report).await {
                Ok(answer) if answer.is_lister => answer,
                Ok(_) => break,
                Err(CallError::Refused {
                    kind: Kind::Unsupported,
                    ..
                }) => return Ok(false),
                // ◆ The leader may lack these changes, so it gets all machines again.
                Err(_) => {
                    cursor = Value::Null;
                    sleep(WATCH_PAUSE).await;
                    continue;
                }
            };
            session.check_alive()?;
            missing = answer.missing;
            if answer.needs_all {
                cursor = Value::Null;
            } else if !has_more {
                if failures == 0 {
                    self.release(session, &answer.release).await;
                }
                let is_held = lock(&self.holds).values().any(|token| !token.is_null());
                let is_urgent = answer.is_watched || is_held || !answer.release.is_empty() || failures > 0;
                sleep(WATCH_PAUSE).await;
                if !is_urgent {
                    let _ = timeout(IDLE_PAUSE - WATCH_PAUSE, self.has_new_hold.notified()).await;
                }
            }
        }
        Ok(true)
    }

    async fn changes(&self, session: &Session, cursor: Value, missing: Vec<String>) -> Result<ChangedMachines> {
        let held = lock(&self.holds).clone().into_iter();
        let held = held.filter(|(_, token)| !token.is_null());
        let held = held.map(|((machine, _), token)| (machine, token)).collect();
        let answer = session.call(Request::Changes { cursor, missing, held }).await?;
        let changed: ChangedMachines = session.parse("changes", &answer)?;
        if changed.cursor.is_null() {
            return Err(session.named(ProviderError::invalid("its cursor must not be null")));
        }
        // A killed worker has left these holds, or another cluster has them.
        let mut holds = lock(&self.holds);
        for machine in &changed.machines {
            holds.retain(|(id, _), token| *id != machine.id || !token.is_null());
            if !machine.hold.is_empty() {
                holds.entry((machine.id.clone(), machine.hold.clone())).or_default();
            }
        }
        Ok(changed)
    }

    async fn release(&self, session: &Session, ended: &[String]) {
        let holds = lock(&self.holds).clone().into_iter();
        let mut ended = Vec::from_iter(holds.filter(|((_, hold), _)| ended.contains(hold)));
        // Releases that keep failing must not hold the others up.
        ended.sort_by_cached_key(|_| random_bytes::<4>());
        for (key, token) in ended.into_iter().take(RELEASES_MAX) {
            let (machine, hold) = key.clone();
            match session.call(Request::Release { machine, hold, token }).await {
                Ok(_) => drop(lock(&self.holds).remove(&key)),
                Err(error) => tracing::info!(machine = key.0, why = error.message, "a machine is not released yet"),
            }
        }
    }

    /// Its process starts with the first question.
    async fn answer_questions(&self) {
        let (mut session, mut answer) = (None, None);
        loop {
            let request = v1::NextManagerQuestionRequest {
                life: self.worker.life.0.to_vec().into(),
                provider: self.provider.to_owned(),
                answer: answer.take(),
            };
            let Ok(next) = self.worker.coordinator.next_manager_question(request).await else {
                sleep(WATCH_PAUSE).await;
                continue;
            };
            let Some(question) = next.question else { continue };
            let id = question.id;
            let answered = Box::pin(self.answer(&mut session, question)).await;
            let failed = |ProviderError { kind, message, hint }| v1::ManagerAnswer {
                error: Some(v1::ManagerError { kind, message, hint }),
                ..Default::default()
            };
            answer = Some(v1::ManagerAnswer {
                id,
                ..answered.unwrap_or_else(failed)
            });
        }
    }

    async fn answer(&self, kept: &mut Option<Session>, question: v1::ManagerQuestion) -> Result<v1::ManagerAnswer> {
        let session = match kept.take().filter(|session| session.check_alive().is_ok()) {
            Some(session) => kept.insert(session),
            None => kept.insert(Session::start(&self.worker.host, self.provider).await?),
        };
        let (step, machine, hold) = (question.step(), question.machine, question.hold);
        let purpose = match step {
            ManagerStep::Authenticate => {
                let answer = session.call(Request::Authenticate { token: question.token }).await?;
                return Ok(v1::ManagerAnswer {
                    user: Some(user_message(session.parse("user", &answer)?)),
                    ..Default::default()
                });
            }
            ManagerStep::Watch | ManagerStep::Describe => {
                return Ok(v1::ManagerAnswer {
                    machine: Some(message(session.get("machine", Request::Describe { machine }).await?)),
                    ..Default::default()
                });
            }
            ManagerStep::HoldForBackup => HoldPurpose::Backup,
            ManagerStep::HoldForRestore => HoldPurpose::Restore,
        };
        let key = (machine.clone(), hold.clone());
        let mut answer = session.call(Request::Hold { machine, hold, purpose }).await?;
        let token = Some(answer["token"].take()).filter(|token| !token.is_null());
        lock(&self.holds).insert(key, token.unwrap_or_else(|| serde_json::json!({})));
        self.has_new_hold.notify_one();
        let record = answer.get("record").map(Value::to_string);
        Ok(v1::ManagerAnswer {
            machine: Some(message(session.parse("machine", &answer["machine"])?)),
            record: record.unwrap_or_default().into_bytes().into(),
            ..Default::default()
        })
    }
}

fn message(machine: ManagedMachine) -> v1::ManagedMachine {
    v1::ManagedMachine {
        id: machine.id,
        name: machine.name,
        state: machine.state,
        domain: machine.domain,
        host: machine.host,
        owner: machine.owner,
        policy: machine.policy,
        busy: machine.busy,
        bytes: machine.bytes,
        disks: machine.disks,
        metadata: machine.metadata,
        expected_disks: machine.expected_disks.into_iter().map(Into::into).collect(),
        exclude_disks: machine.exclude_disks,
    }
}

fn user_message(user: ManagerUser) -> v1::ManagerUser {
    v1::ManagerUser {
        user: user.user,
        name: user.name,
        owner: user.owner,
        roles: user.roles,
        only_reads: user.only_reads,
        expires: user.expires,
    }
}
