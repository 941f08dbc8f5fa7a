//! Protects new items: VMs that workers have discovered, and disks given by path.

use askama::Template;
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;

use super::bulk::{AT_ONCE, Change, backup_of, check_seen, digest, each, jobs_url, outcome};
use super::error_page::worded;
use super::first_steps;
use super::items::{POLICIES, item_url};
use crate::ask::{Fields, RequestContext, key_for};
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::labels::{count, many, url};
use crate::pickers::vault_names;
use crate::reply::{PageError, Reply, page};

pub(crate) mod lines;

const ROWS: usize = 100;
/// VMs per call, and most calls per request.
const PAGE: u32 = 1000;
const PAGES: usize = 10;
/// The preselected policy.
const DEFAULT: &str = "default";
/// The preselected vault.
const MAIN: &str = "main";
/// The commands that the preview shows.
const COMMANDS: usize = 5;

struct Row {
    /// The checkbox's value: see [`value`].
    value: String,
    name: String,
    about: String,
    /// The rule that will protect this VM.
    rule: String,
    is_on: bool,
}

struct Plan {
    items: String,
    size: String,
    words: Vec<String>,
    first: String,
}

#[derive(Template)]
#[template(path = "protect.html")]
struct Page {
    frame: Frame,
    text: String,
    rows: Vec<Row>,
    said: String,
    /// The count and fingerprint of all matches, if they exceed the page.
    all: Option<(String, String)>,
    is_all: bool,
    backs_up: bool,
    commands: Vec<CommandLine>,
    lines: Vec<String>,
    policies: Vec<String>,
    policy: String,
    vaults: Vec<String>,
    vault: String,
    plan: Option<Plan>,
    /// Why there is no plan.
    unclear: String,
}

/// Unprotected VMs whose name, worker or metadata contain all search words.
async fn machines(ask: &RequestContext) -> Result<Vec<v1::Machine>, PageError> {
    let text = ask.fields.get("q").to_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_meant = |machine: &v1::Machine| {
        let known = machine.metadata.iter().flat_map(|(name, value)| [name, value]);
        let known: Vec<String> = known
            .chain([&machine.name, &machine.worker])
            .map(|text| text.to_lowercase())
            .collect();
        words.iter().all(|word| known.iter().any(|text| text.contains(word)))
    };
    let mut request = v1::ListMachinesRequest {
        page_size: PAGE,
        standing: String::from("new"),
        ..v1::ListMachinesRequest::default()
    };
    let mut found = Vec::new();
    for _ in 0..PAGES {
        let list = ask.api.list_machines(request.clone()).await?;
        found.extend(list.machines.into_iter().filter(&is_meant));
        if list.next_page_token.is_empty() {
            break;
        }
        request.page_token = list.next_page_token;
    }
    Ok(found)
}

/// The UUID of a libvirt VM, or `PROVIDER:MACHINE`.
fn locator(machine: &v1::Machine) -> &str {
    if machine.provider.is_empty() {
        &machine.uuid
    } else {
        &machine.provider
    }
}

/// Encodes a VM's UUID and name as a query string. So the form is complete even if no worker sees the VM when it is submitted.
fn value(machine: &v1::Machine) -> String {
    let mut fields = vec![("uuid", locator(machine)), ("name", &machine.name)];
    if !machine.restored_from.is_empty() {
        fields.push(("restored_on", &machine.worker));
    }
    url("", &fields)
}

/// The item for a VM that [`value`] has encoded.
fn item_for(value: &str) -> v1::ItemSpec {
    let fields = Fields::parse(value.trim_start_matches('?').as_bytes());
    let (locator, name) = (fields.get("uuid"), fields.get("name"));
    let mut machine = v1::MachineSpec::default();
    if locator.contains(':') {
        locator.clone_into(&mut machine.provider);
    }
    // ◆ A UUID is the consent to give a restored VM to another owner. A ticked box is not.
    match fields.all("restored_on").next() {
        None => locator.clone_into(&mut machine.uuid),
        Some(host) if machine.provider.is_empty() => (machine.name, machine.host) = (name.to_owned(), host.to_owned()),
        Some(_) => {}
    }
    v1::ItemSpec {
        name: name.to_owned(),
        machine: Some(machine),
        ..v1::ItemSpec::default()
    }
}

fn ticked(ask: &RequestContext, found: Vec<v1::Machine>) -> Vec<v1::Machine> {
    let is_all = ask.fields.is("all", "1");
    let is_meant = |machine: &v1::Machine| is_all || ask.fields.is("machine", &value(machine));
    found.into_iter().filter(is_meant).collect()
}

/// The items for the selected VMs.
async fn wanted(ask: &RequestContext) -> Result<Vec<v1::ItemSpec>, PageError> {
    if !ask.fields.is("all", "1") {
        return Ok(ask.fields.all("machine").map(item_for).collect());
    }
    let found = machines(ask).await?;
    check_seen(ask, found.iter().map(|machine| machine.uuid.as_str()))?;
    Ok(found.iter().map(|machine| item_for(&value(machine))).collect())
}

fn disks(ask: &RequestContext) -> Result<Vec<v1::ItemSpec>, PageError> {
    // In a cluster, a path without a host is ambiguous. Standalone mode has one host.
    let needs_host = ask.frame.home.is_none();
    lines::read(ask.fields.get("lines"), needs_host).map_err(|wrong| PageError::Refused {
        kind: Kind::Invalid,
        field: format!("line {}", wrong.line),
        message: wrong.why,
        hint: String::from("go back, and correct it"),
    })
}

fn row(machine: &v1::Machine, ask: &RequestContext) -> Row {
    let mut about = format!("{}, {}", many(machine.disks.into(), "disk"), human::size(machine.bytes));
    if !machine.state.is_empty() {
        about = format!("{}, {about}", machine.state);
    }
    if !machine.worker.is_empty() {
        about = format!("on {}, {about}", machine.worker);
    }
    if let Some(managed) = tresor_vocabulary::manager::describe(&machine.metadata) {
        about = format!("{managed}, {about}");
    }
    if !machine.restored_from.is_empty() {
        about = format!("{about}, restored from {}", machine.restored_from);
    }
    Row {
        is_on: ask.fields.is("machine", &value(machine)),
        value: value(machine),
        name: machine.name.clone(),
        about,
        rule: machine.rule.clone(),
    }
}

/// Previews the form's selection; none if it is empty.
async fn plan(ask: &RequestContext, chosen: &[v1::Machine], policy: &str) -> Result<Option<Plan>, PageError> {
    let items = chosen.len() + disks(ask)?.len();
    if items == 0 {
        return Ok(None);
    }
    let bytes: u64 = chosen.iter().map(|machine| machine.bytes).sum();
    let mut plan = Plan {
        items: many(items as u64, "item"),
        size: match bytes {
            0 => String::new(),
            bytes => human::size(bytes),
        },
        words: Vec::new(),
        first: String::new(),
    };
    if !policy.is_empty() {
        let request = v1::PreviewPolicyRequest {
            name: policy.to_owned(),
            runs: 1,
            ..v1::PreviewPolicyRequest::default()
        };
        let preview = ask.api.preview_policy(request).await?;
        plan.words = preview.words;
        plan.first = preview
            .runs
            .first()
            .map(|run| ask.frame.clock.run(run))
            .unwrap_or_default();
    }
    Ok(Some(plan))
}

/// The commands for the first of the selected items.
fn commands(ask: &RequestContext, chosen: &[v1::Machine], (policy, vault): (&str, &str)) -> Vec<CommandLine> {
    let protect = |name: &str| CommandLine::new("tresor item protect").argument(name);
    let machines = chosen
        .iter()
        .map(|machine| protect(&machine.name).option("machine", locator(machine)));
    let of_disks = disks(ask).unwrap_or_default().into_iter().map(|spec| {
        let host = Some(format!("{}:", spec.host))
            .filter(|_| !spec.host.is_empty())
            .unwrap_or_default();
        let disk =
            |line: CommandLine, disk: &v1::AdminDisk| line.argument(&format!("{}={host}{}", disk.name, disk.path));
        spec.disks.iter().fold(protect(&spec.name), disk)
    });
    let lines = machines.chain(of_disks).take(COMMANDS);
    lines
        .map(|line| {
            line.option("policy", policy)
                .flag("no-policy", policy.is_empty())
                .option("vault", vault)
        })
        .collect()
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let policies = v1::ListPoliciesRequest {
        page_size: POLICIES,
        ..v1::ListPoliciesRequest::default()
    };
    let (found, policies, vaults) = try_join!(machines(&ask), ask.api.list_policies(policies), vault_names(&ask))?;
    // Preselect the most used policy that makes backups.
    let has_schedule = |policy: &&v1::Policy| policy.spec.as_ref().is_some_and(|spec| !spec.schedule.is_empty());
    let usual = policies
        .policies
        .iter()
        .rev()
        .filter(has_schedule)
        .max_by_key(|policy| policy.items);
    let usual = usual.and_then(|policy| policy.spec.clone()).unwrap_or_default().name;
    let names = policies.policies.into_iter().filter_map(|policy| policy.spec);
    let policies: Vec<String> = names.map(|spec| spec.name).collect();
    // In a submitted form, an empty value means "no policy".
    let policy = match ask.fields.get("policy") {
        "" if !ask.fields.is("asked", "1") && policies.iter().any(|name| name == DEFAULT) => DEFAULT.to_owned(),
        "" if !ask.fields.is("asked", "1") => usual,
        policy => policy.to_owned(),
    };
    let rows: Vec<Row> = found.iter().take(ROWS).map(|machine| row(machine, &ask)).collect();
    let of = digest(found.iter().map(|machine| machine.uuid.as_str()));
    let number = found.len();
    let chosen = ticked(&ask, found);
    let vault = match (ask.text("vault"), vaults.as_slice()) {
        (vault, _) if !vault.is_empty() => vault,
        (_, [first, ..]) if !vaults.iter().any(|name| name == MAIN) => first.clone(),
        _ => MAIN.to_owned(),
    };
    let (plan, unclear) = match plan(&ask, &chosen, &policy).await {
        Ok(plan) => (plan, String::new()),
        Err(PageError::Refused { field, message, .. }) => (None, worded(&field, message)),
        Err(trouble) => return Err(trouble),
    };
    page(&Page {
        text: ask.fields.get("q").to_owned(),
        said: match (number, ask.fields.get("q")) {
            (0, "") => String::from("Workers have found no unprotected VMs."),
            (0, _) => String::from("No unprotected VM matches."),
            (some, _) => format!("{} found", many(some as u64, "unprotected VM")),
        },
        all: (number > ROWS).then(|| (count(number as u64), of)),
        is_all: ask.fields.is("all", "1"),
        backs_up: match ask.fields.is("asked", "1") {
            true => ask.fields.is("back_up", "1"),
            false => first_steps::is_guided(&ask),
        },
        commands: commands(&ask, &chosen, (&policy, &vault)),
        rows,
        lines: ask.fields.get("lines").lines().map(str::to_owned).collect(),
        policies,
        policy,
        vaults,
        vault,
        plan,
        unclear,
        frame: ask.frame.titled("Protect more", Section::Items),
    })
}

pub(crate) async fn start(ask: RequestContext) -> Result<Reply, PageError> {
    let mut specs = wanted(&ask).await?;
    specs.extend(disks(&ask)?);
    if specs.is_empty() {
        let hint = "select a VM, or enter a disk";
        return Err(PageError::refused(Kind::Invalid, "nothing is selected", hint));
    }
    let (key, policy, vault) = (ask.key()?, ask.fields.get("policy"), ask.fields.get("vault"));
    let changes = specs.into_iter().map(|spec| {
        let spec = v1::ItemSpec {
            policy: policy.to_owned(),
            vault: vault.to_owned(),
            ..spec
        };
        // VMs on different hosts may share a name.
        let machine = spec
            .machine
            .as_ref()
            .map_or(String::new(), |vm| [&*vm.uuid, &vm.host, &vm.provider].concat());
        Change {
            name: spec.name.clone(),
            url: item_url(&spec),
            request: v1::ProtectItemRequest {
                idempotency_key: key_for(&key, &format!("{machine}/{}", spec.name)),
                no_policy: policy.is_empty(),
                spec: Some(spec),
                also: false,
            },
        }
    });
    let changes = changes.collect();
    let (items, mut refused) = each(changes, AT_ONCE, |request| ask.api.protect_item(request)).await?;
    let done = match items.len() {
        0 => String::from("Nothing was protected."),
        some => format!("{} protected.", many(some as u64, "other item")),
    };
    let mut jobs = Vec::new();
    if ask.fields.is("back_up", "1") {
        let backups = items.iter().map(|item| backup_of(item.clone(), &key));
        let (begun, more) = each(backups.collect(), AT_ONCE, |request| ask.api.start_backup(request)).await?;
        jobs = begun;
        refused.extend(more);
    }
    let next = match items.as_slice() {
        _ if !jobs.is_empty() => first_steps::keep_guide(&ask, jobs_url(&jobs)),
        [v1::Item { spec: Some(spec), .. }] => item_url(spec),
        _ => String::from("/items?state=never"),
    };
    outcome(ask.frame, done, refused, next)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
