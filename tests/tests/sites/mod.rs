//! Two sites with real coordinators, workers and stores. libvirt is played, and a guest numbers its writes.
//!
//! `site` is one site with its failures, and `world` judges both. `rules` has a schedule for each rule, and `random` draws schedules from a seed.
//! `host` tests the rules of one host, and the leader's `sites` module tests the others. `large` times a failover.
//! `planned` has the promise of the preflight, and `reversal` takes halted moves back. `pairing` tests what the sites tell each other.
//! `protections` tests the row "site failover" of `docs/reference/protections.md`, and `excluded` its cell for excluded disks.

#![expect(clippy::print_stdout, reason = "a failed test shows its events")]

macro_rules! call {
    ($site:expr, $method:ident, $request:ident { $($field:ident $(: $value:expr)?),* }) => {{
        #[allow(clippy::needless_update, reason = "some calls name all fields")]
        let request = $site.cluster.ask(v1::$request { $($field $(: $value)?,)* ..Default::default() });
        $site.cluster.admin.clone().$method(request).await.map(tonic::Response::into_inner)
    }};
}

mod excluded;
mod host;
mod large;
mod link;
mod pairing;
mod planned;
mod protections;
mod random;
mod rehearsals;
mod reversal;
mod rules;
mod site;
mod world;
