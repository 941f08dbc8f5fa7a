//! The settings of the cluster: API tokens, notification channels, limits of stores, and new vaults.

use std::num::NonZeroU32;

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::TokenKind;

use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::reply::{PageError, Reply, page};

#[derive(Template)]
#[template(path = "tokens.html")]
struct Tokens {
    frame: Frame,
    tokens: Vec<v1::Token>,
    /// The secret of a token that was just made.
    made: String,
}

#[derive(Template)]
#[template(path = "channels.html")]
struct Channels {
    frame: Frame,
    channels: Vec<v1::ChannelRow>,
    /// The answer to the test message that the user has just sent.
    tested: Option<v1::TestChannelResponse>,
}

#[derive(Template)]
#[template(path = "new_vault.html")]
struct NewVault {
    frame: Frame,
}

impl RequestContext {
    pub(super) fn text(&self, name: &str) -> String {
        self.fields.get(name).trim().to_owned()
    }

    /// A field with values that commas separate.
    fn list(&self, name: &str) -> Vec<String> {
        self.fields
            .get(name)
            .split(',')
            .filter_map(|value| tresor_proto::some(value.trim().to_owned()))
            .collect()
    }

    pub(super) fn labels(&self) -> Result<std::collections::BTreeMap<String, String>, PageError> {
        let pair = |text: &String| {
            text.split_once('=')
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
        };
        let labels: Option<_> = self.list("labels").iter().map(pair).collect();
        labels.ok_or_else(|| {
            PageError::refused(
                Kind::Invalid,
                "a label lacks its value",
                "write labels such as team=shop, tier=1",
            )
        })
    }
}

async fn tokens_with(ask: RequestContext, made: String) -> Result<Reply, PageError> {
    let mut tokens = ask
        .api
        .list_tokens(v1::ListTokensRequest {
            page_size: 1000,
            ..Default::default()
        })
        .await?
        .tokens;
    tokens.retain(|token| {
        token.kind() == Some(TokenKind::Api)
            && !token.revoked
            && !token.expires.parse().is_ok_and(|end: jiff::Timestamp| end < ask.now)
    });
    page(&Tokens {
        frame: ask.frame.titled("Tokens", Section::Cluster),
        tokens,
        made,
    })
}

pub(crate) async fn tokens(ask: RequestContext) -> Result<Reply, PageError> {
    tokens_with(ask, String::new()).await
}

pub(crate) async fn create_token(ask: RequestContext) -> Result<Reply, PageError> {
    // An older coordinator would ignore the limits.
    if ask.api.who_am_i(Default::default()).await?.scope.is_none() {
        return Err(PageError::refused(
            Kind::Invalid,
            "the cluster is older than this console",
            "upgrade the coordinators",
        ));
    }
    let scope = Some(v1::Scope {
        vaults: ask.list("vaults"),
        labels: ask.labels()?,
        overwrite_any: ask.fields.is("overwrite_any", "1"),
    });
    let request = v1::CreateApiTokenRequest {
        idempotency_key: ask.key()?,
        name: ask.text("name"),
        role: ask.text("role"),
        valid: ask.text("valid"),
        scope,
    };
    let made = ask.api.create_api_token(request).await?;
    tokens_with(ask, made.token).await
}

pub(crate) async fn revoke_token(ask: RequestContext) -> Result<Reply, PageError> {
    ask.api
        .revoke_token(v1::RevokeTokenRequest {
            idempotency_key: ask.key()?,
            id: ask.text("id"),
        })
        .await?;
    Ok(Reply::Go("/tokens".into()))
}

pub(crate) async fn channels(ask: RequestContext) -> Result<Reply, PageError> {
    channels_page(ask, None).await
}

pub(crate) async fn test_channel(ask: RequestContext) -> Result<Reply, PageError> {
    let tested = ask
        .api
        .test_channel(v1::TestChannelRequest { name: ask.text("name") })
        .await?;
    channels_page(ask, Some(tested)).await
}

async fn channels_page(ask: RequestContext, tested: Option<v1::TestChannelResponse>) -> Result<Reply, PageError> {
    let channels = ask.api.list_channels(Default::default()).await?.channels;
    page(&Channels {
        frame: ask.frame.titled("Channels", Section::Cluster),
        channels,
        tested,
    })
}

pub(crate) async fn add_channel(ask: RequestContext) -> Result<Reply, PageError> {
    let [name, kind, url, secret, smtp] = ["name", "kind", "url", "secret", "smtp"].map(|name| ask.text(name));
    let request = v1::AddChannelRequest {
        idempotency_key: ask.key()?,
        name,
        kind,
        url,
        secret,
        smtp,
        to: ask.list("to"),
        vaults: ask.list("vaults"),
        ..Default::default()
    };
    ask.api.add_channel(request).await?;
    Ok(Reply::Go("/channels".into()))
}

pub(crate) async fn remove_channel(ask: RequestContext) -> Result<Reply, PageError> {
    ask.api
        .remove_channel(v1::RemoveChannelRequest {
            idempotency_key: ask.key()?,
            name: ask.text("name"),
        })
        .await?;
    Ok(Reply::Go("/channels".into()))
}

pub(crate) async fn limit_store(ask: RequestContext) -> Result<Reply, PageError> {
    let number = |name: &str| {
        let text = tresor_proto::some(ask.text(name));
        let parsed = text.map(|text| text.parse::<NonZeroU32>().map(u32::from)).transpose();
        parsed.map_err(|_| {
            PageError::refused(
                Kind::Invalid,
                format!("{name} is no whole number above 0"),
                "go back, and correct it",
            )
        })
    };
    let rule = v1::LimitRule {
        upload: number("upload")?.map(|rate| u64::from(rate) << 20),
        download: number("download")?.map(|rate| u64::from(rate) << 20),
        concurrency: number("jobs")?,
        ..Default::default()
    };
    let (idempotency_key, subject) = (
        ask.key()?,
        Some(v1::LimitSubject {
            store: ask.text("store"),
            ..Default::default()
        }),
    );
    if rule == v1::LimitRule::default() {
        ask.api
            .remove_limit(v1::RemoveLimitRequest {
                idempotency_key,
                subject,
                windows: Vec::new(),
                only_always: true,
            })
            .await?;
    } else {
        ask.api
            .set_limit(v1::SetLimitRequest {
                idempotency_key,
                subject,
                rule: Some(rule),
            })
            .await?;
    }
    Ok(Reply::Go("/cluster#limits".into()))
}

pub(crate) async fn new_vault(ask: RequestContext) -> Result<Reply, PageError> {
    page(&NewVault {
        frame: ask.frame.titled("New vault", Section::Vaults),
    })
}

pub(crate) async fn create_vault(ask: RequestContext) -> Result<Reply, PageError> {
    if ask.frame.home.is_some() {
        return Err(PageError::refused(
            Kind::Invalid,
            "a home keeps the keys of its vaults itself",
            "run `tresor vault create`",
        ));
    }
    let request = v1::CreateVaultRequest {
        idempotency_key: ask.key()?,
        name: ask.text("name"),
        url: ask.text("url"),
        region: ask.text("region"),
        ..Default::default()
    };
    Ok(Reply::Go(format!(
        "/job?id={}",
        ask.api.create_vault(request).await?.id
    )))
}
