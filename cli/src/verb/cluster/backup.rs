//! `tresor cluster backup`: writes the cluster's state into a new file.
//!
//! The file gets its name only after fsync. So an interrupted backup never looks complete, and no existing file is replaced.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::Serialize;
use tokio::fs::{File, OpenOptions};
use tokio::io::AsyncWriteExt as _;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ClusterBackupArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError, Refusal};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::BackupClusterRequest;
use tresor_vocabulary::{durable, human};

#[derive(Serialize)]
struct BackedUp {
    cluster: String,
    file: String,
    bytes: u64,
}

pub(super) async fn run(app: &App, args: &ClusterBackupArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("cluster backup")?;
    let doing = || format!("could not back up cluster {}", human::plain(cluster.name()));
    if args.file.symlink_metadata().is_ok() {
        return Err(exists(&args.file)).doing(doing);
    }
    let part = PartialFile::create(&args.file).await.doing(doing)?;
    let (_signals, cancel) = app.signals()?;
    let written = tokio::select! {
        written = Box::pin(write(&cluster, part)) => written,
        () = cancel.cancelled() => Err(CliError::Interrupted),
    };
    let shown = BackedUp {
        cluster: cluster.name().to_owned(),
        file: args.file.display().to_string(),
        bytes: written.doing(doing)?,
    };
    Ok(app.screen.answer(&shown, || {
        format!(
            "wrote the state of cluster {} to {} ({})\n\
             Keep this file in a safe place, and a copy of a coordinator's file cluster.key in another one. `tresor cluster restore` needs both.",
            human::plain(&shown.cluster),
            human::plain(&shown.file),
            human::size(shown.bytes)
        )
    }))
}

async fn write(cluster: &Cluster, mut part: PartialFile) -> Result<u64, CliError> {
    let mut stream = cluster.backup_cluster(BackupClusterRequest {}).await?;
    let mut bytes = 0;
    loop {
        let piece = match stream.message().await {
            Ok(Some(piece)) => piece.bytes,
            Ok(None) => break,
            // Do not retry: all pieces belong to one snapshot of the state, and a new stream would read another.
            Err(status) => return Err(ClusterError::Refused(Box::new(Refusal::from(&status))).into()),
        };
        part.file
            .write_all(&piece)
            .await
            .map_err(CliError::file("write", &part.part))?;
        bytes += piece.len() as u64;
    }
    if bytes == 0 {
        return Err(ClusterError::Answer {
            what: "the state is empty",
        }
        .into());
    }
    part.finish().await?;
    Ok(bytes)
}

/// An unfinished file. It is removed unless `finish` is called.
struct PartialFile {
    file: File,
    part: PathBuf,
    path: PathBuf,
    finished: bool,
}

fn exists(path: &Path) -> CliError {
    CliError::file("create", path)(io::Error::new(io::ErrorKind::AlreadyExists, "it exists already"))
}

impl PartialFile {
    async fn create(path: &Path) -> Result<Self, CliError> {
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(".part");
        let part = path.with_file_name(name);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&part)
            .await;
        Ok(Self {
            file: file.map_err(CliError::file("create", &part))?,
            part,
            path: path.to_owned(),
            finished: false,
        })
    }

    async fn finish(mut self) -> Result<(), CliError> {
        self.file.flush().await.map_err(CliError::file("write", &self.part))?;
        self.file
            .sync_all()
            .await
            .map_err(CliError::file("write", &self.part))?;
        let renamed = renameat_with(CWD, &self.part, CWD, &self.path, RenameFlags::NOREPLACE);
        renamed.map_err(|error| match error {
            rustix::io::Errno::EXIST => exists(&self.path),
            error => CliError::file("write", &self.part)(error.into()),
        })?;
        self.finished = true;
        durable::sync_folder_of(&self.path).map_err(CliError::file("write", &self.part))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.finished {
            // A part of the state is useless, and contains secrets.
            let _ = std::fs::remove_file(&self.part);
        }
    }
}
