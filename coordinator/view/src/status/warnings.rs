//! The warnings of the status, each with its topic and its cure.

use tresor_vocabulary::values::Cure;

/// The topic of a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WarningTopic {
    /// [`Causes`](super::causes::Causes) merges these into one cause per vault.
    Damage,
    /// A store that makes the verdict "not safe".
    Danger,
    Vault,
    Store,
    Cluster,
    /// Hosts with an offline or missing worker. [`Causes`](super::causes::Causes) reports the same, item by item.
    Host,
    /// Jobs that wait.
    Wait,
    /// [`Causes`](super::causes::Causes) reports the same, with the items.
    Quota,
}

pub(crate) struct Warning {
    pub(super) topic: WarningTopic,
    pub(super) text: String,
    /// The cure, and what it applies to.
    pub(super) cure: Option<(Cure, String)>,
}

impl Warning {
    pub(super) fn new(topic: WarningTopic, text: String) -> Self {
        Self {
            topic,
            text,
            cure: None,
        }
    }
}

/// Collects the warnings of one topic.
pub(crate) struct Warnings {
    topic: WarningTopic,
    all: Vec<Warning>,
}

impl Warnings {
    pub(super) fn of(topic: WarningTopic) -> Self {
        Self { topic, all: Vec::new() }
    }

    /// Adds a warning whose cure lies outside Tresor, such as on a host.
    pub(crate) fn push(&mut self, text: String) {
        self.all.push(Warning::new(self.topic, text));
    }

    pub(crate) fn extend(&mut self, texts: impl IntoIterator<Item = String>) {
        texts.into_iter().for_each(|text| self.push(text));
    }

    pub(crate) fn push_with(&mut self, (cure, subject): (Cure, &str), text: String) {
        self.all.push(Warning {
            cure: Some((cure, subject.to_owned())),
            ..Warning::new(self.topic, text)
        });
    }

    pub(crate) fn extend_with(&mut self, cure: (Cure, &str), texts: impl IntoIterator<Item = String>) {
        texts.into_iter().for_each(|text| self.push_with(cure, text));
    }

    pub(super) fn finish(self) -> Vec<Warning> {
        self.all
    }
}
