//! Reads lists page by page, either completely or up to a number of rows.

use tresor_proto::v1;

use super::{Cluster, ClusterError};

/// Rows in one request: about a megabyte of the largest kind.
const PAGE: usize = 1000;

#[derive(Debug)]
pub struct ListedRows<T> {
    /// In the cluster's order.
    pub rows: Vec<T>,
    pub more: bool,
}

impl<T> Default for ListedRows<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> ListedRows<T> {
    pub const fn new() -> Self {
        Self {
            rows: Vec::new(),
            more: false,
        }
    }

    /// How many rows to ask for next. One row more than wanted shows whether there are more.
    fn page_size(&self, most: Option<usize>) -> u32 {
        let wanted = most.map_or(PAGE, |most| {
            most.saturating_add(1).saturating_sub(self.rows.len()).min(PAGE)
        });
        u32::try_from(wanted).expect("a page has at most 1000 rows")
    }

    /// Appends a page. Returns the next page's token, or `None` at the end of the list or when there are enough rows.
    fn take(
        &mut self,
        page: Vec<T>,
        asked_with: &str,
        next: String,
        most: Option<usize>,
    ) -> Result<Option<String>, ClusterError> {
        self.rows.extend(page);
        if let Some(most) = most.filter(|most| self.rows.len() > *most) {
            self.rows.truncate(most);
            self.more = true;
            return Ok(None);
        }
        if next.is_empty() {
            return Ok(None);
        }
        // A page that names itself as the next one would cause an endless loop.
        if next == asked_with {
            return Err(ClusterError::Answer {
                what: "a page of a list names itself as the next page",
            });
        }
        Ok(Some(next))
    }
}

macro_rules! lists {
    ($($(#[$doc:meta])* $name:ident: $call:ident($request:ident) -> $field:ident: $row:ident;)*) => {
        impl Cluster {
            $($(#[$doc])*
            pub async fn $name(
                &self,
                mut request: v1::$request,
                most: Option<usize>,
            ) -> Result<ListedRows<v1::$row>, ClusterError> {
                let mut listed = ListedRows::new();
                loop {
                    request.page_size = listed.page_size(most);
                    let page = self.$call(request.clone()).await?;
                    match listed.take(page.$field, &request.page_token, page.next_page_token, most)? {
                        Some(next) => request.page_token = next,
                        None => return Ok(listed),
                    }
                }
            })*
        }
    };
}

pub enum WalkControl {
    On,
    Enough,
}

impl From<()> for WalkControl {
    fn from((): ()) -> Self {
        Self::On
    }
}

macro_rules! walks {
    ($($(#[$doc:meta])* $name:ident: $call:ident($request:ident) -> $field:ident: $row:ident;)*) => {
        impl Cluster {
            $($(#[$doc])*
            pub async fn $name<G: Into<WalkControl>>(
                &self,
                mut request: v1::$request,
                mut take: impl FnMut(v1::$row) -> G,
            ) -> Result<(), ClusterError> {
                let mut listed = ListedRows::new();
                request.page_size = listed.page_size(None);
                loop {
                    let page = self.$call(request.clone()).await?;
                    let next = listed.take(page.$field, &request.page_token, page.next_page_token, None)?;
                    for row in listed.rows.drain(..) {
                        if matches!(take(row).into(), WalkControl::Enough) {
                            return Ok(());
                        }
                    }
                    match next {
                        Some(next) => request.page_token = next,
                        None => return Ok(()),
                    }
                }
            })*
        }
    };
}

// These pass rows to a callback one by one: a cluster may have a hundred thousand items and a million points.
walks! {
    /// Items by name.
    each_item: list_items(ListItemsRequest) -> items: Item;
    /// Points by item, the newest of each first.
    each_point: list_points(ListPointsRequest) -> points: Point;
    /// Jobs, the newest first.
    each_job: list_jobs(ListJobsRequest) -> jobs: Job;
    /// Entries of the audit trail, the newest first.
    each_audited: list_audit(ListAuditRequest) -> entries: AuditEntry;
}

lists! {
    /// Vaults by name.
    vaults: list_vaults(ListVaultsRequest) -> vaults: Vault;
    /// Policies by name.
    policies: list_policies(ListPoliciesRequest) -> policies: Policy;
    /// Items by name.
    items: list_items(ListItemsRequest) -> items: Item;
    /// VMs by name.
    machines: list_machines(ListMachinesRequest) -> machines: Machine;
    /// Points, the newest first.
    points: list_points(ListPointsRequest) -> points: Point;
    /// Jobs, the newest first.
    jobs: list_jobs(ListJobsRequest) -> jobs: Job;
    /// Workers by name.
    workers: list_workers(ListWorkersRequest) -> workers: Worker;
    /// Tokens, the newest first.
    tokens: list_tokens(ListTokensRequest) -> tokens: Token;
    /// Entries of the audit trail, the newest first.
    audit: list_audit(ListAuditRequest) -> entries: AuditEntry;
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn one_row_more_than_wanted_is_asked_for_and_not_shown() {
        let mut listed = ListedRows::new();
        assert_eq!(listed.page_size(Some(2)), 3);
        assert_eq!(
            listed.take(vec![1, 2, 3], "", String::from("a"), Some(2)).unwrap(),
            None
        );
        assert_eq!((listed.rows, listed.more), (vec![1, 2], true));
    }

    #[test]
    fn pages_are_read_on_until_the_last() {
        let mut listed = ListedRows::new();
        assert_eq!(listed.page_size(None), 1000);
        let next = listed.take(vec![1, 2], "", String::from("a"), None).unwrap();
        assert_eq!(next.as_deref(), Some("a"));
        // A page may be empty without being the last, if its rows were deleted meanwhile.
        let next = listed.take(vec![], "a", String::from("b"), None).unwrap();
        assert_eq!(next.as_deref(), Some("b"));
        assert_eq!(listed.take(vec![3], "b", String::new(), None).unwrap(), None);
        assert_eq!((listed.rows, listed.more), (vec![1, 2, 3], false));
    }

    #[test]
    fn a_page_that_leads_to_itself_is_refused() {
        let mut listed = ListedRows::new();
        assert!(listed.take(vec![1], "a", String::from("a"), None).is_err());
    }
}
