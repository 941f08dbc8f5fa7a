//! Joins the files of a configuration into the one text that the cluster checks, and finds the file of each line.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use tresor_cli_base::error::CliError;
use tresor_coordinator::view::config::LARGE_FILE_BYTES_MAX;
use tresor_vocabulary::human;

use crate::secret_files::Secrets;

/// Ends a loop of symbolic links.
const DEPTH_MAX: usize = 16;
const STANDARD_INPUT: &str = "-";

#[derive(Default)]
pub(crate) struct ConfigFiles {
    pub text: String,
    pub secrets: Secrets,
    /// Each file with entries, and its number of lines.
    files: Vec<(PathBuf, usize)>,
    /// The files and the named directories without entries.
    empty: Vec<PathBuf>,
}

impl ConfigFiles {
    /// Each of `paths` is a file, a directory or standard input.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, CliError> {
        let mut config = Self::default();
        for path in paths {
            if path.is_dir() && path != Path::new(STANDARD_INPUT) {
                let known = config.files.len();
                config.add_directory(path, 0)?;
                if config.files.len() == known {
                    config.empty.push(path.clone());
                }
            } else {
                config.add_file(path)?;
            }
        }
        Ok(config)
    }

    /// ◆ The program that writes a file may have failed. Pruning would then end the backups of that file's items.
    pub(crate) fn check_none_empty(&self) -> Result<(), CliError> {
        match self.empty.first() {
            Some(path) => Err(CliError::usage_hint(
                format!("{} has no entries, so --prune refuses it", name(path)),
                "leave it out if it should be empty; `tresor export` prints the present configuration",
            )),
            None => Ok(()),
        }
    }

    /// The file and its own line, for a line of the joined text.
    pub(crate) fn locate(&self, mut line: usize) -> Option<(String, usize)> {
        for (path, lines) in &self.files {
            if line <= *lines {
                return Some((name(path), line));
            }
            line -= lines;
        }
        None
    }

    /// Hidden names are skipped. They include `.git`, and the second copy in a volume of Kubernetes.
    fn add_directory(&mut self, directory: &Path, depth: usize) -> Result<(), CliError> {
        if depth > DEPTH_MAX {
            return Err(CliError::usage(format!(
                "{} is more than {DEPTH_MAX} directories deep",
                name(directory)
            )));
        }
        let entries = directory.read_dir().and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(CliError::file("read", directory))?;
        entries.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
        entries.sort_by_key(std::fs::DirEntry::file_name);
        for path in entries.iter().map(std::fs::DirEntry::path) {
            // A broken link is an error, because it may stand for a directory of items.
            if path.metadata().map_err(CliError::file("read", &path))?.is_dir() {
                self.add_directory(&path, depth + 1)?;
            } else if path
                .extension()
                .is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
            {
                self.add_file(&path)?;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path) -> Result<(), CliError> {
        let text = read_text(path)?;
        let mut statements = text
            .lines()
            .map(|line| line.split('#').next().unwrap_or_default().trim());
        let Some(first) = statements.find(|line| !line.is_empty()) else {
            self.empty.push(path.to_owned());
            return Ok(());
        };
        // Anything else would continue the last entry of the file before.
        let begins_entry = first.starts_with("[[") && !first.contains('.');
        if !begins_entry && !self.files.is_empty() {
            return Err(CliError::usage(format!(
                "{} must begin with a header such as [[item]], because it is one of several files",
                name(path)
            )));
        }
        if self.text.len() + text.len() >= LARGE_FILE_BYTES_MAX {
            return Err(too_large(path));
        }
        self.secrets.read(&text, path)?;
        self.text.push_str(&text);
        self.text.push('\n');
        self.files.push((path.to_owned(), text.split('\n').count()));
        Ok(())
    }
}

fn name(path: &Path) -> String {
    match path == Path::new(STANDARD_INPUT) {
        true => String::from("standard input"),
        false => human::plain(&path.display().to_string()),
    }
}

fn too_large(path: &Path) -> CliError {
    let limit = human::size(LARGE_FILE_BYTES_MAX as u64);
    CliError::usage(format!(
        "{} is too large; a configuration may have {limit} at most",
        name(path)
    ))
}

fn read_text(path: &Path) -> Result<String, CliError> {
    let failed = CliError::file("read", path);
    let input: Box<dyn Read> = match path == Path::new(STANDARD_INPUT) {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(failed)?),
    };
    let mut bytes = Vec::new();
    input
        .take(LARGE_FILE_BYTES_MAX as u64)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    if bytes.len() == LARGE_FILE_BYTES_MAX {
        return Err(too_large(path));
    }
    match tresor_storage::text::decode_whole(&bytes) {
        Ok(text) => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        Err(error) => Err(CliError::usage_hint(
            format!("{}: line {} is neither UTF-8 nor UTF-16", name(path), error.line),
            "save the file as UTF-8",
        )),
    }
}
