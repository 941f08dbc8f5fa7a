//! The worker's connection to one provider process. Dropping it makes the provider clean up.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tracing::Instrument as _;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::provider::{MACHINES_MAX, parse_mark};
use tresor_worker_host::extent::{self, Extent};
use tresor_worker_hypervisor::live::LiveConfig;
use tresor_worker_lease::detached::lines;
use tresor_worker_lease::port::machine::Hook;

use crate::config::Config;
use crate::guard::{CLEANUP_MAX, Call, Event};
use crate::protocol::{LINE_MAX, ListedMachine, ProviderError, RangeKind, Request, RestoreTerms, Result, VERSION};
use crate::trust;

/// The most ranges and answers for one disk. A full read is cheaper than more.
const DISK_RANGES_MAX: usize = 8 << 20;
const ANSWERS_MAX: usize = 100_000;

struct Link {
    writer: OwnedWriteHalf,
    events: mpsc::Receiver<Event>,
    /// A call was dropped before its answer, so the next answer would be the wrong one.
    is_pending: bool,
}

pub struct Session {
    name: String,
    pub(crate) folder: PathBuf,
    pub(crate) verbs: Vec<String>,
    /// The guard times the provider. This only ends the wait for a guard that hangs.
    timeout: Duration,
    link: Mutex<Link>,
    failure: Arc<OnceLock<ProviderError>>,
}

impl Session {
    pub async fn start(host: &LiveConfig, name: &str) -> Result<Self> {
        let timeout = Config::load(&host.providers, name)?.timeout() + 2 * CLEANUP_MAX;
        let (reader, mut writer) = host.guards.start().await?.into_split();
        lines::write(&mut writer, &name).await?;
        let ((sender, events), failure) = (mpsc::channel(4), Arc::new(OnceLock::new()));
        let (provider, failed, mut reader) = (name.to_owned(), Arc::clone(&failure), BufReader::new(reader));
        let reading = async move {
            while let Ok(Some(event)) = lines::read_within(&mut reader, 2 * LINE_MAX).await {
                match event {
                    Event::Log(line) => tracing::info!(provider, "{line}"),
                    Event::Failed(error) => drop(failed.set(error)),
                    event => drop(sender.send(event).await),
                }
            }
            let _ = failed.set(ProviderError::retry("its guard has ended"));
        };
        tokio::spawn(reading.in_current_span());
        let link = Mutex::new(Link {
            writer,
            events,
            is_pending: false,
        });
        let mut session = Self {
            name: name.to_owned(),
            folder: PathBuf::new(),
            verbs: Vec::new(),
            timeout,
            link,
            failure,
        };
        if let Ok(Some(Event::Started(folder))) =
            tokio::time::timeout(timeout, session.link.get_mut().events.recv()).await
        {
            session.folder = folder;
        }
        let hello = session.answer(&mut *session.link.lock().await, timeout).await?;
        if hello["version"] != VERSION {
            return Err(session.named(ProviderError::invalid(format!(
                "it must answer hello with version {VERSION}"
            ))));
        }
        session.verbs = session.parse("verbs", &hello["verbs"])?;
        Ok(session)
    }

    pub(crate) fn named(&self, error: ProviderError) -> ProviderError {
        ProviderError {
            message: format!("provider {}: {}", self.name, error.message),
            ..error
        }
    }

    /// Fails once the provider has ended.
    pub fn check_alive(&self) -> Result<()> {
        self.failure
            .get()
            .map_or(Ok(()), |error| Err(self.named(error.clone())))
    }

    pub(crate) fn has(&self, verb: &str) -> bool {
        self.verbs.iter().any(|known| known == verb)
    }

    /// If the provider fails, this returns only after the guard has ended it.
    async fn answer(&self, link: &mut Link, limit: Duration) -> Result<Value> {
        let Ok(Some(Event::Answer(answer))) = timeout(limit, link.events.recv()).await else {
            return Err(self.named(
                self.failure
                    .get_or_init(|| ProviderError::retry("its guard does not answer"))
                    .clone(),
            ));
        };
        link.is_pending = false;
        answer.map_err(|error| self.named(error))
    }

    pub(crate) async fn call_with(&self, request: Request, hook: Option<Hook>) -> Result<Value> {
        self.exchange(Call::Request(Box::new(request), hook)).await
    }

    /// Sends `create` with its terms, and returns the answer's disks.
    pub(crate) async fn create<T: DeserializeOwned>(&self, request: Request, terms: RestoreTerms) -> Result<T> {
        let answer = self.exchange(Call::Create(Box::new(request), terms)).await?;
        self.parse("disks", &answer["disks"])
    }

    async fn exchange(&self, call: Call) -> Result<Value> {
        let mut link = self.link.lock().await;
        if std::mem::replace(&mut link.is_pending, true) {
            let _ = self.failure.set(ProviderError::retry("an earlier call was cancelled"));
        }
        self.check_alive()?;
        let limit = match &call {
            Call::Request(_, Some(hook)) => self.timeout + 2 * hook.limit,
            _ => self.timeout,
        };
        // If the write fails, the reader has the better reason.
        let _ = timeout(limit, lines::write(&mut link.writer, &call)).await;
        self.answer(&mut link, limit).await
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Value> {
        self.call_with(request, None).await
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, what: &str, value: &Value) -> Result<T> {
        T::deserialize(value).map_err(|error| {
            self.named(ProviderError::invalid(format!(
                "its answer has no valid {what}: {error}"
            )))
        })
    }

    /// Calls a verb, and returns one field of the answer.
    pub(crate) async fn get<T: DeserializeOwned>(&self, field: &str, request: Request) -> Result<T> {
        self.parse(field, &self.call(request).await?[field])
    }

    pub async fn list(&self, protected: Vec<String>) -> Result<Vec<ListedMachine>> {
        let machines: Vec<_> = self.get("machines", Request::List { protected }).await?;
        if machines.len() > MACHINES_MAX {
            return Err(self.named(ProviderError::invalid(format!(
                "it lists more than {MACHINES_MAX} machines; split it into several providers"
            ))));
        }
        Ok(machines)
    }

    /// Makes one request that needs the platform.
    pub async fn reach_platform(&self) -> Result<()> {
        if !self.is_of_manager() {
            return self.list(Vec::new()).await.map(drop);
        }
        let request = Request::Changes {
            cursor: Value::Null,
            missing: Vec::new(),
            held: Default::default(),
        };
        self.call(request).await.map(drop)
    }

    pub(crate) fn is_of_manager(&self) -> bool {
        self.has("changes")
    }

    /// Finds a machine by its id or name.
    pub async fn find(&self, text: &str) -> Result<ListedMachine> {
        let mut found = self.list(vec![text.to_owned()]).await?;
        let is_id = found.iter().any(|machine| machine.id == text);
        found.retain(|machine| *text == *if is_id { &machine.id } else { &machine.name });
        if found.len() > 1 {
            return Err(self.named(ProviderError::invalid(format!(
                "several machines are named {text}; name one by its id"
            ))));
        }
        found.pop().ok_or_else(|| {
            self.named(ProviderError::new(Kind::Missing, format!("it lists no machine {text}")))
                .with_hint("`tresor item discover` shows the machines")
        })
    }

    pub(crate) async fn marks(&self, machine: &str) -> Result<Vec<String>> {
        self.get(
            "marks",
            Request::Marks {
                machine: machine.to_owned(),
            },
        )
        .await
    }

    pub(crate) async fn forget(&self, machine: &str, mark: &str) -> Result<()> {
        self.call(Request::Forget {
            machine: machine.to_owned(),
            mark: mark.to_owned(),
        })
        .await
        .map(drop)
    }

    /// Removes an item's marks, except that of `kept`. Returns a warning for each one that stays. ◆ The marks of other items are not touched.
    pub async fn forget_item(&self, machine: &str, item: ItemId, kept: Option<PointId>) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for mark in self.marks(machine).await? {
            if parse_mark(&mark).is_some_and(|(owner, point)| owner == item && Some(point) != kept)
                && let Err(error) = self.forget(machine, &mark).await
            {
                warnings.push(format!("could not remove {mark}: {}", error.message));
            }
        }
        Ok(warnings)
    }

    pub(crate) async fn ranges(&self, disk: &str, kind: RangeKind, size: u64) -> Result<Vec<Extent>> {
        let (mut all, mut offset) = (Vec::new(), 0);
        for _ in 0..ANSWERS_MAX {
            let page = self.parse(
                "ranges",
                &self
                    .call(Request::Ranges {
                        disk: disk.to_owned(),
                        kind,
                        offset,
                    })
                    .await?,
            )?;
            all.extend(trust::page(&page, offset, size).map_err(|why| self.named(ProviderError::invalid(why)))?);
            offset = page.until;
            if offset == size {
                return Ok(extent::normalise(all));
            } else if all.len() > DISK_RANGES_MAX {
                break;
            }
        }
        Err(self.named(ProviderError::invalid("it names too many ranges")))
    }

    /// Ends the provider's input, and waits until it has cleaned up.
    pub async fn close(&self) {
        let mut link = self.link.lock().await;
        let _ = link.writer.shutdown().await;
        while let Ok(Some(_)) = timeout(self.timeout, link.events.recv()).await {}
    }

    pub(crate) async fn kill(&self) {
        let _ = lines::write(&mut self.link.lock().await.writer, &Call::Kill).await;
        self.close().await;
    }
}
