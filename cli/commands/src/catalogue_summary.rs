//! Reads the cluster state from a vault's newest catalogue, without a coordinator.

use std::collections::BTreeMap;

use tresor_coordinator::view::catalogue;
use tresor_vocabulary::ids::PointId;

/// What the coordinators knew about a vault.
#[derive(Debug, Default)]
pub struct CatalogueSummary {
    pub cluster: String,
    /// The time of that state, RFC 3339.
    pub time: String,
    pub policies: Vec<String>,
    pub items: u64,
    /// Number of points, including soft-deleted ones.
    pub points: u64,
    /// Points under legal hold, with the reasons.
    holds: BTreeMap<PointId, String>,
    /// Whether everything fitted into the catalogue.
    pub is_whole: bool,
}

impl CatalogueSummary {
    /// Decodes the cluster's part of a catalogue. None if no cluster wrote one. An unreadable part logs a warning and also gives None.
    pub fn read(words: &[u8]) -> Option<Self> {
        if words.is_empty() {
            return None;
        }
        let decoded = match catalogue::decode(words) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(%error, "cannot read a cluster's catalogue in the vault");
                return None;
            }
        };
        let header = decoded.header.clone();
        let state = match decoded.state() {
            Ok(state) => state,
            Err(error) => {
                tracing::warn!(%error, "cannot read a cluster's catalogue in the vault");
                return None;
            }
        };
        let held = state
            .points()
            .iter()
            .filter_map(|(id, point)| Some((*id, point.held.as_deref()?.to_owned())));
        Some(Self {
            cluster: header.cluster_name,
            time: header.time.to_string(),
            policies: state.policies_by_name().map(|(name, _)| name.to_owned()).collect(),
            items: state.items().len() as u64,
            points: state.points().len() as u64,
            holds: held.collect(),
            is_whole: header.is_whole,
        })
    }

    pub(crate) fn hold(&self, point: PointId) -> Option<&str> {
        self.holds.get(&point).map(String::as_str)
    }

    pub fn held(&self) -> u64 {
        self.holds.len() as u64
    }
}
