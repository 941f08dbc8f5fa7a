//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod node_driver {
    #[deprecated(note = "use `DriverResponse`")]
    pub type Answer = crate::node::driver::DriverResponse;
    #[deprecated(note = "use `NumberedResponse`")]
    pub use crate::node::driver::NumberedResponse as Answered;
    #[deprecated(note = "use `DriverRequest`")]
    pub type Ask = crate::node::driver::DriverRequest;
    #[deprecated(note = "use `DriverOutput`")]
    pub use crate::node::driver::DriverOutput as Did;
    #[deprecated(note = "use `ClockReading`")]
    pub type Now = crate::node::ClockReading;
    #[deprecated(note = "use `SenderInfo`")]
    pub type Sender = crate::node::driver::SenderInfo;
}

pub(crate) mod node_handle {
    #[deprecated(note = "use `RaftMemberStatus`")]
    pub type MemberStanding = crate::node::handle::RaftMemberStatus;
    #[deprecated(note = "use `NodeStatus`")]
    pub type Standing = crate::node::handle::NodeStatus;
}

pub(crate) mod node {
    #[deprecated(note = "use `ClockReading`")]
    pub type Now = crate::node::ClockReading;
    #[deprecated(note = "use `tresor_coordinator::node::driver::TICK_MS`")]
    pub use crate::node::driver::TICK_MS;
    #[deprecated(note = "use `tresor_coordinator::lead::presence`")]
    pub use tresor_coordinator_leader::presence;
}

pub(crate) mod node_task {
    #[deprecated(note = "use `RunningNode`")]
    pub type Running = crate::node::task::RunningNode;
}
