//! Sets up logging: lines on standard error, the logs of attempts, and spans.

use tracing::level_filters::LevelFilter;
use tracing::{Metadata, Span};
use tracing_subscriber::filter::{FilterExt as _, FilterFn, filter_fn};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry};
use tresor_cli_base::args::LogFormat;
use tresor_cli_base::error::CliError;
use tresor_cli_base::otlp::{Endpoint, SpanExport};
use tresor_cli_base::screen::Screen;
use tresor_coordinator::rpc;
use tresor_proto::trace::{self, Traceparent};
use tresor_vocabulary::ids::random_bytes;
use tresor_worker::agent::{self, JobLogs};

/// A plain log level applies to these crates. Library logs need an explicit filter.
const OURS: [&str; 5] = [
    "tresor",
    "tresor_coordinator",
    "tresor_proto",
    "tresor_storage",
    "tresor_worker",
];
/// The released path of each module, and the log target that it has in its inner crate.
const TARGETS: &[(&str, &str)] = &[
    ("tresor::app", "tresor_cli_base::app"),
    ("tresor::cluster", "tresor_cli_base::cluster"),
    ("tresor::embedded", "tresor_cli_base::embedded"),
    ("tresor::otlp", "tresor_cli_base::otlp"),
    ("tresor::verb", "tresor_cli_commands"),
    ("tresor_coordinator::clocks", "tresor_coordinator_node::clocks"),
    ("tresor_coordinator::lead", "tresor_coordinator_leader"),
    ("tresor_coordinator::node", "tresor_coordinator_node::node"),
    ("tresor_coordinator::notify", "tresor_coordinator_notify"),
    ("tresor_coordinator::peers", "tresor_coordinator_node::peers"),
    ("tresor_coordinator::raft", "tresor_coordinator_raft::raft"),
    ("tresor_coordinator::rpc", "tresor_coordinator_api::rpc"),
    ("tresor_coordinator::schedule", "tresor_coordinator_schedule"),
    ("tresor_coordinator::security", "tresor_coordinator_security"),
    ("tresor_coordinator::state", "tresor_coordinator_state"),
    ("tresor_coordinator::store", "tresor_coordinator_raft::store"),
    ("tresor_coordinator::view", "tresor_coordinator_view"),
    ("tresor_worker::agent", "tresor_worker_lease"),
    ("tresor_worker::agent", "tresor_worker_peers::lease_stores"),
    ("tresor_worker::agent", "tresor_worker_peers::vaults"),
    ("tresor_worker::apart", "tresor_worker_hypervisor::processes"),
    ("tresor_worker::apart", "tresor_worker_lease::detached"),
    ("tresor_worker::backup", "tresor_worker_pipeline::backup"),
    ("tresor_worker::control", "tresor_worker_pipeline::control"),
    ("tresor_worker::copies", "tresor_worker_maintenance::copies"),
    ("tresor_worker::guest_files", "tresor_worker_mount::guest_files"),
    ("tresor_worker::helpers", "tresor_worker_peers::helpers"),
    ("tresor_worker::home", "tresor_worker_pipeline::home"),
    ("tresor_worker::index", "tresor_worker_pipeline::index"),
    ("tresor_worker::limits", "tresor_worker_pipeline::limits"),
    ("tresor_worker::live", "tresor_worker_hypervisor::live"),
    ("tresor_worker::nbd", "tresor_worker_nbd"),
    ("tresor_worker::objects", "tresor_worker_pipeline::objects"),
    ("tresor_worker::qemu", "tresor_worker_disk::qemu"),
    ("tresor_worker::relay", "tresor_worker_peers::relay"),
    ("tresor_worker::restore", "tresor_worker_pipeline::restore"),
    ("tresor_worker::served", "tresor_worker_mount::served"),
    ("tresor_worker::sink", "tresor_worker_disk::sink"),
    ("tresor_worker::slots", "tresor_worker_peers::slots"),
    ("tresor_worker::source", "tresor_worker_disk::source"),
    ("tresor_worker::sweep", "tresor_worker_maintenance::sweep"),
    ("tresor_worker::unfinished", "tresor_worker_disk::unfinished"),
];
/// The span of a whole command. Human-readable logs omit it, because users know the command that they typed.
const COMMAND: &str = "command";
/// The environment variable in which a parent process passes its trace context.
const PARENT: &str = "TRACEPARENT";

/// Builds the log filter. A plain level applies to Tresor's crates, and libraries log only warnings. Any other text is used as a filter.
///
/// A command that waits for a job prints the job's errors itself, so they are not logged again. Services have only the log.
fn filter(words: &str, is_service: bool) -> String {
    let level = words.to_ascii_lowercase();
    match level.as_str() {
        "off" | "error" => level,
        "warn" | "info" | "debug" | "trace" => {
            let mut directives = vec![String::from("warn")];
            directives.extend(OURS.map(|name| format!("{name}={level}")));
            if level == "warn" && !is_service {
                directives.extend([agent::ASKED, rpc::agent::ASKED].map(|target| format!("{target}=off")));
            }
            directives.join(",")
        }
        _ => words
            .split(',')
            .flat_map(with_inner_crates)
            .collect::<Vec<_>>()
            .join(","),
    }
}

/// A directive of a filter, and its equivalents for inner crates. Users name a module by its public path, such as
/// `tresor_worker::nbd`, but its lines have the target of the crate that defines it.
fn with_inner_crates(directive: &str) -> Vec<String> {
    let inner = TARGETS
        .iter()
        .filter_map(|(path, target)| Some(format!("{target}{}", directive.strip_prefix(path)?)));
    inner.chain([directive.to_owned()]).collect()
}

/// Hides the command's span. The max level hint is needed: without it, every log call in a library would query all filters.
fn for_people() -> FilterFn {
    let is_wanted = |metadata: &Metadata<'_>| !(metadata.is_span() && metadata.name() == COMMAND);
    filter_fn(is_wanted as fn(&Metadata<'_>) -> bool).with_max_level_hint(LevelFilter::TRACE)
}

/// Whether a filter is only a module name. It may be a misspelt level, which would silence everything else, even warnings.
fn names_a_module(words: &str) -> bool {
    words.parse::<LevelFilter>().is_err() && !words.contains(['=', ',', '[']) && !words.starts_with("tresor")
}

/// The span exporter, which must finish before the process exits.
#[derive(Default)]
pub(crate) struct Logging {
    exporting: Option<SpanExport>,
}

impl Logging {
    pub(crate) fn finish(self) {
        if let Some(exporting) = self.exporting {
            exporting.finish();
        }
    }
}

/// Starts logging. Exported spans have the service name `service`, or else `tresor`.
pub(crate) fn start(
    words: &str,
    format: LogFormat,
    screen: &Screen,
    otlp: Option<&Endpoint>,
    service: Option<&'static str>,
) -> Result<Logging, CliError> {
    let filter = EnvFilter::try_new(filter(words, service.is_some())).map_err(|error| CliError::Settings {
        problems: vec![format!(
            "log {words:?} is neither a level (off, error, warn, info, debug, trace) nor a filter: {error}"
        )],
    })?;
    if names_a_module(words) {
        screen.say(&format!(
            "warning: log {words:?} is not a level (off, error, warn, info, debug, trace), so only a module of this name logs"
        ));
    }
    let exporting = otlp
        .map(|endpoint| SpanExport::begin(endpoint, service.unwrap_or("tresor")))
        .transpose()?;
    let lines = tracing_subscriber::fmt::layer::<Registry>().with_writer(screen.clone());
    let lines = match format {
        LogFormat::Human => {
            let lines = lines.with_target(false).with_ansi(false);
            lines.with_filter(filter.and(for_people())).boxed()
        }
        LogFormat::Json => lines.json().flatten_event(true).with_filter(filter).boxed(),
    };
    let subscriber = tracing_subscriber::registry()
        .with(lines)
        .with(JobLogs::layer())
        .with(exporting.as_ref().map(SpanExport::layer));
    // This fails only if a subscriber exists already, and then that one logs.
    let _ = subscriber.try_init();
    Ok(Logging { exporting })
}

/// The span of a command. All its calls share one trace, which is the parent process's trace if there is one.
pub(crate) fn command(verb: &str) -> Span {
    let span = tracing::info_span!("command", verb, trace = tracing::field::Empty);
    let given = std::env::var(PARENT).ok().and_then(|text| text.parse().ok());
    match given {
        Some(parent) => trace::adopt(&span, &parent),
        // The exporter has generated the ids.
        None if trace::of(&span).is_some() => {}
        None => trace::adopt(&span, &Traceparent::new(random_bytes())),
    }
    if let Some(here) = trace::of(&span) {
        span.record("trace", here.trace_id());
    }
    span
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::any::type_name;

    use tracing::Level;
    use tracing_subscriber::filter::Targets;
    use tracing_subscriber::layer::Filter;

    use super::*;

    #[test]
    fn a_level_is_meant_for_our_own_crates() {
        assert_eq!(
            filter("debug", false),
            "warn,tresor=debug,tresor_coordinator=debug,tresor_proto=debug,tresor_storage=debug,tresor_worker=debug"
        );
        assert_eq!(filter("error", true), "error");
        assert_eq!(filter("INFO", false), filter("info", false));
        assert_eq!(filter("h2=debug,warn", false), "h2=debug,warn");
    }

    #[test]
    fn a_filter_names_a_module_by_its_public_path() {
        let targets = [
            ("tresor_worker::nbd", type_name::<tresor_worker::nbd::NbdClient>()),
            (
                "tresor_worker::nbd::client",
                type_name::<tresor_worker::nbd::NbdClient>(),
            ),
            ("tresor_worker::live", type_name::<tresor_worker::live::LiveError>()),
            ("tresor_worker::home", type_name::<tresor_worker::home::HomeError>()),
            ("tresor_worker", type_name::<tresor_worker::source::SourceError>()),
            (
                "tresor_coordinator::lead",
                type_name::<tresor_coordinator::lead::Presence>(),
            ),
            (
                "tresor_coordinator::raft",
                type_name::<tresor_coordinator::raft::Config>(),
            ),
        ];
        for (module, target) in targets {
            let filter: Targets = filter(&format!("warn,{module}=trace"), false).parse().unwrap();
            assert!(filter.would_enable(target, &Level::TRACE), "{module}: {filter}");
            let other = type_name::<tresor_coordinator::state::State>();
            assert!(!filter.would_enable(other, &Level::INFO), "{module}: {filter}");
        }
    }

    #[test]
    fn libraries_ask_nobody_about_what_is_below_the_level() {
        let filter = EnvFilter::new(filter("warn", false)).and(for_people());
        let most = Filter::<Registry>::max_level_hint(&filter);
        assert_eq!(most, Some(LevelFilter::WARN));
    }

    #[test]
    fn a_misspelt_level_is_told_from_levels_and_filters() {
        for words in ["trce", "info.", "warning", "\u{ff49}\u{ff4e}\u{ff46}\u{ff4f}"] {
            assert!(names_a_module(words), "{words}");
        }
        for words in [
            "warn",
            "INFO",
            "off",
            "3",
            "tresor_worker::nbd",
            "h2=debug",
            "warn,h2",
            "[attempt]",
        ] {
            assert!(!names_a_module(words), "{words}");
        }
    }

    #[test]
    fn what_a_command_tells_itself_is_no_line_of_its_log_and_one_of_a_services() {
        let silenced = "tresor_worker::asked=off";
        assert!(filter("warn", false).contains(silenced));
        assert!(!filter("warn", true).contains(silenced));
        assert!(
            !filter("info", false).contains(silenced),
            "who wants to know more gets all"
        );
    }

    #[test]
    fn a_command_is_in_one_trace() {
        tracing::subscriber::with_default(Registry::default(), || {
            let span = command("backup");
            let here = trace::of(&span).expect("a command has a trace");
            span.in_scope(|| assert_eq!(trace::current(), Some(here)));
            assert_ne!(trace::of(&command("backup")), Some(here));
        });
    }
}
