//! The settings of the cluster as a whole.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_label;

use crate::State;
use crate::tagged::Tagged;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterSettings {
    /// An IANA name.
    zone: Option<String>,
}

impl State {
    /// The cluster's time zone. Until it has one, each leader uses the zone of its own options.
    #[doc(hidden)]
    pub fn zone(&self) -> Option<&str> {
        self.settings.get(&())?.zone.as_deref()
    }

    /// The time zone for a request that names none. `of_leader` is the zone in the leader's options.
    ///
    /// `present` is the zone of the schedule that the request replaces. It stays, so a new zone of the cluster moves no schedule.
    #[doc(hidden)]
    pub fn default_zone<'a>(&'a self, present: Option<&'a str>, of_leader: &'a str) -> &'a str {
        match self.zone() {
            Some(of_cluster) => present.filter(|zone| !zone.is_empty()).unwrap_or(of_cluster),
            None => of_leader,
        }
    }

    /// The leader has checked the name. Members may have different time zone databases, so the log does not.
    pub(crate) fn set_zone(&mut self, zone: &str) -> Result<Reply, Refusal> {
        check_label("zone", zone)?;
        let zone = Some(zone.to_owned());
        self.settings.insert((), Tagged(ClusterSettings { zone }));
        Ok(Reply::Done)
    }
}
