//! Resolves and opens recovery points for file-level restore.

use std::path::PathBuf;

use jiff::Timestamp;
use tresor_cli_base::app::App;
use tresor_cli_base::args::OpenFilesArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::config::read_bytes;
use tresor_cli_base::error::CliError;
use tresor_cli_base::resolve::find_item;
use tresor_proto::v1::{self, ListPointsRequest};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::human;
use tresor_worker::guest_files::{
    Archived, Entries, GuestPath, Image, OpenPoint, Passphrases, RemotePoint, Tree, Volume, image,
};
use tresor_worker::home::{KnownPoint, OpenVault, Points};
use zeroize::Zeroizing;

use super::cluster;
use crate::point::named_point;

/// Reads one passphrase from the first line of each file.
pub(super) fn passphrases(files: &[PathBuf]) -> Result<Passphrases, CliError> {
    let first_line = |path: &PathBuf| {
        let bytes = read_bytes(path)?;
        let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        Ok(Zeroizing::new(line.strip_suffix(b"\r").unwrap_or(line).to_vec()))
    };
    files.iter().map(first_line).collect()
}

pub(super) struct Point {
    pub(super) id: String,
    pub(super) item: String,
    /// RFC 3339.
    pub(super) time: String,
}

impl Point {
    /// The creation time. An unparsable time sorts before all others.
    pub(super) fn made(&self) -> Timestamp {
        self.time.parse().unwrap_or(Timestamp::MIN)
    }

    /// The display name: item and time.
    pub(super) fn name(&self) -> String {
        human::plain(&format!("{} of {}", self.item, self.time))
    }
}

impl From<&Manifest> for Point {
    fn from(manifest: &Manifest) -> Self {
        Self {
            id: manifest.point.to_string(),
            item: manifest.item_name.clone(),
            time: manifest.time.clone(),
        }
    }
}

impl From<v1::Point> for Point {
    fn from(point: v1::Point) -> Self {
        Self {
            id: point.id,
            item: point.item_name,
            time: point.time,
        }
    }
}

/// Where files are read.
pub(super) enum Source {
    /// In this process.
    Here(Box<LocalFileSource>),
    /// On a cluster worker. The string is the requested worker's name, or empty.
    There(Box<Cluster>, String),
}

pub(super) struct LocalFileSource {
    vault: OpenVault,
    points: Points,
    image: Image,
}

pub(super) struct BrowsablePoint {
    pub(super) reader: Reader,
    pub(super) volumes: Vec<Volume>,
    /// Why some files may be missing.
    pub(super) complaint: Option<String>,
}

pub(super) enum Reader {
    Here(OpenPoint),
    There(Box<RemotePoint>),
}

impl Reader {
    pub(super) async fn list(&self, tree: &Tree, path: &GuestPath) -> Result<Entries, CliError> {
        Ok(match self {
            Self::Here(point) => point.list(tree, path).await?,
            Self::There(point) => point.list(tree, path).await?,
        })
    }

    pub(super) async fn find(&self, pattern: &[u8]) -> Result<Entries, CliError> {
        Ok(match self {
            Self::Here(point) => point.find(pattern).await?,
            Self::There(point) => point.find(pattern).await?,
        })
    }

    pub(super) async fn archive(&self, tree: &Tree, path: &GuestPath) -> Result<Archived, CliError> {
        Ok(match self {
            Self::Here(point) => point.archive(tree, path).await?,
            Self::There(point) => point.archive(tree, path).await?,
        })
    }

    /// Returns the allocated size of the files in bytes, and their archive.
    pub(super) async fn measured_archive(&self, tree: &Tree, path: &GuestPath) -> Result<(u64, Archived), CliError> {
        Ok(match self {
            Self::Here(point) => (point.room(tree, path).await?, point.archive(tree, path).await?),
            Self::There(point) => point.measured_archive(tree, path).await?,
        })
    }
}

impl Source {
    pub(super) async fn new(app: &App, args: &OpenFilesArgs) -> Result<Self, CliError> {
        if let Some(cluster) = app.cluster()?.filter(|cluster| !cluster.is_of_home()) {
            return Ok(Self::There(Box::new(cluster), args.worker.clone().unwrap_or_default()));
        }
        app.refuse(args.worker.is_some(), "--worker")?;
        // Look for the file-restore image first: without it, opening the vault is pointless.
        let image = image()?;
        let vault = app.open_for_reading("files", None).await?;
        app.secrets.stop_at_revocation(&vault);
        let points = app.points(&vault).await?;
        Ok(Self::Here(Box::new(LocalFileSource { vault, points, image })))
    }

    pub(super) async fn point(&self, app: &App, text: &str) -> Result<Point, CliError> {
        match self {
            Self::Here(here) => Ok(Point::from(&app.resolve(&here.points, text)?.manifest)),
            Self::There(cluster, _) => {
                let name = named_point(app, cluster, text).await?;
                Ok(cluster.get_point(&name).await?.into())
            }
        }
    }

    /// An item's points, newest first, without soft-deleted ones.
    pub(super) async fn points_of(&self, app: &App, item: &str) -> Result<Vec<Point>, CliError> {
        match self {
            Self::Here(here) => {
                let points = &here.points.points;
                let missing = || VaultError::NotThere("item", item.to_owned());
                let id = find_item(points, item)?.ok_or_else(missing)?;
                let is_meant = |known: &&KnownPoint| known.manifest.item == id && known.removed_at.is_none();
                Ok(points
                    .iter()
                    .filter(is_meant)
                    .map(|known| Point::from(&known.manifest))
                    .collect())
            }
            Self::There(cluster, _) => {
                let request = ListPointsRequest {
                    vault: app.meant_vault(cluster)?,
                    item: item.to_owned(),
                    ..Default::default()
                };
                let listed = cluster.points(request, None).await?;
                Ok(listed.rows.into_iter().map(Point::from).collect())
            }
        }
    }

    /// Opens a point. This takes some seconds, or half a minute on a host without KVM.
    pub(super) async fn open(
        &self,
        app: &App,
        point: &Point,
        passphrases: &Passphrases,
    ) -> Result<BrowsablePoint, CliError> {
        match self {
            Self::Here(here) => {
                let mut known = here.points.points.iter();
                let known = known.find(|known| known.manifest.point.to_string() == point.id);
                let manifest = &known.expect("the point is one of these").manifest;
                app.point_reads.begin(&here.vault.vault, manifest.point);
                let _bar = app.screen.follow(&point.item);
                let opening = OpenPoint::open(&here.vault.reader, manifest, &here.image, passphrases);
                let opened = Box::pin(opening).await?;
                Ok(BrowsablePoint {
                    volumes: opened.volumes().to_vec(),
                    complaint: opened.complaint().map(human::plain),
                    reader: Reader::Here(opened),
                })
            }
            Self::There(cluster, worker) => {
                let opening = cluster::open(app, cluster, point, worker, passphrases);
                let (opened, volumes, complaint) = Box::pin(opening).await?;
                Ok(BrowsablePoint {
                    reader: Reader::There(Box::new(opened)),
                    volumes,
                    complaint: complaint.as_deref().map(human::plain),
                })
            }
        }
    }
}
