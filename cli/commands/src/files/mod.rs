//! `tresor files …`: file-level restore.
//!
//! In standalone mode this process reads the files (`source`). In a cluster a worker streams them to this process (`cluster`).

mod cluster;
mod find;
mod get;
mod output;
mod source;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use futures::TryStreamExt as _;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{FilesLsArgs, FilesVerb, OpenFilesArgs};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_cli_base::signals::Interrupts;
use tresor_vocabulary::human;
use tresor_worker::guest_files::{Entry, GuestPath, Tree, Volume};

use output::{FileOutput, VolumeOutput, files_table, volumes_table};
use source::{BrowsablePoint, Point, Source, passphrases};

pub async fn run(app: &App, verb: FilesVerb) -> Result<Answer, CliError> {
    match verb {
        FilesVerb::Ls(args) => Box::pin(ls(app, &args)).await,
        FilesVerb::Get(args) => Box::pin(get::get(app, &args)).await,
        FilesVerb::Tar(args) => Box::pin(get::tar(app, &args)).await,
        FilesVerb::Find(args) => Box::pin(find::run(app, &args)).await,
        FilesVerb::Volumes { point, open } => Box::pin(volumes(app, &point, &open)).await,
    }
}

/// Runs `work` until it completes or a signal arrives. Dropping the work removes its temporary resources.
async fn unless_interrupted<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let mut signals = Interrupts::listen()?;
    tokio::select! {
        done = work => done,
        _ = signals.next() => Err(CliError::Interrupted),
    }
}

fn guest_path(text: &OsStr) -> Result<GuestPath, CliError> {
    GuestPath::parse(text.as_bytes()).map_err(|error| CliError::usage(error.to_string()))
}

fn tree(disk: Option<&str>) -> Tree {
    disk.map_or(Tree::Machine, |disk| Tree::Volume(disk.to_owned()))
}

/// Opens a point, and warns if some of its files may be missing.
async fn open(app: &App, point: &str, args: &OpenFilesArgs) -> Result<(Point, BrowsablePoint), CliError> {
    let passphrases = passphrases(&args.passphrase_files)?;
    let source = Source::new(app, args).await?;
    let point = source.point(app, point).await?;
    let open = Box::pin(unless_interrupted(source.open(app, &point, &passphrases)));
    let open = open.await.doing(|| format!("could not open {}", point.name()))?;
    if let Some(complaint) = &open.complaint {
        app.screen
            .say(&format!("warning: some files may be missing: {complaint}"));
    }
    Ok((point, open))
}

/// Warns about locked volumes, because a missing file may be on one of them.
fn note_locked(app: &App, volumes: &[Volume]) {
    for volume in volumes.iter().filter(|volume| volume.is_locked) {
        if let Some(problem) = &volume.problem {
            app.screen.say(&human::plain(&format!(
                "warning: {} cannot be opened: {problem}",
                volume.name
            )));
        }
    }
    let locked: Vec<&str> = volumes
        .iter()
        .filter(|volume| volume.is_locked && volume.problem.is_none())
        .map(|volume| volume.name.as_str())
        .collect();
    if !locked.is_empty() {
        app.screen.say(&format!(
            "warning: {} cannot be read without its passphrase: --disk-passphrase-file FILE",
            human::plain(&locked.join(", "))
        ));
    }
}

#[derive(Serialize)]
struct FileListOutput {
    point: String,
    item: String,
    time: String,
    files: Vec<FileOutput>,
    /// False if an error cut the listing short.
    complete: bool,
}

async fn ls(app: &App, args: &FilesLsArgs) -> Result<Answer, CliError> {
    let path = guest_path(&args.path)?;
    let (point, open) = open(app, &args.point, &args.tree.open).await?;
    let doing = || format!("could not list {path} of {}", point.name());
    let tree = tree(args.tree.disk.as_deref());
    let mut files: Vec<Entry> = Vec::new();
    let listing = async {
        let mut found = open.reader.list(&tree, &path).await?;
        while let Some(more) = found.try_next().await? {
            files.extend(more);
        }
        Ok::<_, CliError>(())
    };
    let listed = Box::pin(unless_interrupted(listing)).await;
    let complete = match listed {
        // A partial listing is still useful.
        Err(error) if !files.is_empty() && !matches!(error, CliError::Interrupted) => {
            app.screen.say(&format!("error: {}", error.chain()));
            false
        }
        Err(error) => {
            note_locked(app, &open.volumes);
            return Err(error).doing(doing);
        }
        Ok(()) => true,
    };
    files.sort_by(|one, other| one.path.cmp(&other.path));
    let shown = FileListOutput {
        point: point.id,
        item: point.item,
        time: point.time,
        files: files.iter().map(FileOutput::from).collect(),
        complete,
    };
    let answer = app.screen.answer(&shown, || files_table(&shown.files));
    Ok(answer.with_code_if(!complete, Code::Damage))
}

#[derive(Serialize)]
struct Volumes {
    point: String,
    item: String,
    time: String,
    volumes: Vec<VolumeOutput>,
}

async fn volumes(app: &App, point: &str, args: &OpenFilesArgs) -> Result<Answer, CliError> {
    let (point, open) = open(app, point, args).await?;
    let shown = Volumes {
        point: point.id,
        item: point.item,
        time: point.time,
        volumes: open.volumes.into_iter().map(VolumeOutput::from).collect(),
    };
    Ok(app.screen.answer(&shown, || volumes_table(&shown.volumes)))
}
