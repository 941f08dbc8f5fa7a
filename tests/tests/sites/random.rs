//! Seeded schedules with cuts, late requests, kills and garbage collection. The seed chooses the events, and the threads choose their timing.

use tresor_proto::v1;
use tresor_tests::random::{Random, Replay, seeds};

use super::site::VM;
use super::world::{A, Verdict, World, now};

struct Story {
    world: World,
    random: Random,
    primary: usize,
}

impl Story {
    async fn kill(&mut self, site: usize) {
        let (site, is_worker) = (&mut self.world.sites[site], self.random.one_in(2));
        println!("kill the {}", if is_worker { "worker" } else { "leader" });
        if is_worker {
            site.kill_worker();
            site.start_worker();
        } else {
            site.stop_leader().await;
            site.start_leader().await;
        }
    }

    /// Kills a process at some step of a site's run.
    async fn disturb_run(&mut self, site: usize) {
        let step = self
            .random
            .place(self.world.sites[site].plan().await.run.unwrap().steps.len());
        let is_there = async |plan: &v1::RecoveryPlan| {
            let run = plan.run.as_ref().unwrap();
            run.state != "running" || run.steps[step].state != "waiting"
        };
        self.world.sites[site].until("the run reaches its step", is_there).await;
        print!("at step {step}, ");
        self.kill(site).await;
    }

    async fn events(&mut self) {
        for _ in 0..self.random.below(6) {
            let (site, event) = (self.random.place(2), self.random.below(8));
            if !self.world.sites[site].is_up() {
                continue;
            }
            println!("event {event} at site {site}");
            self.world.write(site).await;
            match event {
                0 => self.world.sites[site].block(1 - site, "", false),
                1 => self.world.sites[site].block(1 - site, "put", true),
                2 => self.world.sites[site].unblock(),
                3 => self.kill(site).await,
                4 if site == self.primary && self.world.sites[site].link.blocks.borrow()[1 - site].is_none() => {
                    self.world.sites[site].sweep().await;
                }
                _ => drop(self.world.back_up(site).await),
            }
        }
    }

    /// Moves the VM to the other site, in one of three ways.
    async fn episode(&mut self) -> Verdict {
        let (from, to, kind) = (self.primary, 1 - self.primary, self.random.below(3));
        self.events().await;
        println!("{} at site {from}", ["fire", "partition", "release"][kind as usize]);
        if kind == 2 {
            self.world.settle(from).await?;
            // A new leader holds its report back until its workers have listed their VMs. This test shortens that wait, but not their scans.
            let has_host = async |plan: &v1::RecoveryPlan| !plan.machines[0].host.is_empty();
            self.world.sites[to].until("it knows its host", has_host).await;
            let wanted = self.world.disk(from).await.unwrap();
            self.world.sites[from].release().await;
            self.disturb_run(from).await;
            self.world.sites[from].finish_run().await;
            self.world.take_release(to, &wanted).await?;
        } else {
            if kind == 0 {
                self.world.sites[from].cut_power().await;
                self.world.cut();
            }
            self.world.sites[to].fail_over(now()).await;
            self.disturb_run(to).await;
            self.world.end_failover(to).await?;
        }
        self.primary = to;
        if kind == 0 && self.random.one_in(2) {
            self.world.sites[from].boot().await;
        }
        self.events().await;
        if kind != 1 {
            self.world.has_one_copy().await?;
        }
        self.world.settle(to).await?;
        self.world.audit(to).await?;
        assert!(!self.world.sites[from].host.runs(VM).await);
        self.world.replicate(to).await;
        Ok(())
    }
}

async fn play(seed: u64) {
    let (_replay, mut random) = (Replay(seed), Random::seeded(seed));
    let mut story = Story {
        world: World::paired(random.one_in(2)).await,
        random,
        primary: A,
    };
    for _ in 0..3 {
        Box::pin(story.episode()).await.unwrap();
    }
}

macro_rules! seeds {
    ($($test:ident: $seed:literal),*) => {
        $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[ignore = "long tier"]
        async fn $test() {
            for seed in seeds($seed..$seed + 1) {
                Box::pin(play(seed)).await;
            }
        })*
    };
}

seeds!(long_seed_1: 1, long_seed_2: 2, long_seed_3: 3, long_seed_4: 4, long_seed_5: 5, long_seed_6: 6);
