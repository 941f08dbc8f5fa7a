//! Turns the error of a job into a [`Failure`] with a hint for the operator.

use tresor_proto::stored_texts;
use tresor_storage::Error;
use tresor_storage::backend::BackendError;
use tresor_storage::keys::KeyError;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::shell;
use tresor_vocabulary::values::FailureCause;
use tresor_worker_hypervisor::live::LiveError;
use tresor_worker_maintenance::copies::CopyError;
use tresor_worker_maintenance::sweep::SweepError;
use tresor_worker_mount::guest_files::FilesError;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::error::{WorkerError, cause};

use super::failure::Failure;
use super::job_error::JobError;

/// The failure that the coordinator stores for an error. Hints use the vault's name and URL, and the item's name.
pub(super) fn failure_of(error: &JobError, vault: (&str, &str), item: Option<&str>) -> Failure {
    Failure {
        of_machine: is_of_machine(error),
        ..Failure::new(error.kind(), message(error), hint(error, vault, item))
    }
}

/// The error with its causes. The log stores only this text, so it must show a cause on which the coordinator decides.
fn message(error: &JobError) -> String {
    let JobError::Worker(WorkerError::Storage(storage)) = error else {
        return chain(error);
    };
    match cause(storage) {
        Error::Key(KeyError::Wrong(..)) => stored_texts::with_cause(chain(error), FailureCause::WrongKey),
        _ => chain(error),
    }
}

/// Whether a disk or the index on this host failed. Callers must not mistake that for an unreachable store or a damaged vault.
fn is_of_machine(error: &JobError) -> bool {
    match error {
        JobError::DrillFailed(_) | JobError::CopySource { .. } => true,
        JobError::Worker(WorkerError::Source { .. } | WorkerError::Sink { .. }) => true,
        JobError::Worker(WorkerError::Storage(error)) => matches!(cause(error), Error::Index(_)),
        _ => error.component::<LiveError>().is_some() || error.component().is_some_and(FilesError::is_of_machine),
    }
}

fn hint(error: &JobError, (vault, url): (&str, &str), item: Option<&str>) -> String {
    if is_taken_over(error) {
        return format!(
            "you can still read the vault. To write to it from here again, stop the other writer first. In a cluster, keep the vault's key file, because removing the vault deletes the cluster's copy of the key. Then run `tresor item unprotect ITEM` for its items, `tresor vault remove {vault}`, which keeps the data, and `tresor vault take-over {vault} --store {url}`"
        );
    }
    if matches!(vault_error(error), Some(VaultError::ClaimGone(..))) {
        return format!(
            "check that the store's disk is mounted. If the error stays, keep a copy of the vault's key, and take the vault over again: `tresor item unprotect ITEM` for its items, `tresor vault remove {vault}`, which keeps the data, and `tresor vault take-over {vault} --store {url}`"
        );
    }
    if let Some(error) = error.component::<LiveError>() {
        return error.hint().or_else(|| of_machine(error.kind())).unwrap_or_default();
    }
    let known = match error {
        JobError::Refused { hint, .. } if !hint.is_empty() => Some(hint.clone()),
        // The hints for a damaged or newer vault do not apply to a disk.
        JobError::Worker(WorkerError::Source { source, .. }) => {
            let hint = source.hint().map(|hint| for_item(hint, source.option(), item));
            return hint.or_else(|| of_machine(source.kind())).unwrap_or_default();
        }
        JobError::Worker(error @ WorkerError::Component(_)) => of_component(error, vault),
        JobError::Worker(WorkerError::Sink { source, .. }) => {
            let hint = source.hint().map(String::from);
            return hint.or_else(|| of_machine(source.kind())).unwrap_or_default();
        }
        JobError::Worker(WorkerError::Changed { .. }) => Some(for_item(
            "stop the VM, back up a snapshot of the disk, or use --allow-live, which marks the points as live",
            Some("--allow-live"),
            item,
        )),
        JobError::Worker(WorkerError::Control(ControlError::Refused { hint, .. })) if !hint.is_empty() => {
            Some(hint.clone())
        }
        JobError::Worker(WorkerError::Control(ControlError::LostLog { .. })) => Some(String::from(
            "in a home, remove its directory `node`: the next backup makes a new one, which finds all points. In a cluster, stop all coordinators, and run `tresor cluster recover FOLDER --address HOST:PORT --accept-loss` with the newest of their directories",
        )),
        JobError::Worker(WorkerError::Home(error)) => error.hint(),
        JobError::Worker(WorkerError::Storage(error) | WorkerError::Control(ControlError::Storage(error))) => {
            of_storage(error).map(String::from)
        }
        JobError::LastCopy { url, .. } => Some(format!(
            "repair the other stores, or take the removal back: `tresor vault store fill {vault} {url}`. Then `tresor vault verify {vault} --level all` repairs from this store"
        )),
        JobError::CopySource {
            vault: source,
            kind: Kind::Corrupt,
            ..
        } => of_kind(Kind::Corrupt, source),
        JobError::NotAsMade { url, .. } => Some(format!(
            "run `tresor vault remove {vault}`, which keeps the data. In a cluster, keep the key file first, because the cluster deletes its copy of the key. Then run `tresor vault take-over {vault} --store {url}`: it takes the vault over with all its points, and the present writer can no longer write"
        )),
        JobError::SamePlace(url, _) => Some(format!(
            "take it out without its data: `tresor vault store remove {vault} {url}`"
        )),
        JobError::Undecided(_) => Some(format!(
            "wait until that store answers. If it is gone for good, take the removal back with `tresor vault store fill {vault} STORE`"
        )),
        JobError::Header { .. } => Some(String::from(
            "somebody may have replaced the store or set it back; compare it with its copies before you write to it",
        )),
        _ => None,
    };
    known.or_else(|| of_kind(error.kind(), vault)).unwrap_or_default()
}

fn of_component(error: &WorkerError, vault: &str) -> Option<String> {
    if let Some(SweepError::StillFull(_)) = error.component() {
        return Some(format!(
            "add space, or give up more points with `tresor point remove POINT --forget`; then run `tresor vault sweep {vault} --now` again"
        ));
    }
    if let Some(CopyError::Emptied(url)) = error.component() {
        return Some(format!(
            "if its disk is not mounted, mount it. If the data are gone for good, run `tresor vault store remove {vault} {url} --lost`, and then add the store again"
        ));
    }
    error.component().and_then(FilesError::hint).map(String::from)
}

/// Whether another cluster now owns the vault, so that a retry cannot help.
fn is_taken_over(error: &JobError) -> bool {
    matches!(
        error,
        JobError::Worker(WorkerError::Control(
            ControlError::Fenced { .. } | ControlError::Left { .. }
        ))
    ) || matches!(vault_error(error), Some(VaultError::TakenOver { .. }))
}

fn vault_error(error: &JobError) -> Option<&VaultError> {
    let JobError::Worker(WorkerError::Storage(error) | WorkerError::Control(ControlError::Storage(error))) = error
    else {
        return None;
    };
    match cause(error) {
        Error::Vault(error) => Some(error),
        _ => None,
    }
}

/// Extends a hint that names an option of `tresor backup`. The added command covers schedules and `--item` alone, which name no disks.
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
            "check the store's credentials and their permissions, in its connection or on the worker that opens it"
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
    use crate::agent::failure::TEXT_MAX;
    use tresor_worker_disk::sink::SinkError;
    use tresor_worker_disk::source::SourceError;

    #[test]
    fn a_failure_says_what_failed_and_why_in_one_plain_line() {
        let error = JobError::from(WorkerError::Source {
            disk: String::from("vda"),
            source: SourceError::Missing("/vm/\u{1b}[2Jweb.img".into()),
        });
        let failure = failure_of(&error, ("main", "s3://b"), None);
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
            failure_of(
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
        // The hint for an unsupported image must not blame a later version of this program.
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
        let failure = failure_of(&JobError::from(WorkerError::from(taken)), ("main", "s3://b"), None);
        assert!(
            failure.hint.ends_with("`tresor vault take-over main --store s3://b`"),
            "{failure:?}"
        );
        let source = SinkError::NoFolder("/back".into());
        let disk = String::from("vda");
        let failure = failure_of(
            &JobError::from(WorkerError::Sink { disk, source }),
            ("main", "s3://b"),
            None,
        );
        assert!(failure.hint.starts_with("make the directory"), "{failure:?}");
    }

    #[test]
    fn a_failing_disk_is_told_from_a_failing_store() {
        let source = SourceError::Missing("/vm/web.img".into());
        let disk = String::from("vda");
        let of_disk = JobError::from(WorkerError::Source { disk, source });
        let of_store = JobError::from(WorkerError::from(tresor_storage::Error::from(BackendError::NotFound(
            String::from("packs/x"),
        ))));
        assert!(failure_of(&of_disk, ("main", "s3://b"), None).of_machine);
        assert!(!failure_of(&of_store, ("main", "s3://b"), None).of_machine);
    }

    #[test]
    fn a_vault_that_is_not_as_it_was_made_comes_with_the_way_to_have_it() {
        let error = JobError::NotAsMade {
            url: String::from("s3://b"),
            what: String::from("it already contains points"),
        };
        let failure = failure_of(&error, ("main", "s3://b"), None);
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
            failure_of(&refused("look there"), ("main", "s3://b"), None).hint,
            "look there"
        );
        assert!(
            failure_of(&refused(""), ("main", "s3://b"), None)
                .hint
                .contains("verify main")
        );
    }
}
