//! `tresor files get` and `tar`.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Instant;

use futures::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{FilesGetArgs, FilesTarArgs};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::{Answer, Screen};
use tresor_proto::v1::NoteRestoreRequest;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::human;
use tresor_worker::guest_files::{Archived, FilesError, GuestPath, UnpackOptions, check_room, unpack};
use tresor_worker::home::host_name;
use tresor_worker::path_guard::{self, Write};

use super::{guest_path, note_locked, open, tree, unless_interrupted};

#[derive(Serialize)]
struct FileRestoreOutput {
    point: String,
    item: String,
    time: String,
    path: String,
    to: String,
    files: u64,
    bytes: u64,
    /// The kinds of files and metadata that could not be restored on this host.
    lacking: Vec<&'static str>,
    elapsed_ms: u64,
}

/// Reports the archive's progress in bytes.
fn watched(screen: &Screen, name: &str, archive: Archived) -> Archived {
    let (bar, mut bytes) = (screen.follow(name), 0);
    let watched = archive.inspect_ok(move |piece| {
        bytes += piece.len() as u64;
        bar.heard(&human::size(bytes), 0, 0);
    });
    watched.boxed()
}

pub(super) async fn get(app: &App, args: &FilesGetArgs) -> Result<Answer, CliError> {
    let begun = Instant::now();
    let path = guest_path(&args.path)?;
    let to = std::path::absolute(&args.to).map_err(CliError::file("find", &args.to))?;
    if args.dry_run {
        return Box::pin(plan(app, args, &path, &to)).await;
    }
    std::fs::create_dir_all(&to).map_err(CliError::file("create", &to))?;
    let (point, open) = open(app, &args.point, &args.tree.open).await?;
    note(app, &point.id, &to).await;
    let tree = tree(args.tree.disk.as_deref());
    let options = UnpackOptions {
        overwrite: args.overwrite,
        special: args.special,
    };
    let getting = async {
        let (need, archive) = open
            .reader
            .measured_archive(&tree, &path)
            .await
            .inspect_err(|_| note_locked(app, &open.volumes))?;
        // Overwriting frees the space of the replaced files, so skip the free space check.
        if !args.overwrite {
            check_room(&to, need).await?;
        }
        Ok::<_, CliError>(unpack(watched(&app.screen, &point.item, archive), &to, options).await?)
    };
    let got = Box::pin(unless_interrupted(getting)).await;
    let got = got.doing(|| format!("could not restore all of {path} of {}", point.name()))?;
    let shown = FileRestoreOutput {
        path: path.to_string(),
        to: to.display().to_string(),
        files: got.files,
        bytes: got.bytes,
        lacking: got.lacking.into_iter().collect(),
        elapsed_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
        point: point.id,
        item: point.item,
        time: point.time,
    };
    if !shown.lacking.is_empty() {
        app.screen.note(&format!(
            "the files could not get everything here that they have at the point: {}",
            shown.lacking.join(", ")
        ));
    }
    Ok(app.screen.answer(&shown, || text(&shown)))
}

fn text(shown: &FileRestoreOutput) -> String {
    human::plain(&format!(
        "{} of {}, {}: {} with {} to {} in {}",
        shown.path,
        shown.item,
        shown.time,
        human::many(usize::try_from(shown.files).unwrap_or(usize::MAX), "file"),
        human::size(shown.bytes),
        shown.to,
        human::elapsed(shown.elapsed_ms)
    ))
}

/// The output of `--dry-run`.
#[derive(Serialize)]
struct FileRestorePreview {
    point: String,
    item: String,
    time: String,
    path: String,
    /// The target path of the file or directory.
    to: String,
    dry_run: bool,
    /// Allocated size on disk.
    bytes: u64,
    exists: bool,
    /// Why the restore would be refused.
    refused: Option<String>,
    hint: Option<String>,
}

async fn plan(app: &App, args: &FilesGetArgs, path: &GuestPath, to: &Path) -> Result<Answer, CliError> {
    let (point, open) = open(app, &args.point, &args.tree.open).await?;
    let tree = tree(args.tree.disk.as_deref());
    let measuring = async {
        let measured = open.reader.measured_archive(&tree, path).await;
        // Dropping the unread archive ends its stream.
        let (bytes, _) = measured.inspect_err(|_| note_locked(app, &open.volumes))?;
        Ok::<_, CliError>(bytes)
    };
    let measured = Box::pin(unless_interrupted(measuring)).await;
    let bytes = measured.doing(|| format!("could not measure {path} of {}", point.name()))?;
    // The root of a tree has no name.
    let (place, exists) = match path.name().is_empty() {
        true => (to.to_owned(), false),
        false => {
            let place = to.join(OsStr::from_bytes(path.name()));
            let exists = place.symlink_metadata().is_ok();
            (place, exists)
        }
    };
    let protected = path_guard::check(&place, Write::Replace).err();
    let place = place.display().to_string();
    let refused = match protected {
        Some(refusal) => Some(FilesError::Write {
            path: place.clone(),
            source: refusal.into(),
        }),
        None if args.overwrite => None,
        None if exists => Some(FilesError::Exists(place.clone())),
        None => check_room(to, bytes).await.err(),
    };
    let shown = FileRestorePreview {
        point: point.id,
        item: point.item,
        time: point.time,
        path: path.to_string(),
        to: place,
        dry_run: true,
        bytes,
        exists,
        hint: refused.as_ref().and_then(FilesError::hint).map(str::to_owned),
        refused: refused.map(|refused| chain(&refused)),
    };
    Ok(app.screen.answer(&shown, || planned_text(&shown)))
}

fn planned_text(shown: &FileRestorePreview) -> String {
    let replaces = match shown.exists && shown.refused.is_none() {
        true => ", and replace what has the same names there",
        false => "",
    };
    let would = format!(
        "would restore {} of {}, {}: {} to {}{replaces}",
        shown.path,
        shown.item,
        shown.time,
        human::size(shown.bytes),
        shown.to
    );
    let mut text = human::plain(&would);
    if let Some(refused) = &shown.refused {
        text.push_str(&format!("\nit would be refused: {}", human::plain(refused)));
    }
    if let Some(hint) = &shown.hint {
        text.push_str(&format!("\nhint: {}", human::plain(hint)));
    }
    text
}

/// Records a file-level restore in the home's audit trail. In a cluster the worker records it.
async fn note(app: &App, point: &str, to: &Path) {
    let Some(node) = app.node_of_home() else { return };
    let request = NoteRestoreRequest {
        point: point.to_owned(),
        host: host_name(),
        path: to.to_string_lossy().into_owned(),
        ..Default::default()
    };
    if let Err(error) = node.note_restore(request).await {
        app.screen.say(&format!(
            "warning: could not note this restore in the audit trail: {error}"
        ));
    }
}

pub(super) async fn tar(app: &App, args: &FilesTarArgs) -> Result<Answer, CliError> {
    if app.screen.is_json() || app.screen.is_terminal() {
        return Err(CliError::usage_hint(
            "standard output gets an archive, which is neither JSON nor for a terminal",
            "write it into a file with `> FILE.tar`, or use `tresor files get POINT PATH`",
        ));
    }
    let path = guest_path(&args.path)?;
    let (point, open) = open(app, &args.point, &args.tree.open).await?;
    let tree = tree(args.tree.disk.as_deref());
    let writing = async {
        let archive = open
            .reader
            .archive(&tree, &path)
            .await
            .inspect_err(|_| note_locked(app, &open.volumes))?;
        let mut archive = watched(&app.screen, &point.item, archive);
        while let Some(piece) = archive.try_next().await? {
            // A slow reader of standard output must not block the async runtime.
            let written = tokio::task::spawn_blocking(move || io::stdout().lock().write_all(&piece)).await;
            match written.unwrap_or_else(|error| Err(io::Error::other(error))) {
                // The reader has closed the pipe, which is not an error.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                written => written.map_err(CliError::file("write to", "standard output"))?,
            }
        }
        io::stdout()
            .flush()
            .map_err(CliError::file("write to", "standard output"))
    };
    let written = Box::pin(unless_interrupted(writing)).await;
    written.doing(|| format!("could not read all of {path} of {}", point.name()))?;
    Ok(Answer::text(String::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_dry_run() {
        let planned = FileRestorePreview {
            point: "ab".repeat(16),
            item: String::from("web"),
            time: String::from("2026-03-10T12:00:00Z"),
            path: String::from("/etc/nginx"),
            to: String::from("/tmp/old/nginx"),
            dry_run: true,
            bytes: 3 << 20,
            exists: true,
            refused: None,
            hint: None,
        };
        insta::assert_snapshot!(planned_text(&planned), @"would restore /etc/nginx of web, 2026-03-10T12:00:00Z: 3.0 MiB to /tmp/old/nginx, and replace what has the same names there");
        let refused = FileRestorePreview {
            refused: Some(String::from("/tmp/old/nginx exists")),
            hint: Some(String::from("use --overwrite, or another directory")),
            ..planned
        };
        insta::assert_snapshot!(planned_text(&refused), @"
        would restore /etc/nginx of web, 2026-03-10T12:00:00Z: 3.0 MiB to /tmp/old/nginx
        it would be refused: /tmp/old/nginx exists
        hint: use --overwrite, or another directory
        ");
    }
}
