//! `tresor notify …`.

use std::io::Read as _;
use std::path::Path;

use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{NotifyAddArgs, NotifyVerb};
use tresor_cli_base::config::read_text;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, AddChannelRequest, ListChannelsRequest};
use tresor_vocabulary::human::{self, Table};
use zeroize::Zeroizing;

use super::output::some;

/// Longest secret on standard input, in bytes.
const SECRET_MAX: u64 = 4096;

/// Output format of a channel. It contains no secrets.
#[derive(Debug, Serialize)]
struct ChannelOutput {
    name: String,
    kind: String,
    target: String,
    to: Vec<String>,
    from: Option<String>,
    on: Vec<String>,
    vaults: Vec<String>,
    digest: Option<String>,
    zone: Option<String>,
    has_secret: bool,
    taken: u64,
    refused: u64,
    lost: u64,
    waiting: u64,
    taken_at: Option<String>,
    failing_since: Option<String>,
    error: Option<String>,
    console: Option<String>,
}

#[derive(Serialize)]
struct ChannelTestOutput {
    name: String,
    taken: bool,
    answer: String,
}

impl From<v1::ChannelRow> for ChannelOutput {
    fn from(row: v1::ChannelRow) -> Self {
        Self {
            name: row.name,
            kind: row.kind,
            target: row.target,
            to: row.to,
            from: some(row.from),
            on: row.on,
            vaults: row.vaults,
            digest: some(row.digest),
            zone: some(row.zone),
            has_secret: row.has_secret,
            taken: row.taken,
            refused: row.refused,
            lost: row.lost,
            waiting: row.waiting,
            taken_at: some(row.taken_at),
            failing_since: some(row.failing_since),
            error: some(row.error),
            console: some(row.console),
        }
    }
}

impl ChannelOutput {
    /// `https://hooks.slack.com`, `ops@example.org by smtps://mail`.
    fn leads_to(&self) -> String {
        match self.to.as_slice() {
            [] => human::plain(&self.target),
            to => human::plain(&format!("{} by {}", to.join(", "), self.target)),
        }
    }

    fn standing(&self) -> String {
        match (&self.failing_since, &self.error, &self.taken_at) {
            (Some(since), Some(error), _) => human::plain(&format!("refused since {since}: {error}")),
            (.., Some(at)) => format!("last accepted {}", human::plain(at)),
            _ => String::from("nothing sent yet"),
        }
    }

    fn events(&self) -> String {
        let on = self.on.iter().map(|event| match (event.as_str(), &self.digest) {
            ("digest", Some(digest)) => format!("digest ({})", human::plain(digest)),
            (event, _) => human::plain(event),
        });
        on.collect::<Vec<_>>().join(", ")
    }
}

pub async fn run(app: &App, verb: NotifyVerb) -> Result<Answer, CliError> {
    match verb {
        NotifyVerb::Add(args) => add(app, *args).await,
        NotifyVerb::List => list(app).await,
        NotifyVerb::Remove { name } => remove(app, name).await,
        NotifyVerb::Test { name } => test(app, name).await,
    }
}

/// The first line of a secret, from a file or standard input.
fn secret(path: &Path) -> Result<Zeroizing<String>, CliError> {
    let text = if path == Path::new("-") {
        let mut text = Zeroizing::new(String::with_capacity(4096));
        let read = std::io::stdin().lock().take(SECRET_MAX).read_to_string(&mut text);
        read.map_err(CliError::file("read", "standard input"))?;
        text
    } else {
        read_text(path)?
    };
    let line = text.lines().next().unwrap_or_default().trim();
    if line.is_empty() {
        return Err(CliError::usage(format!(
            "the first line of {} is empty",
            path.display()
        )));
    }
    Ok(Zeroizing::new(line.to_owned()))
}

/// The URL as typed, or read from `@FILE` or standard input (`-`).
fn url(typed: &str, is_always_secret: bool) -> Result<Zeroizing<String>, CliError> {
    match typed.strip_prefix('@') {
        Some(path) => secret(Path::new(path)),
        None if typed == "-" => secret(Path::new("-")),
        None if is_always_secret => Err(CliError::usage_hint(
            "this URL is a secret, and every user of this host can read arguments",
            "write it into a file and use --slack @FILE, or --slack - for standard input",
        )),
        None => Ok(Zeroizing::new(typed.to_owned())),
    }
}

async fn add(app: &App, args: NotifyAddArgs) -> Result<Answer, CliError> {
    let (kind, url) = match (&args.webhook, &args.slack) {
        (Some(typed), _) => ("webhook", url(typed, false)?),
        (None, Some(typed)) => ("slack", url(typed, true)?),
        (None, None) => ("email", Zeroizing::new(String::new())),
    };
    let secret = args.secret_file.as_deref().map(secret).transpose()?.unwrap_or_default();
    let request = AddChannelRequest {
        name: args.name.clone(),
        kind: kind.to_owned(),
        url: url.to_string(),
        to: args.email,
        from: args.from.unwrap_or_default(),
        smtp: args.smtp.unwrap_or_default(),
        secret: secret.to_string(),
        on: args.on,
        vaults: args.vaults,
        digest: args.digest.unwrap_or_default(),
        zone: args.zone.unwrap_or_default(),
        console: args.console.unwrap_or_default(),
        ..Default::default()
    };
    let added = app.need_cluster("notify add")?.add_channel(request).await;
    let added = added.doing(|| format!("could not add channel {}", human::plain(&args.name)))?;
    let shown = ChannelOutput::from(added);
    Ok(app.screen.answer(&shown, || {
        let name = human::plain(&shown.name);
        format!(
            "channel {name} sends to {}: {}\nTest it with `tresor notify test {name}`",
            shown.leads_to(),
            shown.events()
        )
    }))
}

async fn list(app: &App) -> Result<Answer, CliError> {
    let listed = match app.cluster_to_list("notify list")? {
        Some(cluster) => cluster.list_channels(ListChannelsRequest {}).await,
        None => Ok(v1::ListChannelsResponse::default()),
    };
    let listed = listed.doing(|| String::from("could not list channels"))?;
    let channels = listed.channels.into_iter().map(ChannelOutput::from);
    Ok(app.screen.rows("channels", channels, |channels| {
        if channels.is_empty() {
            return String::from("no channels; `tresor notify add` adds one");
        }
        let mut table = Table::new(&["NAME", "KIND", "TO", "EVENTS", "VAULTS", "WAITING", "LOST", "STATE"]);
        for channel in channels {
            table.row([
                human::plain(&channel.name),
                human::plain(&channel.kind),
                channel.leads_to(),
                channel.events(),
                match channel.vaults.as_slice() {
                    [] => String::from("all"),
                    vaults => human::plain(&vaults.join(", ")),
                },
                channel.waiting.to_string(),
                channel.lost.to_string(),
                channel.standing(),
            ]);
        }
        table.render()
    }))
}

async fn remove(app: &App, name: String) -> Result<Answer, CliError> {
    let removed = app.need_cluster("notify remove")?.remove_channel(&name).await;
    let shown = human::plain(&name);
    removed.doing(|| format!("could not remove channel {shown}"))?;
    let answer = json!({"name": name, "removed": true});
    Ok(app.screen.answer(&answer, || format!("removed channel {shown}")))
}

async fn test(app: &App, name: String) -> Result<Answer, CliError> {
    let tested = app.need_cluster("notify test")?.test_channel(&name).await;
    let tested = tested.doing(|| format!("could not test channel {}", human::plain(&name)))?;
    let shown = ChannelTestOutput {
        name,
        taken: tested.taken,
        answer: tested.answer,
    };
    let answer = app.screen.answer(&shown, || {
        let (name, said) = (human::plain(&shown.name), human::plain(&shown.answer));
        match shown.taken {
            true => format!("channel {name} accepted the message: {said}"),
            false => format!("channel {name} did not accept the message: {said}"),
        }
    });
    Ok(answer.with_code_if(!shown.taken, Code::Failed))
}
