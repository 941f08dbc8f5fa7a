//! Reads `NAME.toml` in the directory of providers.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use tresor_vocabulary::ids::is_name;
use tresor_vocabulary::trusted_program::find;

use crate::libvirt::CephAccess;
use crate::protocol::{ProviderError, Result};

pub const PROVIDERS: &str = "/etc/tresor/providers";
pub const OFFERS: &str = "/run/tresor/offers";
/// Where packages install the shipped providers.
const SHIPPED: &str = "/usr/lib/tresor/providers";
/// Parts of the names of settings whose values stay out of logs.
const SECRET_WORDS: [&str; 3] = ["password", "secret", "token"];
/// The value of `program` for the built-in provider.
pub(crate) const RBD: &str = "rbd";
/// The exact diff of some TiB fits into this, and so does a checkpoint with VSS.
const TIMEOUT_SECONDS: u32 = 900;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub(crate) program: PathBuf,
    timeout_seconds: Option<NonZeroU32>,
    #[serde(default)]
    pub(crate) settings: Map<String, Value>,
    pub libvirt: Option<CephAccess>,
}

impl Config {
    /// ◆ Only root may be able to change the file and its program.
    pub fn load(folder: &Path, name: &str) -> Result<Self> {
        if !is_name(name) {
            return Err(ProviderError::invalid(format!(
                "{name:?} is no provider's name: use 2 to 50 letters, digits and hyphens"
            )));
        }
        let path = find("provider", folder, &format!("{name}.toml"))
            .map_err(|why| ProviderError::invalid(why).with_hint("`tresor provider list` shows the providers"))?;
        let wrong = |why: String| ProviderError::invalid(format!("{}: {why}", path.display()));
        let text = std::fs::read_to_string(&path).map_err(|error| wrong(error.to_string()))?;
        // The parser's full text would quote the line, which may have a secret.
        let mut config: Self = toml::from_str(&text).map_err(|error| {
            let line = text
                .bytes()
                .take(error.span().map_or(0, |span| span.start))
                .filter(|byte| *byte == b'\n')
                .count()
                + 1;
            wrong(format!("line {line}: {}", error.message()))
        })?;
        if config.program != Path::new(RBD) {
            let program = folder.join(&config.program);
            let name = program.file_name().unwrap_or_default().to_string_lossy();
            config.program = find("program", program.parent().unwrap_or(folder), &name).map_err(wrong)?;
        }
        Ok(config)
    }

    /// How long the provider may take for one answer.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds.map_or(TIMEOUT_SECONDS, NonZeroU32::get).into())
    }

    /// A provider's text as one short line, without the secrets of its settings.
    pub(crate) fn redact(&self, text: &str) -> String {
        let secrets = self.settings.iter().filter(|(key, _)| is_secret(key));
        let secrets = secrets
            .filter_map(|(_, value)| value.as_str())
            .filter(|secret| !secret.is_empty());
        let text = secrets.fold(text.trim().to_owned(), |text, secret| text.replace(secret, "***"));
        text.chars()
            .map(|c| if c.is_control() { ' ' } else { c })
            .take(700)
            .collect()
    }
}

fn is_secret(key: &str) -> bool {
    SECRET_WORDS.iter().any(|word| key.contains(word))
}

/// The text of a new provider's file. A value that reads as a boolean or an integer becomes one.
#[doc(hidden)]
pub fn file_text(program: &str, settings: &[(String, String)]) -> Result<String> {
    if let Some((key, _)) = settings.iter().find(|(key, _)| is_secret(key)) {
        let error = ProviderError::invalid(format!(
            "the setting {key} is a secret, and others can see a command line"
        ));
        return Err(error.with_hint("write the provider's file yourself"));
    }
    let program = match program {
        RBD => PathBuf::from(RBD),
        _ if program.contains('/') => std::path::absolute(program)?,
        _ => Path::new(SHIPPED).join(program),
    };
    let typed = |text: &str| {
        let value = text.parse().map(toml::Value::Boolean).ok();
        let value = value.or_else(|| text.parse().map(toml::Value::Integer).ok());
        value.unwrap_or_else(|| text.into())
    };
    let settings = toml::Table::from_iter(settings.iter().map(|(key, text)| (key.clone(), typed(text))));
    let file = toml::Table::from_iter([
        (String::from("program"), program.display().to_string().into()),
        (String::from("settings"), settings.into()),
    ]);
    Ok(file.to_string())
}

/// All providers in a directory.
pub fn all(folder: &Path) -> BTreeMap<String, Result<Config>> {
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let names = files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".toml")?.to_owned()));
    names.map(|name| (name.clone(), Config::load(folder, &name))).collect()
}
