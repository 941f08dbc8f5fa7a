//! The guard's side: runs one provider process, relays a worker's calls with timeouts, and runs the hook around `begin`.
//!
//! ◆ When the worker is gone, the hook's `after` runs, and the provider's input ends. The provider then has time to clean up.
//! Last, its process group is killed and its directory is removed.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tresor_worker_disk::qemu::PrivateFolder;
use tresor_worker_hypervisor::live::guard::steps::HOLD_MAX;
use tresor_worker_hypervisor::live::hooks;
use tresor_worker_lease::detached::lines;
use tresor_worker_lease::port::machine::Hook;

use crate::config::{Config, RBD};
use crate::protocol::{LINE_MAX, ProviderError, Request, RestoreTerms, Result, VERSION};

/// How long a provider may clean up, unless its timeout is shorter.
pub(crate) const CLEANUP_MAX: Duration = Duration::from_secs(100);
/// The time between SIGTERM and SIGKILL.
const TERMINATE_MAX: Duration = Duration::from_secs(10);
/// How long to drain stderr after the provider has exited.
const DRAIN_MAX: Duration = Duration::from_millis(500);
/// The most lines of stderr that enter the log, and their most bytes.
const LOG_LINES_MAX: usize = 200;
const LOG_LINE_MAX: u64 = 64 << 10;

/// A worker's message. Its first line is only the provider's name.
#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Request(Box<Request>, Option<Hook>),
    /// The request `create`, with the terms for which the released [`Request::Create`] has no field.
    Create(Box<Request>, RestoreTerms),
    /// Kills the provider without a cleanup, for `provider check`.
    Kill,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Event {
    Started(PathBuf),
    Log(String),
    Answer(Result<Value>),
    /// The provider takes no more calls.
    Failed(ProviderError),
}

/// Whether a worker asks for a provider. Its name is a JSON string, and the orders for a VM are an object.
pub async fn is_requested(stream: &UnixStream) -> bool {
    let mut first = [0u8];
    let peek = || Ok(rustix::net::recv(stream, &mut first, rustix::net::RecvFlags::PEEK)?);
    stream.async_io(Interest::READABLE, peek).await.is_ok() && first == *b"\""
}

/// Serves one worker until it disconnects, the provider fails, or `stop` is cancelled.
pub async fn run(stream: UnixStream, providers: &Path, hooks: &Path, stop: CancellationToken) {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let Ok(Some(name)) = lines::read::<String>(&mut reader).await else {
        return;
    };
    let ((sender, mut calls), gone) = (mpsc::channel(1), stop.clone());
    let _reading = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok(Some(call)) = lines::read_within(&mut reader, LINE_MAX).await {
            let _ = sender.send(call).await;
        }
        gone.cancel();
    }));
    // The queue has room for all log lines and the one open answer, so a paused worker blocks nothing here.
    let (events, mut queue) = mpsc::channel(2 * LOG_LINES_MAX);
    let writing = tokio::spawn(async move {
        while let Some(event) = queue.recv().await {
            let _ = lines::write(&mut writer, &event).await;
        }
    });
    match Config::load(providers, &name).and_then(|config| Process::start(config, events.clone(), stop)) {
        Ok(mut process) => {
            if let Err(error) = process.serve(&mut calls, hooks).await {
                process.send(Event::Failed(error));
            }
            process.end().await;
        }
        Err(error) => drop(events.try_send(Event::Failed(error))),
    }
    drop(events);
    let _ = timeout(CLEANUP_MAX, writing).await;
}

struct Process {
    config: Arc<Config>,
    child: Child,
    group: Pid,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// The last line of stderr.
    last_line: watch::Receiver<String>,
    logging: AbortOnDropHandle<()>,
    events: mpsc::Sender<Event>,
    stop: CancellationToken,
    calls: u64,
    folder: PrivateFolder,
}

impl Process {
    fn start(config: Config, events: mpsc::Sender<Event>, stop: CancellationToken) -> Result<Self> {
        let (config, folder) = (Arc::new(config), PrivateFolder::new()?);
        let mut command = hooks::command(&config.program);
        if config.program == Path::new(RBD) {
            command = hooks::command(&std::env::current_exe()?);
            command.args(["provider", RBD]).env("HOME", &folder.0);
        }
        command
            .current_dir(&folder.0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0);
        let mut child = command.spawn().map_err(|error| {
            ProviderError::invalid(format!("could not start {}: {error}", config.program.display()))
        })?;
        let (last, last_line) = watch::channel(String::new());
        let logging = log(
            child.stderr.take().expect("it is piped"),
            Arc::clone(&config),
            events.clone(),
            last,
        );
        Ok(Self {
            config,
            group: child
                .id()
                .and_then(|id| Pid::from_raw(id as i32))
                .expect("nobody has waited for the child"),
            input: child.stdin.take().expect("it is piped"),
            output: BufReader::new(child.stdout.take().expect("it is piped")),
            child,
            last_line,
            logging: AbortOnDropHandle::new(tokio::spawn(logging)),
            events,
            stop,
            calls: 0,
            folder,
        })
    }

    fn send(&self, event: Event) {
        let _ = self.events.try_send(event);
    }

    async fn serve(&mut self, calls: &mut mpsc::Receiver<Call>, hooks: &Path) -> Result<()> {
        let folder = self.folder.0.clone();
        self.send(Event::Started(folder.clone()));
        let mut answer = self
            .ask(&Request::Hello {
                version: VERSION,
                timeout_seconds: self.config.timeout().as_secs(),
                settings: self.config.settings.clone().into(),
                folder,
            })
            .await?;
        loop {
            self.send(Event::Answer(answer));
            let call = tokio::select! {
                biased;
                Some(call) = calls.recv() => call,
                () = self.stop.cancelled() => return Ok(()),
                _ = self.child.wait() => return Err(self.exit_error().await),
            };
            let (request, hook, terms) = match call {
                Call::Request(request, hook) => (request, hook, None),
                Call::Create(request, terms) => (request, None, Some(terms)),
                Call::Kill => return Ok(self.child.kill().await?),
            };
            answer = match (&*request, hook) {
                // ◆ Settings come only from root's file.
                (Request::Hello { .. }, _) => return Err(ProviderError::invalid("only the guard sends hello")),
                (Request::Begin { machine, .. }, Some(hook)) => self.begin(&request, machine, hooks, &hook).await?,
                _ => self.ask_with(&request, terms.as_ref()).await?,
            };
        }
    }

    /// The outer error ends the provider. The inner one is its own answer.
    async fn ask(&mut self, request: &Request) -> Result<Result<Value>> {
        self.ask_with(request, None).await
    }

    async fn ask_with(&mut self, request: &Request, terms: Option<&RestoreTerms>) -> Result<Result<Value>> {
        self.calls += 1;
        let (mut message, mut line, limit) = (json!(request), Vec::new(), self.config.timeout());
        if let (Value::Object(fields), Value::Object(terms)) = (&mut message, json!(terms)) {
            fields.extend(terms);
        }
        message["id"] = json!(self.calls);
        let exchange = async {
            lines::write(&mut self.input, &message).await?;
            (&mut self.output).take(LINE_MAX).read_until(b'\n', &mut line).await
        };
        let read = tokio::select! {
            biased;
            () = self.stop.cancelled() => return Err(ProviderError::retry("its guard was stopped")),
            read = timeout(limit, exchange) => read,
            // A child of the provider may keep the pipe open.
            () = async { let _ = self.child.wait().await; tokio::time::sleep(DRAIN_MAX).await } => Ok(Ok(0)),
        };
        let verb = &message["verb"];
        match read {
            Err(_) => return Err(self.error(&format!("it did not answer {verb} within {} s", limit.as_secs()))),
            Ok(Ok(0) | Err(_)) => return Err(self.exit_error().await),
            Ok(Ok(_)) => {}
        }
        let nonsense = || {
            ProviderError::invalid(format!(
                "its answer to {verb} breaks the protocol, which wants one line of JSON with the same id: {}",
                self.config.redact(&String::from_utf8_lossy(&line))
            ))
        };
        // ◆ Without the id, one stray line would give each disk the ranges of another.
        let mut answer = serde_json::from_slice::<Value>(&line)
            .ok()
            .filter(|answer| answer["id"] == self.calls)
            .ok_or_else(nonsense)?;
        for field in ["reason", "left_out", "warning", "warnings", "refusal"] {
            if let Some(texts) = answer.get_mut(field) {
                self.redact(texts);
            }
        }
        Ok(
            match Option::<ProviderError>::deserialize(&answer["error"]).map_err(|_| nonsense())? {
                Some(error) => Err(ProviderError {
                    message: self.config.redact(&error.message),
                    hint: self.config.redact(&error.hint),
                    ..error
                }),
                None => Ok(answer),
            },
        )
    }

    /// ◆ `after` runs within `HOLD_MAX`, whatever the provider does. The disks share an instant only if `begin` has ended before.
    async fn begin(&mut self, request: &Request, machine: &str, folder: &Path, hook: &Hook) -> Result<Result<Value>> {
        let run = |phase| hooks::run(folder, &hook.name, phase, machine, hook.limit);
        let before = run("before").await;
        if let (Err(why), false) = (&before, hook.may_fail) {
            let _ = run("after").await;
            return Ok(Err(ProviderError::retry(format!("the hook failed: {why}"))));
        }
        let mut asking = Box::pin(self.ask(request));
        let timely = timeout(HOLD_MAX, &mut asking).await;
        let after = run("after").await;
        let (mut answer, held) = match timely {
            Ok(answer) => (answer?, before.and(after)),
            Err(_) => (
                asking.as_mut().await?,
                Err(format!("the snapshot took longer than {} s", HOLD_MAX.as_secs())),
            ),
        };

        match (&mut answer, held) {
            (Ok(offer), Ok(())) => offer["one_moment"] = json!(true),
            (Ok(offer), Err(why)) if hook.may_fail => offer["warning"] = json!(format!("the hook failed: {why}")),
            (Ok(_), Err(why)) => answer = Err(ProviderError::retry(format!("the hook failed: {why}"))),
            (Err(_), _) => {}
        }
        Ok(answer)
    }

    fn redact(&self, texts: &mut Value) {
        match texts {
            Value::String(text) => *text = self.config.redact(text),
            Value::Array(texts) => texts.iter_mut().for_each(|text| self.redact(text)),
            _ => {}
        }
    }

    fn error(&self, what: &str) -> ProviderError {
        ProviderError::retry(format!("{what}: {}", *self.last_line.borrow()).trim_end_matches(": "))
    }

    async fn exit_error(&mut self) -> ProviderError {
        let _ = timeout(DRAIN_MAX, self.last_line.wait_for(|_| false)).await;
        match timeout(DRAIN_MAX, self.child.wait()).await {
            Ok(Ok(status)) => self.error(&format!("it ended ({status})")),
            _ => self.error("it closed its input or output"),
        }
    }

    async fn end(mut self) {
        drop(self.input);
        // A provider that blocks on a full pipe could not clean up.
        let _draining = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::io::copy(&mut self.output, &mut tokio::io::sink()).await
        }));
        let _ = timeout(CLEANUP_MAX.min(self.config.timeout()), self.child.wait()).await;
        // A killed `qemu-nbd` would keep its locks in Ceph. The group's processes have ended when its stderr closes.
        let _ = kill_process_group(self.group, Signal::TERM);
        let _ = timeout(TERMINATE_MAX, self.logging).await;
        let _ = kill_process_group(self.group, Signal::KILL);
    }
}

async fn log(pipe: ChildStderr, config: Arc<Config>, events: mpsc::Sender<Event>, last: watch::Sender<String>) {
    let (mut pipe, mut line, mut count) = (BufReader::new(pipe), Vec::new(), 0);
    while let Ok(1..) = (&mut pipe).take(LOG_LINE_MAX).read_until(b'\n', &mut line).await {
        let text = config.redact(&String::from_utf8_lossy(&std::mem::take(&mut line)));
        if !text.is_empty() {
            count += 1;
            if count <= LOG_LINES_MAX {
                let _ = events.try_send(Event::Log(text.clone()));
            }
            last.send_replace(text);
        }
    }
}
