//! The program's errors. Each names the failed operation and its causes, and has a kind for the caller.

pub mod cluster;

use std::path::{Path, PathBuf};

use tresor_storage::FormatError;
use tresor_storage::backend::BackendError;
use tresor_storage::keys::KeyError;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::causes::sources;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::FailureCause;
use tresor_worker::WorkerError;
use tresor_worker::control::ControlError;
use tresor_worker::guest_files::FilesError;
use tresor_worker::home::HomeError;
use tresor_worker::live::LiveError;
use tresor_worker::provider::protocol::ProviderError;

use self::cluster::ClusterError;
use crate::exit::Failure;

#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// A mistake in the command line, with an optional hint.
    #[error("{0}")]
    Usage(String, Option<String>),
    #[error("{}", problems.join("; "))]
    Settings { problems: Vec<String> },
    #[error(transparent)]
    Storage(tresor_storage::Error),
    #[error(transparent)]
    Worker(WorkerError),
    #[error(transparent)]
    Home(#[from] HomeError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// An I/O error, with the operation (`read`, `create`, …) and the path.
    #[error("could not {} {}", .0, .1.display())]
    File(&'static str, PathBuf, #[source] std::io::Error),
    /// An error of a cluster's process, such as `could not found the cluster`, with an optional hint.
    #[error("{0}")]
    Process(
        String,
        Option<&'static str>,
        #[source] Box<dyn std::error::Error + Send + Sync>,
    ),
    #[error("this coordinator was removed from its cluster and has ended")]
    Removed,
    /// A part of a recovery point (`point …`) is missing or damaged.
    #[error("part of {0} is missing or damaged")]
    Damage(String, #[source] Box<CliError>),
    /// Adds the failed operation as context: `could not back up web-03`.
    #[error("{0}")]
    While(String, #[source] Box<CliError>),
    #[error("interrupted")]
    Interrupted,
}

impl From<ProviderError> for CliError {
    fn from(error: ProviderError) -> Self {
        Self::Worker(LiveError::from(error).into())
    }
}

impl CliError {
    /// Whether the command leaves a job behind that cannot end without the user.
    pub fn leaves_stalled_job(&self) -> bool {
        match self {
            Self::While(_, source) => source.leaves_stalled_job(),
            Self::Cluster(error) => matches!(error, ClusterError::VmDown { .. }),
            _ => false,
        }
    }

    /// Whether the log has refused a change under the two-person rule, and recorded a request.
    pub fn needs_approval(&self) -> bool {
        match self {
            Self::While(_, source) => source.needs_approval(),
            Self::Cluster(ClusterError::Refused(refusal)) => {
                refusal.kind == Kind::Denied && refusal.cause == Some(FailureCause::NeedsApproval)
            }
            _ => false,
        }
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::Usage(message.into(), None)
    }

    pub fn usage_hint(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Usage(message.into(), Some(hint.into()))
    }

    /// Adds the operation and path to an I/O error: `map_err(CliError::file("read", path))`.
    pub fn file(doing: &'static str, path: &(impl AsRef<Path> + ?Sized)) -> impl Fn(std::io::Error) -> Self + Copy {
        move |source| Self::File(doing, path.as_ref().to_owned(), source)
    }

    pub fn failure(&self) -> Failure {
        match self {
            Self::Usage(..) | Self::Settings { .. } => Failure::Usage,
            Self::Interrupted | Self::Worker(WorkerError::Interrupted) => Failure::Interrupted,
            Self::Damage(..) => Failure::Damage,
            Self::Process(..) => Failure::Machine(Kind::Invalid),
            Self::Removed => Failure::Machine(Kind::Denied),
            Self::While(_, source) => source.failure(),
            Self::Storage(error) => failure_of_storage(error),
            Self::Worker(WorkerError::Storage(error)) => failure_of_storage(error),
            Self::Worker(error) if error.component().is_some_and(FilesError::is_of_machine) => {
                Failure::Machine(error.kind())
            }
            Self::Worker(error) if error.component::<LiveError>().is_some() => Failure::Machine(error.kind()),
            Self::Worker(error @ (WorkerError::Source { .. } | WorkerError::Sink { .. })) => {
                Failure::Machine(error.kind())
            }
            Self::Worker(error) => Failure::Vault(error.kind()),
            Self::Home(error) => Failure::Vault(error.kind()),
            Self::Control(error) => Failure::Vault(error.kind()),
            Self::Cluster(error) => error.failure(),
            Self::File(_, _, source) => Failure::Machine(Kind::of_system(source).unwrap_or(Kind::Invalid)),
        }
    }

    /// The error and its causes as one line, the outermost first.
    pub fn chain(&self) -> String {
        let mut text = self.to_string();
        for cause in sources(self).skip(1) {
            let more = cause.to_string();
            // Some errors repeat the message of their cause.
            if !text.ends_with(&more) {
                text.push_str(": ");
                text.push_str(&more);
            }
        }
        // Messages from stores and tools may contain line breaks and control characters.
        text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
    }
}

fn failure_of_storage(error: &tresor_storage::Error) -> Failure {
    match error {
        // The index database is a local file.
        tresor_storage::Error::Index(error) => Failure::Machine(error.kind()),
        tresor_storage::Error::While(_, source) => failure_of_storage(source),
        error => Failure::Vault(error.kind()),
    }
}

impl From<tresor_storage::Error> for CliError {
    fn from(error: tresor_storage::Error) -> Self {
        Self::Storage(error)
    }
}

impl From<WorkerError> for CliError {
    fn from(error: WorkerError) -> Self {
        match error {
            WorkerError::Interrupted => Self::Interrupted,
            error => Self::Worker(error),
        }
    }
}

impl From<FilesError> for CliError {
    fn from(error: FilesError) -> Self {
        Self::Worker(error.into())
    }
}

macro_rules! from_storage {
    ($($error:ty),*) => {
        $(impl From<$error> for CliError {
            fn from(error: $error) -> Self {
                Self::Storage(error.into())
            }
        })*
    };
}
from_storage!(KeyError, VaultError, BackendError, FormatError);

pub trait ResultContext<T> {
    /// Wraps the error in [`CliError::While`], except an interruption.
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, CliError>;
}

impl<T, E: Into<CliError>> ResultContext<T> for Result<T, E> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, CliError> {
        self.map_err(|error| match error.into() {
            CliError::Interrupted => CliError::Interrupted,
            error => CliError::While(what(), Box::new(error)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chain_is_one_line_and_keeps_what_kind_it_is() {
        let error = CliError::from(VaultError::NotThere("point", String::from("web\n\u{1b}[31m")));
        let error = Err::<(), _>(error)
            .doing(|| String::from("could not restore"))
            .expect_err("an error stays one");
        assert_eq!(error.chain(), "could not restore: there is no point web  [31m");
        assert_eq!(error.failure(), Failure::Vault(Kind::Missing));
    }

    #[test]
    fn an_interruption_stays_one_whatever_it_interrupted() {
        let error = CliError::from(WorkerError::Interrupted);
        let error = Err::<(), _>(error)
            .doing(|| String::from("could not back up"))
            .expect_err("an error stays one");
        assert_eq!(error.chain(), "interrupted");
        assert_eq!(error.failure(), Failure::Interrupted);
    }

    #[test]
    fn a_locked_index_is_held_and_a_failing_one_no_unreachable_store() {
        let locked = CliError::from(tresor_storage::Error::from(tresor_storage::index::IndexError::Locked));
        assert_eq!(locked.failure().code().number(), 6);
        let source = "corrupted block".into();
        let failing = tresor_storage::index::IndexError::Database("get", Kind::Retry, source);
        assert_eq!(
            CliError::from(tresor_storage::Error::from(failing))
                .failure()
                .code()
                .number(),
            1
        );
    }
}
