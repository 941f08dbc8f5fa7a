//! The button for each cure. Pure.

use askama::Template;
use tresor_vocabulary::values::Cure;

use crate::frame::CurrentUser;
use crate::labels::url;

/// A link to a page, or a form with one button.
#[derive(Debug, Clone, Template)]
#[template(path = "cure.html")]
pub(crate) struct CureButton {
    text: &'static str,
    /// The page of a link, or the route of a form.
    target: String,
    /// The fields of a form; none for a link.
    fields: Vec<(&'static str, String)>,
    /// Why the user lacks permission.
    why: Option<String>,
}

impl CureButton {
    /// `subject` is the item, vault, job or policy to which the cure applies. A cure that cannot be undone leads to a page that asks first.
    pub(crate) fn new(cure: Cure, subject: &str, who: &CurrentUser) -> Self {
        let link = |text, method, target| Self {
            text,
            target,
            fields: Vec::new(),
            why: who.may(method),
        };
        let page = |text, method, path, field| link(text, method, url(path, &[(field, subject)]));
        let form = |text, method, path: &str, fields: &[(&'static str, &str)]| Self {
            fields: fields
                .iter()
                .map(|(name, value)| (*name, (*value).to_owned()))
                .collect(),
            ..link(text, method, path.to_owned())
        };
        let settings = |text, method, part| {
            link(
                text,
                method,
                format!("{}#{part}", url("/vault/settings", &[("name", subject)])),
            )
        };
        let verify = |text, level| {
            form(
                text,
                "StartVerify",
                "/vault/verify",
                &[("name", subject), ("level", level)],
            )
        };
        match cure {
            Cure::BackUp => form("Back up now", "StartBackup", "/backup", &[("item", subject)]),
            Cure::Drill => form("Drill now", "StartDrill", "/point/drill", &[("point", subject)]),
            Cure::AcceptItem => page("Accept the change…", "AcceptItem", "/item/accept", "item"),
            Cure::LocateItem => page("Choose the host…", "LocateItem", "/item/locate", "item"),
            Cure::EditItem => page("Edit its disks…", "UpdateItem", "/item/edit", "item"),
            Cure::VerifyData => verify("Verify all data", "all"),
            Cure::VerifyObjects => verify("Verify now", "names"),
            Cure::SetLocks => settings("Manage the locks…", "SetLock", "locks"),
            Cure::CheckKeys => settings("Manage the keys…", "CheckKeyAccess", "keys"),
            Cure::SetQuota => settings("Change the quota…", "SetQuota", "quota"),
            Cure::ShowVault => page("Open the vault", "GetVault", "/vault", "name"),
            Cure::ShowJobs => page("See the vault's jobs", "ListJobs", "/jobs", "vault"),
            Cure::ShowPlan => page("Open the recovery plan", "GetRecoveryPlan", "/plans", "vault"),
            Cure::ShowJob => page("Open the job", "GetJob", "/job", "id"),
            Cure::ShowPolicy => page("Open the policy", "GetPolicy", "/policy", "name"),
            Cure::ShowChannels => link("See the channels", "ListChannels", String::from("/channels")),
            Cure::ShowApprovals => link("See the request", "ListApprovals", String::from("/approvals")),
            Cure::ConfirmClock => link(
                "Confirm the clock…",
                "ConfirmClock",
                String::from("/cluster/confirm-clock"),
            ),
            Cure::ConfirmKeyCopy => link(
                "Confirm the copy…",
                "ConfirmKeyCopy",
                String::from("/cluster/confirm-key"),
            ),
        }
    }

    /// Backs up all items of a vault that are in a state. An empty vault means all vaults.
    pub(crate) fn back_up_all(vault: &str, state: &str, who: &CurrentUser) -> Self {
        let fields = [("all", "1"), ("state", state), ("vault", vault)];
        Self {
            fields: fields.map(|(name, value)| (name, value.to_owned())).to_vec(),
            ..Self::new(Cure::BackUp, "", who)
        }
    }

    pub(crate) fn is_allowed(&self) -> bool {
        self.why.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::ROUTES;
    use crate::testing::assert_harmless;

    #[test]
    fn every_cure_leads_to_a_route() {
        for cure in Cure::ALL {
            let button = CureButton::new(cure, "main", &CurrentUser::default());
            let path = button.target.split(['?', '#']).next();
            let is_change = !button.fields.is_empty();
            assert!(
                ROUTES
                    .iter()
                    .any(|route| Some(route.path) == path && route.is_change == is_change),
                "{cure}"
            );
            assert_harmless(|name| CureButton::new(cure, name, &CurrentUser::default()).to_string());
        }
    }
}
