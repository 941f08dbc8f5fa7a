//! Adds a replica to a vault, and removes one.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{StoreAction, StoreRole};

use super::confirmation::Confirmation;
use super::connections;
use super::vault_settings::{about, fetch_vault, settings_url};
use crate::ask::{RequestContext, key_for};
use crate::command_line::CommandLine;
use crate::frame::{FormProblem, Frame, Section};
use crate::labels::{many, url};
use crate::pickers::StorePicker;
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "new_replica.html")]
struct Page {
    frame: Frame,
    name: String,
    site: String,
    is_synchronous: bool,
    /// The user has come from a new recovery plan, and returns to it.
    is_for_plan: bool,
    store: StorePicker,
    cost: String,
    commands: Vec<CommandLine>,
}

/// Explains the cost of a replica.
fn cost(vault: &v1::Vault) -> String {
    let found = vault.sweep.as_ref().map_or(0, |sweep| sweep.stored);
    match (found, vault.bytes_stored) {
        (0, 0) => String::from("Each replica is a complete copy."),
        (0, bytes) | (bytes, _) => format!(
            "Each replica is a complete copy. The initial replication reads {} from {}, and some providers bill that.",
            human::size(bytes),
            human::url(&vault.url)
        ),
    }
}

pub(crate) async fn show_new(ask: RequestContext) -> Result<Reply, PageError> {
    let vault = fetch_vault(&ask).await?;
    let mut store = StorePicker::read(&ask.fields, "", &connections::all(&ask).await);
    if !ask.fields.has("kind") && !ask.fields.has("url") {
        store = store.apart_from(&vault);
    }
    let (site, is_synchronous) = (ask.text("region"), ask.fields.is("direct", "1"));
    let add = CommandLine::new("tresor vault store add")
        .argument(&vault.name)
        .argument_or(&store.url(&vault.name), "URL")
        .option("region", &site)
        .options("role", is_synchronous.then_some(StoreRole::Direct.word()));
    page(&Page {
        commands: store
            .new_connection()
            .map(|bucket| bucket.command())
            .into_iter()
            .chain([add])
            .collect(),
        cost: cost(&vault),
        is_for_plan: ask.fields.is("then", "plan"),
        frame: ask
            .frame
            .titled(format!("New replica of {}", vault.name), Section::Vaults),
        name: vault.name,
        site,
        is_synchronous,
        store,
    })
}

pub(crate) async fn add(ask: RequestContext) -> Result<Reply, PageError> {
    let (key, vault) = (ask.key()?, fetch_vault(&ask).await?);
    let store = StorePicker::read(&ask.fields, "", &connections::all(&ask).await);
    if let Some(bucket) = store.new_connection() {
        bucket.connect(&ask.api, &key).await?;
    }
    let request = v1::AddStoreRequest {
        idempotency_key: key_for(&key, "replica"),
        url: store.url(&vault.name),
        vault: vault.id,
        region: ask.text("region"),
        role: match ask.fields.is("direct", "1") {
            true => StoreRole::Direct.into(),
            false => String::new(),
        },
        ..Default::default()
    };
    ask.api.add_store(request).await?;
    Ok(Reply::Go(match ask.fields.is("then", "plan") {
        true => url("/plan/edit", &[("vault", &vault.name)]),
        false => url("/vault", &[("name", &vault.name)]),
    }))
}

async fn removal(ask: &RequestContext) -> Result<Confirmation, PageError> {
    let (vault, store) = (fetch_vault(ask).await?, ask.text("store"));
    let row = vault.stores.iter().find(|row| row.url == store);
    let row = row.ok_or_else(|| PageError::Missing(format!("The vault has no store {store}.")))?;
    let mut paragraphs = vec![
        format!(
            "The vault loses this copy of {}. Its data stay in the store, for you to delete.",
            many(row.points, "point")
        ),
        String::from("The cluster first reads all data in the remaining stores. That takes as long as a full verify."),
    ];
    let locked = Vec::from_iter(vault.locks.iter().filter(|locks| locks.period_seconds > 0));
    if matches!(locked[..], [only] if only.url == store) {
        paragraphs.push(String::from("Only this store has locks. Without it, the vault is not safe until you lock another store, or end the locks."));
    }
    let mut confirmation = Confirmation {
        title: format!("Remove store {}", human::url(&store)),
        paragraphs,
        button: String::from("Remove the store"),
        command: CommandLine::new("tresor vault store remove")
            .argument(&vault.name)
            .argument(&store)
            .to_string(),
        ..about(&vault, "/vault/store/remove")
    };
    confirmation.fields.push(("store", store));
    Ok(confirmation)
}

pub(crate) async fn ask_removal(ask: RequestContext) -> Result<Reply, PageError> {
    removal(&ask).await?.show(ask)
}

pub(crate) async fn remove(mut ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, vault) = (ask.key()?, ask.text("name"));
    ask.check_typed(&vault)?;
    let request = v1::RemoveStoreRequest {
        idempotency_key,
        vault: vault.clone(),
        store: ask.text("store"),
        ..Default::default()
    };
    match ask.api.remove_store(request).await {
        // ◆ Only the checks of this very request count, so the form keeps its idempotency key.
        Err(PageError::Away(message)) => {
            ask.frame.problem = Some(FormProblem {
                message,
                hint: String::from("Keep this page open, and send it again when the checks under Jobs have ended."),
                needs_approval: false,
            });
            let is_pending = true;
            Confirmation {
                is_pending,
                ..removal(&ask).await?
            }
            .show(ask)
        }
        removed => removed.map(|_| Reply::Go(settings_url(&vault, "redundancy"))),
    }
}

/// Takes a drain or a removal back.
pub(crate) async fn fill(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::SetStoreRequest {
        idempotency_key: ask.key()?,
        vault: ask.text("name"),
        store: ask.text("store"),
        action: StoreAction::Fill.into(),
        ..Default::default()
    };
    ask.api.set_store(request).await?;
    Ok(Reply::Go(settings_url(&ask.text("name"), "redundancy")))
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::failure::Kind;

    use super::*;
    use crate::testing::{Cluster, KEY, html, query_of};

    #[tokio::test]
    async fn a_vault_gets_another_store_and_says_what_that_takes() {
        let vault = v1::Vault {
            id: String::from("7"),
            name: String::from("main"),
            url: String::from("s3://eu-1/main"),
            bytes_stored: 4 << 30,
            ..v1::Vault::default()
        };
        assert!(cost(&vault).contains("reads 4.0 GiB from s3://eu-1/main"));
        let cluster = Cluster::new().answers("GetVault", &vault);
        let form = "key=00000000000000000000000000000007&name=main&url=+s3%3A%2F%2Fus-2%2Fmain&region=us-2";
        let reply = add(cluster.ask(form)).await.expect("it is added");
        assert!(matches!(reply, Reply::Go(to) if to == "/vault?name=main"));
        let asked: Vec<v1::AddStoreRequest> = cluster.asked("AddStore");
        let asked = (asked[0].vault.as_str(), asked[0].url.as_str(), asked[0].region.as_str());
        assert_eq!(asked, ("7", "s3://us-2/main", "us-2"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_removal_that_waits_for_its_checks_is_sent_again_with_the_same_key() {
        let vault = v1::Vault {
            name: String::from("main"),
            stores: vec![v1::Store {
                url: String::from("s3://far"),
                ..Default::default()
            }],
            ..Default::default()
        };
        let cluster =
            Cluster::new()
                .answers("GetVault", &vault)
                .refuses("RemoveStore", Kind::Retry, "job 9 reads the store");
        let page = html(remove(cluster.ask(&format!("{KEY}&name=main&store=s3://far&sure=main"))).await);
        assert!(page.contains("job 9 reads the store"), "{page}");
        let form =
            query_of(&page[page.find("<main").expect("it is a page")..page.find("</main").expect("it is a page")]);
        html(remove(cluster.ask(&form.replace("sure=", "sure=main"))).await);
        let mut asked = cluster.asked::<v1::RemoveStoreRequest>("RemoveStore");
        asked.dedup();
        assert_eq!(asked.len(), 1);
    }
}
