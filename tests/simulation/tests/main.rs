//! Plays stories of the simulation, each in a process of its own.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "../src/shrink.rs"]
mod shrink;

mod real_system {
    use std::path::{Path, PathBuf};
    use std::process::Command;

    use clap::Parser as _;
    use tresor_cli_base::args::Cli;
    use tresor_testkit::random::seeds;

    /// The disabled rules, what `replay` has left of a random story, and the promise that it breaks.
    const KNOWN_LOSSES: [(&str, &str, &str); 6] = [
        (
            "RedirectTarget",
            "1289156 --steps 0,1,7,8,9,10,11,12,13",
            "KeptPointRestores",
        ),
        ("Account", "29560 --steps 2,3,15,16,19", "KeptPointIsListed"),
        ("Report,Reread,Survivor", "13354 --steps 0,3,5", "KeptPointRestores"),
        ("LastCopy", "326661 --steps 7,8,9,10,12", "KeptPointRestores"),
        (
            "Backlog",
            "1653176 --steps 0,2,3,4,5,6,7,9,12,13,14,15,16,17,19",
            "ReplicaRestores",
        ),
        (
            "Duplicate,RedirectTarget",
            "459528 --steps 1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17",
            "KeptPointRestores",
        ),
    ];

    /// Seeds that have each found a fault. A later change may alter their course, so the mends have tests of their own where that is practical.
    const MENDED: [u64; 45] = [
        50, 10096, 10121, 10160, 10187, 10204, 10235, 10282, 10522, 10570, 10712, 10816, 10892, 10970, 11150, 11349,
        11530, 20483, 30165, 30964, 31102, 31272, 31749, 32099, 33073, 34383, 34525, 34592, 35197, 35312, 35752, 36601,
        40240, 41381, 50210, 61017, 62183, 63426, 64099, 65041, 65063, 65067, 66133, 66962, 67601,
    ];

    /// The same for the seeds of `make soak`.
    const MENDED_AFTER_SOAK: [u64; 1] = [53_016_434_366_000_004];

    #[derive(Clone, Copy)]
    enum Build {
        /// The gate's own.
        Debug,
        /// That of `scripts/simulation.sh`.
        Optimised,
    }

    impl Build {
        fn program(self) -> PathBuf {
            let debug = Path::new(env!("CARGO_BIN_EXE_tresor-simulation"));
            match self {
                Self::Debug => debug.to_owned(),
                Self::Optimised => debug.ancestors().nth(2).unwrap().join("simulation/tresor-simulation"),
            }
        }

        /// Returns whether the story has kept all promises, and its text.
        fn play(self, story: &str, without_rules: &str) -> (bool, String) {
            let mut command = Command::new(self.program());
            command.arg("play").args(story.split(' '));
            // With `TEST_SEED`, the story would have other keys than in `make simulate`.
            command.env_remove("TEST_SEED").env_remove("TRESOR_LOG");
            let output = command.env("TEST_WITHOUT_RULE", without_rules).output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            (output.status.success(), text)
        }

        /// Returns the line with the story's days and the hash of its trace.
        fn assert_passes(self, story: &str) -> String {
            let (has_passed, text) = self.play(story, "");
            let seed = story.split(' ').next().unwrap();
            assert!(has_passed, "{text}\nshrink it with: make simulate ARGS='replay {seed}'");
            assert_commands_parse(&text);
            let summary = text.lines().find(|line| line.starts_with("# seed "));
            summary.expect(&text).to_owned()
        }

        fn assert_repeats(self, story: &str) {
            let (first, second) = (self.assert_passes(story), self.assert_passes(story));
            assert_eq!(first, second, "--trace shows where they part");
        }

        fn assert_needs(self, rules: &str, story: &str, promise: &str) {
            self.assert_passes(story);
            let (_, text) = self.play(story, rules);
            assert!(text.contains(&format!("# FAILED {promise}")), "without {rules}: {text}");
        }
    }

    fn assert_commands_parse(story: &str) {
        for line in story.lines().filter(|line| line.starts_with("tresor ")) {
            // Every second part is quoted.
            let words = line
                .split('\'')
                .enumerate()
                .flat_map(|(number, part)| match number % 2 {
                    0 => part.split_whitespace().collect(),
                    _ => vec![part],
                });
            if let Err(error) = Cli::try_parse_from(words) {
                panic!("{line}\n{error}");
            }
        }
    }

    #[test]
    fn a_seed_repeats_its_trace_in_another_process() {
        for seed in seeds(4..5) {
            Build::Debug.assert_repeats(&format!("{seed} --no-ending --steps 0,1,2,3"));
        }
    }

    #[test]
    fn a_source_worker_backs_up_through_gateways() {
        let (has_passed, text) = Build::Debug.play("3000000 --no-ending --steps 0,1,2,3", "");
        assert!(has_passed && text.contains("--worker hv1"), "{text}");
    }

    #[test]
    #[ignore = "long tier"]
    fn long_stories_with_a_source_worker_keep_all_promises() {
        for seed in (3_000_000..3_000_090).step_by(3) {
            Build::Optimised.assert_passes(&seed.to_string());
        }
    }

    #[test]
    #[ignore = "long tier"]
    fn long_a_first_backup_of_five_nights_ends_on_the_fifth_or_sixth() {
        let output = Command::new(Build::Optimised.program())
            .args(["long-backup", "1"])
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{text}");
        assert!(
            ["in night 5", "in night 6"].iter().any(|night| text.contains(night)),
            "{text}"
        );
        assert!(
            text.contains("in 4 attempts") && !text.contains("does not name"),
            "{text}"
        );
        assert_commands_parse(&text);
    }

    #[test]
    #[ignore = "long tier"]
    fn long_fifty_seeds_repeat_their_traces() {
        for seed in seeds(0..50) {
            Build::Optimised.assert_repeats(&seed.to_string());
        }
    }

    #[test]
    #[ignore = "long tier"]
    fn long_fifty_further_seeds_repeat_their_traces() {
        for seed in seeds(50..100) {
            Build::Optimised.assert_repeats(&seed.to_string());
        }
    }

    #[test]
    #[ignore = "long tier"]
    #[expect(clippy::print_stdout, reason = "the soak test adds up the days")]
    fn long_a_story_keeps_all_promises() {
        for seed in seeds(4..5) {
            println!("{}", Build::Optimised.assert_passes(&seed.to_string()));
        }
    }

    // The following steps are what `replay` has left of random stories.

    #[test]
    fn a_backup_after_a_rollback_restores_only_with_the_witness() {
        Build::Debug.assert_needs("Witness", "1272 --no-ending --steps 14,16,18,19", "NewPointRestores");
    }

    #[test]
    fn a_removed_point_stays_the_witness_of_a_rollback() {
        Build::Debug.assert_needs(
            "Witness",
            "20252 --no-ending --steps 33,34,35,36,37,39,40",
            "NewPointRestores",
        );
    }

    #[test]
    fn an_item_whose_backup_has_met_a_bad_sector_is_not_safe() {
        Build::Debug.assert_needs("BadSector", "480 --no-ending --steps 0,1,2,5", "SafeItemRestores");
    }

    #[test]
    #[ignore = "long tier"]
    fn long_stories_find_the_known_losses_without_their_rules() {
        for (rules, story, promise) in KNOWN_LOSSES {
            Build::Optimised.assert_needs(rules, &format!("{story} --no-ending"), promise);
        }
    }

    #[test]
    #[ignore = "long tier"]
    fn long_stories_that_have_found_faults_pass() {
        for seed in MENDED.into_iter().chain(MENDED_AFTER_SOAK) {
            Build::Optimised.assert_passes(&seed.to_string());
        }
    }

    #[test]
    fn an_unknown_step_is_refused() {
        let (has_passed, text) = Build::Debug.play("4 --steps 0,60", "");
        assert!(!has_passed && text.contains("there is no step 60"), "{text}");
    }

    #[test]
    fn shrinking_keeps_only_the_steps_that_a_failure_needs() {
        let needs = |needed: &'static [usize]| move |steps: &[usize]| needed.iter().all(|step| steps.contains(step));
        for needed in [&[][..], &[0], &[59], &[3, 17, 18, 44]] {
            assert_eq!(super::shrink::shrink((0..60).collect(), needs(needed)), needed);
        }
    }
}
