//! Opens, creates and deletes the database, and translates its errors.
//!
//! Nothing here deletes or replaces a database on its own. An unusable one gives [`IndexError::Stale`], and the caller deletes and rebuilds it.

use std::fs;
use std::io;
use std::path::Path;

use rocksdb::{Cache, ColumnFamily, DB, ErrorKind, Options};
use tresor_vocabulary::failure::Kind;

use super::{fill, options};
use crate::index::IndexError;

pub(super) struct OpenDatabase {
    pub(super) db: DB,
    /// Tests read RocksDB's statistics from it.
    #[cfg(test)]
    pub(super) options: Options,
    pub(super) cache: Cache,
}

pub(super) fn open(path: &Path, mut options: Options) -> Result<OpenDatabase, IndexError> {
    if !path.join("CURRENT").exists() {
        // RocksDB would treat the directory as empty, and remove the files in it.
        return Err(IndexError::Stale(format!("there is none at {}", path.display())));
    }
    // A WAL file always exists, even after a crash. RocksDB notices missing older WAL files, but not a missing last one.
    if !names(path)?.iter().any(|name| name.ends_with(".log")) {
        return Err(IndexError::Stale("its log is gone".into()));
    }
    fill::clear(path)?;
    let found = DB::list_cf(&options, path).map_err(refused)?;
    if let Some(name) = found.iter().find(|name| !options::FAMILIES.contains(&name.as_str())) {
        return Err(IndexError::Stale(format!("it has a table {name:?} of another version")));
    }
    options.create_if_missing(false);
    open_families(path, &options)
}

pub(super) fn create(path: &Path, mut options: Options) -> Result<OpenDatabase, IndexError> {
    fs::create_dir_all(path).map_err(|e| io_trouble("make the directory", e))?;
    for name in names(path)? {
        if name == "CURRENT" || name.starts_with("MANIFEST-") || name.ends_with(".sst") || name.ends_with(".log") {
            return Err(IndexError::Stale(format!("there is one already at {}", path.display())));
        }
    }
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_error_if_exists(true);
    open_families(path, &options)
}

fn open_families(path: &Path, options: &Options) -> Result<OpenDatabase, IndexError> {
    let cache = Cache::new_hyper_clock_cache(options::CACHE_BYTES, 0);
    let db = DB::open_cf_descriptors(options, path, options::families(&cache)).map_err(refused)?;
    Ok(OpenDatabase {
        db,
        #[cfg(test)]
        options: options.clone(),
        cache,
    })
}

/// Removes the database's files, and the directory if it is then empty.
pub(super) fn destroy(path: &Path) -> Result<(), IndexError> {
    if !path.exists() {
        return Ok(());
    }
    fill::clear(path)?;
    DB::destroy(&options::database(), path).map_err(|e| {
        let error = refused(e);
        // If files cannot be removed, another rebuild does not help.
        if let IndexError::Stale(why) = error {
            return IndexError::database("remove its files", Kind::Invalid, why);
        }
        error
    })?;
    match fs::remove_dir(path) {
        Err(e) if !matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty) => {
            Err(io_trouble("remove the directory", e))
        }
        _ => Ok(()),
    }
}

fn names(path: &Path) -> Result<Vec<String>, IndexError> {
    let files = fs::read_dir(path).map_err(|e| io_trouble("list the directory", e))?;
    let name = |file: io::Result<fs::DirEntry>| file.map(|file| file.file_name().to_string_lossy().into_owned());
    files
        .map(name)
        .collect::<io::Result<_>>()
        .map_err(|e| io_trouble("list the directory", e))
}

pub(super) fn family<'a>(db: &'a DB, name: &str) -> &'a ColumnFamily {
    db.cf_handle(name).expect("all tables were opened")
}

/// Classifies an error of an open database.
pub(super) fn trouble(what: &'static str, error: rocksdb::Error) -> IndexError {
    let text: &str = error.as_ref();
    if error.kind() == ErrorKind::Corruption {
        return IndexError::Stale(format!("it is damaged: {text}"));
    }
    // RocksDB passes on the system's reason only as text.
    let kind = if text.contains("No space left") || text.contains("quota exceeded") {
        Kind::Full
    } else if text.contains("Permission denied") || text.contains("Read-only file system") {
        Kind::Denied
    } else {
        Kind::Retry
    };
    IndexError::database(what, kind, error)
}

/// Classifies an error from opening the database.
fn refused(error: rocksdb::Error) -> IndexError {
    let text: &str = error.as_ref();
    if error.kind() == ErrorKind::IOError && text.contains("/LOCK: ") {
        let held = ["No locks available", "Resource temporarily unavailable", "lock hold by"];
        if held.iter().any(|words| text.contains(words)) {
            return IndexError::Locked;
        }
    }
    let unusable = match error.kind() {
        ErrorKind::InvalidArgument | ErrorKind::NotFound | ErrorKind::NotSupported => true,
        // A file is missing.
        ErrorKind::IOError => text.contains("No such file or directory"),
        _ => false,
    };
    if unusable {
        return IndexError::Stale(format!("it cannot be opened: {text}"));
    }
    trouble("open it", error)
}

pub(super) fn io_trouble(what: &'static str, error: io::Error) -> IndexError {
    let kind = Kind::of_system(&error).unwrap_or(Kind::Retry);
    IndexError::database(what, kind, error)
}
