//! Two paired sites, and the promises that they must keep.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;

use tresor_proto::v1;
use tresor_testkit::wait::Wait;
use tresor_tests::random::Random;

use super::site::{PAUSE, Site, VM};
use crate::in_process::{FASTER, key};

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;

/// Each write has its own block of the disk.
const BLOCK: usize = 4096;
const BLOCKS: usize = 256;

/// The numbers of the writes that a disk has.
pub(super) type Writes = BTreeSet<usize>;

/// The error names the broken promise.
pub(super) type Verdict = Result<(), String>;

pub(super) fn promise(is_kept: bool, broken: impl FnOnce() -> String) -> Verdict {
    is_kept.then_some(()).ok_or_else(broken)
}

pub(super) fn block(number: usize) -> (usize, Vec<u8>) {
    (number * BLOCK, Random::seeded(number as u64).bytes(BLOCK))
}

fn writes(disk: &[u8]) -> Writes {
    let written = disk.chunks(BLOCK).enumerate().filter(|(_, data)| *data != [0; BLOCK]);
    let checked = written.inspect(|(number, data)| assert!(block(*number).1 == *data, "block {number} is corrupt"));
    checked.map(|(number, _)| number).collect()
}

pub(super) fn read_image(image: &Path) -> Vec<u8> {
    let raw = tempfile::NamedTempFile::new().unwrap();
    let mut convert = Command::new("qemu-img");
    let converted = convert.args(["convert", "-U", "-O", "raw"]).args([image, raw.path()]);
    assert!(converted.status().unwrap().success(), "{}", image.display());
    std::fs::read(raw).unwrap()
}

pub(super) fn now() -> v1::StartFailoverRequest {
    v1::StartFailoverRequest {
        now: true,
        ..Default::default()
    }
}

pub(super) struct World {
    pub(super) sites: [Site; 2],
    /// Every write that a guest has acknowledged.
    pub(super) written: Writes,
    /// Every point that a site has acknowledged.
    points: Vec<Writes>,
    /// What the newest point had that both sites know.
    replicated: Writes,
}

impl World {
    /// Site `a` runs the VM, and site `b` is ready.
    pub(super) async fn paired(has_replica: bool) -> Self {
        Self::paired_with(has_replica, &[], "").await
    }

    /// The plan also has the VMs `others`, and the TOML of further `steps`.
    pub(super) async fn paired_with(has_replica: bool, others: &[&str], steps: &str) -> Self {
        FASTER.store(25, Ordering::Relaxed);
        Box::pin(Self::paired_slowly(has_replica, others, steps)).await
    }

    /// As [`Self::paired_with`], with a leader that advances runs at the pace of production.
    pub(super) async fn paired_slowly(has_replica: bool, others: &[&str], steps: &str) -> Self {
        let vms = Vec::from_iter([VM].iter().chain(others).map(|name| (*name, &[BLOCK * BLOCKS][..])));
        let (a, b) = tokio::join!(Site::new(&vms), Site::new(&[]));
        let [url, other] = ["store-a", "store-b"].map(|name| format!("file://{}", a.cluster.path(name).display()));
        let (name, region) = (String::from("main"), String::from("a"));
        let made = call!(
            a,
            create_vault,
            CreateVaultRequest {
                idempotency_key: key(),
                name,
                url,
                region
            }
        );
        a.cluster.done(made.unwrap()).await;
        let (vault, url, region) = (String::from("main"), other.clone(), String::from("b"));
        call!(
            a,
            add_store,
            AddStoreRequest {
                idempotency_key: key(),
                vault,
                url,
                region
            }
        )
        .unwrap();
        for (name, _) in vms {
            let spec = Some(v1::ItemSpec {
                name: name.into(),
                vault: "main".into(),
                machine: Some(v1::MachineSpec {
                    name: name.into(),
                    ..Default::default()
                }),
                ..Default::default()
            });
            let wait = Wait::begin().every(PAUSE);
            while let Err(status) = call!(
                a,
                protect_item,
                ProtectItemRequest {
                    idempotency_key: key(),
                    spec: spec.clone()
                }
            ) {
                wait.tick(status).await;
            }
        }
        // A plan replicates at each multiple of `every` since 1970. A century keeps such a point out of all tests.
        let toml = format!(
            "name = 'shop'\nvault = 'main'\nsites = ['a', 'b']\nevery = '36500d'\n[[storage]]\na = {:?}\nb = {:?}\n\
             [[step]]\nstart = ['db']\nreplica = {has_replica}\n{steps}",
            a.host.folder(),
            b.host.folder()
        );
        call!(
            a,
            apply_recovery_plan,
            ApplyRecoveryPlanRequest {
                idempotency_key: key(),
                toml
            }
        )
        .unwrap();
        let file = call!(a, export_vault_key, ExportVaultKeyRequest { vault: "main".into() });
        let mut world = Self {
            sites: [a, b],
            written: Writes::new(),
            points: Vec::new(),
            replicated: Writes::new(),
        };
        world.write(A).await;
        assert!(world.back_up(A).await);
        world.sites[A]
            .until("it is ready", async |plan| plan.state == "ready")
            .await;
        let (name, url, key_file) = (String::from("main"), other, file.unwrap().text.into());
        call!(
            world.sites[B],
            add_standby,
            AddStandbyRequest {
                idempotency_key: key(),
                name,
                url,
                key_file
            }
        )
        .unwrap();
        world.replicate(A).await;
        let is_ready = async |plan: &v1::RecoveryPlan| {
            plan.state == "ready" && plan.machines[0].replica.ends_with("(current)") == has_replica
        };
        world.sites[B].until("it is ready", is_ready).await;
        world
    }

    /// Waits until the primary has a report of its standby that shows this state.
    pub(super) async fn until_reported(&self, primary: usize, state: &str) -> v1::RecoveryPlan {
        let site = &self.sites[primary];
        let has_report = async |_: &_| {
            let mut conditions = site.check().await.conditions.into_iter();
            conditions.any(|condition| condition.kind == "start" && condition.state == state)
        };
        site.until("it has the standby's report", has_report).await;
        site.plan().await
    }

    pub(super) async fn runs(&self, site: usize) -> bool {
        self.sites[site].host.runs(VM).await
    }

    pub(super) async fn disk(&self, site: usize) -> Option<Writes> {
        self.sites[site].host.live_disk(VM).await.map(|disk| writes(&disk))
    }

    /// The guest at a site writes, if it runs.
    pub(super) async fn write(&mut self, site: usize) {
        let (offset, data) = block(self.written.len());
        if self.sites[site].host.write_durably(VM, offset, data).await {
            self.written.insert(self.written.len());
        }
    }

    /// Returns whether the site has acknowledged a point of its running VM.
    pub(super) async fn back_up(&mut self, site: usize) -> bool {
        let Some(disk) = self.disk(site).await else {
            return false;
        };
        let is_acknowledged = self.sites[site].back_up().await.is_some();
        self.points.extend(is_acknowledged.then_some(disk));
        is_acknowledged
    }

    /// Makes a point, and waits until the other site would start from it or from a later one.
    pub(super) async fn replicate(&mut self, from: usize) {
        let wait = Wait::begin().every(PAUSE);
        while !self.back_up(from).await {
            wait.tick("the primary makes a point").await;
        }
        // The standby orders points by whole seconds, so the newest one needs its own.
        let newest = loop {
            let points = self.sites[from].points().await;
            match [0, 1].map(|at| points.get(at).map(|point| point.time[..19].to_owned())) {
                [newest, before] if newest == before => assert!(self.back_up(from).await),
                _ => break points[0].id.clone(),
            }
        };
        let has_it = async |plan: &v1::RecoveryPlan| {
            plan.role == "standby" && plan.machines.first().is_some_and(|vm| vm.point == newest)
        };
        self.sites[1 - from].until("it has the newest point", has_it).await;
        self.replicated = self.points.last().unwrap().clone();
    }

    /// Neither site reaches the other's store.
    pub(super) fn cut(&self) {
        self.sites[A].block(B, "", false);
        self.sites[B].block(A, "", false);
    }

    pub(super) async fn has_one_copy(&self) -> Verdict {
        promise(!(self.runs(A).await && self.runs(B).await), || {
            String::from("two copies run")
        })
    }

    /// Ends a failover that a site has begun. The VM must have all that was replicated, and a term of its own.
    pub(super) async fn end_failover(&self, to: usize) -> Verdict {
        self.sites[to].finish_run().await;
        let (disk, other) = (self.disk(to).await.unwrap(), &self.sites[1 - to]);
        // A standby knows the new term, and is stopping its copy.
        let term = self.sites[to].plan().await.term;
        let is_behind = |plan: v1::RecoveryPlan| plan.term < term || plan.role == "standby";
        let has_own_term = !self.runs(1 - to).await || is_behind(other.plan().await);
        promise(has_own_term, || String::from("two copies run in one term"))?;
        promise(disk.is_superset(&self.replicated), || {
            format!("the failover has lost replicated writes: {disk:?}")
        })
    }

    pub(super) async fn fail_over(&self, to: usize) -> Verdict {
        self.sites[to].fail_over(now()).await;
        self.end_failover(to).await
    }

    /// Starts a released VM at the other site. It must have these writes.
    pub(super) async fn take_release(&self, to: usize, wanted: &Writes) -> Verdict {
        self.sites[to].fail_over(Default::default()).await;
        self.end_failover(to).await?;
        self.has_one_copy().await?;
        let disk = self.disk(to).await.unwrap();
        promise(disk == *wanted, || {
            format!("a planned move has lost writes: {disk:?} of {wanted:?}")
        })
    }

    pub(super) async fn move_to(&mut self, to: usize) -> Verdict {
        let wanted = self.disk(1 - to).await.unwrap();
        self.sites[1 - to].release().await;
        self.sites[1 - to].finish_run().await;
        self.take_release(to, &wanted).await?;
        self.settle(to).await
    }

    /// Ends all failures, and waits until the sites replicate again.
    pub(super) async fn settle(&mut self, primary: usize) -> Verdict {
        for site in &mut self.sites {
            site.unblock();
            if !site.is_up() {
                site.boot().await;
            }
        }
        let other = &self.sites[1 - primary];
        let is_fenced = async |plan: &v1::RecoveryPlan| {
            let is_pending = plan.warnings.iter().any(|warning| warning.contains("not fenced"));
            plan.role == "standby" && !is_pending && plan.streaming == 0
        };
        other.until("it is a fenced standby", is_fenced).await;
        self.has_one_copy().await?;
        let site = &self.sites[primary];
        let is_whole = async |plan: &v1::RecoveryPlan| {
            let stores = site.vault().await.stores;
            let is_saved = plan.machines[0].old_disks.iter().all(|old| old.ends_with("(saved)"));
            stores.len() == 2
                && stores.iter().all(|store| store.state == "whole")
                && is_saved
                && site.host.runs(VM).await
        };
        site.until("both stores are in sync, and old disks are saved", is_whole)
            .await;
        Ok(())
    }

    async fn restore(&self, site: usize, point: &str) -> Writes {
        let (site, point) = (&self.sites[site], point.to_owned());
        let (host, disk, path) = (
            "kvm".into(),
            "vda".into(),
            site.cluster.path("back.img").display().to_string(),
        );
        let job = call!(
            site,
            start_restore,
            StartRestoreRequest {
                idempotency_key: key(),
                point,
                host,
                disk,
                path,
                overwrite: true
            }
        );
        site.cluster.done(job.unwrap()).await;
        writes(&std::fs::read(site.cluster.path("back.img")).unwrap())
    }

    /// Checks the primary's vault after [`Self::settle`].
    pub(super) async fn audit(&self, primary: usize) -> Verdict {
        let live = self.disk(primary).await.unwrap();
        let default = self.restore(primary, VM).await;
        promise(default.is_subset(&live), || {
            format!("the default point is a branch: {default:?} beside {live:?}")
        })?;
        let (mut points, mut kept) = (BTreeSet::new(), live.clone());
        for point in self.sites[primary].points().await {
            let disk = self.restore(primary, &point.id).await;
            // Retention may expire any point that is not held.
            kept.extend(disk.iter().filter(|_| !point.held.is_empty()));
            points.insert(disk);
        }
        for wanted in &self.points {
            promise(points.contains(wanted), || {
                format!("an acknowledged point is lost: {wanted:?}")
            })?;
        }
        for old in &self.sites[1 - primary].plan().await.machines[0].old_disks {
            let path = old.trim_start_matches("kvm:").split(" (").next().unwrap();
            kept.extend(writes(&read_image(Path::new(path))));
        }
        promise(kept == self.written, || {
            format!("writes are lost: {:?}", &self.written - &kept)
        })
    }
}
