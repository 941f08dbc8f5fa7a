//! Answers the calls of a source worker's backup: its beginning, its lookups and its uploads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tresor_proto::v1::{self, report_store_request::Finding};
use tresor_storage::admission::{Admission, AdmissionError, NeededPacks, PackStanding};
use tresor_storage::ids::ChunkId;
use tresor_storage::index::{ChunkIndex, LookupResult};
use tresor_storage::manifest::{self, Manifest};
use tresor_storage::sweep::read_list;
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::failure::Kind;
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::gateway::wire::{self, LOOKUP_IDS_MAX};
use tresor_worker_peers::slots::Routed;
use tresor_worker_pipeline::backup::KnownDamage;
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::control::stores::can_inherit_named;

use super::clients::{Client, Freshness, OpenVault};
use super::error::{GatewayError, Served};
use super::grant::{ExpectedPoint, Grant};
use crate::agent::job_error::JobError;
use crate::agent::store_checks::StoreChecks;

/// The state of an open vault for the session's writes.
pub(super) struct Writer {
    pub(super) checks: StoreChecks,
    pub(super) routed: Option<Routed>,
    index: Arc<dyn ChunkIndex>,
    damage: KnownDamage,
    pub(super) admission: Admission,
    /// The bytes that the session has sent through this gateway.
    received: AtomicU64,
    /// The points that have passed, by the hashes of their manifests.
    checked: Mutex<BTreeMap<[u8; 32], NeededPacks>>,
}

/// A manifest that has passed all checks.
pub(super) struct CheckedPoint {
    pub(super) manifest: Manifest,
    pub(super) object: Bytes,
    parent: Option<Manifest>,
    pub(super) needed: NeededPacks,
}

/// The calls of one backup at this gateway.
pub(super) struct Writing<'a> {
    pub(super) client: &'a Client,
    pub(super) grant: &'a Grant,
    pub(super) opened: &'a OpenVault,
    pub(super) writer: &'a Writer,
}

impl Client {
    /// Prepares the vault for writes, once. ◆ Each gateway checks the claims and the stores' keys before it stores anything.
    pub(super) async fn writing<'a>(&'a self, (grant, opened): (&'a Grant, &'a OpenVault)) -> Served<Writing<'a>> {
        let granted = grant.writing()?;
        let prepare = || async {
            let (vault, claim) = (&opened.vault, granted.claim);
            let attempt = (self.lease()?, granted.session.session);
            let checks = StoreChecks::new(
                (&grant.vault, vault),
                claim,
                attempt,
                self.context.reports(&grant.vault),
            );
            checks.check_claim().await?;
            Box::pin(checks.leave_stores_without_keys()).await?;
            let routed = self.context.slots()?.routed(grant.vault.id, claim.cluster).await;
            let routed = routed.map_err(JobError::from)?;
            let index: Arc<dyn ChunkIndex> = match &routed {
                Some(routed) => Arc::new(routed.clone()),
                None => self.context.vaults.index(vault, claim).await?,
            };
            Ok::<_, GatewayError>(Writer {
                checks,
                routed,
                damage: KnownDamage::gather(index.as_ref(), &vault.damage).await,
                admission: Admission::new(&opened.reader, Arc::clone(&index), granted.session),
                index,
                received: AtomicU64::new(0),
                checked: Mutex::default(),
            })
        };
        Ok(Writing {
            client: self,
            grant,
            opened,
            writer: Box::pin(opened.writer.get_or_try_init(prepare)).await?,
        })
    }

    pub(super) async fn begin(&self) -> Served<v1::GatewayBegun> {
        let (grant, opened) = self.open(Freshness::Recent).await?;
        let writing = self.writing((&grant, &opened)).await?;
        Box::pin(writing.writer.checks.check_log()).await?;
        let mut unusable_parents = Vec::new();
        for expected in &grant.writing()?.points {
            if let Some((parent, _)) = expected.parent
                && !can_inherit_named(writing.vault(), &names::point(expected.item, parent)).await
            {
                unusable_parents.push(Bytes::copy_from_slice(&parent.0));
            }
        }
        Ok(v1::GatewayBegun { unusable_parents })
    }

    pub(super) async fn lookup(&self, ids: &[u8]) -> Served<v1::GatewayLookupResponse> {
        let (grant, opened) = self.open(Freshness::Recent).await?;
        let writer = self.writing((&grant, &opened)).await?.writer;
        let ids = match ids.as_chunks() {
            (ids, []) if ids.len() <= LOOKUP_IDS_MAX => Vec::from_iter(ids.iter().copied().map(ChunkId)),
            _ => return Err(GatewayError::invalid("the ids are malformed, or too many")),
        };
        let index = opened.vault.to_rely_on(Arc::clone(&writer.index));
        let answers = index
            .lookup(grant.writing()?.session, &ids)
            .await
            .unwrap_or_else(|error| {
                tracing::debug!(%error, "the index did not answer, so a source worker stores its chunks again");
                vec![LookupResult::New; ids.len()]
            });
        writer.damage.correct(index.as_ref(), &ids, &answers).await;
        Ok(v1::GatewayLookupResponse {
            answers: answers.into_iter().map(wire::answer).collect(),
        })
    }

    pub(super) async fn damage(&self) -> Served<v1::GatewayDamage> {
        let (grant, opened) = self.open(Freshness::Recent).await?;
        let writer = self.writing((&grant, &opened)).await?.writer;
        // As on a trusted worker, the backup then goes by the damage in its lease.
        let frames = writer.index.damage().await.unwrap_or_default();
        Ok(v1::GatewayDamage {
            frames: frames.into_iter().map(wire::damaged).collect(),
        })
    }

    pub(super) async fn create(&self, name: &str, object: Bytes) -> Served<()> {
        let is_manifest = name.starts_with(names::POINTS);
        let (grant, opened) = self
            .open(if is_manifest { Freshness::Now } else { Freshness::Recent })
            .await?;
        let writing = self.writing((&grant, &opened)).await?;
        let (length, admission) = (object.len() as u64, &writing.writer.admission);
        // The coordinators refuse a backup only when it begins. This bounds one that never ends.
        let received = writing.writer.received.fetch_add(length, Ordering::Relaxed);
        if !is_manifest && grant.writing()?.quota.is_some_and(|quota| received > quota) {
            return Err(GatewayError::new(
                Kind::Full,
                "this backup alone has stored more than the vault's quota",
            ));
        }
        let admitted = if let Some(id) = names::parse_pack(name) {
            Box::pin(admission.admit_pack(id, object)).await
        } else if let Some(id) = names::parse_index_segment(name) {
            Box::pin(admission.admit_segment(id, object)).await
        } else if let Some((_, point)) = names::parse_point(name) {
            let point = Box::pin(writing.check_point(grant.writing()?.expected(point)?, name, object)).await?;
            // A gateway deletes no manifest, so a refusal for archived packs must come first.
            Box::pin(writing.writer.checks.report_findings()).await?;
            Box::pin(admission.admit_manifest((&point.manifest, &point.object), point.parent.as_ref(), &point.needed))
                .await
        } else {
            return Err(GatewayError::denied("the lease may not create that object"));
        };
        writing.answer(name, admitted).await
    }
}

impl Writing<'_> {
    pub(super) fn vault(&self) -> &Vault {
        &self.opened.vault.vault
    }

    /// Checks a manifest against the lease, and its recipes against the stores.
    pub(super) async fn check_point(
        &self,
        expected: &ExpectedPoint,
        name: &str,
        object: Bytes,
    ) -> Served<CheckedPoint> {
        let vault = self.vault();
        let manifest = Manifest::open(&vault.keyring, &vault.ids, vault.profile, vault.id, name, &object);
        let manifest = manifest.map_err(|_| GatewayError::invalid("the manifest is malformed"))?;
        expected.check(&manifest, self.grant.writing()?.now_ms)?;
        let parent = match expected.parent.filter(|_| manifest.parent.is_some()) {
            Some((parent, hash)) => Some(read_logged(vault, expected.item, parent, &hash).await?),
            None => None,
        };
        let hash = manifest::hash(&object);
        let known = lock(&self.writer.checked).get(&hash).cloned();
        let needed = match known {
            Some(needed) => needed,
            None => self.check_recipes(&manifest, parent.as_ref()).await?,
        };
        let mut checked = lock(&self.writer.checked);
        if checked.len() < self.grant.writing()?.points.len() {
            checked.insert(hash, needed.clone());
        }
        Ok(CheckedPoint {
            manifest,
            object,
            parent,
            needed,
        })
    }

    async fn check_recipes(&self, manifest: &Manifest, parent: Option<&Manifest>) -> Served<NeededPacks> {
        let cached = Vault::through_cache(&self.opened.vault.vault);
        let list = match self.grant.vault.lists.newest {
            Some(known) => Some((Box::pin(read_list(&cached, known.id)).await, known.counted)),
            None => None,
        };
        let standing = match &list {
            None => PackStanding::NoList,
            Some((Ok(list), counted)) => PackStanding::Listed(list, *counted),
            // The index has the same problem, so an honest backup has stored everything again.
            Some((Err(error), _)) if error.is_lost() || error.is_unseen() => PackStanding::Unknown,
            Some((Err(error), _)) => return Err(GatewayError::new(error.kind(), "it cannot read the pack list")),
        };
        let checked = Box::pin(self.writer.admission.check_point(manifest, parent, standing)).await;
        self.answer(&manifest.object_name(), checked).await
    }

    /// Reports what a refusal says about the stores, and words it for the source worker.
    pub(super) async fn answer<T>(&self, name: &str, admitted: Result<T, AdmissionError>) -> Served<T> {
        let error = match admitted {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let (told, why) = (&self.grant.vault, format!("{name} is refused, because {error}"));
        let reports = self.client.context.reports(told);
        match error {
            AdmissionError::Store(error) => {
                if error.kind() == Kind::Full {
                    reports.offer(&told.url, Finding::Full(true)).await;
                }
                // A check may have met archived packs. Only their report makes the next attempt store those data again.
                Box::pin(self.writer.checks.report_findings()).await?;
                Err(error.into())
            }
            AdmissionError::Refused(_) => {
                tracing::error!(source = %self.client.source, why, "a source worker has sent an invalid object");
                Err(GatewayError::invalid(why))
            }
            // The next attempt stores the data again.
            AdmissionError::Condemned(_) => Err(GatewayError::new_attempt(why)),
            AdmissionError::Missing(id, hint) => {
                let indexed = self.writer.index.locate(&[id]).await.unwrap_or_default();
                match indexed == [Some(hint)] {
                    true => {
                        reports
                            .offer(
                                &told.url,
                                Finding::Suspicion(format!("a gateway missed pack {}", hint.pack)),
                            )
                            .await;
                    }
                    false => self.client.suspect_points(self.grant).await,
                }
                Err(GatewayError::new(Kind::Missing, why))
            }
        }
    }
}
