//! Lists the audit trail, and verifies its hash chain.

use tresor_proto::v1;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};
use crate::state::command::Command;
use crate::view::convert;

/// Maximum length of the search text, in bytes.
const CONTAINS_MAX: usize = 512;

impl Services {
    /// Lists audit entries, newest first. A request for the first page is itself audited.
    pub(crate) async fn list_audit(
        &self,
        caller: &Caller,
        message: v1::ListAuditRequest,
    ) -> Answer<v1::ListAuditResponse> {
        if message.contains.len() > CONTAINS_MAX {
            return Err(Refused::invalid(
                "contains",
                format!("must have at most {CONTAINS_MAX} bytes"),
            ));
        }
        let page = Page::<u64>::read("audit", &message.contains, message.page_size, &message.page_token)?;
        if page.after.is_none() {
            let object = match message.contains.as_str() {
                "" => String::from("all"),
                text => format!("entries with {text:?}"),
            };
            let note = Command::note("list audit", object);
            self.handle.change(caller.actor.clone(), None, note).await?;
        }
        self.look(|state| {
            let rows = state.audit().range(..page.after.unwrap_or(u64::MAX)).rev();
            let (entries, next_page_token) = page.fill(rows.map(|(seq, entry)| (*seq, entry)), |seq, entry| {
                let entry = convert::audited(state, *seq, entry);
                let texts = [&entry.actor, &entry.action, &entry.object];
                let passes = texts.iter().any(|text| text.contains(&message.contains));
                passes.then_some(entry)
            });
            Ok(v1::ListAuditResponse {
                entries,
                next_page_token,
            })
        })
        .await
    }

    /// Verifies the hash chain of the retained entries.
    pub(crate) async fn verify_audit(&self, _: &Caller, _: v1::VerifyAuditRequest) -> Answer<v1::VerifyAuditResponse> {
        self.look_long(|_, state| {
            let broken = state.verify_audit().err();
            v1::VerifyAuditResponse {
                whole: broken.is_none(),
                first: state.audit().first().map_or(0, |(seq, _)| *seq),
                last: state.audit().last().map_or(0, |(seq, _)| *seq),
                head: state.marks().audit_head.to_vec().into(),
                broken: broken.map(|broken| broken.to_string()).unwrap_or_default(),
            }
        })
        .await
    }
}
