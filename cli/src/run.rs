//! Runs the program, from the command line to the exit code.
//!
//! With `--json` standard output gets exactly one value: the answer, or the error if there is none. Standard error has the text of an error in any case.

use std::process::ExitCode;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _};
use serde::Serialize;
use tracing::{Instrument as _, Span};
use tresor_cli_base::app::App;
use tresor_cli_base::args::{Cli, Verb, WorkerVerb, help};
use tresor_cli_base::config::address::Target;
use tresor_cli_base::config::{self, FileConfig};
use tresor_cli_base::error::CliError;
use tresor_cli_base::exit::{Code, Failure};
use tresor_cli_base::hint::hint;
use tresor_cli_base::screen::{Answer, Screen};
use tresor_vocabulary::build_info;

use crate::logging::{self, Logging};
use crate::verb;
use crate::verb::host::redirect::{self, Redirect};
use crate::verb::host::root_login;

/// Threads for I/O, hashing and compression. Each keeps its buffers, so this bounds memory. Far fewer saturate all cores and a disk.
const BLOCKING_THREADS: usize = 16;

/// How long shutdown waits for threads that are stuck in a system call.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct ErrorOutput<'a> {
    error: ErrorParts<'a>,
}

#[derive(Serialize)]
struct ErrorParts<'a> {
    kind: &'a str,
    message: &'a str,
    hint: Option<&'a str>,
    exit_code: u8,
}

/// Runs the command line of this process.
pub fn run() -> ExitCode {
    let version: &str = build_info::describe().leak();
    let parsed = Cli::command().version(version).try_get_matches().and_then(|matches| {
        let word = matches.subcommand_name().unwrap_or_default().to_owned();
        let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut Cli::command()))?;
        Ok((cli, word))
    });
    let (cli, word) = match parsed {
        Ok(parsed) => parsed,
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            ) =>
        {
            return refuse(help::command().try_get_matches().err().unwrap_or(error));
        }
        Err(error) => return refuse(error),
    };
    let screen = Screen::new(cli.global.quiet, cli.global.json);
    let is_as_of = cli.global.as_of.is_some();
    let (result, vault) = match prepare(&cli, &screen) {
        Ok((app, logging, redirect)) => {
            let result = start(&app, cli.verb, &word, &redirect);
            logging.finish();
            (result, app.settings.vault.value)
        }
        Err(error) => (Err(error), String::from("NAME")),
    };
    let answer = match result {
        Ok(answer) => answer,
        Err(error) => {
            let answer = fail(&error, &vault, &screen);
            if is_as_of && answer.code == Code::Denied {
                screen.say("note: `--as-of` shows the key slots of that time; use the kit or the key version that you had then, or choose a later time");
            }
            answer
        }
    };
    let code = match screen.print(&answer) {
        Ok(()) => answer.code,
        Err(error) => {
            screen.say(&format!("error: could not write to standard output: {error}"));
            if answer.code == Code::Done {
                Code::Failed
            } else {
                answer.code
            }
        }
    };
    ExitCode::from(code.number())
}

fn prepare(cli: &Cli, screen: &Screen) -> Result<(App, Logging, Redirect), CliError> {
    let env = |name: &str| std::env::var_os(name);
    // These verbs describe the program itself. No setting matters to them, and a wrong one must not stop them.
    // That also holds for a lab, whose namespaces may hide the home.
    let about_itself = matches!(
        cli.verb,
        Verb::Completion { .. } | Verb::Man { .. } | Verb::Reference | Verb::Worker(WorkerVerb::Lab)
    );
    let mut home = config::home(&cli.global, &env)?;
    let redirect = redirect::apply(cli, &mut home, screen)?;
    let file = if about_itself {
        FileConfig::default()
    } else {
        match FileConfig::load(&home.value) {
            // This error may be the reason for the support bundle, which also records it.
            Err(error) if matches!(cli.verb, Verb::SupportBundle(_)) => {
                screen.say(&format!("warning: {}", error.chain()));
                FileConfig::default()
            }
            file => file?,
        }
    };
    let mut settings = config::resolve(home, &cli.global, &env, file)?;
    if let Some(login) = &redirect.login {
        settings.cluster.value = Target::Named(login.clone());
    }
    let otlp = settings.otlp.value.as_ref().filter(|_| !about_itself);
    let (log, format) = (&settings.log.value, settings.log_format.value);
    let logging = logging::start(log, format, screen, otlp, cli.verb.service())?;
    Ok((App::new(&cli.global, settings, screen.clone()), logging, redirect))
}

fn start(app: &App, verb: Verb, word: &str, redirect: &Redirect) -> Result<Answer, CliError> {
    // With huge pages, the kernel zeroes unused memory at the start of every thread's heap. That costs a third of the memory,
    // and a twentieth of the time of a first backup. An older kernel rejects this call, which is harmless.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .max_blocking_threads(BLOCKING_THREADS)
        .enable_all()
        .build()
        .map_err(CliError::file("start", "threads"))?;
    // A service runs indefinitely, so its log lines share no span.
    let span = match verb.service() {
        Some(_) => Span::none(),
        None => logging::command(word),
    };
    let command = async {
        if redirect.renews_login {
            let renewed = Box::pin(root_login::renew(app)).await;
            // A cluster that does not answer may be the reason for the support bundle.
            if !matches!(verb, Verb::SupportBundle(_)) {
                renewed?;
            }
        }
        Box::pin(verb::run(app, verb)).await
    };
    let result = runtime.block_on(command.instrument(span));
    runtime.shutdown_timeout(PATIENCE);
    result
}

/// Prints an error. The answer is the error as JSON, or nothing.
fn fail(error: &CliError, vault: &str, screen: &Screen) -> Answer {
    let failure = error.failure();
    let (message, hint) = (error.chain(), hint(error, vault));
    let (message, hint) = (shortened(&message), hint.as_deref().map(shortened));
    screen.say(&format!("error: {message}"));
    if let Some(hint) = &hint {
        screen.say(&format!("hint: {hint}"));
    }
    let exit_code = failure.code().number();
    let parts = ErrorParts {
        kind: failure.word(),
        message: &message,
        hint: hint.as_deref(),
        exit_code,
    };
    screen
        .answer(&ErrorOutput { error: parts }, String::new)
        .with_code(failure.code())
}

/// Handles a command line that is wrong, or that asks for help or the version.
fn refuse(mut error: clap::Error) -> ExitCode {
    let hint = equivalent(&error);
    if hint.is_some() {
        error.remove(ContextKind::SuggestedSubcommand);
    }
    let asked = !error.use_stderr();
    // Ignore a closed pipe.
    let _ = error.print();
    if asked {
        return ExitCode::SUCCESS;
    }
    if let Some(hint) = hint {
        Screen::new(false, false).say(&format!("hint: {hint}"));
    }
    if std::env::args_os().any(|arg| arg == "--json") {
        let text = error.to_string();
        let message = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        let exit_code = Failure::Usage.code().number();
        let parts = ErrorParts {
            kind: Failure::Usage.word(),
            message,
            hint: hint.or(Some("tresor --help")),
            exit_code,
        };
        let screen = Screen::new(true, true);
        let _ = screen.print(&screen.answer(&ErrorOutput { error: parts }, String::new));
    }
    ExitCode::from(Failure::Usage.code().number())
}

/// Tresor's equivalent, if the unknown command is one of other backup tools.
fn equivalent(error: &clap::Error) -> Option<&'static str> {
    let ContextValue::String(typed) = error.get(ContextKind::InvalidSubcommand)? else {
        return None;
    };
    Some(match typed.as_str() {
        "gc" => "`tresor vault sweep VAULT` runs garbage collection",
        "sync" => "`tresor vault store add VAULT URL` replicates a vault to another store",
        "prune" | "forget" => {
            "policies prune by their retention (`tresor policy list`), and `tresor point remove POINT` removes one point; `tresor vault sweep VAULT` then runs garbage collection"
        }
        "snapshots" => "`tresor point list` lists the recovery points",
        "check" => "`tresor vault verify VAULT` checks a vault",
        "mount" => {
            "`tresor files ls POINT` lists the files of a point, and `tresor serve POINT` exports its disks over NBD"
        }
        _ => return None,
    })
}

/// Truncates words longer than any real name or path. Errors echo user input, which can have any length.
fn shortened(text: &str) -> String {
    const WORD_MAX: usize = 400;
    let words = text.split(' ').map(|word| match word.char_indices().nth(WORD_MAX) {
        Some((end, _)) => format!("{}…", &word[..end]),
        None => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}
