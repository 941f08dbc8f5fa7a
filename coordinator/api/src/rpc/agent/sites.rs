//! Converts the report of a recovery task to its result in the log.

use tresor_coordinator_state::site::{HostResult, MachineResult, Record, SiteResult, StoreView};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId};

use super::super::refused::{Answer, Refused};
use super::report_parsing::fixed;

fn line(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(400).collect()
}

fn lines(texts: &[String]) -> Vec<String> {
    texts.iter().take(16).map(|text| line(text)).collect()
}

pub(super) fn result(report: &v1::SiteReport) -> Answer<SiteResult> {
    let host = HostResult {
        problems: lines(&report.problems),
        warnings: lines(&report.warnings),
        memory: report.memory,
        waits: report.waits,
    };
    let mut result = SiteResult {
        seen: line(&report.seen),
        host,
        ..SiteResult::default()
    };
    for store in &report.stores {
        let record = Record::decode(&store.record);
        if record.is_none() && !store.record.is_empty() {
            return Err(Refused::invalid(
                "record",
                "is of a newer version; upgrade the coordinators of this site",
            ));
        }
        result.stores.insert(
            store.url.clone(),
            StoreView {
                claim: store.claim,
                outranks: store.outranks,
                stamp: record.as_ref().map(|record| record.stamp),
            },
        );
        result.record = result
            .record
            .into_iter()
            .chain(record)
            .max_by_key(|record| record.stamp);
    }
    for vm in &report.machines {
        result.machines.insert(
            ItemId(fixed("item", &vm.item)?),
            MachineResult {
                memory: vm.memory,
                replica: PointId::from_slice(&vm.replica).ok(),
                old_term: vm.old_term,
                is_saved: vm.saved,
                paths: line(&vm.paths.join(", ")),
                old_addresses: lines(&vm.old_addresses),
                addresses: lines(&vm.addresses),
            },
        );
    }
    Ok(result)
}
