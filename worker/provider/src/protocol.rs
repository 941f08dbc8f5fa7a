//! The messages between Tresor and a provider. Both sides ignore unknown fields.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::manager::ExpectedDisk;
use tresor_worker_hypervisor::live::LiveError;

pub(crate) const VERSION: u32 = 1;
/// The longest line. A listing of the most machines takes about a quarter of it.
pub(crate) const LINE_MAX: u64 = 16 << 20;
/// The most ranges in one answer.
pub(crate) const RANGES_MAX: usize = 65_536;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase")]
pub enum Request {
    Hello {
        version: u32,
        settings: Value,
        folder: PathBuf,
        timeout_seconds: u64,
    },
    List {
        protected: Vec<String>,
    },
    Marks {
        machine: String,
    },
    Forget {
        machine: String,
        mark: String,
    },
    Begin {
        machine: String,
        mark: String,
        parent: Option<Parent>,
        freeze: String,
        mounts: Vec<String>,
        /// The caller believes that the machine is off.
        off: bool,
    },
    Ranges {
        disk: String,
        kind: RangeKind,
        offset: u64,
    },
    End,
    /// Its message also has the fields of [`RestoreTerms`].
    Create {
        name: String,
        disks: Vec<NewDisk>,
        files: BTreeMap<String, PathBuf>,
    },
    Plan {
        name: String,
        disks: Vec<NewDisk>,
        files: BTreeMap<String, PathBuf>,
        #[serde(flatten)]
        terms: RestoreTerms,
    },
    Changes {
        cursor: Value,
        missing: Vec<String>,
        /// The token of each machine's hold.
        held: BTreeMap<String, Value>,
    },
    Describe {
        machine: String,
    },
    Hold {
        machine: String,
        hold: String,
        purpose: HoldPurpose,
    },
    Release {
        machine: String,
        hold: String,
        token: Value,
    },
    Authenticate {
        token: String,
    },
    Finish {
        networks: BTreeMap<String, String>,
        start: bool,
    },
    Write {
        machine: String,
        disk: String,
        action: Action,
        offset: u64,
        length: u64,
        byte: u8,
    },
    Remove {
        machine: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RangeKind {
    Changed,
    Allocated,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HoldPurpose {
    Backup,
    Restore,
}

/// What a manager needs to know about a restore, besides its name and its disks.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreTerms {
    /// ◆ The tenant of the point's item, as the coordinator knows it. The point's own files may come from a hostile host.
    pub owner: String,
    /// The new name for each `KIND:OLD`. A network may have no kind.
    pub maps: BTreeMap<String, String>,
    /// The name is that of the item, so the machine may get its old name.
    pub keeps_name: bool,
    /// The user has chosen single disks.
    pub is_partial: bool,
    /// Names the job in all of its attempts.
    pub job: String,
}

/// How `provider check` changes a disk.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Fill,
    Discard,
    Grow,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Parent {
    pub point: String,
    pub mark: String,
    pub token: Value,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NewDisk {
    pub name: String,
    pub size: u64,
    pub sector: u32,
}

#[derive(Debug, Deserialize)]
pub struct ListedMachine {
    pub id: String,
    pub name: String,
    #[serde(default)]
    pub state: String,
    #[serde(default)]
    pub bytes: u64,
    #[serde(default)]
    pub disks: u32,
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    #[serde(default)]
    pub marks: Vec<String>,
    #[serde(default)]
    pub read_all_every: u32,
}

/// A machine as the provider of a manager describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ManagedMachine {
    pub id: String,
    pub name: String,
    pub state: String,
    pub domain: String,
    pub host: String,
    pub owner: String,
    pub policy: String,
    pub busy: String,
    /// The hold that the platform has recorded for it.
    pub hold: String,
    pub bytes: u64,
    pub disks: u32,
    pub metadata: BTreeMap<String, String>,
    pub expected_disks: Vec<ExpectedDisk>,
    pub exclude_disks: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct ChangedMachines {
    pub machines: Vec<ManagedMachine>,
    #[serde(default)]
    pub unlisted: Vec<String>,
    pub cursor: Value,
    #[serde(default)]
    pub more: bool,
}

#[derive(Debug, Deserialize)]
pub(crate) struct ManagerUser {
    pub user: String,
    pub name: String,
    pub owner: String,
    pub roles: Vec<String>,
    pub only_reads: bool,
    pub expires: String,
}

/// A provider's preview of a restore.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RestorePreview {
    /// Why the restore would fail; empty if nothing speaks against it.
    pub refusal: String,
    pub warnings: Vec<String>,
}

/// The disks of one instant. Relative paths begin in the offer's directory.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Offer {
    pub consistency: String,
    /// Why the consistency is not higher.
    pub reason: String,
    pub warning: Option<String>,
    pub one_moment: bool,
    pub files: Vec<PathBuf>,
    pub left_out: Vec<String>,
    pub disks: Vec<DiskOffer>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct DiskOffer {
    pub name: String,
    pub identity: String,
    pub size: u64,
    pub sector: Option<u32>,
    #[serde(flatten)]
    pub access: Access,
    pub changes: Option<Changes>,
    #[serde(default)]
    pub allocation: Allocation,
    #[serde(default)]
    pub only_changes: bool,
    /// The serial number that the guest sees.
    #[serde(default)]
    pub serial: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Access {
    Nbd {
        socket: PathBuf,
        #[serde(default)]
        export: String,
    },
    File {
        path: PathBuf,
        format: String,
        /// The ancestors of an offered VHDX or VHD, the nearest first.
        #[serde(default)]
        parents: Vec<PathBuf>,
    },
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Changes {
    pub since: String,
    pub bitmap: Option<String>,
    pub ranges: bool,
    pub unknown: Option<String>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Allocation {
    Nbd,
    Ranges,
    #[default]
    None,
}

/// ◆ Neither field has a default, so that a misspelt one cannot mean "unchanged".
#[derive(Debug, Deserialize)]
pub(crate) struct Ranges {
    pub ranges: Vec<(u64, u64)>,
    pub until: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Target {
    pub name: String,
    /// The disk's name on the platform after `finish`.
    #[serde(default)]
    pub address: String,
    #[serde(flatten)]
    pub access: Access,
    #[serde(default)]
    pub zeroed: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProviderError {
    #[serde(default)]
    pub kind: String,
    pub message: String,
    #[serde(default)]
    pub hint: String,
}

pub type Result<T> = std::result::Result<T, ProviderError>;

impl ProviderError {
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            kind: kind.word().to_owned(),
            message: message.into(),
            hint: String::new(),
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Kind::Invalid, message)
    }

    pub fn retry(message: impl Into<String>) -> Self {
        Self::new(Kind::Retry, message)
    }

    /// The message with its hint.
    pub fn text(&self) -> String {
        format!("{}; {}", self.message, self.hint)
            .trim_end_matches("; ")
            .to_owned()
    }

    #[must_use]
    pub fn with_hint(self, hint: &str) -> Self {
        Self {
            hint: hint.to_owned(),
            ..self
        }
    }
}

impl<E: std::error::Error + 'static> From<E> for ProviderError {
    fn from(error: E) -> Self {
        Self::retry(chain(&error))
    }
}

impl From<ProviderError> for LiveError {
    fn from(ProviderError { kind, message, hint }: ProviderError) -> Self {
        // The other kinds would blame the vault, or end the job without a failure.
        let kind = Kind::of(&kind).filter(|kind| {
            matches!(
                kind,
                Kind::Invalid | Kind::Missing | Kind::Fenced | Kind::Full | Kind::Denied
            )
        });
        Self::Provider {
            kind: kind.unwrap_or(Kind::Retry),
            message,
            hint,
        }
    }
}
