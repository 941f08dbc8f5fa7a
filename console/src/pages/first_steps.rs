//! The checklist of a new cluster. It has no state of its own: each step is done when the cluster has its result.

use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::values::{JobKind, JobState, VaultState};

use super::recovery_kit::can_be_recovered;
use crate::ask::RequestContext;
use crate::frame::Frame;
use crate::labels::url;
use crate::reply::{PageError, Reply};

/// The checklist looks at this many vaults and policies.
pub(super) const SAMPLE: u32 = 20;
const GUIDED: (&str, &str) = ("guided", "1");

#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) button: &'static str,
    pub(crate) url: String,
    pub(crate) is_done: bool,
    /// Why the user lacks permission.
    pub(crate) why: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Checklist {
    pub(crate) steps: Vec<Step>,
}

/// What the cluster has, for the checklist.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) vaults: Vec<v1::Vault>,
    pub(super) has_connection: bool,
    pub(super) has_schedule: bool,
    pub(super) has_items: bool,
    pub(super) has_channel: bool,
    pub(super) has_drill: bool,
}

impl Progress {
    pub(super) async fn fetch(ask: &RequestContext) -> Result<Self, PageError> {
        let drills = v1::ListJobsRequest {
            page_size: 1,
            kind: JobKind::Drill.into(),
            state: JobState::Done.into(),
            ..Default::default()
        };
        let api = &ask.api;
        let (vaults, policies, status, channels, drills) = try_join!(
            api.list_vaults(v1::ListVaultsRequest {
                page_size: SAMPLE,
                ..Default::default()
            }),
            api.list_policies(v1::ListPoliciesRequest {
                page_size: SAMPLE,
                ..Default::default()
            }),
            api.get_status(v1::GetStatusRequest { brief: true }),
            api.list_channels(v1::ListChannelsRequest {}),
            api.list_jobs(drills),
        )?;
        let connections = match vaults.vaults.is_empty() {
            true => super::connections::all(ask).await,
            false => Vec::new(),
        };
        let mut specs = policies.policies.iter().filter_map(|policy| policy.spec.as_ref());
        Ok(Self {
            vaults: vaults.vaults,
            has_connection: !connections.is_empty(),
            has_schedule: !policies.next_page_token.is_empty() || specs.any(|spec| !spec.schedule.is_empty()),
            has_items: status.counts.is_some_and(|counts| counts != v1::ItemCounts::default()),
            has_channel: !channels.channels.is_empty(),
            has_drill: !drills.jobs.is_empty(),
        })
    }

    /// Pure. A tenant sets nothing up, and a standby site has no vault or item of its own. Both get no steps.
    pub(super) fn checklist(&self, frame: &Frame) -> Checklist {
        let is_standby = |vault: &v1::Vault| vault.state() == Some(VaultState::Standby);
        if frame.who.is_limited || !self.vaults.is_empty() && self.vaults.iter().all(is_standby) {
            return Checklist::default();
        }
        let ready = || {
            self.vaults
                .iter()
                .filter(|vault| vault.state() == Some(VaultState::Ready))
        };
        let has_vault = ready().next().is_some();
        let without_kit = ready().find(|vault| !can_be_recovered(vault));
        let guided = |path| url(path, &[GUIDED]);
        let kit_url = match without_kit.or_else(|| ready().next()) {
            Some(vault) => url("/vault/kit", &[("name", &vault.name), GUIDED]),
            None => guided("/vaults/new"),
        };
        let step = |(name, button, method), about, url, is_done| Step {
            name,
            about,
            button,
            url,
            is_done,
            why: frame.who.may(method),
        };
        let mut steps = vec![
            step(
                ("Store", "Connect a store…", "SetConnection"),
                "A bucket or a directory holds your backups.",
                guided("/vaults/new"),
                has_vault || self.has_connection,
            ),
            step(
                ("Vault", "Create a vault…", "CreateVault"),
                "A vault encrypts and deduplicates the backups in its stores.",
                guided("/vaults/new"),
                has_vault,
            ),
            step(
                ("Recovery kit", "Print the kit…", "ChangeKeySlot"),
                "One page opens the vault if you lose everything else.",
                kit_url,
                has_vault && without_kit.is_none(),
            ),
            step(
                ("Policy", "Create a policy…", "CreatePolicy"),
                "A policy says when backups run, and how long they stay.",
                guided("/policy"),
                self.has_schedule,
            ),
            step(
                ("VMs", "Protect VMs…", "ProtectItem"),
                "Choose among the VMs that your hosts report.",
                guided("/protect"),
                self.has_items,
            ),
            step(
                ("Notifications", "Add a channel…", "AddChannel"),
                "Mail, Slack or a webhook tells you when a backup fails.",
                guided("/channels"),
                self.has_channel,
            ),
            step(
                ("First drill", "Run a drill…", "StartDrill"),
                "A drill boots a backup, and so proves that it works.",
                guided("/drill"),
                self.has_drill,
            ),
        ];
        // A home makes its kits by itself, so its node never learns of one.
        if frame.home.is_some() && self.has_items {
            steps.drain(..3);
        }
        Checklist { steps }
    }
}

impl Checklist {
    pub(crate) fn next(&self) -> Option<&Step> {
        self.steps.iter().find(|step| !step.is_done)
    }

    pub(crate) fn done(&self) -> usize {
        self.steps.iter().filter(|step| step.is_done).count()
    }
}

/// Whether the user has come from the checklist.
pub(crate) fn is_guided(ask: &RequestContext) -> bool {
    ask.fields.is(GUIDED.0, GUIDED.1)
}

pub(crate) async fn read(ask: &RequestContext) -> Result<Checklist, PageError> {
    Ok(Progress::fetch(ask).await?.checklist(&ask.frame))
}

/// After a change, a user who follows the checklist goes on to its next step. Anybody else goes to `usual`.
pub(super) async fn go_on(ask: &RequestContext, usual: String) -> Result<Reply, PageError> {
    if !is_guided(ask) {
        return Ok(Reply::Go(usual));
    }
    // The change has succeeded, so an error here must not look like its refusal.
    let checklist = read(ask).await.unwrap_or_default();
    let next = checklist
        .next()
        .filter(|step| step.why.is_none() && ask.frame.home.is_none());
    Ok(Reply::Go(
        next.map_or_else(|| String::from("/"), |step| step.url.clone()),
    ))
}

/// Keeps the checklist on the page at `address`, which has a query.
pub(super) fn keep_guide(ask: &RequestContext, address: String) -> String {
    match is_guided(ask) {
        true => format!("{address}&{}={}", GUIDED.0, GUIDED.1),
        false => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::frame;

    fn vault(state: &str, kit: Option<&str>) -> v1::Vault {
        let slot = |kind: &str| v1::KeySlot {
            kind: kind.to_owned(),
            grant: String::from("full"),
            ..Default::default()
        };
        v1::Vault {
            name: String::from("main"),
            state: state.to_owned(),
            key: String::from("kept"),
            keys: Some(v1::VaultKeys {
                listing: Some(v1::SlotListing {
                    slots: kit.map(slot).into_iter().collect(),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn next(vault: v1::Vault) -> Option<String> {
        let progress = Progress {
            vaults: vec![vault],
            ..Progress::default()
        };
        progress.checklist(&frame()).next().map(|step| step.url.clone())
    }

    #[test]
    fn each_result_leads_to_the_next_step() {
        assert_eq!(next(vault("being made", None)).as_deref(), Some("/vaults/new?guided=1"));
        assert_eq!(
            next(vault("ready", Some("file"))).as_deref(),
            Some("/vault/kit?name=main&guided=1")
        );
        assert_eq!(
            next(vault("ready", Some("recovery kit"))).as_deref(),
            Some("/policy?guided=1")
        );
        assert_eq!(next(vault("standby", None)), None);
    }

    #[test]
    fn a_copy_of_the_cluster_key_counts_only_if_that_key_opens_the_vault() {
        let confirmed = |key: &str| v1::Vault {
            key_copy_confirmed: true,
            key: key.to_owned(),
            ..vault("ready", None)
        };
        assert_eq!(next(confirmed("kept")).as_deref(), Some("/policy?guided=1"));
        assert_eq!(
            next(confirmed("lent")).as_deref(),
            Some("/vault/kit?name=main&guided=1")
        );
    }
}
