//! Prints results to standard output, and everything else to standard error. Progress bars do not disturb either.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use tokio::task::JoinHandle;
use tracing_subscriber::fmt::MakeWriter;
use tresor_storage::verify::{self, Phase};
use tresor_vocabulary::human;
use tresor_worker::progress::Progress;

use crate::exit::Code;

const REFRESH: Duration = Duration::from_millis(200);
const BYTES: &str =
    "{prefix} {bar:24} {percent:>3}% {bytes:>11} of {total_bytes}  {bytes_per_sec:>13}  {eta:>4} left  {wide_msg}";

#[derive(Clone)]
pub struct Screen {
    bars: MultiProgress,
    quiet: bool,
    json: bool,
    stdout_terminal: bool,
    stderr_terminal: bool,
}

/// The result of a command: its text for standard output, and the exit code.
#[derive(Debug)]
pub struct Answer {
    text: String,
    pub code: Code,
}

impl Screen {
    pub fn new(quiet: bool, json: bool) -> Self {
        let stderr_terminal = io::stderr().is_terminal();
        let bars = MultiProgress::new();
        if quiet || !stderr_terminal {
            bars.set_draw_target(ProgressDrawTarget::hidden());
        }
        Self {
            bars,
            quiet,
            json,
            stdout_terminal: io::stdout().is_terminal(),
            stderr_terminal,
        }
    }

    pub fn is_terminal(&self) -> bool {
        self.stdout_terminal
    }

    /// Whether the output is text on a terminal, rather than JSON or a pipe.
    pub fn is_for_person(&self) -> bool {
        self.stdout_terminal && !self.json
    }

    pub fn is_json(&self) -> bool {
        self.json
    }

    pub fn can_ask(&self) -> bool {
        self.stderr_terminal && io::stdin().is_terminal()
    }

    /// The result of a command: `value` with `--json`, else the text.
    pub fn answer(&self, value: &impl Serialize, text: impl FnOnce() -> String) -> Answer {
        let text = match (self.json, self.stdout_terminal) {
            (true, true) => serde_json::to_string_pretty(value),
            (true, false) => serde_json::to_string(value),
            (false, _) => Ok(text()),
        };
        Answer {
            text: text.expect("answers have string keys and no failing parts"),
            code: Code::Done,
        }
    }

    /// A result that consists of rows. In JSON they are the only field, called `name`.
    pub fn rows<T: Serialize>(
        &self,
        name: &str,
        rows: impl Iterator<Item = T>,
        text: impl FnOnce(&[T]) -> String,
    ) -> Answer {
        let rows: Vec<T> = rows.collect();
        self.answer(&BTreeMap::from([(name, &rows)]), || text(&rows))
    }

    /// Prints a note to standard error, except with `--quiet`.
    pub fn note(&self, text: &str) {
        if !self.quiet {
            self.say(text);
        }
    }

    /// Writes a line to standard error. A write error is ignored, because there is nowhere to report it.
    pub fn say(&self, text: &str) {
        self.bars.suspend(|| {
            let _ = writeln!(io::stderr(), "{text}");
        });
    }

    pub fn watch(&self, name: &str, progress: Arc<Progress>) -> Watch {
        self.tick(self.bar(name, BYTES), move |bar| {
            let now = progress.snapshot();
            if now.bytes_total > 0 {
                bar.set_length(now.bytes_total);
            }
            bar.set_position(now.bytes_done);
            if now.bytes_new > 0 || now.bytes_stored > 0 {
                bar.set_message(format!(
                    "{} new, {} moved",
                    human::size(now.bytes_new),
                    human::size(now.bytes_stored)
                ));
            }
        })
    }

    pub fn watch_verify(&self, name: &str, progress: Arc<verify::Progress>) -> Watch {
        let template =
            "{prefix} {msg} {bar:24} {percent:>3}% {bytes:>11} of {total_bytes}  {bytes_per_sec:>13}  {eta:>4} left";
        let bar = self.bar(name, template);
        self.tick(bar, move |bar| {
            let now = progress.snapshot();
            let phase = match now.phase {
                Phase::Names => "listing",
                Phase::Objects => "objects",
                Phase::Recipes => "recipes",
                Phase::Harm => "damaged points",
            };
            bar.set_message(if now.findings > 0 {
                format!("{phase}, {} findings,", now.findings)
            } else {
                phase.to_owned()
            });
            if now.bytes_total > 0 {
                bar.set_length(now.bytes_total);
            }
            bar.set_position(now.bytes_done);
        })
    }

    /// Shows the progress of another process until the guard is dropped. The caller reports each step.
    pub fn follow(&self, name: &str) -> Watch {
        let bar = self.bar(name, "{prefix}: {wide_msg}");
        Watch { bar, task: None }
    }

    /// Shows a counter until the guard is dropped. The caller updates the count.
    pub fn count(&self, name: &str) -> Watch {
        let template = "{prefix} {bar:24} {percent:>3}% {pos:>9} of {len} objects  {per_sec:>13}  {eta:>4} left";
        let bar = self.bar(name, template);
        Watch { bar, task: None }
    }

    fn bar(&self, name: &str, template: &str) -> ProgressBar {
        let bar = self.bars.add(ProgressBar::no_length());
        bar.set_style(style(template));
        bar.set_prefix(human::plain(name));
        bar
    }

    fn tick(&self, bar: ProgressBar, mut show: impl FnMut(&ProgressBar) + Send + 'static) -> Watch {
        let shown = bar.clone();
        let task = tokio::spawn(async move {
            let mut tick = tokio::time::interval(REFRESH);
            loop {
                tick.tick().await;
                show(&shown);
            }
        });
        Watch { bar, task: Some(task) }
    }

    /// Prints and flushes one line of the result. Returns false if the reader has closed the pipe.
    pub fn print_line(&self, line: &str) -> io::Result<bool> {
        self.bars.suspend(|| {
            let mut stdout = io::stdout().lock();
            match writeln!(stdout, "{line}").and_then(|()| stdout.flush()) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
                printed => printed.map(|()| true),
            }
        })
    }

    /// Prints the result. A broken pipe is not an error, because the reader has read enough.
    pub fn print(&self, answer: &Answer) -> io::Result<()> {
        if answer.text.is_empty() {
            return Ok(());
        }
        let mut stdout = io::stdout().lock();
        let end = if answer.text.ends_with('\n') { "" } else { "\n" };
        match write!(stdout, "{}{end}", answer.text).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template)
        .expect("our templates are well-formed")
        .progress_chars("━╸ ")
}

impl Answer {
    /// A text without a JSON form, such as a script or a page.
    pub fn text(text: String) -> Self {
        Self { text, code: Code::Done }
    }

    pub fn with_code(self, code: Code) -> Self {
        Self { code, ..self }
    }

    pub fn with_code_if(self, is_so: bool, code: Code) -> Self {
        if is_so { self.with_code(code) } else { self }
    }
}

pub struct Watch {
    bar: ProgressBar,
    task: Option<JoinHandle<()>>,
}

impl Watch {
    pub fn at(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
    }

    pub fn heard(&self, stage: &str, done: u64, total: u64) {
        self.bar.set_message(human::plain(stage));
        if total == 0 {
            return;
        }
        if self.bar.length().is_none() {
            self.bar.set_style(style(BYTES));
            self.bar.set_length(total);
            self.bar.set_position(done);
            // Progress made before the bar appeared must not count towards the speed.
            self.bar.reset_eta();
        }
        self.at(done, total);
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
        self.bar.finish_and_clear();
    }
}

pub struct LogLine {
    bars: MultiProgress,
    bytes: Vec<u8>,
}

impl io::Write for LogLine {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for LogLine {
    fn drop(&mut self) {
        self.bars.suspend(|| {
            let _ = io::stderr().write_all(&self.bytes);
        });
    }
}

impl<'a> MakeWriter<'a> for Screen {
    type Writer = LogLine;

    fn make_writer(&'a self) -> LogLine {
        LogLine {
            bars: self.bars.clone(),
            bytes: Vec::new(),
        }
    }
}
