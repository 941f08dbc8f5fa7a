//! File-level restore: browse, search and download the files of a recovery point.

use askama::Template;
use axum::body::Body;
use tresor_proto::v1;
use tresor_vocabulary::escaped::{escaped, unescaped};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{FileKind, JobState};

use crate::ask::RequestContext;
use crate::file_reader::FileListing;
use crate::frame::{Frame, Section};
use crate::labels::{count, url};
use crate::reply::{PageError, Reply, page};

const ROWS: usize = 200;

#[derive(Debug, PartialEq, Eq)]
struct Row {
    name: String,
    /// The link's URL; empty if there is no link.
    to: String,
    /// For a directory, the URL of its tar archive.
    archive: String,
    icon: &'static str,
    size: String,
    modified: String,
    /// A symlink's target, or the type of a special file.
    about: String,
}

#[derive(Template)]
#[template(path = "files.html")]
struct Page {
    frame: Frame,
    item: String,
    item_url: String,
    time: String,
    point: String,
    volume: String,
    /// The search text.
    text: String,
    /// Progress text while the point is being opened; empty once it is open.
    waits: String,
    /// Breadcrumbs, outermost first.
    above: Vec<(String, String)>,
    /// The URL of this directory's tar archive.
    archive: String,
    volumes: Vec<Volume>,
    rows: Vec<Row>,
    /// A warning about the listing.
    note: String,
    range: String,
    back: String,
    next: String,
}

struct Volume {
    name: String,
    to: String,
    about: String,
}

/// The URL for a path in a point.
fn place(path: &str, point: &str, volume: &str, at: &[u8]) -> String {
    url(path, &[("point", point), ("volume", volume), ("path", &escaped(at))])
}

fn join(folder: &[u8], name: &[u8]) -> Vec<u8> {
    let folder = folder.strip_suffix(b"/").unwrap_or(folder);
    [folder, b"/", name].concat()
}

fn last_name(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

/// The breadcrumbs of a path, outermost first.
fn above(point: &str, volume: &str, path: &[u8]) -> Vec<(String, String)> {
    let root = if volume.is_empty() { "VM" } else { volume };
    let mut above = vec![(root.to_owned(), place("/files", point, volume, b"/"))];
    let mut at = b"/".to_vec();
    for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
        at = join(&at, name);
        above.push((escaped(name), place("/files", point, volume, &at)));
    }
    above
}

/// `by_name`: show only the file's name, as in a directory listing, instead of the full path.
fn row(frame: &Frame, point: &str, volume: &str, file: &v1::FileFound, by_name: bool) -> Row {
    let name = if by_name { last_name(&file.path) } else { &file.path };
    let (is_folder, is_file) = (
        file.kind() == Some(FileKind::Folder),
        file.kind() == Some(FileKind::File),
    );
    let time = jiff::Timestamp::from_second(file.modified).ok();
    Row {
        name: escaped(name),
        to: match file.kind() {
            Some(FileKind::Folder) => place("/files", point, volume, &file.path),
            Some(FileKind::File | FileKind::Link) => place("/files/get", point, volume, &file.path),
            Some(FileKind::Special) | None => String::new(),
        },
        archive: match is_folder {
            true => place("/files/archive", point, volume, &file.path),
            false => String::new(),
        },
        icon: if is_folder { "folder" } else { "file" },
        size: if is_file { human::size(file.size) } else { String::new() },
        modified: time
            .map(|time| frame.clock.short(&time.to_string()))
            .unwrap_or_default(),
        about: match file.kind() {
            Some(FileKind::File | FileKind::Folder) => String::new(),
            Some(FileKind::Link) => format!("→ {}", escaped(&file.target)),
            Some(FileKind::Special) | None => file.kind.clone(),
        },
    }
}

/// Directories first, then by name.
fn sort(files: &mut [v1::FileFound]) {
    files.sort_by(|one, other| {
        let key = |file: &v1::FileFound| file.kind() != Some(FileKind::Folder);
        key(one).cmp(&key(other)).then_with(|| one.path.cmp(&other.path))
    });
}

fn volumes(point: &str, found: &v1::VolumesFound) -> Vec<Volume> {
    let volume = |volume: &v1::VolumeFound| Volume {
        name: volume.name.clone(),
        to: match volume.locked || !volume.problem.is_empty() {
            true => String::new(),
            false => place("/files", point, &volume.name, b"/"),
        },
        about: match (volume.locked, volume.problem.as_str()) {
            (true, _) => format!(
                "{}, locked. `tresor files --disk-passphrase-file FILE` opens it",
                volume.format
            ),
            (false, "") => match volume.label.as_str() {
                "" => volume.format.clone(),
                label => format!("{}, {label}", volume.format),
            },
            (false, problem) => format!("{}: {problem}", volume.format),
        },
    };
    found.volumes.iter().map(volume).collect()
}

/// The progress of the job that opens a point, or its error if it failed.
fn progress(job: Option<&v1::Job>) -> Result<String, PageError> {
    let Some(job) = job else {
        return Ok(String::from(
            "Opening the point. This takes a few seconds, or half a minute on a host without KVM.",
        ));
    };
    let failure = job.attempts.iter().rev().find(|attempt| !attempt.failure.is_empty());
    match (job.state(), failure) {
        (Some(JobState::Failed), Some(last)) => Err(PageError::refused(
            Kind::of(&last.kind).unwrap_or(Kind::Unsupported),
            format!("{} (on {})", last.failure, last.worker),
            last.hint.clone(),
        )),
        (Some(JobState::Failed), None) => Err(PageError::refused(Kind::Invalid, job.why.clone(), "")),
        (_, Some(last)) => Ok(format!("Job {} is retrying: {}", job.id, last.failure)),
        (Some(JobState::Queued), None) => Ok(format!("Job {} is waiting for a worker. {}", job.id, job.why)),
        _ => Ok(format!(
            "{} is opening the point. This takes a few seconds.",
            job.worker
        )),
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let fields = &ask.fields;
    let (id, volume, text) = (fields.get("point"), fields.get("volume"), fields.get("q").trim());
    let point = ask.api.get_point(v1::GetPointRequest { name: id.to_owned() }).await?;
    // Auto-refresh must not restart a failed job.
    let ended = match fields.number("job") {
        Some(job) => Some(ask.api.get_job(v1::GetJobRequest { id: job }).await?),
        None => None,
    };
    if let Some(job) = ended.filter(|job| job.state() == Some(JobState::Failed)) {
        progress(Some(&job))?;
    }
    let path = match fields.get("path") {
        "" => b"/".to_vec(),
        path => unescaped(path),
    };
    let shelf = ask.api.shelf(&point.id).await?;
    let found = shelf.volumes().await?;
    let mut view = Page {
        item_url: url("/item", &[("name", &point.item_name), ("vault", &point.vault)]),
        time: ask.frame.clock.full(&point.time),
        frame: ask
            .frame
            .titled(format!("Files of {}", point.item_name), Section::Items),
        item: point.item_name,
        point: point.id,
        volume: volume.to_owned(),
        text: text.to_owned(),
        waits: String::new(),
        above: Vec::new(),
        archive: String::new(),
        volumes: Vec::new(),
        rows: Vec::new(),
        note: String::new(),
        range: String::new(),
        back: String::new(),
        next: String::new(),
    };
    let Some(found) = found else {
        if let (Some(job), None) = (&shelf.job, fields.number("job")) {
            return Ok(Reply::Go(fields.with("/files", "job", &job.id.to_string())));
        }
        view.waits = progress(shelf.job.as_ref())?;
        return page(&view);
    };
    let FileListing { mut files, is_all } = match text {
        "" => shelf.list(volume, &path).await?,
        text => shelf.find(text).await?,
    };
    sort(&mut files);
    let from = fields
        .number("from")
        .and_then(|from| usize::try_from(from).ok())
        .unwrap_or(0);
    let shown = files.iter().skip(from).take(ROWS);
    view.rows = shown
        .map(|file| row(&view.frame, &view.point, volume, file, text.is_empty()))
        .collect();
    let (total, until) = (files.len(), from + view.rows.len());
    let number = |number: usize| count(number as u64);
    if total > ROWS {
        view.range = format!("{} to {} of {}", number(from + 1), number(until), number(total));
    }
    let go = |to: usize| fields.with("/files", "from", &to.to_string());
    if from > 0 {
        view.back = go(from.saturating_sub(ROWS));
    }
    if until < total {
        view.next = go(until);
    }
    if text.is_empty() {
        view.above = above(&view.point, volume, &path);
        view.archive = place("/files/archive", &view.point, volume, &path);
    }
    view.volumes = volumes(&view.point, &found);
    view.note = match (is_all, found.complaint) {
        (false, _) => String::from("This list may be incomplete."),
        (true, complaint) => complaint,
    };
    page(&view)
}

async fn hand_over(ask: RequestContext, as_archive: bool) -> Result<Reply, PageError> {
    let fields = &ask.fields;
    let path = unescaped(fields.get("path"));
    let point = v1::GetPointRequest {
        name: fields.get("point").to_owned(),
    };
    let point = ask.api.get_point(point).await?;
    let shelf = ask.api.shelf(&point.id).await?;
    let pieces = shelf.get(fields.get("volume"), &path, as_archive).await?;
    let name = match last_name(&path) {
        b"" => point.item_name,
        name => escaped(name),
    };
    Ok(Reply::File {
        name: if as_archive { format!("{name}.tar") } else { name },
        kind: if as_archive {
            "application/x-tar"
        } else {
            "application/octet-stream"
        },
        body: Body::from_stream(pieces),
    })
}

/// Downloads a file.
pub(crate) async fn get(ask: RequestContext) -> Result<Reply, PageError> {
    hand_over(ask, false).await
}

/// Downloads a directory as a tar archive.
pub(crate) async fn archive(ask: RequestContext) -> Result<Reply, PageError> {
    hand_over(ask, true).await
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing;

    fn file(path: &[u8], kind: &str) -> v1::FileFound {
        v1::FileFound {
            path: path.to_vec().into(),
            kind: kind.to_owned(),
            size: 2048,
            target: path.to_vec().into(),
            ..v1::FileFound::default()
        }
    }

    #[test]
    fn each_file_has_its_address_whatever_it_is_called() {
        let frame = testing::frame();
        let row = |path: &[u8], kind| row(&frame, "ab", "", &file(path, kind), true);
        let folder = row(b"/srv/a b", "folder");
        assert_eq!(
            (folder.name.as_str(), folder.to.as_str()),
            ("a b", "/files?point=ab&path=%2Fsrv%2Fa+b")
        );
        assert_eq!(folder.archive, "/files/archive?point=ab&path=%2Fsrv%2Fa+b");
        let odd = row(b"/\xff", "file");
        assert_eq!((odd.name.as_str(), odd.size.as_str()), (r"\xff", "2.0 KiB"));
        let path = odd.to.rsplit_once("path=").unwrap().1;
        let fields = crate::ask::Fields::parse(format!("path={path}").as_bytes());
        assert_eq!(unescaped(fields.get("path")), b"/\xff");
        assert_eq!(row(b"/dev/null", "special").to, "");
    }

    #[test]
    fn folders_come_first_and_the_way_back_is_there() {
        let mut files = [file(b"/b", "file"), file(b"/c", "folder"), file(b"/a", "file")];
        sort(&mut files);
        assert_eq!(files.map(|file| file.path), [&b"/c"[..], b"/a", b"/b"]);
        let names: Vec<String> = above("ab", "sda/1", b"/etc//ssl/")
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert_eq!(names, ["sda/1", "etc", "ssl"]);
    }

    #[test]
    fn names_in_a_backup_are_text() {
        testing::assert_harmless(|name| {
            let frame = testing::frame();
            let found = v1::VolumesFound {
                volumes: vec![v1::VolumeFound {
                    name: name.to_owned(),
                    label: name.to_owned(),
                    format: name.to_owned(),
                    ..v1::VolumeFound::default()
                }],
                complaint: String::new(),
            };
            let view = Page {
                rows: vec![row(&frame, name, name, &file(name.as_bytes(), "link"), false)],
                frame: frame.titled(name, Section::Items),
                item: name.to_owned(),
                item_url: url("/item", &[("name", name)]),
                time: name.to_owned(),
                point: name.to_owned(),
                volume: name.to_owned(),
                text: name.to_owned(),
                waits: String::new(),
                above: above(name, name, b"/x"),
                archive: place("/files/archive", name, name, name.as_bytes()),
                volumes: volumes(name, &found),
                note: name.to_owned(),
                range: name.to_owned(),
                back: place("/files", name, name, b"/"),
                next: String::new(),
            };
            view.render().unwrap()
        });
    }
}
