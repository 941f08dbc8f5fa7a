//! Sends messages to people: about failed backups, late items and damage, about their end, and a daily summary.
//!
//! - `decide`: which messages to send now. Pure: it takes the state, earlier messages and the time;
//! - `text`: a message for people and programs;
//! - `secret`: a channel's receiver and its secrets, encrypted;
//! - `send`: sends one message to one receiver, with `mail` for mail;
//! - `task`: what a leader does all the time: it decides, proposes, sends, and proposes the results.
//!
//! A message is in the log before it is sent, and is removed when the receiver has accepted it. If a leader ends in between,
//! the next one sends the message again with the same number. So it arrives at least once, and receivers can recognise it.
#![allow(missing_docs, reason = "inner crate")]

pub mod decide;
pub mod mail;
pub(crate) mod outages;
pub mod secret;
pub mod send;
pub mod task;
pub mod text;

use tresor_coordinator_leader as lead;
use tresor_coordinator_node::clocks;
use tresor_coordinator_node::node;
use tresor_coordinator_raft::store;
use tresor_coordinator_schedule as schedule;
use tresor_coordinator_security as security;
use tresor_coordinator_state as state;
#[cfg(test)]
use tresor_coordinator_state::testing;
use tresor_coordinator_view as view;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
