//! Resolves each setting, and records its origin. Precedence, highest first: options, environment, `HOME/config.toml`, defaults.

pub mod address;
mod file;
mod machines;
mod stores;
mod values;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use tresor_storage::vault::naming::check_vault_name;
use tresor_vocabulary::human;
use tresor_vocabulary::key_manager::KeyManagers;
use tresor_vocabulary::quantity::parse_size;
use tresor_worker::agent::AgentConfig;
use tresor_worker::backup::Effort;

use crate::args::{GlobalArgs, LogFormat};
use crate::error::CliError;
use crate::otlp::Endpoint;

use address::Target;
pub use file::FileConfig;
use machines::Machines;
pub use machines::servers;
pub use stores::{StoreTable, StoreTables, read_bytes, read_small, read_text};
use values::{parse_cores, parse_level, parse_log_format, parse_patience, parse_target};

/// How long to retry calls to an unreachable cluster. Restarts and elections take seconds.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase", tag = "from", content = "name")]
pub enum Origin {
    Option(&'static str),
    Environment(&'static str),
    File,
    Default,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting<T> {
    pub value: T,
    pub origin: Origin,
}

#[derive(Debug, Clone)]
pub struct Settings {
    pub home: Setting<PathBuf>,
    pub vault: Setting<String>,
    pub cluster: Setting<Target>,
    pub cluster_patience: Setting<Duration>,
    pub log: Setting<String>,
    pub log_format: Setting<LogFormat>,
    pub otlp: Setting<Option<Endpoint>>,
    pub metrics_file: Setting<Option<PathBuf>>,
    pub passphrase_file: Setting<Option<PathBuf>>,
    pub key_managers: Setting<KeyManagers>,
    pub cores: Setting<usize>,
    pub(crate) compression_level: Setting<i32>,
    pub metadata_cache: Setting<u64>,
    pub machines: Machines,
    pub stores: BTreeMap<String, StoreTable>,
}

#[derive(Debug, Serialize)]
pub struct SettingRow {
    pub setting: &'static str,
    pub value: Option<String>,
    #[serde(flatten)]
    pub origin: Origin,
}

impl<T> Setting<T> {
    const fn new(value: T, origin: Origin) -> Self {
        Self { value, origin }
    }

    fn shown(&self, setting: &'static str, value: impl FnOnce(&T) -> Option<String>) -> SettingRow {
        let (value, origin) = (value(&self.value), self.origin);
        SettingRow { setting, value, origin }
    }
}

impl Origin {
    pub fn describe(self) -> String {
        match self {
            Self::Option(name) => format!("option {name}"),
            Self::Environment(name) => format!("environment {name}"),
            Self::File => String::from("config.toml"),
            Self::Default => String::from("default"),
        }
    }
}

/// Picks the value with the highest precedence, and collects all errors.
struct Picker<'a> {
    env: &'a dyn Fn(&str) -> Option<OsString>,
    problems: Vec<String>,
}

impl Picker<'_> {
    fn variable(&mut self, name: &'static str) -> Option<String> {
        let value = (self.env)(name).filter(|value| !value.is_empty())?;
        match value.into_string() {
            Ok(text) => Some(text),
            Err(_) => {
                self.problems.push(format!("{name} is not UTF-8"));
                None
            }
        }
    }

    fn pick<T>(
        &mut self,
        option: Option<(&'static str, T)>,
        variable: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
        file: Option<T>,
        default: impl FnOnce() -> T,
    ) -> Setting<T> {
        if let Some((name, value)) = option {
            return Setting::new(value, Origin::Option(name));
        }
        if let Some(text) = self.variable(variable) {
            match parse(&text) {
                Ok(value) => return Setting::new(value, Origin::Environment(variable)),
                Err(why) => self.problems.push(format!("{variable}: {why}")),
            }
        }
        match file {
            Some(value) => Setting::new(value, Origin::File),
            None => Setting::new(default(), Origin::Default),
        }
    }

    /// Reads a path. Paths in the environment may contain any bytes.
    fn pick_path(
        &mut self,
        option: Option<(&'static str, &PathBuf)>,
        variable: &'static str,
        file: Option<PathBuf>,
    ) -> Setting<Option<PathBuf>> {
        if let Some((name, path)) = option {
            return Setting::new(Some(path.clone()), Origin::Option(name));
        }
        if let Some(path) = (self.env)(variable).filter(|value| !value.is_empty()) {
            return Setting::new(Some(path.into()), Origin::Environment(variable));
        }
        let origin = if file.is_some() { Origin::File } else { Origin::Default };
        Setting::new(file, origin)
    }
}

/// Finds the home. This comes first, because the settings file is in it.
pub fn home(args: &GlobalArgs, env: &dyn Fn(&str) -> Option<OsString>) -> Result<Setting<PathBuf>, CliError> {
    let mut picker = Picker {
        env,
        problems: Vec::new(),
    };
    let chosen = picker.pick_path(args.home.as_ref().map(|path| ("--home", path)), "TRESOR_HOME", None);
    if let Some(value) = chosen.value {
        return Ok(Setting::new(value, chosen.origin));
    }
    let set = |name| env(name).map(PathBuf::from).filter(|path| path.is_absolute());
    // XDG Base Directory Specification 0.8 says to ignore a relative XDG_DATA_HOME.
    let data = set("XDG_DATA_HOME").or_else(|| set("HOME").map(|home| home.join(".local/share")));
    match data {
        Some(data) => Ok(Setting::new(data.join("tresor"), Origin::Default)),
        None => Err(CliError::usage_hint(
            "cannot find the home directory, because HOME is not set",
            "use --home DIR, or set TRESOR_HOME",
        )),
    }
}

/// Resolves all settings. [`CliError::Settings`] lists all errors at once, from the file and elsewhere.
pub fn resolve(
    home: Setting<PathBuf>,
    args: &GlobalArgs,
    env: &dyn Fn(&str) -> Option<OsString>,
    file: FileConfig,
) -> Result<Settings, CliError> {
    let mut picker = Picker {
        env,
        problems: file.problems(),
    };
    let as_it_is = |text: &str| Ok(text.to_owned());
    let option = args.vault.clone().map(|name| ("--vault", name));
    let vault = picker.pick(option, "TRESOR_VAULT", as_it_is, file.vault, || String::from("main"));
    if let Err(error) = check_vault_name(&vault.value) {
        let problem = format!("{}: {error}", vault.origin.describe());
        picker.problems.push(problem);
    }
    let option = args.cluster.as_deref().and_then(|text| match parse_target(text) {
        Ok(target) => Some(("--cluster", target)),
        Err(why) => {
            picker.problems.push(format!("--cluster: {why}"));
            None
        }
    });
    // The file's own errors are in the list already.
    let in_file = file.cluster.as_deref().and_then(|text| parse_target(text).ok());
    let cluster = picker.pick(option, "TRESOR_CLUSTER", parse_target, in_file, || Target::None);
    let in_file = file.cluster_patience.as_deref();
    let in_file = in_file.and_then(|text| parse_patience(text).ok());
    let cluster_patience = picker.pick(None, "TRESOR_CLUSTER_PATIENCE", parse_patience, in_file, || PATIENCE);
    let log = match (args.quiet, args.verbose) {
        (true, _) => Some(("--quiet", String::from("error"))),
        (false, 0) => None,
        (false, 1) => Some(("-v", String::from("info"))),
        (false, 2) => Some(("-vv", String::from("debug"))),
        (false, _) => Some(("-vvv", String::from("trace"))),
    };
    let log = picker.pick(
        log,
        "TRESOR_LOG",
        as_it_is,
        file.log.filter(|words| !words.is_empty()),
        || String::from("warn"),
    );
    let option = args.log_format.map(|format| ("--log-format", format));
    let in_file = file.log_format.as_deref().and_then(|word| parse_log_format(word).ok());
    let log_format = picker.pick(option, "TRESOR_LOG_FORMAT", parse_log_format, in_file, || {
        LogFormat::Human
    });
    let option = args.otlp.as_deref().and_then(|text| match text.parse() {
        Ok(endpoint) => Some(("--otlp", Some(endpoint))),
        Err(why) => {
            picker.problems.push(format!("--otlp: {why}"));
            None
        }
    });
    let parse = |text: &str| text.parse().map(Some);
    let in_file = file.otlp.as_deref().and_then(|text| text.parse().ok()).map(Some);
    let otlp = picker.pick(option, Endpoint::VARIABLE, parse, in_file, || None);
    // As in the environment, an empty path counts as unset.
    let relative_to_home = |path: Option<PathBuf>| {
        let path = path.filter(|path| !path.as_os_str().is_empty())?;
        Some(home.value.join(path))
    };
    let metrics_file = picker.pick_path(
        args.metrics_file.as_ref().map(|path| ("--metrics-file", path)),
        "TRESOR_METRICS_FILE",
        relative_to_home(file.metrics_file),
    );
    let passphrase_file = picker.pick_path(
        args.passphrase_file.as_ref().map(|path| ("--passphrase-file", path)),
        "TRESOR_PASSPHRASE_FILE",
        relative_to_home(file.passphrase_file),
    );
    let directory = picker.pick_path(None, "TRESOR_KEY_MANAGERS", relative_to_home(file.key_managers));
    let mut key_managers = Setting::new(KeyManagers::default(), directory.origin);
    key_managers.value.directory = directory.value.unwrap_or(key_managers.value.directory);
    let effort = Effort::default();
    let cores = picker.pick(None, "TRESOR_CORES", parse_cores, file.cores, || effort.cores);
    let level = picker.pick(
        None,
        "TRESOR_COMPRESSION_LEVEL",
        parse_level,
        file.compression_level,
        || Effort::QUICK,
    );
    let in_file = file.metadata_cache.as_deref().and_then(|text| parse_size(text).ok());
    let metadata_cache = picker.pick(None, "TRESOR_METADATA_CACHE", parse_size, in_file, || {
        AgentConfig::METADATA_CACHE_BYTES
    });
    let machines = Machines::pick(&mut picker, file.machines, &home.value);
    if !picker.problems.is_empty() {
        return Err(CliError::Settings {
            problems: picker.problems,
        });
    }
    Ok(Settings {
        home,
        vault,
        cluster,
        cluster_patience,
        log,
        log_format,
        otlp,
        metrics_file,
        passphrase_file,
        key_managers,
        cores,
        compression_level: level,
        metadata_cache,
        machines,
        stores: file.stores,
    })
}

impl Settings {
    pub fn effort(&self) -> Effort {
        Effort {
            cores: self.cores.value,
            compression_level: (self.compression_level.origin != Origin::Default)
                .then_some(self.compression_level.value),
        }
    }

    pub fn shown(&self) -> Vec<SettingRow> {
        fn path(path: &Path) -> String {
            path.display().to_string()
        }
        let file = |file: &Option<PathBuf>| file.as_deref().map(path);
        let mut shown = vec![
            self.home.shown("home", |home| Some(path(home))),
            self.vault.shown("vault", |vault| Some(vault.clone())),
            self.cluster.shown("cluster", |cluster| {
                Some(cluster.to_string()).filter(|text| !text.is_empty())
            }),
            self.cluster_patience
                .shown("cluster_patience", |patience| Some(format!("{} s", patience.as_secs()))),
            self.log.shown("log", |log| Some(log.clone())),
            self.log_format
                .shown("log_format", |format| Some(format.name().to_owned())),
            self.otlp.shown("otlp", |otlp| otlp.as_ref().map(ToString::to_string)),
            self.metrics_file.shown("metrics_file", file),
            self.passphrase_file.shown("passphrase_file", file),
            self.key_managers.shown("key_managers", |managers| {
                Some(managers.directory.display().to_string())
            }),
            self.cores.shown("cores", |cores| Some(cores.to_string())),
            self.compression_level
                .shown("compression_level", |level| Some(level.to_string())),
            self.metadata_cache
                .shown("metadata_cache", |bytes| Some(human::size(*bytes))),
        ];
        shown.extend(self.machines.shown());
        shown
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    fn no_env(_: &str) -> Option<OsString> {
        None
    }

    fn at(path: &str) -> Setting<PathBuf> {
        Setting {
            value: PathBuf::from(path),
            origin: Origin::Default,
        }
    }

    fn settings(args: &GlobalArgs, env: &[(&str, &str)], file: &str) -> Result<Settings, Vec<String>> {
        let env = |name: &str| {
            env.iter()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| OsString::from(value))
        };
        let file = FileConfig::parse(file, Path::new("/h/config.toml")).map_err(|error| vec![error.to_string()])?;
        resolve(at("/h"), args, &env, file).map_err(|error| match error {
            CliError::Settings { problems } => problems,
            other => panic!("{other}"),
        })
    }

    #[test]
    fn options_win_over_the_environment_over_the_file_over_the_default() {
        let none = GlobalArgs::default();
        let file = "vault = \"file-vault\"\ncores = 3\n";
        let env = [("TRESOR_VAULT", "env-vault")];
        let args = GlobalArgs {
            vault: Some(String::from("option-vault")),
            ..Default::default()
        };
        for (args, env, file, value, origin) in [
            (&none, &[][..], "", "main", Origin::Default),
            (&none, &[], file, "file-vault", Origin::File),
            (&none, &env, file, "env-vault", Origin::Environment("TRESOR_VAULT")),
            (&args, &env, file, "option-vault", Origin::Option("--vault")),
        ] {
            let found = settings(args, env, file).unwrap().vault;
            assert_eq!((found.value.as_str(), found.origin), (value, origin));
        }
        assert_eq!(settings(&none, &[("TRESOR_CORES", "5")], file).unwrap().cores.value, 5);
        assert_eq!(settings(&none, &[("TRESOR_CORES", "")], file).unwrap().cores.value, 3);
    }

    #[test]
    fn all_problems_are_told_at_once() {
        let env = [("TRESOR_CORES", "0"), ("TRESOR_LOG_FORMAT", "xml")];
        let file = "compression_level = 77\nvault = \"1\"\n[stores.\"file:///a\"]\nrequest_timeout = \"soon\"\n";
        let problems = settings(&GlobalArgs::default(), &env, file).unwrap_err();
        assert_eq!(problems.len(), 5, "{problems:#?}");
    }

    #[test]
    fn paths_of_the_file_are_relative_to_the_home() {
        let found = settings(&GlobalArgs::default(), &[], "metrics_file = \"m.prom\"\n").unwrap();
        assert_eq!(found.metrics_file.value.as_deref(), Some(Path::new("/h/m.prom")));
    }

    #[test]
    fn an_empty_text_in_the_file_sets_nothing() {
        let file = "log = \"\"\nmetrics_file = \"\"\npassphrase_file = \"\"\n";
        let found = settings(&GlobalArgs::default(), &[], file).unwrap();
        assert_eq!((found.log.value.as_str(), found.log.origin), ("warn", Origin::Default));
        assert_eq!((found.metrics_file.value, found.passphrase_file.value), (None, None));
    }

    #[test]
    fn a_bad_name_of_a_vault_comes_with_where_it_is_from() {
        for (env, file, from) in [
            (&[][..], "vault = \"main.\"\n", "config.toml: "),
            (&[("TRESOR_VAULT", "main.")], "", "environment TRESOR_VAULT: "),
        ] {
            let problems = settings(&GlobalArgs::default(), env, file).unwrap_err();
            assert!(problems[0].starts_with(from), "{problems:?}");
        }
    }

    #[test]
    fn the_home_is_where_the_option_the_variable_or_the_data_folder_says() {
        let args = GlobalArgs {
            home: Some(PathBuf::from("/o")),
            ..Default::default()
        };
        let all = |name: &str| match name {
            "TRESOR_HOME" => Some(OsString::from("/e")),
            "XDG_DATA_HOME" => Some(OsString::from("/x")),
            "HOME" => Some(OsString::from("/u")),
            _ => None,
        };
        let only_user = |name: &str| all(name).filter(|_| name == "HOME");
        let relative = |name: &str| {
            if name == "XDG_DATA_HOME" {
                Some(OsString::from("x"))
            } else {
                only_user(name)
            }
        };
        let none = GlobalArgs::default();
        assert_eq!(home(&args, &all).unwrap().value, Path::new("/o"));
        assert_eq!(home(&none, &all).unwrap().value, Path::new("/e"));
        assert_eq!(
            home(&none, &|name| all(name).filter(|_| name != "TRESOR_HOME"))
                .unwrap()
                .value,
            Path::new("/x/tresor")
        );
        assert_eq!(
            home(&none, &only_user).unwrap().value,
            Path::new("/u/.local/share/tresor")
        );
        assert_eq!(
            home(&none, &relative).unwrap().value,
            Path::new("/u/.local/share/tresor")
        );
        assert!(home(&none, &no_env).is_err());
    }
}
