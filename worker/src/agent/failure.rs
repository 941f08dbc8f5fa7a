//! The failure of an attempt as the coordinator stores it: a kind that decides what happens next, and a message and a hint for people.

use std::fmt;

use tresor_storage::Error;
use tresor_storage::backend::BackendError;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::JobId;
use tresor_vocabulary::shell;

use super::error::JobError;
use crate::apart::processes::Processes;
use crate::control::ControlError;
use crate::copies::CopyError;
use crate::error::{WorkerError, cause};
use crate::sweep::SweepError;

/// Longest message and hint, bytes: chains of causes with names of objects in them have some hundred.
const TEXT_MAX: usize = 1000;

/// Why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// What helps.
    pub kind: Kind,
    /// What failed and why, outermost first, without control characters.
    pub message: String,
    /// What to do; may be empty.
    pub hint: String,
    /// Whether it is a disk's or the index's on this machine, and not the vault's or its store's.
    pub of_machine: bool,
    /// What was asked of the store until then.
    pub requests: Requests,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Failure {
    /// A failure of that kind.
    pub fn new(kind: Kind, message: impl AsRef<str>, hint: impl AsRef<str>) -> Self {
        Self {
            kind,
            message: plain(message.as_ref()),
            hint: plain(hint.as_ref()),
            of_machine: false,
            requests: Requests::default(),
        }
    }

    /// The worker stops before the job is done.
    pub fn stopping() -> Self {
        Self::new(Kind::Lost, "the worker is stopping", "")
    }

    /// The next attempt has a newer lease.
    pub(crate) fn renewed() -> Self {
        Self::new(
            Kind::Lost,
            "the vault may have got other keys or stores; the next attempt knows them",
            "",
        )
    }

    /// ◆ What ends no job whose process goes on here, or whose point is needed: the log would give the point up beneath a machine.
    #[must_use]
    pub(crate) fn kept_open(self, processes: &Processes, job: JobId) -> Self {
        match self.kind {
            Kind::Lost => self,
            _ if processes.has(job) => Self {
                kind: Kind::Retry,
                ..self
            },
            _ => self,
        }
    }

    /// It was cancelled.
    pub fn cancelled() -> Self {
        Self::new(Kind::Cancelled, "cancelled", "")
    }

    /// What an error of a job is for others. The vault's name and URL and the item's name are for hints.
    pub(crate) fn of(error: &JobError, vault: (&str, &str), item: Option<&str>) -> Self {
        Self {
            of_machine: is_of_machine(error),
            ..Self::new(error.kind(), chain(error), hint(error, vault, item))
        }
    }
}

/// Whether a disk or the index of this machine failed. Callers must not take an unreadable disk for an unreachable
/// store, or a broken image for a damaged vault.
fn is_of_machine(error: &JobError) -> bool {
    match error {
        JobError::Worker(WorkerError::Source { .. } | WorkerError::Sink { .. } | WorkerError::Machine(_)) => true,
        JobError::Worker(WorkerError::Storage(error)) => matches!(cause(error), Error::Index(_)),
        JobError::Worker(WorkerError::Files(error)) => error.is_of_machine(),
        _ => false,
    }
}

/// Fit for logs and tables: paths and names of objects come from elsewhere.
fn plain(text: &str) -> String {
    let mut plain: String = text.chars().filter(|c| !c.is_control()).collect();
    plain.truncate(plain.floor_char_boundary(TEXT_MAX));
    plain
}

fn hint(error: &JobError, (vault, url): (&str, &str), item: Option<&str>) -> String {
    if is_taken_over(error) {
        return format!(
            "you can still read the vault. To write to it from here again, stop the other writer first. In a cluster, keep the vault's key file, because removing the vault deletes the cluster's copy of the key. Then run `tresor item unprotect ITEM` for its items, `tresor vault remove {vault}`, which keeps the data, and `tresor vault take-over {vault} --store {url}`"
        );
    }
    let known = match error {
        JobError::Refused { hint, .. } if !hint.is_empty() => Some(hint.clone()),
        // What helps with a damaged or newer vault does not help with a disk.
        JobError::Worker(WorkerError::Source { source, .. }) => {
            let hint = source.hint().map(|hint| for_item(hint, source.option(), item));
            return hint.or_else(|| of_machine(source.kind())).unwrap_or_default();
        }
        JobError::Worker(WorkerError::Machine(error)) => {
            return error.hint().or_else(|| of_machine(error.kind())).unwrap_or_default();
        }
        JobError::Worker(WorkerError::Files(error)) => error.hint().map(String::from),
        JobError::Worker(WorkerError::Sink { source, .. }) => {
            let hint = source.hint().map(String::from);
            return hint.or_else(|| of_machine(source.kind())).unwrap_or_default();
        }
        JobError::Worker(WorkerError::Changed { .. }) => Some(for_item(
            "stop the machine, back up a snapshot of the disk, or use --allow-live, which marks the points as live",
            Some("--allow-live"),
            item,
        )),
        JobError::Worker(WorkerError::Control(ControlError::Refused { hint, .. })) if !hint.is_empty() => {
            Some(hint.clone())
        }
        JobError::Worker(WorkerError::Control(ControlError::LostLog { .. })) => Some(String::from(
            "in a home, remove its folder `node`: the next backup makes a new one, which finds all points. In a cluster, stop all coordinators, and run `tresor cluster recover FOLDER --address HOST:PORT --accept-loss` with the newest of their folders",
        )),
        JobError::Worker(WorkerError::Home(error)) => error.hint(),
        JobError::Worker(WorkerError::Storage(error) | WorkerError::Control(ControlError::Storage(error))) => {
            of_storage(error).map(String::from)
        }
        JobError::LastCopy { url, .. } => Some(format!(
            "mend the other stores, or take the removal back: `tresor vault store fill {vault} {url}`"
        )),
        JobError::Worker(WorkerError::Sweep(SweepError::StillFull(_))) => Some(format!(
            "add space, or give up more points with `tresor point remove POINT --forget`; then run `tresor vault sweep {vault} --now` again"
        )),
        JobError::NotAsMade { url, .. } => Some(format!(
            "run `tresor vault remove {vault}`, which keeps the data. In a cluster, keep the key file first, because the cluster deletes its copy of the key. Then run `tresor vault take-over {vault} --store {url}`: it takes the vault over with all its points, and the present writer can no longer write"
        )),
        JobError::SamePlace(url, _) => Some(format!(
            "take it out without its data: `tresor vault store remove {vault} {url}`"
        )),
        JobError::Undecided(_) => Some(format!(
            "wait until that store answers. If it is gone for good, take the removal back with `tresor vault store fill {vault} STORE`"
        )),
        JobError::Worker(WorkerError::Copy(CopyError::Emptied(url))) => Some(format!(
            "if its disk is not mounted, mount it. If the data are gone for good, run `tresor vault store remove {vault} {url} --lost`, and then add the store again"
        )),
        JobError::Header { .. } => Some(String::from(
            "somebody may have replaced the store or set it back; compare it with its copies before you write to it",
        )),
        _ => None,
    };
    known.or_else(|| of_kind(error.kind(), vault)).unwrap_or_default()
}

/// Whether somebody else writes to the vault now: trying again does not help.
fn is_taken_over(error: &JobError) -> bool {
    match error {
        JobError::Worker(WorkerError::Control(ControlError::Fenced { .. } | ControlError::Left { .. })) => true,
        JobError::Worker(WorkerError::Storage(error) | WorkerError::Control(ControlError::Storage(error))) => {
            matches!(cause(error), Error::Vault(VaultError::TakenOver { .. }))
        }
        _ => false,
    }
}

/// Hints that name an option of `tresor backup`, each with the command for cases without disks on the command line: schedules, and `--item` alone.
fn for_item(hint: &str, option: Option<&str>, item: Option<&str>) -> String {
    match (option, item) {
        (Some(option), Some(item)) => {
            let item = shell::word(item);
            format!("{hint}; for an item without named disks, run `tresor item protect {item} {option}`")
        }
        _ => hint.to_owned(),
    }
}

fn of_machine(kind: Kind) -> Option<String> {
    match kind {
        Kind::Denied => Some(String::from("check what this worker may read and write")),
        Kind::Full => Some(String::from("free space on this worker's host, then try again")),
        Kind::Bug => of_kind(kind, ""),
        _ => None,
    }
}

fn of_storage(error: &Error) -> Option<&'static str> {
    if let Some(hint) = error.hint() {
        return Some(hint);
    }
    Some(match cause(error) {
        Error::Backend(BackendError::Denied { .. }) => {
            "check the credentials of the store on this worker, and their permissions"
        }
        Error::Backend(BackendError::Configuration { .. } | BackendError::Refused { .. }) => {
            "check the vault's URL, and [stores.\"URL\"] in this worker's configuration"
        }
        Error::Vault(VaultError::NoVault { .. }) | Error::Backend(BackendError::NoFolder { .. }) => {
            "there is nothing at the vault's URL; check that its disk is mounted on this worker"
        }
        _ => return None,
    })
}

fn of_kind(kind: Kind, vault: &str) -> Option<String> {
    match kind {
        Kind::Corrupt => Some(format!("run `tresor vault verify {vault} --level contents`")),
        Kind::Unsupported => Some(String::from("a newer version wrote this; update tresor on this worker")),
        Kind::Fenced => None,
        Kind::Full => Some(String::from("free space; the next attempt reuses what was stored")),
        Kind::Denied => Some(String::from("check what this worker may read and write")),
        Kind::Bug => Some(String::from(
            "this is a bug in tresor; please report it with this worker's log",
        )),
        Kind::Retry | Kind::Missing | Kind::Invalid | Kind::Lost | Kind::Cancelled => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::SinkError;
    use crate::source::SourceError;

    #[test]
    fn a_failure_says_what_failed_and_why_in_one_plain_line() {
        let error = JobError::from(WorkerError::Source {
            disk: String::from("vda"),
            source: SourceError::Missing("/vm/\u{1b}[2Jweb.img".into()),
        });
        let failure = Failure::of(&error, ("main", "s3://b"), None);
        assert_eq!(failure.kind.word(), "missing");
        assert!(failure.message.starts_with("could not read disk vda: "), "{failure}");
        assert!(!failure.message.contains('\u{1b}'), "{failure}");
        let long = Failure::new(Kind::Bug, "ä".repeat(5000), "x".repeat(5000));
        assert_eq!((long.message.len(), long.hint.len()), (TEXT_MAX, TEXT_MAX));
    }

    #[test]
    fn what_an_option_of_a_backup_does_can_be_said_of_the_item_too() {
        let failure = |item: Option<&str>, source| {
            let disk = String::from("vda");
            Failure::of(
                &JobError::from(WorkerError::Source { disk, source }),
                ("main", "s3://b"),
                item,
            )
        };
        let in_use = || SourceError::InUse {
            path: "/vm/web.img".into(),
            why: "a QEMU process writes to it".into(),
        };
        assert!(
            failure(Some("web"), in_use())
                .hint
                .ends_with("`tresor item protect web --allow-live`")
        );
        assert!(
            failure(Some("web's"), in_use())
                .hint
                .ends_with(r"protect 'web'\''s' --allow-live`")
        );
        assert!(failure(None, in_use()).hint.ends_with("which marks the point as live"));
        // An image that is not read was written by no later version of this program.
        let differencing = SourceError::Unsupported {
            path: "/vm/web.avhdx".into(),
            why: "it is a differencing disk",
            remedy: Some("merge it"),
        };
        assert_eq!(failure(Some("web"), differencing).hint, "merge it");
        // A torn image that is stored as a raw disk would count as a backup.
        let torn = SourceError::Malformed {
            path: "/vm/web.qcow2".into(),
            format: "qcow2",
            why: "it ends early".into(),
        };
        let hint = failure(Some("web"), torn).hint;
        assert!(
            hint.contains("copied completely") && !hint.contains("--source-format"),
            "{hint}"
        );
    }

    #[test]
    fn what_fails_again_as_it_is_comes_with_what_helps() {
        let taken = ControlError::Fenced {
            holder: String::from("kvm-2"),
            since: String::from("2026-11-22T05:00:00Z"),
        };
        let failure = Failure::of(&JobError::from(WorkerError::from(taken)), ("main", "s3://b"), None);
        assert!(
            failure.hint.ends_with("`tresor vault take-over main --store s3://b`"),
            "{failure:?}"
        );
        let source = SinkError::NoFolder("/back".into());
        let disk = String::from("vda");
        let failure = Failure::of(
            &JobError::from(WorkerError::Sink { disk, source }),
            ("main", "s3://b"),
            None,
        );
        assert!(failure.hint.starts_with("make the folder"), "{failure:?}");
    }

    #[test]
    fn a_failing_disk_is_told_from_a_failing_store() {
        let source = SourceError::Missing("/vm/web.img".into());
        let disk = String::from("vda");
        let of_disk = JobError::from(WorkerError::Source { disk, source });
        let of_store = JobError::from(WorkerError::from(tresor_storage::Error::from(BackendError::NotFound(
            String::from("packs/x"),
        ))));
        assert!(Failure::of(&of_disk, ("main", "s3://b"), None).of_machine);
        assert!(!Failure::of(&of_store, ("main", "s3://b"), None).of_machine);
    }

    #[test]
    fn a_vault_that_is_not_as_it_was_made_comes_with_the_way_to_have_it() {
        let error = JobError::NotAsMade {
            url: String::from("s3://b"),
            what: String::from("it already contains points"),
        };
        let failure = Failure::of(&error, ("main", "s3://b"), None);
        assert!(failure.hint.contains("vault take-over main"), "{failure:?}");
    }

    #[test]
    fn what_the_coordinator_hints_at_goes_before_what_a_kind_does() {
        let refused = |hint: &str| {
            JobError::from(WorkerError::from(ControlError::Refused {
                kind: Kind::Corrupt,
                why: String::from("no"),
                hint: hint.to_owned(),
            }))
        };
        assert_eq!(
            Failure::of(&refused("look there"), ("main", "s3://b"), None).hint,
            "look there"
        );
        assert!(
            Failure::of(&refused(""), ("main", "s3://b"), None)
                .hint
                .contains("verify main")
        );
    }
}
