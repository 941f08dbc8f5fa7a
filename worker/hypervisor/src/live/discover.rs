//! Reports the hypervisor's VMs to the coordinators, so that jobs find them and rules protect new ones. Also ends orphaned backup jobs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tresor_proto::v1::VmCopy;
use tresor_proto::v1::vm_copy::Activity;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;
use tresor_vocabulary::manager::{MANAGER_KEY, NAME_KEY};
use tresor_worker_lease::port::machine::DiscoveredVm;
use tresor_worker_lease::port::{CallError, Coordinator, Life};

use super::MachineConfig;
use super::bitmap_cleanup::{self, BitmapSelector, Cleanup};
use super::domain::Domain;
use super::hypervisor::{Hypervisor, HypervisorError, PauseReason, VmRunState};
use super::plan::left_out;
use super::secrets::VmSecrets;
use super::xml::Element;
use super::{Bitmaps, LiveError, bitmaps, hooks, host_inventory, janitor, manager, name, origin, storage_id};

/// Minimum pause between scans.
const EVERY: Duration = Duration::from_secs(30);
/// The pause is at least this multiple of the scan's duration, which matters on hosts with many VMs.
const REST: u32 = 20;
/// How often the worker looks for new definitions between scans. It costs one `stat`.
const DEFINITIONS_POLL: Duration = Duration::from_millis(250);
/// How long a scan waits before it reports that a VM is gone. OpenStack undefines a VM and defines it again at each start.
const REDEFINITION_GRACE: Duration = Duration::from_secs(1);
/// libvirt's reasons for a pause during a migration. The target's disks are incomplete then, and the migration may still fail.
const IN_TRANSITION: [&str; 5] = ["migrating", "starting up", "post-copy", "post-copy failed", "unknown"];

/// Cached names of the bitmaps in a running VM's images, with its domain id. In an untainted VM they change only with the next start.
type ImageBitmapCache = Option<(Option<u32>, Vec<String>)>;

/// Reports for one incarnation of the worker, until that incarnation is fenced. `count` gets the VMs' states after each scan.
pub async fn report(
    config: MachineConfig,
    coordinator: Arc<dyn Coordinator>,
    life: Life,
    drill_memory: u64,
    changed: Arc<tokio::sync::Notify>,
    count: impl Fn(Vec<&'static str>),
) {
    let scanned = move |scan: Result<Vec<&'static str>, &HypervisorError>| match scan {
        Ok(states) => count(states),
        Err(error) => tracing::debug!(error = chain(error), "this host shows no VMs"),
    };
    report_scans(
        (config, hooks::FOLDER.into()),
        coordinator,
        life,
        drill_memory,
        changed,
        scanned,
    )
    .await;
}

/// Like [`report`], but `scanned` also gets the error of a scan that has failed.
#[doc(hidden)]
pub async fn report_scans(
    (config, hook_folder): (MachineConfig, PathBuf),
    coordinator: Arc<dyn Coordinator>,
    life: Life,
    drill_memory: u64,
    changed: Arc<tokio::sync::Notify>,
    scanned: impl Fn(Result<Vec<&'static str>, &HypervisorError>),
) {
    let (hypervisor, bitmaps) = (config.hypervisor.as_ref(), config.host.bitmaps);
    let (mut known, mut in_images) = (BTreeMap::new(), BTreeMap::new());
    let mut listing = host_inventory::HostListing::default();
    loop {
        let (begun, defined_at) = (Instant::now(), hypervisor.definitions_changed_at());
        let mut waited = Duration::ZERO;
        let grace = async {
            tokio::time::sleep(REDEFINITION_GRACE).await;
            waited = REDEFINITION_GRACE;
        };
        match scan(&config, &mut known, &mut in_images, grace).await {
            Ok(()) => {
                scanned(Ok(known.values().map(|seen| word(&seen.state)).collect()));
                let machines: Vec<DiscoveredVm> = known.values().cloned().collect();
                let listed_at = Instant::now();
                let inventory = listing.inventory(hypervisor, &hook_folder, &machines).await;
                // Only the cost of the scan lengthens the pauses below.
                waited += listed_at.elapsed();
                match coordinator.report_host(life, &machines, drill_memory, inventory).await {
                    Ok(useless) => {
                        for (machine, item) in useless {
                            in_images.remove(&machine);
                            if known.get(&machine).is_some_and(|seen| seen.state != VmRunState::Off) {
                                bitmap_cleanup::tidy(hypervisor, bitmaps, machine, BitmapSelector::OfItem(item, None))
                                    .await;
                            } else {
                                // The service is not allowed to write to images. Their bitmaps are removed when the VM runs again.
                                let _ = Cleanup::default().checkpoints(hypervisor, machine).await;
                            }
                        }
                    }
                    // The agent's own calls are fenced too, and it starts a new incarnation.
                    Err(CallError::Refused { kind: Kind::Fenced, .. }) => return,
                    Err(error) => tracing::debug!(%error, "could not report the VMs of this host"),
                }
            }
            Err(error) => {
                scanned(Err(&error));
                // A timeout says nothing about the cost of a scan, and the worker counts as faulty until the next one.
                let _ = tokio::time::timeout(EVERY.saturating_sub(begun.elapsed()), changed.notified()).await;
                continue;
            }
        }
        let took = begun.elapsed().saturating_sub(waited);
        tokio::select! {
            () = tokio::time::sleep(EVERY.max(took * REST)) => {}
            () = changed.notified() => {}
            () = new_definition(|| hypervisor.definitions_changed_at(), || lists_only(hypervisor, &known), defined_at, took), if defined_at.is_some() => {}
        }
    }
}

/// Waits until a VM is defined, because its owner may want to protect it at once. The first `pause` keeps a busy host from scanning all the time.
///
/// libvirt also rewrites a definition during each backup. So only a change of the list counts, or each backup would cause a scan of all VMs.
async fn new_definition<Listing: Future<Output = bool>>(
    last_change: impl Fn() -> Option<SystemTime>,
    has_same_machines: impl Fn() -> Listing,
    mut changed_at: Option<SystemTime>,
    pause: Duration,
) {
    tokio::time::sleep(EVERY.min(pause * 5)).await;
    loop {
        let before = std::mem::replace(&mut changed_at, last_change());
        if before != changed_at && !has_same_machines().await {
            return;
        }
        tokio::time::sleep(DEFINITIONS_POLL).await;
    }
}

async fn lists_only(hypervisor: &dyn Hypervisor, known: &BTreeMap<MachineId, DiscoveredVm>) -> bool {
    let listed = hypervisor.machines().await;
    listed.is_ok_and(|machines| machines.len() == known.len() && machines.iter().all(|id| known.contains_key(id)))
}

fn word(state: &VmRunState) -> &'static str {
    match state {
        VmRunState::Off => "off",
        VmRunState::Paused(_) => "paused",
        VmRunState::Running | VmRunState::Other(_) => "running",
    }
}

/// Scans all VMs. If a known VM is missing, the scan awaits `grace` and looks for that VM once more.
pub(super) async fn scan(
    config: &MachineConfig,
    known: &mut BTreeMap<MachineId, DiscoveredVm>,
    in_images: &mut BTreeMap<MachineId, ImageBitmapCache>,
    grace: impl Future<Output = ()>,
) -> Result<(), HypervisorError> {
    let mut missing = Vec::from_iter(known.keys().copied());
    let machines = config.hypervisor.machines().await?;
    known.retain(|machine, _| machines.contains(machine));
    in_images.retain(|machine, _| machines.contains(machine));
    refresh(config, machines, known, in_images).await;
    missing.retain(|machine| !known.contains_key(machine));
    if !missing.is_empty() {
        grace.await;
        let mut redefined = config.hypervisor.machines().await?;
        redefined.retain(|machine| missing.contains(machine));
        refresh(config, redefined, known, in_images).await;
    }
    Ok(())
}

/// Updates what is known of `machines`. A VM that does not answer keeps its last known state.
async fn refresh(
    config: &MachineConfig,
    machines: Vec<MachineId>,
    known: &mut BTreeMap<MachineId, DiscoveredVm>,
    in_images: &mut BTreeMap<MachineId, ImageBitmapCache>,
) {
    let (hypervisor, bitmaps) = (config.hypervisor.as_ref(), config.host.bitmaps);
    for machine in machines {
        match see(hypervisor, bitmaps, machine, in_images.entry(machine).or_default()).await {
            Ok((mut seen, domain)) => {
                seen.missing_secret = VmSecrets::collect(config, &domain)
                    .await
                    .map(|(_, missing)| missing.into_iter().next().unwrap_or_default());
                if seen.state != VmRunState::Off {
                    janitor::sweep(hypervisor, machine).await;
                }
                known.insert(machine, seen);
            }
            Err(HypervisorError::Gone { .. }) => {
                known.remove(&machine);
            }
            Err(error) => {
                tracing::debug!(%machine, error = chain(&error), "could not look at a VM");
                // ◆ The last known state does not prove that the VM still runs here.
                if let Some(seen) = known
                    .get_mut(&machine)
                    .filter(|seen| seen.copy.activity() == Activity::Active)
                {
                    seen.copy.set_activity(Activity::Unspecified);
                }
            }
        }
    }
}

pub(super) async fn see(
    hypervisor: &dyn Hypervisor,
    bitmaps: Bitmaps,
    machine: MachineId,
    in_images: &mut ImageBitmapCache,
) -> Result<(DiscoveredVm, Domain), HypervisorError> {
    let definition = hypervisor.domain(machine).await?;
    let domain = Domain::of(&definition).map_err(|source| HypervisorError::Unreadable {
        doing: "read the VM's definition",
        source,
    })?;
    let state = hypervisor.state(machine).await?;
    // A missing size or bitmap must not hide the machine from rules.
    let sizes = hypervisor.sizes(machine).await.unwrap_or_default();
    let disks = || domain.disks.iter().filter(|disk| left_out(disk).is_none());
    let mut marks = hypervisor.checkpoints(machine).await.unwrap_or_default();
    if state == VmRunState::Off {
        *in_images = None;
    } else if bitmaps != Bitmaps::Off && hypervisor.is_tainted(machine).await.unwrap_or(false) {
        let nodes = bitmaps::nodes(hypervisor, machine).await.unwrap_or_default();
        marks.extend(nodes.bitmaps().map(|(_, name, _)| name.to_owned()));
    } else {
        // Asking QEMU would taint machines that nobody backs up.
        if in_images.as_ref().is_none_or(|(run, _)| *run != domain.number) {
            *in_images = Some((domain.number, bitmap_cleanup::in_images(&domain).await));
        }
        marks.extend(in_images.iter().flat_map(|(_, names)| names.clone()));
    }
    let marks = marks.iter().filter_map(|name| name::parse_bitmap(name));
    let mut metadata = metadata(&definition);
    if let Some(manager) = manager::of(&definition, &domain) {
        metadata.insert(MANAGER_KEY.to_owned(), manager.name.to_owned());
        metadata.extend(manager.name_of(&definition).map(|name| (NAME_KEY.to_owned(), name)));
    }
    let seen = DiscoveredVm {
        machine,
        copy: copy_in_state(hypervisor, &definition, &domain, &state).await?,
        restored_from: origin::of(&definition, &domain),
        state,
        bytes: disks().filter_map(|disk| sizes.get(&disk.target)).sum(),
        disks: u32::try_from(disks().count()).unwrap_or(u32::MAX),
        disk_names: super::excluded::names(&domain),
        metadata,
        marked_by: marks.map(|(item, _)| item).collect(),
        name: domain.name.clone(),
        missing_secret: None,
        networks: host_inventory::networks_of(&definition),
    };
    Ok((seen, domain))
}

/// Looks at this host's copy of a VM now.
#[doc(hidden)]
pub async fn current_copy(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<(VmRunState, VmCopy), LiveError> {
    let definition = hypervisor.domain(machine).await?;
    let state = hypervisor.state(machine).await?;
    let copy = copy_in_state(hypervisor, &definition, &Domain::of(&definition)?, &state).await?;
    Ok((state, copy))
}

async fn copy_in_state(
    hypervisor: &dyn Hypervisor,
    definition: &Element,
    domain: &Domain,
    state: &VmRunState,
) -> Result<VmCopy, HypervisorError> {
    let activity = match state {
        VmRunState::Off => hypervisor.last_activity(domain.machine).await?,
        VmRunState::Paused(PauseReason::Other(why)) if IN_TRANSITION.contains(&why.as_str()) => Activity::Unspecified,
        VmRunState::Running | VmRunState::Paused(_) | VmRunState::Other(_) => Activity::Active,
    };
    let storage = storage_id::of(hypervisor, definition, domain).await;
    Ok(VmCopy {
        activity: activity.into(),
        storage: storage.map(|id| id.to_vec().into()).unwrap_or_default(),
    })
}

/// Flattens a VM's title and metadata into keys for rules. A key is the XML path without prefixes, and the first duplicate wins.
/// `<nova:owner><nova:project uuid="7">web</nova:project></nova:owner>` gives `owner/project` and `owner/project/uuid`.
fn metadata(definition: &Element) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let titles = definition.children("title").map(|title| (String::from("title"), title));
    let parts = definition.children("metadata").flat_map(Element::elements);
    let parts = parts.map(|part| (local(&part.name).to_owned(), part));
    let mut left: Vec<(String, &Element)> = titles.chain(parts).collect();
    left.reverse();
    while let Some((path, element)) = left.pop() {
        let attributes = element.attributes.iter().filter(|(name, _)| !name.starts_with("xmlns"));
        let attributes = attributes.map(|(name, value)| (format!("{path}/{}", local(name)), value.clone()));
        let text = Some(element.text()).filter(|text| !text.is_empty());
        for (name, value) in text.map(|text| (path.clone(), text)).into_iter().chain(attributes) {
            found.entry(name).or_insert(value);
        }
        let below = element
            .elements()
            .map(|below| (format!("{path}/{}", local(&below.name)), below));
        let from = left.len();
        left.extend(below);
        left[from..].reverse();
    }
    found
}

/// A name without its prefix.
fn local(name: &str) -> &str {
    name.split_once(':').map_or(name, |(_, name)| name)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_rewritten_definition_causes_no_scan_but_a_new_one_does() {
        let polls = Cell::new(0);
        let last_change = || {
            polls.set(polls.get() + 1);
            Some(SystemTime::UNIX_EPOCH + Duration::from_secs(polls.get()))
        };
        new_definition(
            last_change,
            || std::future::ready(polls.get() < 5),
            None,
            Duration::ZERO,
        )
        .await;
        assert_eq!(polls.get(), 5);
    }

    #[test]
    fn rules_can_ask_for_everything_that_the_metadata_says() {
        let definition = Element::parse(
            "<domain><name>a</name><title>Web</title><metadata>
               <nova:instance xmlns:nova='http://openstack.org/xmlns/libvirt/nova/1.1'>
                 <nova:flavor name='small'/><nova:owner><nova:project uuid='7'>shop</nova:project></nova:owner>
               </nova:instance>
               <t:tag xmlns:t='urn:t'>first</t:tag><t:tag xmlns:t='urn:t'>second</t:tag>
             </metadata></domain>",
        );
        let found = metadata(&definition.unwrap());
        let known = [
            ("instance/flavor/name", "small"),
            ("instance/owner/project", "shop"),
            ("instance/owner/project/uuid", "7"),
            ("tag", "first"),
            ("title", "Web"),
        ];
        let found: Vec<(&str, &str)> = found.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(found, known);
    }
}
