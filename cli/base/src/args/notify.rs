//! `tresor notify …`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand, ValueHint};

use super::needs::{Needs, NodeCreation};

/// What can be done with channels of notifications.
#[derive(Debug, Subcommand)]
pub enum NotifyVerb {
    Add(Box<NotifyAddArgs>),
    /// Lists the channels, and whether they accept messages
    List,
    /// Removes a channel, and the messages that wait for it
    Remove {
        /// The channel
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Sends a test message now, and shows the receiver's answer
    Test {
        /// The channel
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// Adds a channel: a webhook, Slack or a similar service, or mail
///
/// URLs often contain a token, and every user of a host can read arguments. So write @FILE to read the URL from a file,
/// or - for standard input. A channel gets messages when a backup, restore or verify fails permanently, when an item is
/// late, and when there is damage. It gets another message when the problem is resolved. One message covers everything
/// that happens at the same time.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("to").required(true).args(["webhook", "slack", "email"]))]
pub struct NotifyAddArgs {
    /// The channel's name
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Post JSON to a URL: https://…, @FILE, or - for standard input
    #[arg(long, value_name = "URL")]
    pub webhook: Option<String>,

    /// Post to a webhook of Slack, Mattermost or a similar service: @FILE, or - for standard input
    #[arg(long, value_name = "URL")]
    pub slack: Option<String>,

    /// Send mail to these addresses; may be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', requires = "smtp", value_hint = ValueHint::EmailAddress)]
    pub email: Vec<String>,

    /// The mail server: smtps://user@host:port, smtp://… with STARTTLS, or smtp+plain://host:port without TLS and user
    #[arg(long, value_name = "URL", requires = "email")]
    pub smtp: Option<String>,

    /// The sender of mails [default: the server's user, or the first address]
    #[arg(long, value_name = "ADDRESS", requires = "email", value_hint = ValueHint::EmailAddress)]
    pub from: Option<String>,

    /// A file with the mail server's password, or with the key that signs webhook messages; - for standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "slack")]
    pub secret_file: Option<PathBuf>,

    /// Send only these events: failure, recovery, late, finding, digest [default: all, and digest only with --digest]
    #[arg(long, value_name = "EVENT", value_delimiter = ',')]
    pub on: Vec<String>,

    /// Send only messages about these vaults: main,archive [default: all]
    #[arg(long, value_name = "VAULT", value_delimiter = ',')]
    pub vaults: Vec<String>,

    /// When to send a summary: 07:00, "daily 07:00", "weekly mon 07:00"
    #[arg(long, value_name = "WHEN")]
    pub digest: Option<String>,

    /// The time zone of the summary, by its IANA name: Europe/Berlin [default: the cluster's]
    #[arg(long, value_name = "ZONE", requires = "digest")]
    pub zone: Option<String>,

    /// Link messages to the web console at this address: https://…
    #[arg(long, value_name = "URL", value_hint = ValueHint::Url)]
    pub console: Option<String>,
}

impl NotifyVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Add(_) => Needs::STATE.founds(NodeCreation::ByTheWay),
            _ => Needs::STATE,
        }
    }
}
