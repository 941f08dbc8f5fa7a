//! The form of a recovery plan. It edits the plan's file, and applies it as `tresor recovery apply` does.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::values::VaultState;

use super::plan_file::{PlanFile, change_inner, inner, list, set_list, set_text, text};
use super::plan_mappings::{self, Mapped, MappingForm};
use super::plan_steps::{self, Choices, StepForm};
use crate::ask::{Fields, RequestContext};
use crate::frame::{FormProblem, Frame, Section};
use crate::labels::url;
use crate::pickers::{Boxes, LIST_MAX, SchedulePicker, Select};
use crate::reply::{PageError, Reply, page};

/// The most VMs that get a checkbox in each step.
const BOXES_MAX: usize = 40;
/// The settings that have a select of the same name.
const SELECTED: [&str; 9] = [
    "every",
    "keep",
    "application_every",
    "rpo",
    "rto",
    "zone",
    "fence",
    "start_after",
    "on_remove",
];

#[derive(Template)]
#[template(path = "new_plan.html")]
struct VaultChoice {
    frame: Frame,
    /// `None` if each vault has a plan.
    vault: Option<Select>,
}

pub(crate) async fn choose_vault(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::ListVaultsRequest {
        page_size: LIST_MAX,
        ..Default::default()
    };
    let (vaults, plans) = try_join!(
        ask.api.list_vaults(request),
        ask.api.list_recovery_plans(Default::default())
    )?;
    let is_free = |vault: &&v1::Vault| {
        vault.state() == Some(VaultState::Ready) && plans.plans.iter().all(|plan| plan.vault_id != vault.id)
    };
    let names = Vec::from_iter(vaults.vaults.iter().filter(is_free).map(|vault| &vault.name));
    page(&VaultChoice {
        vault: (!names.is_empty()).then(|| Select::new("Vault", "vault", "").names(names)),
        frame: ask.frame.titled("New recovery plan", Section::Recovery),
    })
}

/// A plan with the changes of its form.
struct Draft {
    vault: v1::Vault,
    saved: Option<v1::RecoveryPlan>,
    choices: Choices,
    file: PlanFile,
    /// Why some fields of the form are not in the file.
    unread: Option<PageError>,
}

/// The other sites at which the vault has a store.
fn other_sites(vault: &v1::Vault) -> Vec<&String> {
    let stores = vault
        .stores
        .iter()
        .filter(|store| store.stays() && store.url != vault.url);
    let mut sites = Vec::from_iter(
        stores
            .map(|store| &store.region)
            .filter(|site| !site.is_empty() && **site != vault.region),
    );
    sites.sort();
    sites.dedup();
    sites
}

async fn fetch_choices(ask: &RequestContext, vault: &v1::Vault, sites: [String; 2]) -> Result<Choices, PageError> {
    let resources = v1::GetSiteResourcesRequest {
        vault: vault.id.clone(),
        ..Default::default()
    };
    let resources = ask
        .optional("GetSiteResources", ask.api.get_site_resources(resources))
        .await;
    let items = v1::ListItemsRequest {
        vault: vault.id.clone(),
        page_size: LIST_MAX,
        ..Default::default()
    };
    let items = ask.api.list_items(items).await?;
    let is_complete = items.next_page_token.is_empty();
    let specs = items
        .items
        .into_iter()
        .filter(|item| item.protected)
        .filter_map(|item| item.spec);
    let mut machines = Vec::from_iter(specs.filter(|spec| spec.machine.is_some()));
    machines.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Choices {
        has_boxes: is_complete && machines.len() <= BOXES_MAX,
        sites,
        offered: [resources.offered, resources.other_site],
        used: resources.used.unwrap_or_default(),
        machines,
    })
}

fn excluded(spec: &v1::ItemSpec) -> &[String] {
    spec.machine.as_ref().map_or(&[], |machine| &machine.exclude_disks)
}

/// The VMs with excluded disks, and whether the plan accepts all of those.
fn exclusions<'c>(file: &PlanFile, choices: &'c Choices) -> Vec<(&'c v1::ItemSpec, bool)> {
    let accepted = inner(file.settings(), "excluded_disks");
    let is_accepted = |spec: &v1::ItemSpec| {
        excluded(spec)
            .iter()
            .all(|disk| list(&accepted, &spec.name).contains(disk))
    };
    let machines = choices.machines.iter().filter(|spec| !excluded(spec).is_empty());
    machines.map(|spec| (spec, is_accepted(spec))).collect()
}

/// Applies the fields of a form that was drawn from `file`.
fn apply_fields(file: &mut PlanFile, fields: &Fields, choices: &Choices) -> Result<(), PageError> {
    let exclusions = exclusions(file, choices);
    let settings = file.settings_mut();
    for key in SELECTED {
        set_text(settings, key, &fields.text(key));
    }
    set_text(settings, "drill", &SchedulePicker::read(fields, "drill"));
    set_list(settings, "disks_as_files", &fields.list("disks_as_files"));
    change_inner(settings, "excluded_disks", |accepted| {
        for (spec, was_accepted) in exclusions {
            match (was_accepted, fields.is("excluded_disks", &spec.name)) {
                (false, true) => set_list(accepted, &spec.name, excluded(spec)),
                (true, false) => set_list(accepted, &spec.name, &[]),
                _ => {}
            }
        }
    });
    file.set_tables("step", plan_steps::read(file.tables("step"), fields, &choices.sites));
    for mapped in [Mapped::Network, Mapped::Storage] {
        let mappings = plan_mappings::read(mapped, file.tables(mapped.key()), fields, &choices.sites)?;
        file.set_tables(mapped.key(), mappings);
    }
    Ok(())
}

async fn draft(ask: &RequestContext) -> Result<Draft, PageError> {
    let vault = ask
        .api
        .get_vault(v1::GetVaultRequest {
            name: ask.text("vault"),
        })
        .await?;
    let saved = match ask
        .api
        .get_recovery_plan(v1::GetRecoveryPlanRequest { name: vault.id.clone() })
        .await
    {
        Err(PageError::Missing(_)) => None,
        saved => Some(saved?),
    };
    let sites = match &saved {
        Some(plan) => [plan.site.clone(), plan.other_site.clone()],
        None => [
            ask.fields.text_or(
                "site",
                if vault.region.is_empty() {
                    &ask.frame.cluster
                } else {
                    &vault.region
                },
            ),
            ask.fields.text_or(
                "other_site",
                other_sites(&vault).first().map_or("", |site| site.as_str()),
            ),
        ],
    };
    let choices = fetch_choices(ask, &vault, sites).await?;
    let mut file = match (ask.fields.all("base").next(), &saved) {
        (Some(base), _) => PlanFile::decode(base)?,
        (None, Some(plan)) => PlanFile::parse(plan.files.get(&plan.version).map_or("", String::as_str))?,
        (None, None) => PlanFile::new(&vault.name, &vault.name, &choices.sites),
    };
    let unread = ask
        .fields
        .has("base")
        .then(|| apply_fields(&mut file, &ask.fields, &choices).err());
    if ask.fields.has("plan_name") {
        set_text(file.settings_mut(), "name", &ask.text("plan_name"));
        set_list(file.settings_mut(), "sites", &choices.sites);
    }
    Ok(Draft {
        vault,
        saved,
        choices,
        file,
        unread: unread.flatten(),
    })
}

impl Draft {
    /// 0 for a new plan.
    fn version(&self) -> u64 {
        self.saved.as_ref().map_or(0, |plan| plan.version)
    }

    fn setting(&self, key: &str) -> String {
        text(self.file.settings(), key)
    }

    fn disks_as_files(&self) -> String {
        list(self.file.settings(), "disks_as_files").join(", ")
    }

    fn request(&self, fields: &Fields) -> Result<v1::ApplyRecoveryPlanRequest, PageError> {
        self.unread.clone().map_or(Ok(()), Err)?;
        let toml = self.file.text();
        let is_saved = self
            .saved
            .as_ref()
            .is_some_and(|plan| plan.files.get(&plan.version) == Some(&toml));
        // The file replaces the whole plan, so a stale form would undo another person's change.
        if fields
            .number("version")
            .is_some_and(|version| version != self.version())
            && !is_saved
        {
            return Err(PageError::invalid(
                "somebody has changed this plan meanwhile",
                "open the plan, and edit it again",
            ));
        }
        if self.choices.sites[0].is_empty() {
            return Err(PageError::invalid("this site lacks its name", ""));
        }
        match plan_steps::first_gap(&self.file.tables("step")) {
            Some(gap) => Err(PageError::invalid(gap, "")),
            None => Ok(v1::ApplyRecoveryPlanRequest {
                toml,
                ..Default::default()
            }),
        }
    }
}

#[derive(Template)]
#[template(path = "plan_edit.html")]
struct Page {
    frame: Frame,
    draft: Draft,
    file_text: String,
    /// The version from which the form started.
    version: u64,
    other_site: Select,
    every: Select,
    drill: SchedulePicker,
    rare: Vec<Select>,
    exclusions: Option<Boxes>,
    steps: Vec<StepForm>,
    networks: Vec<MappingForm>,
    storage: Vec<MappingForm>,
    /// What saving would change, or why the cluster would refuse it.
    preview: Result<Vec<String>, FormProblem>,
}

fn rare_settings(file: &PlanFile, choices: &Choices) -> Vec<Select> {
    let select =
        |label: &str, key, default: &str| Select::new(label, key, text(file.settings(), key)).option("", default);
    vec![
        select("Keep these points for", "keep", "4 hours (default)").spans(&["1h", "12h", "24h", "48h"]),
        select("Application-consistent points every", "application_every", "Never").spans(&["1h", "4h", "12h", "24h"]),
        select("RPO goal", "rpo", "Twice the interval").spans(&["2m", "5m", "15m", "1h", "4h"]),
        select("RTO goal", "rto", "15 minutes (default)").spans(&["5m", "30m", "1h", "4h"]),
        select("Fencing of a lost site", "fence", "A person confirms it").options(
            choices
                .hooks()
                .into_iter()
                .map(|(hook, label)| (hook, format!("Hook {label}"))),
        ),
        select(
            "After a boot, wait for a silent site",
            "start_after",
            "Until a person decides",
        )
        .spans(&["5m", "15m", "1h"]),
        select("Warm replicas of VMs that leave", "on_remove", "Keep them")
            .option("delete", "Delete them after 7 days"),
        select("Time zone", "zone", "That of the cluster").zones(),
    ]
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let draft = draft(&ask).await?;
    if draft.saved.is_none() && other_sites(&draft.vault).is_empty() {
        return Ok(Reply::Go(url(
            "/vault/store",
            &[("name", &draft.vault.name), ("then", "plan")],
        )));
    }
    let preview = async {
        let request = draft.request(&ask.fields)?;
        ask.api
            .apply_recovery_plan(v1::ApplyRecoveryPlanRequest {
                dry_run: true,
                ..request
            })
            .await
    };
    let preview = match preview.await {
        Ok(preview) => Ok(preview.changes),
        Err(error) => Err(FormProblem::of(&error).ok_or(error)?),
    };
    let (file, choices) = (&draft.file, &draft.choices);
    let mappings = |mapped: Mapped| plan_mappings::forms(mapped, &file.tables(mapped.key()), choices);
    let exclusions = exclusions(file, choices).into_iter().map(|(spec, is_accepted)| {
        (
            spec.name.clone(),
            format!("{}: {}", spec.name, excluded(spec).join(", ")),
            is_accepted,
        )
    });
    let exclusions = Some(Vec::from_iter(exclusions)).filter(|boxes| !boxes.is_empty());
    let title = draft.saved.as_ref().map_or(String::from("New recovery plan"), |plan| {
        format!("Edit plan {}", plan.name)
    });
    page(&Page {
        version: ask.fields.number("version").unwrap_or(draft.version()),
        other_site: Select::new("Standby site", "other_site", &choices.sites[1]).names(other_sites(&draft.vault)),
        every: Select::new("Replicate every", "every", text(file.settings(), "every"))
            .option("", "5 minutes (default)")
            .spans(&["30s", "1m", "15m", "1h", "4h"]),
        drill: SchedulePicker::new(
            ("Test failovers", "drill"),
            "Only by hand",
            &text(file.settings(), "drill"),
        ),
        rare: rare_settings(file, choices),
        exclusions: exclusions
            .map(|boxes| Boxes::with_texts("Excluded disks that may stay behind", "excluded_disks", boxes)),
        steps: file
            .tables("step")
            .iter()
            .enumerate()
            .map(|(index, step)| StepForm::new(index, step, choices))
            .collect(),
        networks: mappings(Mapped::Network),
        storage: mappings(Mapped::Storage),
        preview,
        file_text: file.text(),
        frame: ask.frame.titled(title, Section::Recovery),
        draft,
    })
}

pub(crate) async fn save(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, draft) = (ask.key()?, draft(&ask).await?);
    let request = v1::ApplyRecoveryPlanRequest {
        idempotency_key,
        ..draft.request(&ask.fields)?
    };
    ask.api.apply_recovery_plan(request).await?;
    Ok(Reply::Go(url("/plan", &[("name", &draft.vault.id)])))
}

#[cfg(test)]
mod tests;
