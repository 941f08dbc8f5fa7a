//! Lists, adds, tests and removes notification channels.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::values::ChannelKind;

use super::first_steps;
use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::pickers::{Boxes, Select, vault_names};
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "channels.html")]
struct Page {
    frame: Frame,
    channels: Vec<v1::ChannelRow>,
    /// The answer to the test message that the user has just sent.
    tested: Option<v1::TestChannelResponse>,
    /// What the user has typed. The page never shows its URL or its secret.
    typed: v1::AddChannelRequest,
    kind: Select,
    vaults: Boxes,
    digest: Select,
}

fn read(ask: &RequestContext) -> v1::AddChannelRequest {
    let [name, url, secret, smtp, from, digest, console] =
        ["name", "url", "secret", "smtp", "from", "digest", "console"].map(|name| ask.text(name));
    v1::AddChannelRequest {
        name,
        kind: ask.fields.text_or("kind", ChannelKind::Email.word()),
        url,
        secret,
        smtp,
        from,
        digest,
        console,
        to: ask.fields.list("to"),
        vaults: ask.fields.list("vaults"),
        ..Default::default()
    }
}

fn command(typed: &v1::AddChannelRequest) -> CommandLine {
    let line = CommandLine::new("tresor notify add").argument_or(&typed.name, "NAME");
    let line = match typed.kind() {
        Some(ChannelKind::Slack) => line.option("slack", "@FILE"),
        Some(ChannelKind::Webhook) => line.option("webhook", "@FILE"),
        Some(ChannelKind::Email) | None => line
            .options("email", typed.to.is_empty().then_some("ADDRESS"))
            .options("email", &typed.to)
            .option("smtp", without_password(&typed.smtp))
            .options("secret-file", typed.smtp.contains('@').then_some("FILE"))
            .option("from", &typed.from),
    };
    line.options("vaults", &typed.vaults)
        .option("digest", &typed.digest)
        .option("console", &typed.console)
}

/// The cluster refuses a mail server's URL with a password in it, and the page must not repeat that.
fn without_password(smtp: &str) -> &str {
    if url::Url::parse(smtp).is_ok_and(|url| url.password().is_some()) {
        ""
    } else {
        smtp
    }
}

async fn draw(ask: RequestContext, tested: Option<v1::TestChannelResponse>) -> Result<Reply, PageError> {
    let typed = read(&ask);
    let kinds = [
        (ChannelKind::Email, "Mail"),
        (ChannelKind::Slack, "Slack"),
        (ChannelKind::Webhook, "Webhook"),
    ];
    let digests = [
        ("", "None"),
        ("daily 07:00", "Daily at 07:00"),
        ("weekly mon 07:00", "On Mondays at 07:00"),
    ];
    page(&Page {
        channels: ask.api.list_channels(v1::ListChannelsRequest {}).await?.channels,
        tested,
        kind: Select::new("Kind", "kind", &typed.kind).options(kinds),
        vaults: Boxes::new("Only these vaults", "vaults", &vault_names(&ask).await?, &typed.vaults),
        digest: Select::new("Summary", "digest", &typed.digest).options(digests),
        typed,
        frame: ask.frame.titled("Channels", Section::Cluster),
    })
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    draw(ask, None).await
}

pub(crate) async fn test(mut ask: RequestContext) -> Result<Reply, PageError> {
    let tested = ask
        .api
        .test_channel(v1::TestChannelRequest { name: ask.text("name") })
        .await?;
    ask.fields = Default::default();
    draw(ask, Some(tested)).await
}

pub(crate) async fn add(ask: RequestContext) -> Result<Reply, PageError> {
    let idempotency_key = ask.key()?;
    ask.api
        .add_channel(v1::AddChannelRequest {
            idempotency_key,
            ..read(&ask)
        })
        .await?;
    // The user stays here to send a test.
    Ok(Reply::Go(String::from(if first_steps::is_guided(&ask) {
        "/channels?guided=1"
    } else {
        "/channels"
    })))
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let (idempotency_key, name) = (ask.key()?, ask.text("name"));
    ask.api
        .remove_channel(v1::RemoveChannelRequest { idempotency_key, name })
        .await?;
    Ok(Reply::Go(String::from("/channels")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, html};

    #[tokio::test]
    async fn no_secret_of_a_channel_returns_to_its_page() {
        for form in [
            "kind=slack&url=https://hooks/hunter2&secret=hunter2",
            "kind=email&smtp=smtps://ann:hunter2@mail",
        ] {
            assert!(!html(show(Cluster::new().ask(form)).await).contains("hunter2"));
        }
    }
}
