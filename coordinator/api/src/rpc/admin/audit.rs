//! Lists the audit trail, and verifies its hash chain.

use tresor_coordinator_state::command::Command;
use tresor_coordinator_view::convert;
use tresor_proto::v1;
use tresor_vocabulary::values::AuditAction;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// Maximum length of the search text, in bytes.
const CONTAINS_MAX: usize = 512;
const WATCH_TIME: std::time::Duration = std::time::Duration::from_secs(10);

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
            let note = Command::audit_note(AuditAction::ListAudit, object);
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

    /// A long poll. Reading entries that are older than a minute is audited, so a collector that keeps up adds none.
    pub(crate) async fn watch_audit(
        &self,
        caller: &Caller,
        message: v1::WatchAuditRequest,
    ) -> Answer<v1::ListAuditResponse> {
        self.handle.barrier().await?;
        if message.from > self.handle.read(|state| state.marks().audit_next) {
            let why = "is beyond the newest entry; after a cluster recovery, delete the cursor";
            return Err(crate::rpc::refused::Refused::invalid("from", why));
        }
        let mut applied = self.handle.applied();
        let next = async {
            while self
                .handle
                .read(|state| state.audit().range(message.from..).next().is_none())
                && applied.changed().await.is_ok()
            {}
        };
        _ = tokio::time::timeout(WATCH_TIME, next).await;
        let (entries, is_old) = self.handle.read(|state| {
            let rows = || state.audit().range(message.from..).take(1000);
            let is_old = rows()
                .next()
                .is_some_and(|(_, entry)| entry.time.plus(60_000) < self.now(state));
            (
                rows()
                    .map(|(seq, entry)| convert::audited(state, *seq, entry))
                    .collect(),
                is_old,
            )
        });
        if is_old {
            let note = Command::audit_note(AuditAction::ListAudit, format!("entries from {}", message.from));
            self.handle.change(caller.actor.clone(), None, note).await?;
        }
        Ok(v1::ListAuditResponse {
            entries,
            next_page_token: String::new(),
        })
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
