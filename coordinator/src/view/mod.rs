//! What people and programs see of the state, and what their words mean.
//!
//! Everything here is pure: it takes the [state](crate::state) or its rows, what the leader knows about workers, and the time. So all ways
//! to the cluster give the same answers: the services in [`crate::rpc`], notifications, and commands. This folder knows none of them.
//!
//! - `status`: is everything protected, what runs, and which problems need a person;
//! - `explain`: why a job, an item or a point is in its state;
//! - `standing`: the state of each item;
//! - `convert`: rows of the state as messages;
//! - `sweep`: how space is freed, as a message;
//! - `machine`: machines, and rules that protect them, as messages;
//! - `policy`, `limits`: policies and limits as messages;
//! - [`fields`], `resolve`: what people's words mean in the state;
//! - `error`: errors in a request;
//! - [`catalogue`]: the part of the state that a vault stores beside its data.

pub mod catalogue;
pub(crate) mod convert;
pub(crate) mod error;
pub(crate) mod explain;
pub mod fields;
pub(crate) mod limits;
pub(crate) mod machine;
pub(crate) mod policy;
pub(crate) mod resolve;
pub(crate) mod standing;
pub(crate) mod status;
pub(crate) mod stores;
pub(crate) mod sweep;

pub(crate) use error::RequestError;
pub(crate) mod verdict;
