//! The rules that protect new VMs.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::glob::fits;

use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::pickers::{Boxes, Select, policy_names, vault_names, worker_names};
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "rules.html")]
struct Page {
    frame: Frame,
    rules: Vec<v1::Rule>,
    typed: v1::Rule,
    metadata: String,
    labels: String,
    host: Select,
    /// None if no worker has a provider.
    provider: Option<Select>,
    vault: Select,
    policy: Select,
    offered_policies: Boxes,
}

fn pairs(pairs: &std::collections::BTreeMap<String, String>) -> Vec<String> {
    pairs.iter().map(|(key, value)| format!("{key}={value}")).collect()
}

pub(super) fn command(rule: &v1::Rule) -> CommandLine {
    CommandLine::new("tresor item rule add")
        .argument_or(&rule.name, "NAME")
        .option("match", &rule.pattern)
        .option("policy", &rule.policy)
        .option("vault", &rule.vault)
        .option("host", &rule.host)
        .option("provider", &rule.provider)
        .options("metadata", pairs(&rule.metadata))
        .options("exclude-disk", &rule.exclude_disks)
        .options("label", pairs(&rule.labels))
        .options("offer-policy", &rule.offered_policies)
        .options("offer-receiver", &rule.offered_receivers)
}

/// The rule of the form, without its metadata and labels, which may not parse.
fn read(ask: &RequestContext) -> v1::Rule {
    v1::Rule {
        name: ask.text("name"),
        pattern: ask.fields.text_or("pattern", "*"),
        host: ask.text("host"),
        policy: ask.text("policy"),
        vault: ask.text("vault"),
        provider: ask.text("provider"),
        exclude_disks: ask.fields.lines("exclude_disks"),
        offered_policies: ask.fields.list("offered"),
        offered_receivers: ask.fields.list("receivers"),
        ..Default::default()
    }
}

fn read_whole(ask: &RequestContext) -> Result<v1::Rule, PageError> {
    Ok(v1::Rule {
        metadata: ask.fields.pairs("metadata")?,
        labels: ask.labels()?,
        ..read(ask)
    })
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let (rules, vaults, policies, workers) = try_join!(
        ask.api.list_rules(v1::ListRulesRequest {}),
        vault_names(&ask),
        policy_names(&ask),
        worker_names(&ask)
    )?;
    let providers = ask
        .optional("ListProviders", ask.api.list_providers(v1::ListProvidersRequest {}))
        .await
        .providers;
    let mut typed = read_whole(&ask).unwrap_or_else(|_| read(&ask));
    if !ask.fields.has("name") {
        typed.vault = vaults.first().cloned().unwrap_or_default();
        typed.policy = policies.first().cloned().unwrap_or_default();
    }
    let provider = Select::new("Platform", "provider", &typed.provider).option("", "libvirt");
    page(&Page {
        rules: rules.rules,
        metadata: ask.text("metadata"),
        labels: ask.text("labels"),
        host: Select::new("Only on host", "host", &typed.host)
            .option("", "Any host")
            .names(workers),
        provider: (!providers.is_empty()).then(|| provider.names(providers.iter().map(|provider| &provider.name))),
        vault: Select::new("Vault", "vault", &typed.vault).names(vaults),
        policy: Select::new("Policy", "policy", &typed.policy)
            .option("", "None: the tenant chooses")
            .names(&policies),
        offered_policies: Boxes::new(
            "Policies that the tenant may choose",
            "offered",
            &policies,
            &typed.offered_policies,
        ),
        typed,
        frame: ask.frame.titled("Rules", Section::Items),
    })
}

/// The first matching rule wins. So a rule behind a wider one would never match, and its VMs would go elsewhere.
pub(super) fn check_order(rule: &v1::Rule, earlier: &[v1::Rule]) -> Result<(), PageError> {
    let is_wider = |known: &&v1::Rule| {
        let has_metadata = |(key, value)| rule.metadata.get(key) == Some(value);
        known.provider == rule.provider
            && (known.host.is_empty() || known.host == rule.host)
            && known.metadata.iter().all(has_metadata)
            && fits(&known.pattern, &rule.pattern)
    };
    match earlier
        .iter()
        .take_while(|known| known.name != rule.name)
        .find(is_wider)
    {
        Some(wider) => Err(PageError::invalid(
            format!("rule {} comes first, and would take these VMs", wider.name),
            "remove that rule under Items, Rules, and add it again afterwards",
        )),
        None => Ok(()),
    }
}

pub(crate) async fn add(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, rule) = (ask.key()?, read_whole(&ask)?);
    check_order(&rule, &ask.api.list_rules(v1::ListRulesRequest {}).await?.rules)?;
    let rule = Some(rule);
    ask.api.add_rule(v1::AddRuleRequest { idempotency_key, rule }).await?;
    Ok(Reply::Go(String::from("/rules")))
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, name) = (ask.key()?, ask.text("name"));
    ask.api
        .remove_rule(v1::RemoveRuleRequest { idempotency_key, name })
        .await?;
    Ok(Reply::Go(String::from("/rules")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, KEY, html, query_of};

    #[tokio::test]
    async fn a_form_that_is_drawn_again_has_the_same_rule() {
        let cluster = Cluster::new();
        let form = format!(
            "{KEY}&name=shop&pattern=shop-*&host=kvm-1&vault=main&metadata=title=web&labels=team=shop&exclude_disks=vdb%0Avdc&offered=a&offered=b&receivers=hooks.example.org"
        );
        add(cluster.ask(&form)).await.expect("it is added");
        add(cluster.ask(&query_of(&html(show(cluster.ask(&form)).await))))
            .await
            .expect("it is added");
        let asked = cluster.asked::<v1::AddRuleRequest>("AddRule");
        assert_eq!(asked[0].rule, asked[1].rule);
        assert_eq!(
            command(asked[0].rule.as_ref().expect("it has a rule")).to_string(),
            "tresor item rule add shop --match 'shop-*' --vault main --host kvm-1 --metadata title=web --exclude-disk vdb --exclude-disk vdc --label team=shop --offer-policy a --offer-policy b --offer-receiver hooks.example.org"
        );
    }
}
