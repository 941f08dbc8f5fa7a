//! `HOME/config.toml`.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use tresor_storage::text::{decode_whole, look_alike};
use tresor_vocabulary::quantity::parse_size;

use super::machines::MachinesTable;
use super::stores::StoreTable;
use super::values::{check_cores, check_level, parse_log_format, parse_patience, parse_target};
use crate::error::CliError;
use crate::otlp::Endpoint;

const FILE_MAX: u64 = 1 << 20;

/// The settings in the file. Unknown keys are errors. Relative paths are relative to the home.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FileConfig {
    /// The vault that commands work with.
    pub vault: Option<String>,
    /// The cluster that commands work with: the name of a login, addresses, or a socket.
    pub cluster: Option<String>,
    /// How long to retry calls to an unreachable cluster: "30s".
    pub cluster_patience: Option<String>,
    /// The log level (off, error, warn, info, debug, trace) or a filter.
    pub log: Option<String>,
    /// `human` or `json`.
    pub log_format: Option<String>,
    /// Where to send spans: the URL of an OpenTelemetry collector.
    pub otlp: Option<String>,
    /// The file for a backup's metrics, in the format of Prometheus.
    pub metrics_file: Option<PathBuf>,
    /// The file whose first line is the passphrase.
    pub passphrase_file: Option<PathBuf>,
    pub key_managers: Option<PathBuf>,
    /// Cores that a job uses. Default: all.
    pub cores: Option<usize>,
    /// The zstd level for data, 1 to 19. Default: 1.
    pub(crate) compression_level: Option<i32>,
    /// The bound of the worker's cache of recipes and manifests: "4GiB".
    pub(crate) metadata_cache: Option<String>,
    /// Settings for backups of VMs on this host.
    pub machines: MachinesTable,
    /// Connection settings of stores, by URL. The longest key that is a prefix of a vault's URL applies.
    pub stores: BTreeMap<String, StoreTable>,
}

impl FileConfig {
    /// Reads the file of a home. Without a file there are no settings.
    pub fn load(home: &Path) -> Result<Self, CliError> {
        let path = home.join("config.toml");
        let file = match std::fs::File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(source) => return Err(CliError::file("read", &path)(source)),
        };
        let mut bytes = Vec::new();
        let wrong = |why: String| CliError::Settings {
            problems: vec![format!("{} {why}", path.display())],
        };
        match file.take(FILE_MAX + 1).read_to_end(&mut bytes) {
            Ok(length) if length as u64 > FILE_MAX => Err(wrong(format!("is larger than {FILE_MAX} bytes"))),
            Ok(_) => match decode_whole(&bytes) {
                Ok(text) => Self::parse(&text, &path),
                Err(why) => Err(wrong(why.to_string())),
            },
            Err(source) => Err(CliError::file("read", &path)(source)),
        }
    }

    /// Parses the file's text. The error gives the line number and the cause, but not the line, which may contain a secret.
    pub fn parse(text: &str, path: &Path) -> Result<Self, CliError> {
        toml::from_str(text).map_err(|error| {
            let line = error.span().map_or(1, |span| {
                text.bytes().take(span.start).filter(|b| *b == b'\n').count() + 1
            });
            // The parser treats an invisible or look-alike character as part of a name or value, and the user cannot see it.
            let odd = text
                .lines()
                .nth(line - 1)
                .and_then(|line| look_alike(&line.replace('\t', " ")));
            let odd = odd.map_or_else(String::new, |odd| {
                format!("; the line contains {odd}, which looks like another character or like nothing")
            });
            CliError::Settings {
                problems: vec![format!(
                    "{} line {line}: {}{odd}",
                    path.display(),
                    without_value(error.message())
                )],
            }
        })
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut check = |key: &str, result: Result<(), String>| {
            if let Err(why) = result {
                problems.push(format!("config.toml: {key}: {why}"));
            }
        };
        let text = |text: &Option<String>, check: fn(&str) -> Result<(), String>| text.as_deref().map_or(Ok(()), check);
        check("cluster", text(&self.cluster, |text| parse_target(text).map(drop)));
        check(
            "cluster_patience",
            text(&self.cluster_patience, |text| parse_patience(text).map(drop)),
        );
        check("cores", self.cores.map_or(Ok(()), check_cores));
        check("compression_level", self.compression_level.map_or(Ok(()), check_level));
        check(
            "metadata_cache",
            text(&self.metadata_cache, |size| parse_size(size).map(drop)),
        );
        check(
            "log_format",
            text(&self.log_format, |word| parse_log_format(word).map(drop)),
        );
        check("otlp", text(&self.otlp, |url| url.parse::<Endpoint>().map(drop)));
        for (key, why) in self.machines.problems() {
            check(key, Err(why));
        }
        for (url, table) in &self.stores {
            for why in table.problems() {
                check(&format!("stores.{url:?}"), Err(why));
            }
        }
        problems
    }
}

/// The parser's message without the value, which may be a secret: `invalid type: string "…", expected u32`.
fn without_value(message: &str) -> String {
    let Some((what, rest)) = message.split_once(": ") else {
        return message.to_owned();
    };
    if !what.starts_with("invalid ") {
        return message.to_owned();
    }
    match rest.rsplit_once("expected ") {
        Some((_, expected)) => format!("{what}, expected {}", in_words(expected)),
        None => what.to_owned(),
    }
}

/// Translates the parser's type name into words for users.
fn in_words(expected: &str) -> &str {
    match expected {
        "usize" | "u32" => "a whole number from 0, without quotes",
        "i32" => "a whole number, without quotes",
        "a boolean" => "true or false, without quotes",
        "a string" | "path string" => "a text in quotes",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    #[test]
    fn an_unknown_key_is_refused_with_its_line() {
        let error = FileConfig::parse("cores = 2\n\ncolour = 1\n", Path::new("/h/config.toml")).unwrap_err();
        let text = error.to_string();
        assert!(
            text.starts_with("/h/config.toml line 3: unknown field `colour`"),
            "{text}"
        );
    }

    #[test]
    fn a_value_of_another_kind_is_refused_with_how_it_is_written() {
        for (text, says) in [
            ("cores = \"3\"\n", "a whole number from 0, without quotes"),
            ("compression_level = \"3\"\n", "a whole number, without quotes"),
            ("vault = 3\n", "a text in quotes"),
            ("passphrase_file = 3\n", "a text in quotes"),
            (
                "[stores.\"s3://b\"]\nallow_http = \"yes\"\n",
                "true or false, without quotes",
            ),
        ] {
            let error = FileConfig::parse(text, Path::new("c")).unwrap_err().to_string();
            assert!(error.ends_with(&format!("expected {says}")), "{error}");
        }
    }

    #[test]
    fn a_character_of_a_web_page_is_named() {
        for (text, odd) in [
            ("cores =\u{a0}3\n", Some("U+00A0")),
            ("cores = 3\nvault = \u{201c}main\u{201d}\n", Some("U+201C")),
            ("\u{200b}vault = \"main\"\n", Some("U+200B")),
            ("\0\0\0\0", Some("U+0000")),
            ("# a\u{a0}note\n\tvault = main\r\n", None),
        ] {
            let error = FileConfig::parse(text, Path::new("c")).unwrap_err().to_string();
            let named = error.split_once("the line contains ").map(|(_, rest)| &rest[..6]);
            assert_eq!(named, odd, "{error}");
        }
    }

    #[test]
    fn the_file_is_read_as_editors_and_powershell_save_it() {
        let home = tempfile::tempdir().unwrap();
        let text = "# für Tresor\r\ncores = 3\r\n";
        let utf16 = [0xfeff].into_iter().chain(text.encode_utf16());
        for bytes in [
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            utf16.flat_map(u16::to_le_bytes).collect(),
        ] {
            std::fs::write(home.path().join("config.toml"), bytes).unwrap();
            assert_eq!(FileConfig::load(home.path()).unwrap().cores, Some(3));
        }
        std::fs::write(home.path().join("config.toml"), b"cores = 3\n# f\xfcr Tresor\n").unwrap();
        let error = FileConfig::load(home.path()).unwrap_err().to_string();
        assert!(error.contains("config.toml line 2 is neither UTF-8"), "{error}");
    }

    #[test]
    fn a_secret_in_the_wrong_place_is_refused_and_not_repeated() {
        for text in [
            "[stores.\"s3://b\"]\nsecret_access_key = \"hunter2\"\n",
            "[stores.\"s3://b\"]\nsecret_access_key_file = \"hunter2\" hunter2\n",
            "[stores.\"s3://b\"]\nregion = hunter2\n",
            "cores = \"hunter2\"\n",
        ] {
            let error = FileConfig::parse(text, Path::new("c")).unwrap_err().chain();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
