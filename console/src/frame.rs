//! The layout around every page: navigation, the current user, and alert counts.

use std::collections::BTreeMap;

use jiff::Timestamp;
use tresor_proto::v1;

use crate::clock::Clock;
use crate::labels::count;
use crate::pages::first_steps::Checklist;
use crate::reply::PageError;

/// An entry of the menu.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Section {
    #[default]
    Overview,
    Items,
    Jobs,
    Policies,
    Vaults,
    Recovery,
    Cluster,
    Reports,
    Audit,
}

impl Section {
    pub(crate) const ALL: [Self; 9] = [
        Self::Overview,
        Self::Items,
        Self::Jobs,
        Self::Policies,
        Self::Vaults,
        Self::Recovery,
        Self::Cluster,
        Self::Reports,
        Self::Audit,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Overview => "Overview",
            Self::Items => "Items",
            Self::Jobs => "Jobs",
            Self::Policies => "Policies",
            Self::Recovery => "Recovery",
            Self::Vaults => "Vaults",
            Self::Cluster => "Cluster",
            Self::Reports => "Reports",
            Self::Audit => "Audit",
        }
    }

    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Overview => "/",
            Self::Items => "/items",
            Self::Jobs => "/jobs",
            Self::Policies => "/policies",
            Self::Recovery => "/plans",
            Self::Vaults => "/vaults",
            Self::Cluster => "/cluster",
            Self::Reports => "/reports",
            Self::Audit => "/audit",
        }
    }
}

/// The current user and their permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CurrentUser {
    pub(crate) name: String,
    pub(crate) role: String,
    /// The role covers only some vaults or labels.
    pub(crate) is_limited: bool,
    /// A restore may overwrite only the disks of its own item.
    pub(crate) own_disks_only: bool,
    /// Denied methods, each with the roles that may call it.
    denied: BTreeMap<String, String>,
}

impl CurrentUser {
    pub(crate) fn of(answer: &v1::WhoAmIResponse) -> Self {
        let denied = answer.denied.iter();
        Self {
            name: answer.name.clone(),
            role: answer.role.clone(),
            is_limited: answer.scope.as_ref().is_some_and(|scope| !scope.limits().is_empty()),
            own_disks_only: answer.scope.as_ref().is_some_and(|scope| !scope.overwrite_any),
            denied: denied
                .map(|denied| (denied.method.clone(), denied.holders.clone()))
                .collect(),
        }
    }

    /// Why the user may not call this `Admin` method; none if they may.
    pub(crate) fn may(&self, method: &str) -> Option<String> {
        let holders = self.denied.get(method)?;
        Some(format!("your role is {}, and this needs {holders}", self.role))
    }

    /// As [`Self::may`], for a restore to new files on any host.
    pub(crate) fn may_restore_many(&self) -> Option<String> {
        let why = || String::from("a limited role restores each item on its own page");
        self.may("StartRestore").or_else(|| self.is_limited.then(why))
    }
}

/// The state of the node in standalone mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Home {
    /// The node runs only while a command does: jobs end with the command, and schedules do not run.
    pub is_brief: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Frame {
    pub(crate) title: String,
    pub(crate) section: Section,
    /// The cluster's name; `home` in standalone mode.
    pub(crate) cluster: String,
    pub(crate) who: CurrentUser,
    pub(crate) not_safe: u64,
    /// The number of offline workers.
    pub(crate) silent: u64,
    pub(crate) clock: Clock,
    pub(crate) home: Option<Home>,
    /// The user signed in with a token, and can sign out.
    pub(crate) has_session: bool,
    /// `light` or `dark`; empty: follow the system.
    pub(crate) theme: &'static str,
    /// The time zone of new schedules.
    pub(crate) cluster_zone: String,
    /// Why the form on this page was refused.
    pub(crate) problem: Option<FormProblem>,
    /// The progress, while the user follows the first steps.
    pub(crate) guide: Option<Checklist>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FormProblem {
    pub(crate) message: String,
    pub(crate) hint: String,
    pub(crate) needs_approval: bool,
}

impl FormProblem {
    /// `None` for an error that no change of the form can solve.
    pub(crate) fn of(error: &PageError) -> Option<Self> {
        let (message, hint) = match error {
            PageError::Refused { message, hint, .. } => (message.clone(), hint.clone()),
            PageError::Missing(message) | PageError::Denied(message) | PageError::NeedsApproval(message) => {
                (message.clone(), String::new())
            }
            _ => return None,
        };
        Some(Self {
            message,
            hint,
            needs_approval: matches!(error, PageError::NeedsApproval(_)),
        })
    }
}

impl Frame {
    pub(crate) fn titled(mut self, title: impl Into<String>, section: Section) -> Self {
        self.title = title.into();
        self.section = section;
        self
    }

    /// The title of the browser tab, with the number of unsafe items.
    pub(crate) fn tab(&self) -> String {
        match self.not_safe {
            0 => format!("{} · {}", self.title, self.cluster),
            not_safe => format!("({}) {} · {}", count(not_safe), self.title, self.cluster),
        }
    }

    /// A limited role has no pages about the whole cluster.
    pub(crate) fn shows(&self, section: &Section) -> bool {
        match section {
            Section::Audit => !self.who.is_limited && self.who.may("ListAudit").is_none(),
            Section::Recovery | Section::Cluster => !self.who.is_limited,
            _ => true,
        }
    }

    /// The badge of a menu entry: a count and its label.
    pub(crate) fn alarm(&self, section: &Section) -> Option<(u64, &'static str)> {
        let alarm = match section {
            Section::Items => (self.not_safe, "not safe"),
            Section::Cluster => (self.silent, "offline"),
            _ => return None,
        };
        Some(alarm).filter(|(number, _)| *number > 0)
    }

    /// A frame for use before the cluster has answered.
    pub(crate) fn empty(now: Timestamp, zone: &str) -> Self {
        Self {
            title: String::from("Tresor"),
            section: Section::default(),
            cluster: String::from("Tresor"),
            who: CurrentUser::default(),
            not_safe: 0,
            silent: 0,
            clock: Clock::new(now, zone),
            home: None,
            has_session: false,
            theme: "",
            cluster_zone: zone.to_owned(),
            problem: None,
            guide: None,
        }
    }
}

pub(crate) fn not_safe(counts: &v1::ItemCounts) -> u64 {
    counts.damaged + counts.late + counts.failing + counts.never + counts.needs_drill + counts.at_risk
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_role_may_not_do_has_a_reason() {
        let who = CurrentUser::of(&v1::WhoAmIResponse {
            role: String::from("read-only"),
            denied: vec![v1::Denied {
                method: String::from("StartBackup"),
                holders: String::from("admin or operator"),
            }],
            ..v1::WhoAmIResponse::default()
        });
        assert_eq!(who.may("ListItems"), None);
        let why = who.may("StartBackup");
        assert_eq!(
            why.as_deref(),
            Some("your role is read-only, and this needs admin or operator")
        );
    }
}
