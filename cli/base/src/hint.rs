//! Adds one hint to an error, which tells the user what to do next.

use tresor_storage::backend::BackendError;
use tresor_storage::index::IndexError;
use tresor_storage::keys::KeyError;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::failure::Kind;
use tresor_worker::WorkerError;
use tresor_worker::agent::JoinError;
use tresor_worker::agent::port::CallError;
use tresor_worker::control::ControlError;
use tresor_worker::guest_files::FilesError;
use tresor_worker::home::HomeError;
use tresor_worker::live::LiveError;

use crate::error::CliError;
use crate::exit::Failure;

/// The hint for an error. `vault` is the name of the vault in use.
pub fn hint(error: &CliError, vault: &str) -> Option<String> {
    match error {
        CliError::Usage(_, hint) => hint.clone(),
        CliError::While(_, source) => hint(source, vault),
        CliError::Cluster(error) => error.hint(),
        CliError::Home(error) => error.hint().or_else(|| match error {
            HomeError::Storage(error) => of_storage(error, vault),
            HomeError::Control(error) => of_control(error, vault),
            HomeError::NotWritable { source, .. } => of_control(source, vault),
            error => of_kind(Failure::Vault(error.kind()), vault),
        }),
        CliError::Worker(WorkerError::Source { source, .. }) => {
            source.hint().map(String::from).or_else(|| of_machine(source.kind()))
        }
        CliError::Worker(WorkerError::Sink { source, .. }) => {
            source.hint().map(String::from).or_else(|| of_machine(source.kind()))
        }
        CliError::Worker(error) if error.component::<LiveError>().is_some() => error
            .component()
            .and_then(LiveError::hint)
            .or_else(|| of_machine(error.kind())),
        CliError::Worker(error) if error.component::<FilesError>().is_some() => error
            .component()
            .and_then(FilesError::hint)
            .map(String::from)
            .or_else(|| of_machine(error.kind())),
        CliError::Worker(WorkerError::Changed { .. }) => Some(String::from(
            "stop the VM, back up a snapshot of the disk, or use --allow-live, which marks the point as live",
        )),
        CliError::Worker(WorkerError::Storage(error)) | CliError::Storage(error) => of_storage(error, vault),
        CliError::Worker(WorkerError::Control(error)) | CliError::Control(error) => of_control(error, vault),
        CliError::Process(_, Some(hint), ..) => Some((*hint).to_owned()),
        CliError::Process(_, None, source) => source.downcast_ref().and_then(of_join),
        CliError::Removed => Some(String::from(
            "to join again, move its directory aside, and run `tresor setup --join HOST:PORT` or `tresor coordinator start --join … --token-file … --address …`",
        )),
        error => of_kind(error.failure(), vault),
    }
}

fn of_control(error: &ControlError, vault: &str) -> Option<String> {
    match error {
        ControlError::Storage(error) => of_storage(error, vault),
        ControlError::Busy { .. } => Some(String::from("wait until it has ended, then try again")),
        error => of_kind(Failure::Vault(error.kind()), vault),
    }
}

fn of_storage(error: &tresor_storage::Error, vault: &str) -> Option<String> {
    if let Some(hint) = error.hint() {
        return Some(hint.to_owned());
    }
    match error {
        tresor_storage::Error::Key(KeyError::Manager(_)) => Some(String::from(
            "restore access to the key, or open the vault with --recovery-kit FILE",
        )),
        tresor_storage::Error::While(_, source) => of_storage(source, vault),
        tresor_storage::Error::Key(KeyError::Wrong(..)) => Some(String::from(
            "check the passphrase or the file, or open the vault with --recovery-kit FILE",
        )),
        tresor_storage::Error::Key(KeyError::None(..)) => {
            Some(String::from("use --key-file, --recovery-kit or --passphrase-file"))
        }
        tresor_storage::Error::Key(KeyError::NotAllowed(..)) => Some(format!(
            "open the vault with another key; `tresor vault key list --vault {vault}` lists them"
        )),
        tresor_storage::Error::Key(KeyError::Removed(..)) => Some(String::from(
            "this key was replaced or removed; after an interrupted `tresor vault key rotate` use --key-file HOME/keys/VAULT-ID.new",
        )),
        tresor_storage::Error::Key(KeyError::File(..)) => Some(String::from(
            "check that this is the right file; a copy of it, --recovery-kit FILE or --passphrase-file FILE also opens the vault",
        )),
        tresor_storage::Error::Key(_) => None,
        tresor_storage::Error::Backend(BackendError::Denied(..)) => Some(String::from(
            "check the store's credentials and permissions; `tresor config show` lists them",
        )),
        tresor_storage::Error::Backend(BackendError::Configuration(..) | BackendError::Refused(..)) => Some(
            String::from("check the URL, and [stores.\"URL\"] in the configuration; `tresor config show` lists both"),
        ),
        tresor_storage::Error::Backend(BackendError::NoFolder(..)) => Some(String::from(
            "mount the disk of the store, then try again; `tresor vault list` shows where each vault is",
        )),
        tresor_storage::Error::Vault(VaultError::NoVault(..)) => Some(String::from(
            "check the URL, that its disk is mounted, and that no expiry rule has emptied the bucket; `tresor vault list` shows the vaults",
        )),
        tresor_storage::Error::Vault(VaultError::NotThere("disk", ..)) => {
            Some(String::from("`tresor point show POINT` lists its disks"))
        }
        tresor_storage::Error::Vault(VaultError::NotThere(..) | VaultError::Ambiguous(..)) => Some(format!(
            "`tresor point list --vault {vault}` lists the points; repeat --store and the key, if you gave them"
        )),
        tresor_storage::Error::Index(IndexError::Locked) => {
            Some(String::from("wait until the other process has ended, then try again"))
        }
        // A rebuild would not help: a new index needs the same permission or space.
        tresor_storage::Error::Index(error) if of_machine(error.kind()).is_some() => of_machine(error.kind()),
        tresor_storage::Error::Index(_) => Some(format!("run `tresor vault rebuild {vault}`")),
        error => of_kind(Failure::Vault(error.kind()), vault),
    }
}

fn of_join(error: &JoinError) -> Option<String> {
    match error {
        JoinError::Call {
            source: CallError::Refused { hint, .. },
            ..
        } if !hint.is_empty() => Some(hint.clone()),
        _ => None,
    }
}

fn of_machine(kind: Kind) -> Option<String> {
    match kind {
        Kind::Denied => Some(String::from("run the command as a user with the permission")),
        Kind::Full => Some(String::from("free space, then try again")),
        _ => None,
    }
}

/// The fallback hint for a kind of failure.
fn of_kind(failure: Failure, vault: &str) -> Option<String> {
    match failure {
        Failure::Usage | Failure::Interrupted => None,
        Failure::Damage => Some(format!(
            "`tresor vault verify {vault} --level contents` lists the damage, and --allow-damage restores the rest"
        )),
        Failure::Machine(kind) => of_machine(kind),
        Failure::Vault(kind) => match kind {
            Kind::Retry | Kind::Lost => Some(String::from(
                "try again when the store answers; the next backup reuses what was stored",
            )),
            Kind::Corrupt => Some(format!("run `tresor vault verify {vault} --level contents`")),
            Kind::Unsupported => Some(String::from("a newer version wrote this; upgrade tresor")),
            Kind::Fenced => Some(format!(
                "if the other home or cluster no longer exists, run `tresor vault take-over {vault}`"
            )),
            Kind::Full => Some(format!(
                "`tresor vault sweep {vault} --now` runs garbage collection; then try again, and the backup reuses what was stored"
            )),
            Kind::Denied => Some(String::from(
                "check keys and credentials; `tresor config show` lists them",
            )),
            Kind::Bug => Some(String::from(
                "this is a bug in tresor; please report it with the output of -vv",
            )),
            Kind::Missing | Kind::Invalid | Kind::Cancelled => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use tresor_worker::source::SourceError;

    use super::*;

    #[test]
    fn every_kind_of_failure_that_a_person_can_mend_has_a_hint() {
        for kind in [
            Kind::Retry,
            Kind::Corrupt,
            Kind::Unsupported,
            Kind::Fenced,
            Kind::Full,
            Kind::Denied,
            Kind::Bug,
        ] {
            assert!(of_kind(Failure::Vault(kind), "main").is_some(), "{kind:?}");
        }
        assert!(of_kind(Failure::Damage, "main").is_some_and(|hint| hint.contains("verify main")));
    }

    #[test]
    fn an_image_that_is_not_read_was_written_by_no_newer_version() {
        let source = SourceError::Unsupported {
            path: "/vm/web.vmdk".into(),
            why: "it is encrypted",
            remedy: None,
        };
        let disk = String::from("vda");
        let error = CliError::Worker(WorkerError::Source { disk, source });
        assert_eq!(hint(&error, "main"), None);
    }

    #[test]
    fn the_hint_is_that_of_the_innermost_cause() {
        let denied = KeyError::Wrong(String::from("the passphrase"), String::from("ab"));
        let error = CliError::While(
            String::from("could not open the vault"),
            Box::new(CliError::from(tresor_storage::Error::While(
                String::from("open the keys"),
                Box::new(denied.into()),
            ))),
        );
        assert!(hint(&error, "main").is_some_and(|hint| hint.contains("--recovery-kit")));
    }
}
