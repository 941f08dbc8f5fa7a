//! Bootstraps the cluster and raises its log version.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_blob, check_label};

use super::command::BootstrapSpec;
use super::observations::OBSERVATIONS_FORM;
use super::rows::Cluster;
use super::{FIRST_FORM, State};

impl State {
    pub(super) fn found(&mut self, index: u64, founding: &BootstrapSpec) -> Result<Reply, Refusal> {
        if !self.cluster.is_empty() {
            return Err(Refusal::exists("cluster", &founding.name));
        }
        check_label("name", &founding.name)?;
        check_label("member.name", &founding.member.name)?;
        check_label("member.address", &founding.member.address)?;
        check_blob("ca_certificate", &founding.ca_certificate)?;
        check_blob("ca_key", &founding.ca_key)?;
        if let Some(admin) = &founding.admin {
            self.create_api_token(admin)?;
        }
        self.clock.form = FIRST_FORM;
        let row = Cluster {
            id: founding.cluster,
            name: founding.name.clone(),
            ca_certificate: founding.ca_certificate.clone(),
            ca_key: founding.ca_key.clone(),
            created: self.clock.now,
        };
        self.cluster.insert((), row);
        Ok(Reply::Made(self.enter_member(index, &founding.member).0))
    }

    pub(super) fn raise_version(&mut self, to: u16) -> Result<Reply, Refusal> {
        if to <= self.clock.form {
            return Ok(Reply::Done);
        }
        // Do not check whether this program supports the log version: members of two versions would answer differently, and their
        // states would diverge. A member without support stops at the first entry of that version.
        if to != self.clock.form + 1 {
            return Err(Refusal::invalid("to", "forms are raised one by one"));
        }
        self.clock.form = to;
        if to == OBSERVATIONS_FORM {
            self.adopt_clock_events();
        }
        Ok(Reply::Done)
    }
}
