//! `tresor item rule …`.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{RuleAddArgs, RuleVerb};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, AddRuleRequest, ListRulesRequest};
use tresor_vocabulary::human::{self, Table};

use crate::output::{labels, some};

#[derive(Debug, Serialize)]
struct RuleOutput {
    rule: String,
    pattern: String,
    host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<String>,
    metadata: BTreeMap<String, String>,
    policy: String,
    vault: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exclude_disks: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    offered_policies: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    offered_receivers: Vec<String>,
}

#[derive(Serialize)]
struct Rules {
    rules: Vec<RuleOutput>,
}

impl From<v1::Rule> for RuleOutput {
    fn from(rule: v1::Rule) -> Self {
        Self {
            rule: rule.name,
            pattern: rule.pattern,
            host: some(rule.host),
            provider: some(rule.provider),
            metadata: rule.metadata,
            policy: rule.policy,
            vault: rule.vault,
            exclude_disks: rule.exclude_disks,
            labels: rule.labels,
            offered_policies: rule.offered_policies,
            offered_receivers: rule.offered_receivers,
        }
    }
}

impl RuleOutput {
    /// The settings that few rules have.
    fn remarks(&self) -> String {
        let settings = [
            ("labels", labels(&self.labels)),
            ("offers", self.offered_policies.join(", ")),
            ("receivers", self.offered_receivers.join(", ")),
            ("excludes", self.exclude_disks.join(", ")),
        ];
        let given = settings.iter().filter(|(_, value)| !value.is_empty());
        Vec::from_iter(given.map(|(name, value)| format!("{name} {value}"))).join("; ")
    }
}

pub async fn run(app: &App, verb: RuleVerb) -> Result<Answer, CliError> {
    match verb {
        RuleVerb::Add(args) => add(app, *args).await,
        RuleVerb::List => list(app).await,
        RuleVerb::Remove { name } => {
            let removed = app.need_cluster("item rule remove")?.remove_rule(&name).await;
            let name = human::plain(&name);
            removed.doing(|| format!("could not remove rule {name}"))?;
            let shown = json!({"rule": name, "removed": true});
            Ok(app
                .screen
                .answer(&shown, || format!("removed rule {name}; the items that it made stay")))
        }
    }
}

async fn add(app: &App, args: RuleAddArgs) -> Result<Answer, CliError> {
    let name = human::plain(&args.name);
    if let Some(provider) = &args.provider {
        let cluster = app.need_cluster("item rule add")?;
        // An older leader fails this call. It would ignore the provider, and protect all VMs of libvirt.
        let known = cluster.list_providers(Default::default()).await?.providers;
        if cluster.is_of_home() {
            tresor_worker::provider::config::Config::load(&app.host().providers, provider)?;
        } else if known.iter().all(|known| known.name != *provider) {
            return Err(CliError::usage_hint(
                format!("no worker has the provider {provider}"),
                "run `tresor provider list`",
            ));
        }
    }
    let cluster = app.need_cluster("item rule add")?;
    crate::hosts::warn_unknown(app, &cluster, &args.host).await;
    let rule = v1::Rule {
        name: args.name,
        pattern: args.pattern,
        host: args.host,
        provider: args.provider.unwrap_or_default(),
        metadata: args.metadata.into_iter().collect(),
        policy: args.policy.unwrap_or_default(),
        vault: app.cluster_vault(None),
        exclude_disks: args.exclude_disks,
        labels: args.labels.into_iter().collect(),
        offered_policies: args.offered_policies,
        offered_receivers: args.offered_receivers,
    };
    let request = AddRuleRequest {
        rule: Some(rule),
        ..Default::default()
    };
    let rule = cluster.add_rule(request).await;
    let rule = RuleOutput::from(rule.doing(|| format!("could not add rule {name}"))?);
    Ok(app.screen.answer(&rule, || {
        let mut filter = rule.pattern.clone();
        filter.extend((!rule.metadata.is_empty()).then(|| format!(" and have {}", labels(&rule.metadata))));
        if rule.policy.is_empty() {
            return human::plain(&format!(
                "new VMs that fit {filter} stay unprotected until their tenant chooses a policy: {}",
                rule.offered_policies.join(", ")
            ));
        }
        human::plain(&format!(
            "new VMs that fit {filter} are protected in vault {} from now on, by policy {}",
            rule.vault, rule.policy
        ))
    }))
}

async fn list(app: &App) -> Result<Answer, CliError> {
    let rules = match app.cluster_to_list("item rule list")? {
        Some(cluster) => cluster.list_rules(ListRulesRequest {}).await.map(|listed| listed.rules),
        None => Ok(Vec::new()),
    };
    let rules = rules.doing(|| String::from("could not list the rules"))?;
    let shown = Rules {
        rules: rules.into_iter().map(RuleOutput::from).collect(),
    };
    Ok(app.screen.answer(&shown, || match shown.rules.is_empty() {
        true => String::from("no rules; `tresor item rule add NAME --policy POLICY` makes one"),
        false => {
            let mut table = Table::new(&["rule", "pattern", "host", "metadata", "policy", "vault", ""]);
            for rule in &shown.rules {
                table.row([
                    rule.rule.clone(),
                    rule.pattern.clone(),
                    rule.provider
                        .as_ref()
                        .map(|name| format!("provider {name}"))
                        .or(rule.host.clone())
                        .unwrap_or_default(),
                    labels(&rule.metadata),
                    rule.policy.clone(),
                    rule.vault.clone(),
                    rule.remarks(),
                ]);
            }
            table.render()
        }
    }))
}
