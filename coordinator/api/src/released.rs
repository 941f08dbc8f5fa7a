//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod rpc_admin {
    #[deprecated(note = "use `tresor_coordinator::view::explain`")]
    pub use tresor_coordinator_view::explain;
}

pub(crate) mod rpc_agent {
    #[deprecated(note = "use `LocalVaultKeys`")]
    pub use crate::rpc::agent::LocalVaultKeys as KeysHere;
}

pub(crate) mod rpc_http {
    #[deprecated(note = "use `Monitored`")]
    pub use crate::rpc::http::Monitored as Watched;
}

pub(crate) mod rpc_metrics {
    #[deprecated(note = "use `MetricsContext`")]
    pub type Around = crate::rpc::metrics::MetricsContext;
    #[deprecated(note = "use `FleetScan`")]
    pub use tresor_coordinator_view::metrics::fleet::FleetScan as Counting;
    #[deprecated(note = "use `tresor_coordinator::view::metrics::fleet::ITEM_SERIES_MAX`")]
    pub use tresor_coordinator_view::metrics::fleet::ITEM_SERIES_MAX;
}

pub(crate) mod rpc {
    #[deprecated(note = "use `tresor_coordinator::clocks::Clock`")]
    pub use tresor_coordinator_node::clocks::Clock;
    #[deprecated(note = "use `tresor_coordinator::view::catalogue`")]
    pub use tresor_coordinator_view::catalogue;
    #[deprecated(note = "use `tresor_coordinator::view::convert`")]
    pub use tresor_coordinator_view::convert;
    #[deprecated(note = "use `tresor_coordinator::view::fields`")]
    pub use tresor_coordinator_view::fields;
    #[deprecated(note = "use `tresor_coordinator::view::policy`")]
    pub use tresor_coordinator_view::policy;
    #[deprecated(note = "use `tresor_coordinator::view::resolve`")]
    pub use tresor_coordinator_view::resolve;
}

pub(crate) mod rpc_server {
    #[deprecated(note = "use `ServerParts`")]
    pub use crate::rpc::server::ServerParts as Served;
}
