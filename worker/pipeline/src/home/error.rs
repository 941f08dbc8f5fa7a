//! Errors of a home and its vaults.

use tresor_storage::backend::BackendError;
use tresor_storage::keys::KeyError;
use tresor_storage::vault::VaultError;
use tresor_vocabulary::failure::Kind;

use crate::control::ControlError;
use crate::index::OpenError;

/// Why a home or a vault of it cannot be used as asked.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    /// The home's files, its locks, and who may write.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// A vault may not be written from here.
    #[error("could not open vault {vault} for writing")]
    NotWritable {
        /// Its name.
        vault: String,
        /// Why.
        source: Box<ControlError>,
    },
    /// This home has no claim on the vault: it only knows where it is.
    #[error("{holder} writes to vault {vault}, so this home cannot")]
    NotClaimed {
        /// Its name.
        vault: String,
        /// Who writes it, as far as that is known.
        holder: String,
    },
    /// The store, the keys, or what is in the vault.
    #[error(transparent)]
    Storage(#[from] tresor_storage::Error),
    /// No vault has the name.
    #[error("there is no vault {name} in home {home}")]
    NoVault {
        /// As asked for.
        name: String,
        /// The home.
        home: String,
        /// The names that there are.
        known: Vec<String>,
    },
    /// A vault has the name.
    #[error("vault {0} exists already")]
    NameTaken(String),
    /// The vault at the place is another.
    #[error("{url} contains vault {found}, but {name} is vault {expected}")]
    OtherVault {
        /// The name in this home.
        name: String,
        /// The store.
        url: String,
        /// The vault of that name.
        expected: String,
        /// The vault that is there.
        found: String,
    },
    /// Nothing opens the vault, and nobody can be asked.
    #[error("no key for vault {vault}: {}", looked_for(path.as_deref()))]
    NoKey {
        /// Its name.
        vault: String,
        /// Where the platform's key would be; none where no home is used.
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
    /// What helps.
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

    /// What to do about it, where one thing can be named.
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
                "`tresor backup DISK` makes the vault main, and `tresor vault create NAME` makes another one",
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
