//! Creates, updates and previews policies.

use tresor_coordinator_state::backup_copies::CopyRule;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, PolicySpec};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::policy::{
    BUILT_IN, built_in, default_zone, keep_schedule, preview, read, retained, together,
};
use tresor_coordinator_view::scope::Holdings;
use tresor_coordinator_view::{backup_copies, convert, drills, expiry, field_mask, fields, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::PolicyId;

use super::config::run_preview;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed, kind_before};
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// A preview covers at most this many of an item's newest points, which gives a response of about a megabyte.
const POINTS_MAX: usize = 5000;

impl Services {
    pub(crate) async fn create_policy(&self, caller: &Caller, message: v1::CreatePolicyRequest) -> Answer<v1::Policy> {
        let key = fields::key(&message.idempotency_key)?;
        let spec = read(message.spec.as_ref(), &self.cluster_zone())?;
        let together = together(message.spec.as_ref())?.flatten();
        let policy = PolicyId::random();
        let drills = drills::schedule(message.spec.as_ref())?.flatten();
        let (kind, command) = match together {
            _ if drills.is_some() => (
                Kind::SetPolicy,
                Command::SetPolicy {
                    policy,
                    version: None,
                    spec,
                    together,
                    drills,
                },
            ),
            None => (Kind::CreatePolicy, Command::CreatePolicy { policy, spec }),
            Some(_) => {
                let version = None;
                let command = Command::SetTogether {
                    policy,
                    version,
                    spec,
                    together,
                };
                (Kind::SetTogether, command)
            }
        };
        let build =
            |state: &State| Ok(command.extended(backup_copies::extension(state, policy, message.spec.as_ref())?));
        let made = self.change(caller, kind, &key, build).await?;
        self.policy_of(made)
    }

    fn policy_of(&self, about: Subject) -> Answer<v1::Policy> {
        let id = changed!(Policy, about)?;
        self.handle.read(|state| policy_message(state, id))
    }

    pub(crate) async fn get_policy(&self, caller: &Caller, message: v1::GetPolicyRequest) -> Answer<v1::Policy> {
        let holdings = self.holdings(caller).await?;
        self.look(|state| {
            Ok(found(
                visible(state, holdings.as_ref(), resolve::policy(state, &message.name)?),
                "policy",
                &message.name,
            )?)
        })
        .await
    }

    pub(crate) async fn list_policies(
        &self,
        caller: &Caller,
        message: v1::ListPoliciesRequest,
    ) -> Answer<v1::ListPoliciesResponse> {
        let page = Page::<String>::read("policies", &(), message.page_size, &message.page_token)?;
        let holdings = self.holdings(caller).await?;
        self.look(|state| {
            // A page token has a row's name, so foreign rows go before paging.
            let rows = state
                .policies_by_name()
                .filter(|(_, id)| holdings.as_ref().is_none_or(|own| own.policies.contains_key(id)));
            let (policies, next_page_token) = page.fill_named(rows, |id| visible(state, holdings.as_ref(), id));
            Ok(v1::ListPoliciesResponse {
                policies,
                next_page_token,
            })
        })
        .await
    }

    /// Replaces a policy's whole spec, or the fields of the mask.
    pub(crate) async fn update_policy(
        &self,
        caller: &Caller,
        mut message: v1::UpdatePolicyRequest,
    ) -> Answer<v1::Policy> {
        let key = fields::key(&message.idempotency_key)?;
        if !message.update_mask.is_empty() {
            let present = self
                .look(|state| policy_message(state, resolve::policy(state, &message.name)?))
                .await?;
            let asked = message.spec.unwrap_or_default();
            message.spec = Some(field_mask::policy(
                present.spec.unwrap_or_default(),
                &asked,
                &message.update_mask,
            )?);
            // The other fields are those of this version, so a change in between must not be undone.
            message.version = if message.version == 0 {
                present.version
            } else {
                message.version
            };
        }
        let zone = self
            .look(|state| Ok(default_zone(state, &message.name, &self.zone)))
            .await?;
        let mut spec = read(message.spec.as_ref(), &zone)?;
        let together = together(message.spec.as_ref())?;
        let drills = drills::schedule(message.spec.as_ref())?;
        // Older clients know neither `together` nor `drills`, so each changes only if the request sets it.
        let kind = self
            .look(|state| {
                if let Some(before) =
                    kind_before(state, &[Kind::UpdatePolicy, Kind::SetTogether, Kind::SetPolicy], &key)
                {
                    return Ok(before);
                }
                let known = resolve::policy(state, &message.name)?;
                let schedule = state.policy_drills(known).map(|row| &row.schedule);
                if drills.as_ref().is_some_and(|drills| drills.as_ref() != schedule) {
                    return Ok(Kind::SetPolicy);
                }
                let known = state.together().get(&known).copied();
                Ok(match together.is_some_and(|together| together != known) {
                    true => Kind::SetTogether,
                    false => Kind::UpdatePolicy,
                })
            })
            .await?;
        let made = self
            .change(caller, kind, &key, |state| {
                let policy = resolve::policy(state, &message.name)?;
                if let Some(kept) = state.policies().get(&policy) {
                    keep_schedule(&mut spec, message.spec.as_ref(), &kept.spec);
                }
                let version = message.version;
                let command = match together.filter(|_| kind == Kind::SetTogether) {
                    _ if kind == Kind::SetPolicy => Command::SetPolicy {
                        policy,
                        version: Some(version),
                        spec,
                        together: together.unwrap_or_else(|| state.together().get(&policy).copied()),
                        drills: drills.flatten(),
                    },
                    Some(together) => Command::SetTogether {
                        policy,
                        version: Some(version),
                        spec,
                        together,
                    },
                    None => Command::UpdatePolicy { policy, version, spec },
                };
                Ok(command.extended(backup_copies::extension(state, policy, message.spec.as_ref())?))
            })
            .await?;
        self.policy_of(made)
    }

    /// Removes a policy that no item uses.
    pub(crate) async fn remove_policy(&self, caller: &Caller, message: v1::RemovePolicyRequest) -> Answer<v1::Empty> {
        self.change(caller, Kind::RemovePolicy, &message.idempotency_key, |state| {
            let policy = resolve::policy(state, &message.name)?;
            Ok(Command::RemovePolicy { policy })
        })
        .await?;
        Ok(v1::Empty {})
    }

    /// Previews an existing or a proposed policy.
    pub(crate) async fn preview_policy(
        &self,
        caller: &Caller,
        message: v1::PreviewPolicyRequest,
    ) -> Answer<v1::PreviewPolicyResponse> {
        let asked = message
            .spec
            .as_ref()
            .map(|spec| {
                read(
                    Some(spec),
                    &self.handle.read(|state| default_zone(state, &spec.name, &self.zone)),
                )
            })
            .transpose()?;
        let (spec, anchor, points, now) = self
            .look(|state| {
                let now = self.now(state);
                let (spec, anchor) = match (asked, message.name.as_str()) {
                    (Some(mut spec), _) => {
                        // The user may be about to change an existing policy.
                        if let Ok(Some(kept)) = resolve::policy(state, &spec.name).map(|id| state.policies().get(&id)) {
                            keep_schedule(&mut spec, message.spec.as_ref(), &kept.spec);
                        }
                        (spec, now)
                    }
                    (None, "") => return Err(Refused::invalid("name", "is missing; give a name or a spec")),
                    (None, name) => spec_named(state, name, state.default_zone(None, &self.zone), now)?,
                };
                let points = match message.item.as_str() {
                    "" => Vec::new(),
                    name => {
                        let item = resolve::item(state, name, "")?;
                        retained(state, item).take(POINTS_MAX).collect()
                    }
                };
                Ok((spec, anchor, points, now))
            })
            .await?;
        let schedule = drills::schedule(message.spec.as_ref())?.unwrap_or_else(|| {
            self.handle
                .read(|state| Some(state.policy_drills(state.policy_named(&spec.name)?)?.schedule.clone()))
        });
        let copies = self
            .handle
            .read(|state| backup_copies::rule(state, state.policy_named(&spec.name), message.spec.as_ref()))?;
        // A limited caller must not learn about the points of others.
        let points_expiring = if message.spec.is_some() && !caller.scope.is_limited() {
            let replaced = if message.name.is_empty() {
                &spec.name
            } else {
                &message.name
            };
            self.points_expiring_under(replaced, &spec, copies.as_ref()).await?
        } else {
            None
        };
        // Simulating forty years takes up to a tenth of a second.
        let previewed =
            tresor_runtime::spawn_blocking(move || preview(&spec, anchor, &points, now, message.runs)).await;
        let mut previewed = previewed.map_err(|_| Refused::Bug("a preview panicked"))??;
        previewed.words.extend(schedule.as_ref().map(drills::words));
        previewed
            .words
            .extend(copies.map(|rule| self.handle.read(|state| backup_copies::words(state, &rule))));
        previewed.has_drills = schedule.is_some();
        previewed.points_expiring = points_expiring;
        if let Some(points @ 1..) = points_expiring {
            previewed
                .words
                .push(format!("With this change, {}.", expiry::words(points)));
        }
        Ok(previewed)
    }

    /// How many points will expire if the named policy gets this spec. `None` if there is no such policy.
    async fn points_expiring_under(
        &self,
        name: &str,
        spec: &PolicySpec,
        copies: Option<&CopyRule>,
    ) -> Answer<Option<u64>> {
        let affected = |state: &State| {
            let policy = resolve::policy(state, name).ok()?;
            let mut items = expiry::of_policy(state, policy, spec);
            items.extend(
                copies
                    .into_iter()
                    .flat_map(|rule| expiry::of_copies(state, policy, spec, rule)),
            );
            Some(items)
        };
        let Some(items) = self.handle.read(affected) else {
            return Ok(None);
        };
        let services = self.clone();
        run_preview(move || Some(services.points_expiring(&items))).await
    }
}

fn policy_message(state: &State, id: PolicyId) -> Answer<v1::Policy> {
    let row = found(state.policies().get(&id), "policy", id)?;
    Ok(convert::policy(state, id, row))
}

/// A limited caller counts only its own items.
fn visible(state: &State, holdings: Option<&Holdings>, id: PolicyId) -> Option<v1::Policy> {
    let whole = policy_message(state, id).ok()?;
    let items = holdings.map_or(Some(whole.items), |own| own.policies.get(&id).copied())?;
    Some(v1::Policy { items, ..whole })
}

/// The named policy, and the time from which its intervals count. The built-in policy can be previewed before it is created.
fn spec_named(state: &State, name: &str, zone: &str, now: Time) -> Answer<(PolicySpec, Time)> {
    match resolve::policy(state, name) {
        Ok(id) => {
            let policy = found(state.policies().get(&id), "policy", name)?;
            Ok((policy.spec.clone(), policy.since))
        }
        Err(_) if name == BUILT_IN => Ok((built_in(zone), now)),
        Err(missing) => Err(missing.into()),
    }
}
