//! The deterministic simulation: real coordinators and workers on one thread, with simulated time, network and stores.
//!
//! A seed draws a `story`. The `operator` plays it against a `cluster` in the `world`, and the `oracle` judges it by restores.
//! docs/internals/simulation.md explains its use.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed story")]
#![expect(clippy::print_stdout, reason = "the story is this program's output")]

mod cluster;
mod guests;
mod log;
mod operator;
mod oracle;
mod shrink;
mod story;
mod trace;
mod verdict;
mod world;

use std::path::Path;
use std::process::{Command, ExitCode, Output};
use std::sync::OnceLock;

use clap::{Args, Parser, Subcommand};
use tresor_vocabulary::rule::Rule;

use story::Story;
use verdict::Promise;

/// Plays stories of real coordinators and workers. TEST_WITHOUT_RULE disables safety rules, and TRESOR_LOG prints the product's log.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Lists a story's steps with their numbers.
    Steps { seed: u64 },
    /// Plays a story, and prints it as commands.
    Play(Play),
    /// Plays a story. If it fails, shrinks it, and prints the shortest story with the same failure.
    Replay { seed: u64 },
    /// Plays a first backup that needs five nights.
    LongBackup { seed: u64 },
}

#[derive(Args)]
struct Play {
    seed: u64,
    /// Plays only these steps, once each and in the story's order.
    #[arg(long, value_delimiter = ',', num_args = 0..=1)]
    steps: Option<Vec<usize>>,
    /// Ends after the last step, without the cures and the garbage collection.
    #[arg(long)]
    no_ending: bool,
    /// Also prints each request to a store, and each delivery of the network.
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let disabled = disabled_rules();
    let is_rule = |name: &&str| Rule::ALL.iter().any(|rule| format!("{rule:?}") == *name);
    if let Some(unknown) = disabled.split_terminator(',').find(|name| !is_rule(name)) {
        eprintln!("there is no rule {unknown}; vocabulary/src/rule.rs lists them");
        return ExitCode::from(2);
    }
    match arguments.verb {
        Verb::Steps { seed } => {
            let story = Story::of(seed);
            println!("coordinators: {}, stores: {}", story.coordinators, story.stores);
            for (number, step) in story.steps.iter().enumerate() {
                let haste = step.next_after_ms.map(|ms| format!(", and the next after {ms} ms"));
                println!("{number:2}  {:?}{}", step.action, haste.unwrap_or_default());
            }
            ExitCode::SUCCESS
        }
        Verb::Play(options) => {
            let count = Story::of(options.seed).steps.len();
            if let Some(unknown) = options.steps.iter().flatten().find(|step| **step >= count) {
                eprintln!(
                    "there is no step {unknown}; the steps have the numbers 0 to {}",
                    count - 1
                );
                return ExitCode::from(2);
            }
            if !disabled.is_empty() {
                println!("# disabled rules: {disabled}");
            }
            in_new_thread(move |folder| play(&options, folder))
        }
        Verb::Replay { seed } => replay(seed),
        Verb::LongBackup { seed } => in_new_thread(move |folder| exit_code(operator::long_backup::play(seed, folder))),
    }
}

/// Plays a story in a temporary folder. A new thread has drawn no real randomness yet, and can have a stack for unoptimised futures.
fn in_new_thread(play: impl FnOnce(&Path) -> ExitCode + Send + 'static) -> ExitCode {
    log::start();
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().canonicalize().unwrap();
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    let played = thread.spawn(move || play(&folder));
    played.unwrap().join().unwrap_or(ExitCode::from(Promise::NoPanic as u8))
}

fn disabled_rules() -> String {
    std::env::var("TEST_WITHOUT_RULE").unwrap_or_default()
}

fn play(options: &Play, folder: &Path) -> ExitCode {
    if options.trace {
        trace::print_events();
    }
    // tokio catches the panic of a task, so the hook has to remember it.
    static FIRST_PANIC: OnceLock<String> = OnceLock::new();
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        FIRST_PANIC.get_or_init(|| panic.to_string());
        default_hook(panic);
    }));
    let mut story = Story::of(options.seed);
    if let Some(chosen) = &options.steps {
        let numbered = story.steps.into_iter().enumerate();
        story.steps = numbered
            .filter(|(number, _)| chosen.contains(number))
            .map(|(_, step)| step)
            .collect();
    }
    let played = operator::play(options.seed, &story, folder, !options.no_ending);
    let played = FIRST_PANIC
        .get()
        .map_or(played, |panic| Err(Promise::NoPanic.broken(panic.clone())));
    let days = world::system::now_ms() / operator::DAY_MS;
    println!("# seed {}: {days} days, trace {}", options.seed, trace::hash());
    exit_code(played)
}

fn exit_code(played: Result<(), verdict::Failure>) -> ExitCode {
    match played {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            println!("# FAILED {:?}: {}", failure.promise, failure.evidence);
            ExitCode::from(failure.promise as u8)
        }
    }
}

fn replay(seed: u64) -> ExitCode {
    let all = Vec::from_iter(0..Story::of(seed).steps.len());
    // Each candidate is quicker without the ending.
    let mut has_ending = false;
    let mut played = play_in_child(&play_arguments(seed, &all, has_ending));
    if played.status.success() {
        has_ending = true;
        played = play_in_child(&play_arguments(seed, &all, has_ending));
    }
    if !played.status.success() {
        eprintln!("seed {seed} fails; shrinking its {} steps", all.len());
        let status = played.status;
        let steps = shrink::shrink(all, |steps| {
            let candidate = play_in_child(&play_arguments(seed, steps, has_ending));
            let fails = candidate.status == status;
            if fails {
                eprintln!("{} steps suffice", steps.len());
                played = candidate;
            }
            fails
        });
        let arguments = play_arguments(seed, &steps, has_ending).join(" ");
        let without = match disabled_rules() {
            rules if rules.is_empty() => rules,
            rules => format!(" WITHOUT={rules}"),
        };
        let command = format!("# play it with: make simulate ARGS='{arguments}'{without}\n");
        played.stdout.extend(command.bytes());
    }
    print!("{}", String::from_utf8_lossy(&played.stdout));
    eprint!("{}", String::from_utf8_lossy(&played.stderr));
    ExitCode::from(played.status.code().map_or(1, |code| code as u8))
}

fn play_arguments(seed: u64, steps: &[usize], has_ending: bool) -> Vec<String> {
    let mut arguments = vec![String::from("play"), seed.to_string(), String::from("--steps")];
    let list = Vec::from_iter(steps.iter().map(usize::to_string)).join(",");
    arguments.extend((!steps.is_empty()).then_some(list));
    arguments.extend((!has_ending).then(|| String::from("--no-ending")));
    arguments
}

/// Each story needs its own process, because the product has static state.
fn play_in_child(arguments: &[String]) -> Output {
    let program = std::env::current_exe().unwrap();
    Command::new(program).args(arguments).output().unwrap()
}
