//! Reads the secrets that a configuration file names, and says where each really came from.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tresor_cli_base::config::read_text;
use tresor_cli_base::error::CliError;
use tresor_coordinator::view::config::{SecretFile, secret_files};

#[derive(Default)]
pub(crate) struct Secrets {
    /// By the names that the configuration uses.
    pub contents: BTreeMap<String, String>,
    pub sources: Vec<SecretSource>,
    /// The real file of each name; none if it is missing.
    paths: BTreeMap<String, Option<PathBuf>>,
}

pub(crate) struct SecretSource {
    pub named: SecretFile,
    /// Absolute, with all links resolved.
    path: PathBuf,
    /// The file is not below the configuration's directory.
    pub is_outside: bool,
}

impl Secrets {
    /// Names are relative to the configuration at `path`. The cluster says which missing files it needs.
    pub(crate) fn read(&mut self, text: &str, path: &Path) -> Result<(), CliError> {
        let resolved = |path: &Path| path.canonicalize().map_err(CliError::file("read", path));
        let directory = path.with_file_name(".");

        for named in secret_files(text) {
            let path = directory.join(&named.name);
            let path = path.is_file().then(|| resolved(&path)).transpose()?;
            // The cluster knows a secret by its name, so one channel would get the other's.
            if *self.paths.entry(named.name.clone()).or_insert_with(|| path.clone()) != path {
                return Err(CliError::usage(format!(
                    "files in two directories name the secret {:?}; rename one of them",
                    named.name
                )));
            }
            if let Some(path) = path {
                let is_outside = !path.starts_with(resolved(&directory)?);
                self.contents
                    .insert(named.name.clone(), read_text(&path)?.trim().to_owned());
                self.sources.push(SecretSource {
                    named,
                    path,
                    is_outside,
                });
            }
        }
        Ok(())
    }
}

impl SecretSource {
    pub(crate) fn note(&self) -> String {
        let SecretFile { channel, setting, .. } = &self.named;
        let place = if self.is_outside {
            ", outside the configuration's directory"
        } else {
            ""
        };
        format!(
            "channel {channel} reads its {setting} from {}{place}",
            self.path.display()
        )
    }
}
