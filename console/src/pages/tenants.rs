//! Tenants: tokens and groups whose role covers only some vaults or labels. One form sets a new tenant up.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::values::Role;

use super::tokens;
use super::vault_settings::QuotaPicker;
use crate::ask::{RequestContext, key_for};
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::pickers::{Select, policy_names, vault_names};
use crate::reply::{PageError, Reply, secret_page};

struct TenantForm {
    name: String,
    vault: String,
    /// Tells the tenant's items apart in a shared vault.
    labels: String,
    role: String,
    /// The group of single sign-on. Without one, the tenant gets a token.
    group: String,
    valid: String,
    /// The names of the VMs that a rule gives to the tenant; may be empty.
    pattern: String,
    policy: String,
}

impl TenantForm {
    fn read(ask: &RequestContext) -> Self {
        Self {
            name: ask.text("name"),
            vault: ask.text("vault"),
            labels: ask.text("labels"),
            role: ask.fields.text_or("role", Role::Operator.word()),
            group: ask.text("group"),
            valid: ask.fields.text_or("valid", "90d"),
            pattern: ask.text("pattern"),
            policy: ask.text("policy"),
        }
    }

    fn rule(&self, ask: &RequestContext) -> Result<Option<v1::Rule>, PageError> {
        let labels = ask.labels()?;
        Ok((!self.pattern.is_empty()).then(|| v1::Rule {
            name: self.name.clone(),
            pattern: self.pattern.clone(),
            vault: self.vault.clone(),
            policy: self.policy.clone(),
            labels,
            ..Default::default()
        }))
    }

    fn commands(&self, ask: &RequestContext) -> Vec<CommandLine> {
        let quota = QuotaPicker::read(&ask.fields).ok().filter(|bytes| *bytes > 0);
        let quota = quota.map(|_| {
            CommandLine::new("tresor vault quota")
                .argument_or(&self.vault, "VAULT")
                .argument(&(ask.text("quota") + &ask.text("quota_unit")))
        });
        let access = match self.group.as_str() {
            "" => CommandLine::new("tresor cluster api-token create --name")
                .argument_or(&self.name, "NAME")
                .option("valid", &self.valid),
            group => CommandLine::new("tresor cluster sign-in allow").argument(group),
        };
        let access = access
            .option("role", &self.role)
            .flag("only-vault", true)
            .argument_or(&self.vault, "VAULT")
            .options("only-label", ask.fields.list("labels"));
        let rule = self.rule(ask).ok().flatten().map(|rule| super::rules::command(&rule));
        quota.into_iter().chain(rule).chain([access]).collect()
    }
}

#[derive(Template)]
#[template(path = "tenants.html")]
struct Page {
    frame: Frame,
    tokens: Vec<v1::Token>,
    groups: Vec<v1::GroupGrant>,
    has_single_sign_on: bool,
    /// The secret of a token that was just made.
    made: String,
    form: TenantForm,
    vault: Select,
    role: Select,
    valid: Select,
    policy: Select,
    quota: QuotaPicker,
    commands: Vec<CommandLine>,
}

fn limits(scope: Option<&v1::Scope>) -> String {
    scope.map(v1::Scope::limits).unwrap_or_default()
}

async fn draw(ask: RequestContext, made: String) -> Result<Reply, PageError> {
    let form = TenantForm::read(&ask);
    let sign_in = ask
        .optional("GetSignIn", ask.api.get_sign_in(v1::GetSignInRequest {}))
        .await;
    let (mut tokens, mut groups) = (tokens::valid(&ask).await?, sign_in.groups);
    tokens.retain(|token| !token.signed_in && !limits(token.scope.as_ref()).is_empty());
    groups.retain(|grant| !limits(grant.scope.as_ref()).is_empty());
    secret_page(&Page {
        tokens,
        groups,
        has_single_sign_on: sign_in.provider.is_some(),
        made,
        vault: Select::new("Vault", "vault", &form.vault)
            .option("", "Choose a vault")
            .names(vault_names(&ask).await?)
            .help("A vault of its own gives a tenant its own keys, deduplication and quota."),
        role: tokens::role_picker(form.role.clone(), &[Role::ReadOnly, Role::Restorer, Role::Operator]),
        valid: tokens::validity_picker(&ask),
        policy: Select::new("Their policy", "policy", &form.policy).names(policy_names(&ask).await?),
        quota: QuotaPicker::new(QuotaPicker::read(&ask.fields).unwrap_or(0)),
        commands: form.commands(&ask),
        form,
        frame: ask.frame.titled("Tenants", Section::Cluster),
    })
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    draw(ask, String::new()).await
}

/// A group has one grant, and a new one would replace it.
fn check_group(grant: &v1::GroupGrant, known: &[v1::GroupGrant]) -> Result<(), PageError> {
    match known.iter().find(|known| known.group == grant.group && *known != grant) {
        Some(known) => Err(PageError::invalid(
            format!("group {} already has the role {}", known.group, known.role),
            "choose another group, or first remove its access",
        )),
        None => Ok(()),
    }
}

/// The tenant gets access last. So a refusal leaves no token that nobody has seen.
pub(crate) async fn add(mut ask: RequestContext) -> Result<Reply, PageError> {
    let (key, form) = (ask.key()?, TenantForm::read(&ask));
    // ◆ Without a vault, the token would cover the whole cluster.
    if form.vault.is_empty() {
        return Err(PageError::invalid("no vault is chosen", ""));
    }
    let scope = Some(v1::Scope {
        vaults: vec![form.vault.clone()],
        labels: ask.labels()?,
        overwrite_any: false,
    });
    let (quota, rule) = (QuotaPicker::read(&ask.fields)?, form.rule(&ask)?);
    if quota > 0 && !form.labels.is_empty() {
        return Err(PageError::invalid(
            "a quota covers the whole vault, and this tenant shares its vault",
            "leave the quota empty, or give the tenant a vault of its own",
        ));
    }
    let grant = (!form.group.is_empty()).then(|| v1::GroupGrant {
        group: form.group,
        role: form.role.clone(),
        scope: scope.clone(),
    });
    tokens::check_scopes(&ask).await?;
    let rules = ask.api.list_rules(v1::ListRulesRequest {}).await?.rules;
    rule.iter()
        .try_for_each(|rule| super::rules::check_order(rule, &rules))?;
    if let Some(grant) = &grant {
        check_group(grant, &ask.api.get_sign_in(v1::GetSignInRequest {}).await?.groups)?;
    }
    if quota > 0 {
        let request = v1::SetQuotaRequest {
            idempotency_key: key_for(&key, "quota"),
            vault: form.vault,
            bytes: quota,
        };
        ask.api.set_quota(request).await?;
    }
    // An earlier try of this form may have added the rule.
    if let Some(rule) = rule
        && !rules.contains(&rule)
    {
        let (idempotency_key, rule) = (key_for(&key, "rule"), Some(rule));
        ask.api.add_rule(v1::AddRuleRequest { idempotency_key, rule }).await?;
    }
    if grant.is_some() {
        ask.api
            .allow_group(v1::AllowGroupRequest {
                idempotency_key: key,
                grant,
            })
            .await?;
        return Ok(Reply::Go(String::from("/tenants")));
    }
    let request = v1::CreateApiTokenRequest {
        idempotency_key: key,
        name: form.name,
        role: form.role,
        valid: form.valid,
        scope,
    };
    let made = ask.api.create_api_token(request).await?;
    ask.fields = Default::default();
    draw(ask, made.token).await
}

pub(crate) async fn remove_group(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::AllowGroupRequest {
        idempotency_key: ask.key()?,
        grant: Some(v1::GroupGrant {
            group: ask.text("group"),
            ..Default::default()
        }),
    };
    ask.api.allow_group(request).await?;
    Ok(Reply::Go(String::from("/tenants")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, KEY, html};

    fn cluster() -> Cluster {
        let me = v1::WhoAmIResponse {
            scope: Some(v1::Scope::default()),
            ..Default::default()
        };
        Cluster::new().answers("WhoAmI", &me)
    }

    #[tokio::test]
    async fn a_wider_rule_or_a_group_with_a_role_stops_the_form_before_any_change() {
        let rules = vec![v1::Rule {
            pattern: String::from("*"),
            ..Default::default()
        }];
        let groups = vec![v1::GroupGrant {
            group: String::from("admins"),
            role: String::from("admin"),
            scope: None,
        }];
        let cluster = cluster()
            .answers("ListRules", &v1::ListRulesResponse { rules })
            .answers(
                "GetSignIn",
                &v1::SignIn {
                    groups,
                    ..Default::default()
                },
            );
        for choice in ["pattern=shop-*", "group=admins"] {
            assert!(
                add(cluster.ask(&format!("{KEY}&name=shop&vault=main&quota=2&{choice}")))
                    .await
                    .is_err()
            );
        }
        assert_eq!(cluster.asked::<v1::SetQuotaRequest>("SetQuota"), []);
    }

    #[tokio::test]
    async fn a_tenant_gets_a_quota_a_rule_and_a_limited_token() {
        let cluster = cluster();
        let form = "name=shop&vault=main&pattern=shop-*&policy=nightly";
        let (labels, quota) = ("labels=team=shop", "quota=2&quota_unit=TiB");
        assert!(
            add(cluster.ask(&format!("{KEY}&{form}&{labels}&{quota}")))
                .await
                .is_err()
        );
        html(add(cluster.ask(&format!("{KEY}&{form}&{labels}"))).await);
        html(add(cluster.ask(&format!("{KEY}&{form}&{quota}"))).await);
        assert_eq!(cluster.asked::<v1::SetQuotaRequest>("SetQuota")[0].bytes, 2 << 40);
        let rule = cluster
            .asked::<v1::AddRuleRequest>("AddRule")
            .remove(0)
            .rule
            .unwrap_or_default();
        let scope = cluster
            .asked::<v1::CreateApiTokenRequest>("CreateApiToken")
            .remove(0)
            .scope
            .unwrap_or_default();
        assert_eq!((&scope.vaults[0], &scope.labels), (&rule.vault, &rule.labels));
        assert_eq!(scope.labels["team"], "shop");
    }

    #[tokio::test]
    async fn a_tenant_without_a_vault_gets_no_token() {
        let cluster = cluster();
        assert!(add(cluster.ask(&format!("{KEY}&name=shop"))).await.is_err());
        assert_eq!(cluster.asked::<v1::CreateApiTokenRequest>("CreateApiToken"), []);
    }
}
