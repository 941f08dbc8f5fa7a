//! The request handlers. Each calls the cluster, and renders a template.

pub(crate) mod approvals;
pub(crate) mod audit;
pub(crate) mod bulk;
pub(crate) mod cluster;
pub(crate) mod error_page;
pub(crate) mod fail_over;
pub(crate) mod files;
pub(crate) mod find;
pub(crate) mod item;
pub(crate) mod items;
pub(crate) mod job;
mod job_display;
pub(crate) mod jobs;
pub(crate) mod overview;
mod paging;
pub(crate) mod plans;
pub(crate) mod point;
pub(crate) mod policies;
pub(crate) mod policy;
pub(crate) mod protect;
pub(crate) mod reports;
pub(crate) mod restore;
pub(crate) mod restore_many;
pub(crate) mod sign_in;
pub(crate) mod vault;
pub(crate) mod vaults;
pub(crate) mod worker;
