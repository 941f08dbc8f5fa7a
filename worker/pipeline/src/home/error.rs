//! Errors of a home and its vaults.

use tresor_storage::backend::BackendError;
use tresor_storage::keys::KeyError;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::failure::Kind;

use crate::control::ControlError;
use crate::index::OpenError;

#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("could not open vault {vault} for writing")]
    NotWritable { vault: String, source: Box<ControlError> },
    /// This home knows the vault but has no claim on it.
    #[error("{holder} writes to vault {vault}, so this home cannot")]
    NotClaimed {
        vault: String,
        /// The current writer, as far as known.
        holder: String,
    },
    #[error(transparent)]
    Storage(#[from] tresor_storage::Error),
    #[error("there is no vault {name} in home {home}")]
    NoVault {
        name: String,
        home: String,
        /// The names of the existing vaults.
        known: Vec<String>,
    },
    #[error("vault {0} exists already")]
    NameTaken(String),
    #[error("{url} contains vault {found}, but {name} is vault {expected}")]
    OtherVault {
        name: String,
        url: String,
        expected: String,
        found: String,
    },
    /// No key opens the vault, and no passphrase prompt is possible.
    #[error("no key for vault {vault}: {}", looked_for(path.as_deref()))]
    NoKey {
        vault: String,
        /// The expected path of the platform key, or `None` if no home is used.
        path: Option<String>,
    },
}

fn looked_for(path: Option<&str>) -> String {
    match path {
        Some(path) => format!("there is no key file {path}"),
        None => String::from("none was given"),
    }
}

impl HomeError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Control(e) => e.kind(),
            Self::NotWritable { source, .. } => source.kind(),
            Self::Storage(e) => e.kind(),
            Self::NotClaimed { .. } => Kind::Fenced,
            Self::NoVault { .. } => Kind::Missing,
            Self::NameTaken(_) => Kind::Invalid,
            Self::OtherVault { .. } => Kind::Corrupt,
            Self::NoKey { .. } => Kind::Denied,
        }
    }

    /// Advice for the user, if there is one clear remedy.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::NotWritable { vault, source } if matches!(**source, ControlError::Copied { .. }) => Some(format!(
                "if nobody uses the home at the old place any more, run `tresor vault take-over {vault}`; you can always read the vault"
            )),
            Self::NotWritable { source, .. } if !matches!(**source, ControlError::Fenced { .. }) => None,
            Self::NotWritable { vault, .. } | Self::NotClaimed { vault, .. } => Some(format!(
                "you can always read the vault; to write from here and stop the other writer, run `tresor vault take-over {vault}`"
            )),
            Self::NoVault { known, .. } if known.is_empty() => Some(String::from(
                "to read an existing vault, add --store URL; `tresor backup DISK` makes the vault main, and `tresor vault create NAME` makes another one",
            )),
            Self::NoVault { known, .. } => Some(format!("the vaults are: {}", known.join(", "))),
            Self::NoKey { .. } => Some(String::from(
                "open it with --key-file FILE, --recovery-kit FILE or --passphrase-file FILE",
            )),
            Self::Storage(tresor_storage::Error::Vault(VaultError::VaultExists(..))) => Some(String::from(
                "to write to that vault and stop its present writer, run `tresor vault take-over NAME --store URL`",
            )),
            Self::OtherVault { .. } => Some(String::from(
                "check that the right disk is mounted there; to use the vault that is there now, run `tresor vault take-over NAME --store URL` with another name",
            )),
            _ => None,
        }
    }
}

impl From<OpenError> for HomeError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Files(error) => Self::Control(error),
            OpenError::Storage(error) => Self::Storage(error),
        }
    }
}

crate::error::from_through!(
    HomeError, tresor_storage::Error:
    BackendError, KeyError, VaultError, tresor_storage::FormatError, tresor_storage::index::IndexError
);
