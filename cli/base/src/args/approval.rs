//! `tresor approval …`.

use clap::Subcommand;

/// What can be done with the two-person rule.
#[derive(Debug, Subcommand)]
pub enum ApprovalVerb {
    /// Makes destructive commands wait for a second person, or for a delay
    ///
    /// Such a command then ends with exit code 5, and leaves a request. After the approval, repeat the command within a
    /// day. Changing this rule needs an approval, too.
    Require {
        /// In a cluster: the admin tokens that approve, one for each person
        #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
        people: Vec<String>,

        /// Approve a request that nobody has rejected after this time, or `never`
        #[arg(long, value_name = "SPAN", default_value = "7d")]
        delay: String,
    },
    /// Turns the rule off, after an approval
    Off,
    /// Shows the rule and the open requests
    List,
    /// Approves requests of another person
    Approve {
        /// Their numbers
        #[arg(required = true, value_name = "REQUEST")]
        requests: Vec<u64>,
    },
    /// Rejects requests
    Reject {
        /// Their numbers
        #[arg(required = true, value_name = "REQUEST")]
        requests: Vec<u64>,
    },
}
