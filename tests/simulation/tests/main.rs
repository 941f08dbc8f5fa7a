//! Plays stories of the simulation, each in a process of its own.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "../src/shrink.rs"]
mod shrink;

mod real_system {
    use std::process::Command;

    use clap::Parser as _;
    use tresor_cli_base::args::Cli;
    use tresor_testkit::random::seeds;

    /// Returns whether the story has kept all promises, and its text.
    fn play(seed: u64, options: &[&str], without_rules: &str) -> (bool, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tresor-simulation"));
        command.args(["play", &seed.to_string()]).args(options);
        command.env("TEST_WITHOUT_RULE", without_rules).env_remove("TRESOR_LOG");
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    }

    /// The line with the story's days and the hash of its trace.
    fn summary(story: &str) -> &str {
        story.lines().find(|line| line.starts_with("# seed ")).expect(story)
    }

    fn assert_passes(seed: u64, options: &[&str]) -> String {
        let (has_passed, story) = play(seed, options, "");
        assert!(
            has_passed,
            "{story}\nshrink it with: make simulate ARGS='replay {seed}'"
        );
        assert_commands_parse(&story);
        story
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

    fn assert_repeats(seed: u64) {
        let beginning = ["--no-ending", "--steps", "0,1,2,3,4,5,6,7"];
        let (first, second) = (assert_passes(seed, &beginning), assert_passes(seed, &beginning));
        assert_eq!(summary(&first), summary(&second), "--trace shows where they part");
    }

    #[test]
    fn a_seed_repeats_its_trace_in_another_process() {
        seeds(4..5).into_iter().for_each(assert_repeats);
    }

    #[test]
    #[ignore = "long tier"]
    fn long_a_hundred_seeds_repeat_their_traces() {
        seeds(0..100).into_iter().for_each(assert_repeats);
    }

    #[test]
    #[ignore = "long tier"]
    #[expect(clippy::print_stdout, reason = "the soak test adds up the days")]
    fn long_a_story_keeps_all_promises() {
        for seed in seeds(4..5) {
            println!("{}", summary(&assert_passes(seed, &[])));
        }
    }

    /// The steps are what `replay` has left of a random story.
    #[test]
    fn a_backup_after_a_rollback_restores_only_with_the_witness() {
        let steps = ["--no-ending", "--steps", "31,38,41,42"];
        assert_passes(342, &steps);
        let (has_passed, story) = play(342, &steps, "Witness");
        assert!(!has_passed && story.contains("# FAILED NewPointRestores"), "{story}");
    }

    #[test]
    fn shrinking_keeps_only_the_steps_that_a_failure_needs() {
        let needs = |needed: &'static [usize]| move |steps: &[usize]| needed.iter().all(|step| steps.contains(step));
        for needed in [&[][..], &[0], &[59], &[3, 17, 18, 44]] {
            assert_eq!(super::shrink::shrink((0..60).collect(), needs(needed)), needed);
        }
    }
}
