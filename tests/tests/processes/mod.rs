//! Whole clusters as operators run them: the real `tresor` as processes of their own, killed, stopped, cut off and started again, while backups go on.
//!
//! Read `program` (one process), `cluster` (all of them), `watch` (what is seen of them from outside), `items` (what they back up), `vault` (what their store has), `network` (links
//! that are cut), `host` (one with machines), `served` (a point that a worker's process serves), `receiver` (a webhook), `bundle` and `replicas`;
//! the other files are stories, one subject each. Stages are waited for, never slept for, and nothing waits for ever.

mod bundle;
pub(crate) mod cluster;
mod gate;
mod host;
mod items;
mod network;
mod place;
mod plan;
mod program;
mod receiver;
mod replicas;
mod served;
mod vault;
mod watch;

mod at_once;
mod backup_copies;
mod broken_hosts;
mod chaos;
mod console;
mod damage;
mod divided;
mod drills;
mod files;
mod first_host;
mod full_disk;
mod gateways;
mod install;
mod keys;
mod killed_leader;
mod killed_worker;
mod libvirt;
mod lost;
mod machines;
mod majority;
mod manual;
mod mass_restore;
mod members;
mod observe;
mod partition;
mod parts;
mod paused_leader;
mod providers;
mod ransomware;
mod replaced;
mod rest;
mod reupload;
mod rolling;
mod scaling;
mod services;
mod sites;
mod stores;
mod sweeps;
mod teams;
mod together;
mod two_hosts;
mod upgrade;
