//! Extracts an archive into a directory on this host.
//!
//! The archive is untrusted. ◆ So each file is created relative to an open directory, and each parent is opened without following links.
//! No path of the archive can escape, whatever links the archive created earlier.
//!
//! A file is renamed into place when it is complete. So neither an error nor a kill leaves a partial file or destroys an existing one.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, RenameFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;
use tokio::sync::mpsc;
use tresor_vocabulary::escaped::escaped;
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_worker_host::blocking::blocking;
use tresor_worker_pipeline::path_guard::{PathGuard, Write};
use tresor_worker_pipeline::restore::{Existing, free};

use super::archive::{Archive, Kind, Member, Piece};
use super::error::FilesError;

/// Most archive buffers queued for the writer.
const PIECES: usize = 16;
/// The setuid and setgid bits.
const SET_ID: u32 = 0o6000;
/// The extended attribute for file capabilities, which grant some of root's rights to anyone who runs the program.
const CAPABILITIES: &[u8] = b"security.capability";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UnpackOptions {
    /// Replace existing files. Existing directories get the new files, and keep their owners, permissions and times.
    pub overwrite: bool,
    /// Also restore device nodes, setuid and setgid bits, and file capabilities.
    pub special: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unpacked {
    /// Files of all kinds.
    pub files: u64,
    /// Bytes of data, without holes.
    pub bytes: u64,
    /// The kinds of files and metadata that were not restored.
    pub lacking: BTreeSet<&'static str>,
}

/// Fails with [`FilesError::Full`] if `need` bytes do not fit into a directory. Some file systems do not report their free space.
pub async fn check_room(folder: &Path, need: u64) -> Result<(), FilesError> {
    let new = folder.join("new");
    match blocking(move || free(&new, Existing::Refuse)).await {
        Some(free) if free < need => Err(FilesError::Full {
            folder: folder.display().to_string(),
            need,
            free,
        }),
        _ => Ok(()),
    }
}

/// Extracts a streamed archive. On success, all files are durable. After an error, some files may exist.
/// If the error follows a complete archive, all of its files are written.
pub async fn unpack(
    archive: impl Stream<Item = Result<Bytes, FilesError>>,
    folder: &Path,
    options: UnpackOptions,
) -> Result<Unpacked, FilesError> {
    let path = folder.to_owned();
    let folder = File::open(folder).map_err(|source| FilesError::Write {
        path: folder.display().to_string(),
        source,
    })?;
    let (pieces_in, mut pieces) = mpsc::channel::<Bytes>(PIECES);
    let writing = blocking(move || {
        let mut writer = Writer::new(folder.into(), path, options);
        let mut archive = Archive::new();
        while let Some(piece) = pieces.blocking_recv() {
            archive.feed(&piece);
            while let Some(piece) = archive.take()? {
                if piece == Piece::End {
                    let done = writer.finish();
                    // The producer's error may follow the archive, so drain the stream.
                    while done.is_ok() && pieces.blocking_recv().is_some() {}
                    return done;
                }
                writer.take(piece)?;
            }
        }
        Err(FilesError::Incomplete(String::from("the archive ends early")))
    });
    let reading = async move {
        let mut archive = std::pin::pin!(archive);
        while let Some(piece) = archive.next().await {
            // A closed channel means that the writer has failed. It returns the cause.
            if pieces_in.send(piece?).await.is_err() {
                break;
            }
        }
        Ok::<_, FilesError>(())
    };
    let (written, read) = futures::join!(writing, reading);
    match (written, read) {
        // The truncated archive is only a consequence of the read error.
        (Err(FilesError::Incomplete(_)), Err(error)) => Err(error),
        (written, read) => written.and_then(|written| read.map(|()| written)),
    }
}

struct Writer {
    root: OwnedFd,
    root_path: PathBuf,
    guard: PathGuard,
    options: UnpackOptions,
    is_root: bool,
    /// The file being written.
    open: Option<(File, Member, PendingExtraction)>,
    /// The prefix of temporary file names. `number` completes them.
    made: String,
    number: u64,
    /// Directories get their permissions and times last, because creating files in them changes these.
    folders: Vec<Member>,
    done: Unpacked,
}

/// An incomplete file. Dropping this value deletes the file unless it was renamed.
struct PendingExtraction {
    folder: OwnedFd,
    /// The temporary name.
    made: String,
    name: Vec<u8>,
}

impl PendingExtraction {
    fn complete(self, overwrite: bool) -> io::Result<()> {
        let (from, to) = (&self.folder, self.name.as_slice());
        if !overwrite {
            match fs::renameat_with(from, &self.made, from, to, RenameFlags::NOREPLACE) {
                // Some file systems lack `NOREPLACE`. Fall back to a plain rename: the name was free when the file was begun.
                Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {}
                named => return Ok(named?),
            }
        }
        Ok(fs::renameat(from, &self.made, from, to)?)
    }
}

impl Drop for PendingExtraction {
    fn drop(&mut self) {
        // After a rename, the temporary name is gone. It remains only if both names were hard links to one file.
        let _ = fs::unlinkat(&self.folder, &self.made, AtFlags::empty());
    }
}

/// The components of a member's path. Empty for the target directory itself.
fn names(path: &[u8]) -> Result<Vec<Vec<u8>>, FilesError> {
    let parts = path.split(|byte| *byte == b'/');
    let parts = parts.filter(|part| !part.is_empty() && *part != b".");
    let parts: Vec<Vec<u8>> = parts.map(<[u8]>::to_vec).collect();
    match parts.iter().any(|part| part == b"..") {
        true => Err(FilesError::Outside(escaped(path))),
        false => Ok(parts),
    }
}

impl Writer {
    fn new(root: OwnedFd, root_path: PathBuf, options: UnpackOptions) -> Self {
        Self {
            root,
            root_path,
            guard: PathGuard::load(),
            options,
            is_root: rustix::process::geteuid().is_root(),
            open: None,
            made: format!(".tresor-{}-", hex(&random_bytes::<4>())),
            number: 0,
            folders: Vec::new(),
            done: Unpacked::default(),
        }
    }

    fn take(&mut self, piece: Piece) -> Result<(), FilesError> {
        match piece {
            Piece::Member(member) => {
                self.close()?;
                let path = escaped(&member.path);
                self.begin(*member).map_err(|error| failed(path, error))
            }
            Piece::Data { offset, data } => {
                if let Some((file, member, _)) = &self.open {
                    let written = file.write_all_at(&data, offset);
                    written.map_err(|error| failed(escaped(&member.path), MemberError::Host(error)))?;
                    self.done.bytes += data.len() as u64;
                }
                Ok(())
            }
            Piece::End => Ok(()),
        }
    }

    /// Opens a member's directory. Creates missing parents, because the archive may begin with a file.
    fn folder(&self, names: &[Vec<u8>]) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut folder = self.root.try_clone()?;
        for name in names {
            folder = match fs::openat(&folder, name, flags, Mode::empty()) {
                Err(Errno::NOENT) => {
                    fs::mkdirat(&folder, name, Mode::RWXU)?;
                    fs::openat(&folder, name, flags, Mode::empty())?
                }
                opened => opened?,
            };
        }
        Ok(folder)
    }

    fn refuse_own_data(&mut self, names: &[Vec<u8>]) -> io::Result<()> {
        let mut path = self.root_path.clone();
        path.extend(names.iter().map(|name| OsStr::from_bytes(name)));
        Ok(self.guard.check(&path, Write::Replace)?)
    }

    fn begin(&mut self, member: Member) -> Result<(), MemberError> {
        let names = names(&member.path)?;
        let Some((name, above)) = names.split_last() else {
            return Ok(());
        };
        self.refuse_own_data(&names)?;
        let folder = self.folder(above)?;
        self.done.files += 1;
        if !self.options.overwrite && fs::statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            return Err(Errno::EXIST.into());
        }
        self.number += 1;
        let making = PendingExtraction {
            folder,
            made: format!("{}{}", self.made, self.number),
            name: name.clone(),
        };
        let (folder, name) = (&making.folder, making.made.as_str());
        match member.kind.clone() {
            Kind::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let file = File::from(fs::openat(folder, name, flags, Mode::RUSR | Mode::WUSR)?);
                // Ranges without data remain holes.
                file.set_len(member.size)?;
                self.open = Some((file, member, making));
                return Ok(());
            }
            Kind::Folder => {
                match fs::mkdirat(folder, &making.name, Mode::RWXU) {
                    // ◆ An existing directory keeps its metadata: the archive must not be able to open `/etc` to everybody.
                    Err(Errno::EXIST) if self.options.overwrite => {}
                    made => {
                        made?;
                        self.folders.push(member);
                    }
                }
                return Ok(());
            }
            Kind::HardLink(target) => {
                let target = self::names(&target)?;
                // A second name would let a later restore write to the file.
                self.refuse_own_data(&target)?;
                let Some((target, above)) = target.split_last() else {
                    return Ok(());
                };
                let from = self.folder(above)?;
                fs::linkat(&from, target, folder, name, AtFlags::empty())?;
                return Ok(making.complete(self.options.overwrite)?);
            }
            Kind::Link(target) => fs::symlinkat(target.as_slice(), folder, name)?,
            Kind::Pipe => fs::mknodat(folder, name, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?,
            Kind::CharDevice(major, minor) | Kind::BlockDevice(major, minor) => {
                if !self.options.special || !self.is_root {
                    self.done.files -= 1;
                    self.done.lacking.insert("devices");
                    return Ok(());
                }
                let kind = match member.kind {
                    Kind::CharDevice(..) => FileType::CharacterDevice,
                    _ => FileType::BlockDevice,
                };
                let device = fs::makedev(major, minor);
                fs::mknodat(folder, name, kind, Mode::RUSR | Mode::WUSR, device)?;
            }
            Kind::Other => {
                self.done.files -= 1;
                self.done.lacking.insert("files of an unknown kind");
                return Ok(());
            }
        }
        self.dress_by_name(folder, name.as_bytes(), &member)?;
        Ok(making.complete(self.options.overwrite)?)
    }

    /// Finishes the file being written.
    fn close(&mut self) -> Result<(), FilesError> {
        let Some((file, member, making)) = self.open.take() else {
            return Ok(());
        };
        let dressed = self.dress(&OwnedFd::from(file), &member);
        let complete = dressed.and_then(|()| Ok(making.complete(self.options.overwrite)?));
        complete.map_err(|error| failed(escaped(&member.path), error))
    }

    fn finish(mut self) -> Result<Unpacked, FilesError> {
        self.close()?;
        // Go in reverse: subdirectories come after their parents in the archive.
        for member in std::mem::take(&mut self.folders).into_iter().rev() {
            let dressed = names(&member.path)
                .map_err(MemberError::from)
                .and_then(|names| Ok(self.folder(&names)?))
                .and_then(|folder| self.dress(&folder, &member));
            dressed.map_err(|error| failed(escaped(&member.path), error))?;
        }
        fs::syncfs(&self.root).map_err(|error| failed(String::from("the files"), error.into()))?;
        Ok(self.done)
    }

    /// Sets owner, attributes, permissions and times of an open file or directory. The order matters: each may change the later ones.
    fn dress(&mut self, file: &OwnedFd, member: &Member) -> Result<(), MemberError> {
        let ids = (Some(Uid::from_raw(member.owner)), Some(Gid::from_raw(member.group)));
        self.note("owners", fs::fchown(file, ids.0, ids.1))?;
        for (name, value) in self.attributes(member) {
            let given = fs::fsetxattr(file, name.as_slice(), value, XattrFlags::empty());
            self.note("extended attributes", given.map_err(too_large))?;
        }
        // The kernel ties the group permissions to the ACL, and both agree in the archive.
        fs::fchmod(file, self.mode(member))?;
        fs::futimens(file, &times(member))?;
        Ok(())
    }

    /// Like `dress`, for files that cannot or must not be opened: links, pipes and devices.
    fn dress_by_name(&mut self, folder: &OwnedFd, name: &[u8], member: &Member) -> Result<(), MemberError> {
        let ids = (Some(Uid::from_raw(member.owner)), Some(Gid::from_raw(member.group)));
        let owned = fs::chownat(folder, name, ids.0, ids.1, AtFlags::SYMLINK_NOFOLLOW);
        self.note("owners", owned)?;
        let path = [format!("/proc/self/fd/{}/", folder.as_raw_fd()).as_bytes(), name].concat();
        for (key, value) in self.attributes(member) {
            let given = fs::lsetxattr(path.as_slice(), key.as_slice(), value, XattrFlags::empty());
            self.note("extended attributes", given.map_err(too_large))?;
        }
        if !matches!(member.kind, Kind::Link(_)) {
            fs::chmodat(folder, name, self.mode(member), AtFlags::empty())?;
        }
        fs::utimensat(folder, name, &times(member), AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(())
    }

    /// The extended attributes to restore.
    fn attributes<'a>(&mut self, member: &'a Member) -> Vec<&'a (Vec<u8>, Vec<u8>)> {
        let (given, left): (Vec<_>, Vec<_>) = member
            .attributes
            .iter()
            .partition(|(name, _)| self.options.special || name != CAPABILITIES);
        if !left.is_empty() {
            self.done.lacking.insert("capabilities");
        }
        given
    }

    fn mode(&mut self, member: &Member) -> Mode {
        let is_special = member.mode & SET_ID != 0 && member.kind != Kind::Folder;
        if is_special && !self.options.special {
            self.done.lacking.insert("the right to run as their owner");
            return Mode::from_raw_mode(member.mode & !SET_ID);
        }
        Mode::from_raw_mode(member.mode)
    }

    /// Records in `lacking` what this user or file system cannot set.
    fn note(&mut self, what: &'static str, given: Result<(), Errno>) -> Result<(), MemberError> {
        match given {
            Err(Errno::PERM | Errno::OPNOTSUPP | Errno::INVAL | Errno::NOSYS) => {
                self.done.lacking.insert(what);
                Ok(())
            }
            given => Ok(given?),
        }
    }
}

/// Treats an oversized attribute as unsupported, so that the file is restored without it. Some Windows streams are too large for ext4.
fn too_large(error: Errno) -> Errno {
    match error {
        Errno::NOSPC | Errno::TOOBIG | Errno::RANGE => Errno::OPNOTSUPP,
        error => error,
    }
}

fn times(member: &Member) -> Timestamps {
    let time = Timespec {
        tv_sec: member.modified.0,
        tv_nsec: member.modified.1.into(),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

/// The error for one file.
enum MemberError {
    Host(io::Error),
    Archive(FilesError),
}

impl From<io::Error> for MemberError {
    fn from(error: io::Error) -> Self {
        Self::Host(error)
    }
}

impl From<Errno> for MemberError {
    fn from(error: Errno) -> Self {
        Self::Host(error.into())
    }
}

impl From<FilesError> for MemberError {
    fn from(error: FilesError) -> Self {
        Self::Archive(error)
    }
}

fn failed(path: String, trouble: MemberError) -> FilesError {
    match trouble {
        MemberError::Archive(error) => error,
        MemberError::Host(error) if error.kind() == io::ErrorKind::AlreadyExists => FilesError::Exists(path),
        MemberError::Host(source) => FilesError::Write { path, source },
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use futures::stream;

    use super::super::archive::filter::{OmissionReport, sieved};
    use super::super::archive::tests::{END, member};
    use super::*;

    async fn unpacked(folder: &Path, members: &[Vec<u8>], options: UnpackOptions) -> Result<Unpacked, FilesError> {
        let archive = [members.concat(), END.to_vec()].concat();
        let pieces: Vec<_> = archive
            .chunks(700)
            .map(|piece| Ok(Bytes::copy_from_slice(piece)))
            .collect();
        unpack(stream::iter(pieces), folder, options).await
    }

    #[tokio::test]
    async fn files_are_written_with_holes_links_permissions_and_times() {
        let folder = tempfile::tempdir().unwrap();
        let map = [&b"1\n1000000\n3\n"[..], &[0; 500]].concat();
        let sparse = [&map[..512], b"abc"].concat();
        let records: [(&str, &[u8]); 4] = [
            ("GNU.sparse.major", b"1"),
            ("GNU.sparse.name", b"etc/big"),
            ("GNU.sparse.realsize", b"2000000"),
            ("mtime", b"1000.5"),
        ];
        let members = [
            member("etc", b'5', &[("mtime", b"500")], b""),
            member(
                "etc/x",
                b'0',
                &[("SCHILY.xattr.security.capability", b"any")],
                &sparse[..0],
            ),
            member("big", b'0', &records, &sparse),
            member("etc/hard", b'1', &[("linkpath", b"etc/big")], b""),
            member("etc/soft", b'2', &[("linkpath", b"/etc/passwd")], b""),
        ];
        let done = unpacked(folder.path(), &members, UnpackOptions::default())
            .await
            .unwrap();
        assert_eq!((done.files, done.bytes), (5, 3));
        for lacking in ["the right to run as their owner", "capabilities"] {
            assert!(done.lacking.contains(lacking), "{done:?}");
        }
        let big = folder.path().join("etc/big");
        let found = std::fs::metadata(&big).unwrap();
        assert_eq!(
            (found.len(), found.mtime(), found.mtime_nsec()),
            (2_000_000, 1000, 500_000_000)
        );
        assert!(found.blocks() * 512 < 1_000_000, "its holes take room");
        assert_eq!((found.permissions().mode() & 0o7777, found.nlink()), (0o755, 2));
        assert_eq!(std::fs::read(&big).unwrap()[1_000_000..1_000_003], *b"abc");
        assert_eq!(
            std::fs::read_link(folder.path().join("etc/soft")).unwrap(),
            Path::new("/etc/passwd")
        );
        assert_eq!(std::fs::metadata(folder.path().join("etc")).unwrap().mtime(), 500);

        let again = unpacked(folder.path(), &members[1..2], UnpackOptions::default()).await;
        assert!(matches!(again, Err(FilesError::Exists(path)) if path == "etc/x"));
        let overwrite = UnpackOptions {
            overwrite: true,
            special: true,
        };
        unpacked(folder.path(), &members, overwrite).await.unwrap();
        assert_eq!(std::fs::metadata(&big).unwrap().permissions().mode() & 0o7777, 0o6755);
    }

    #[tokio::test]
    async fn what_only_windows_reads_is_an_error_with_its_name_and_all_other_files_are_there() {
        let folder = tempfile::tempdir().unwrap();
        let target = b"unsupported reparse tag 0x9000001a";
        let archive = [
            member("zoe/cloud.txt", b'2', &[("linkpath", target)], b""),
            member("zoe/here.txt", b'0', &[], b"hello"),
            END.to_vec(),
        ];
        let pieces = stream::iter([Ok(Bytes::from(archive.concat()))]).boxed();
        let done = unpack(
            sieved(pieces, OmissionReport::Error),
            folder.path(),
            UnpackOptions::default(),
        );
        let done = done.await;
        assert!(
            matches!(&done, Err(FilesError::OnlyWindows(names)) if names == "zoe/cloud.txt"),
            "{done:?}"
        );
        assert_eq!(std::fs::read(folder.path().join("zoe/here.txt")).unwrap(), b"hello");
        assert_eq!(std::fs::read_dir(folder.path().join("zoe")).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn an_attribute_without_room_here_does_not_keep_its_file_away() {
        let folder = tempfile::tempdir().unwrap();
        let stream = [7; 60_000];
        let file = member("x", b'0', &[("SCHILY.xattr.user.stream", &stream)], b"hello");
        let done = unpacked(folder.path(), &[file], UnpackOptions::default())
            .await
            .unwrap();
        let path = folder.path().join("x");
        assert_eq!(std::fs::read(&path).unwrap(), b"hello");
        let has_it = fs::getxattr(&path, "user.stream", &mut [0; 64 << 10][..]).is_ok();
        assert_ne!(has_it, done.lacking.contains("extended attributes"), "{done:?}");
    }

    #[tokio::test]
    async fn files_that_cannot_fit_are_not_begun() {
        let folder = tempfile::tempdir().unwrap();
        check_room(folder.path(), 0).await.unwrap();
        let is_known = free(&folder.path().join("new"), Existing::Refuse).is_some();
        let full = check_room(folder.path(), u64::MAX).await;
        assert_eq!(matches!(full, Err(FilesError::Full { .. })), is_known);
    }

    #[tokio::test]
    async fn a_store_is_extracted_whole_but_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let overwrite = UnpackOptions {
            overwrite: true,
            special: false,
        };
        let store = ["store/vault.pb", "store/keys/1"].map(|name| member(name, b'0', &[], b"old"));
        unpacked(folder.path(), &store, overwrite).await.unwrap();
        for harmful in [
            member("store/keys/1", b'0', &[], b"new"),
            member("link", b'1', &[("linkpath", b"store/keys/1")], b""),
        ] {
            let error = unpacked(folder.path(), &[harmful], overwrite).await.unwrap_err();
            assert!(matches!(error, FilesError::Write { .. }), "{error}");
        }
        assert_eq!(std::fs::read(folder.path().join("store/keys/1")).unwrap(), b"old");
    }

    #[tokio::test]
    async fn folders_that_are_there_keep_their_permissions_and_times() {
        let folder = tempfile::tempdir().unwrap();
        let etc = folder.path().join("etc");
        std::fs::create_dir(&etc).unwrap();
        std::fs::set_permissions(&etc, std::fs::Permissions::from_mode(0o711)).unwrap();
        let members = [
            member("etc", b'5', &[("mtime", b"500")], b""),
            member("etc/ssh", b'5', &[("mtime", b"500")], b""),
            member("etc/ssh/new", b'0', &[], b"new"),
        ];
        let overwrite = UnpackOptions {
            overwrite: true,
            special: false,
        };
        unpacked(folder.path(), &members, overwrite).await.unwrap();
        let found = std::fs::metadata(&etc).unwrap();
        assert_eq!(found.permissions().mode() & 0o7777, 0o711);
        assert_ne!(found.mtime(), 500);
        let made = std::fs::metadata(etc.join("ssh")).unwrap();
        assert_eq!((made.permissions().mode() & 0o777, made.mtime()), (0o755, 500));
    }

    #[tokio::test]
    async fn a_program_gets_no_rights_of_root_unasked() {
        let folder = tempfile::tempdir().unwrap();
        // The capability to open raw sockets.
        let rights = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let ping = member("ping", b'0', &[("SCHILY.xattr.security.capability", &rights)], b"");
        let done = unpacked(folder.path(), &[ping], UnpackOptions::default())
            .await
            .unwrap();
        assert!(done.lacking.contains("capabilities"), "{done:?}");
        let found = fs::getxattr(folder.path().join("ping"), CAPABILITIES, &mut [0; 64][..]);
        assert_eq!(found.unwrap_err(), Errno::NODATA);
    }

    #[tokio::test]
    async fn no_archive_writes_outside_of_its_folder() {
        let outer = tempfile::tempdir().unwrap();
        let (folder, other) = (outer.path().join("to"), outer.path().join("other"));
        std::fs::create_dir(&folder).unwrap();
        std::fs::create_dir(&other).unwrap();
        std::fs::write(other.join("secret"), "old").unwrap();
        symlink(&other, folder.join("there")).unwrap();
        let overwrite = UnpackOptions {
            overwrite: true,
            special: false,
        };
        let link = member("link", b'2', &[("linkpath", b"../other")], b"");
        for members in [
            vec![member("../other/new", b'0', &[], b"new")],
            vec![member("a/../../other/new", b'0', &[], b"new")],
            vec![link.clone(), member("link/new", b'0', &[], b"new")],
            vec![link, member("link/secret", b'0', &[], b"new")],
            vec![member("there/new", b'0', &[], b"new")],
            vec![member("hard", b'1', &[("linkpath", b"there/secret")], b"")],
            vec![member("hard", b'1', &[("linkpath", b"../other/secret")], b"")],
        ] {
            let done = unpacked(&folder, &members, overwrite).await;
            assert!(done.is_err(), "{done:?}");
            assert_eq!(std::fs::read(other.join("secret")).unwrap(), b"old");
            assert_eq!(std::fs::read_dir(&other).unwrap().count(), 1);
        }
        // A path from the root begins in the folder.
        unpacked(&folder, &[member("/abs", b'0', &[], b"x")], overwrite)
            .await
            .unwrap();
        assert!(folder.join("abs").exists());
    }

    #[tokio::test]
    async fn an_archive_that_ends_early_leaves_no_half_of_a_file() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("y"), "old").unwrap();
        let archive = [member("x", b'0', &[], b"hello"), member("y", b'0', &[], b"new")].concat();
        let pieces = stream::iter([Ok(Bytes::from(archive)), Err(FilesError::Silent)]);
        let overwrite = UnpackOptions {
            overwrite: true,
            special: false,
        };
        let done = unpack(pieces, folder.path(), overwrite).await;
        assert!(matches!(done, Err(FilesError::Silent)), "{done:?}");
        assert_eq!(std::fs::read(folder.path().join("x")).unwrap(), b"hello");
        assert_eq!(std::fs::read(folder.path().join("y")).unwrap(), b"old");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
    }
}
