//! Answers the reads of a source worker.

use bytes::Bytes;
use futures::TryStreamExt as _;
use tresor_proto::v1::{self, ReadState};
use tresor_storage::bounds::SMALL_OBJECT_MAX;
use tresor_storage::seal::{Codec, ObjectKind, compress, open_object};
use tresor_storage::tasks::finished;
use tresor_storage::vault::piece_source::{PIECES_MAX, PieceKind, PieceSource as _};
use tresor_storage::vault::{Vault, names};
use tresor_storage::{Error, FormatError, manifest};
use tresor_worker_lease::gateway::wire;

use super::clients::{Client, Freshness};
use super::error::{GatewayError, Served};
use super::grant::Grant;
use crate::agent::work::survey_stores;

/// The folders that open a vault and say where garbage collection has moved pieces. They have nothing of any disk.
const LISTED: [&str; 5] = [names::KEYS, names::SPARES, names::CLUSTER, names::LISTS, names::MOVED];

/// How the gateway tells an intact copy of an object from a damaged one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ObjectCheck {
    Hash([u8; 32]),
    Sealed(ObjectKind),
    /// The source worker has the same means as the gateway.
    None,
}

/// `None` if a source worker must not read the object.
fn check_of(grant: &Grant, name: &str) -> Option<ObjectCheck> {
    match name {
        // The log of a standby site has no hash of the header yet.
        names::HEADER => Some(grant.vault.header.map_or(ObjectCheck::None, ObjectCheck::Hash)),
        _ if !names::is_known(name) => None,
        _ if name.starts_with(names::LISTS) => Some(ObjectCheck::Sealed(ObjectKind::List)),
        _ if name.starts_with(names::MOVED) => Some(ObjectCheck::Sealed(ObjectKind::Moved)),
        _ if LISTED.iter().any(|folder| name.starts_with(folder)) => Some(ObjectCheck::None),
        _ => grant
            .readable
            .get(&names::parse_point(name)?)
            .copied()
            .map(ObjectCheck::Hash),
    }
}

async fn read_intact(vault: &Vault, name: &str, check: ObjectCheck) -> Result<Bytes, Error> {
    let open = |bytes: &Bytes| {
        match check {
            ObjectCheck::Hash(hash) if manifest::hash(bytes) != hash => {
                return Err(FormatError::Checksum("object").into());
            }
            ObjectCheck::Sealed(kind) => drop(open_object(&vault.keyring, kind, vault.id, name, bytes)?),
            ObjectCheck::Hash(_) | ObjectCheck::None => {}
        }
        Ok(bytes.clone())
    };
    vault.read_small(name, SMALL_OBJECT_MAX, open).await
}

/// One archived pack fails the whole read. A plain error would make the source worker blame the credentials.
fn all_archived(count: usize) -> v1::GatewayPieces {
    let piece = v1::FoundPiece {
        state: ReadState::Archived.into(),
        length: 0,
    };
    v1::GatewayPieces {
        pieces: vec![piece; count],
        ..Default::default()
    }
}

impl Client {
    pub(super) async fn read(&self, name: &str) -> Served<v1::GatewayObject> {
        let (grant, opened) = self.open(Freshness::Recent).await?;
        let check = check_of(&grant, name).ok_or_else(|| GatewayError::denied("the lease may not read that object"))?;
        let (state, data) = match read_intact(&opened.vault.vault, name, check).await {
            Ok(data) => (ReadState::Found, data),
            Err(error) => (wire::state_of(&error).ok_or(error)?, Bytes::new()),
        };
        let state = state.into();
        Ok(v1::GatewayObject { state, data })
    }

    pub(super) async fn list(&self, folder: &str) -> Served<Vec<v1::ObjectName>> {
        let (_, opened) = self.open(Freshness::Recent).await?;
        if !LISTED.contains(&folder) {
            return Err(GatewayError::denied("the lease may not list that folder"));
        }
        let names = opened.vault.vault.backend.list(folder).map_ok(|object| v1::ObjectName {
            name: object.name,
            length: object.length,
        });
        Ok(names.try_collect().await.map_err(Error::from)?)
    }

    pub(super) async fn pieces(&self, wanted: &[v1::WantedPiece]) -> Served<v1::GatewayPieces> {
        let (grant, opened) = self.open(Freshness::Recent).await?;
        let wanted: Option<Vec<_>> = wanted.iter().map(wire::wanted_of).collect();
        let wanted = wanted.ok_or_else(|| GatewayError::invalid("a wanted piece is malformed"))?;
        let (mut pieces, mut data, mut has_missed) = (Vec::with_capacity(wanted.len()), Vec::new(), false);
        let read = match opened.pieces.read(&wanted).await {
            Err(error) if wire::state_of(&error) == Some(ReadState::Archived) => return Ok(all_archived(wanted.len())),
            read => read?,
        };
        for (wanted, found) in wanted.iter().zip(read) {
            let (state, piece) = match found {
                Ok(piece) => (ReadState::Found, piece),
                Err(error) => {
                    // No point depends on a leaf that a backup only tries to reuse.
                    has_missed |= error.is_lost() && wanted.kind != PieceKind::ExactNode;
                    (wire::state_of(&error).ok_or(error)?, Bytes::new())
                }
            };
            pieces.push(v1::FoundPiece {
                state: state.into(),
                length: piece.len() as u32,
            });
            data.extend_from_slice(&piece);
        }
        if has_missed {
            self.suspect_points(&grant).await;
        }
        let coded = finished(tresor_runtime::spawn_blocking(move || compress(&data, 1)).await);
        let coded = coded.ok_or_else(|| GatewayError::retry("this worker is stopping"))?;
        Ok(v1::GatewayPieces {
            pieces,
            is_compressed: coded.codec == Codec::Zstd,
            data: coded.bytes.into(),
        })
    }

    pub(super) async fn relocate(&self, hints: Vec<v1::PieceLocation>) -> Served<v1::GatewayLocations> {
        let (_, opened) = self.open(Freshness::Recent).await?;
        if hints.len() > PIECES_MAX {
            return Err(GatewayError::invalid("the call has too many hints"));
        }
        let hints = Vec::from_iter(hints.into_iter().map(wire::location_of));
        let places = opened.pieces.places_now(&hints).await.unwrap_or_default();
        Ok(v1::GatewayLocations {
            locations: places.into_iter().map(wire::location).collect(),
        })
    }

    pub(super) async fn survey(&self) -> Served<v1::GatewaySurvey> {
        let (grant, opened) = self.open(Freshness::Now).await?;
        let vault = (opened.vault.vault.as_ref(), grant.vault.claim);
        let stores = survey_stores(&self.context.vaults, vault, &grant.surveyed_stores).await;
        let stores = stores.into_iter().map(|(store, term)| v1::SurveyedStore {
            store: Some(v1::SiteStoreReport {
                record: Bytes::new(),
                ..store
            }),
            term,
        });
        Ok(v1::GatewaySurvey {
            stores: stores.collect(),
        })
    }
}
