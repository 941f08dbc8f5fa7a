//! Lists, creates and revokes API tokens.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::values::{Role, TokenKind};

use crate::ask::RequestContext;
use crate::command_line::CommandLine;
use crate::frame::{Frame, Section};
use crate::pickers::{Boxes, Select, vault_names};
use crate::reply::{PageError, Reply, secret_page};

const TOKENS_MAX: u32 = 1000;

#[derive(Template)]
#[template(path = "tokens.html")]
struct Page {
    frame: Frame,
    tokens: Vec<v1::Token>,
    /// The secret of a token that was just made.
    made: String,
    name: String,
    role: Select,
    valid: Select,
    vaults: Boxes,
    labels: String,
    overwrites_any: bool,
    command: CommandLine,
}

/// The API tokens that still work.
pub(super) async fn valid(ask: &RequestContext) -> Result<Vec<v1::Token>, PageError> {
    let request = v1::ListTokensRequest {
        page_size: TOKENS_MAX,
        ..Default::default()
    };
    let mut tokens = ask.api.list_tokens(request).await?.tokens;
    let has_expired = |token: &v1::Token| token.expires.parse().is_ok_and(|end: jiff::Timestamp| end < ask.now);
    tokens.retain(|token| token.kind() == Some(TokenKind::Api) && !token.revoked && !has_expired(token));
    Ok(tokens)
}

pub(super) fn role_picker(chosen: String, roles: &[Role]) -> Select {
    let text = |role: &Role| match role {
        Role::ReadOnly => "read-only: sees the state",
        Role::Auditor => "auditor: also reads the audit trail",
        Role::Restorer => "restorer: sees the state, and restores",
        Role::Operator => "operator: backs up, restores, and does the daily work",
        Role::Admin => "admin: does everything",
    };
    Select::new("Role", "role", chosen).options(roles.iter().map(|role| (*role, text(role))))
}

pub(super) fn validity_picker(ask: &RequestContext) -> Select {
    Select::new("Valid for", "valid", ask.fields.text_or("valid", "90d"))
        .option("", "Until it is revoked")
        .spans(&["1d", "30d", "90d", "365d"])
}

/// An older coordinator would ignore the limits of a token.
pub(super) async fn check_scopes(ask: &RequestContext) -> Result<(), PageError> {
    match ask.api.who_am_i(v1::WhoAmIRequest {}).await?.scope {
        Some(_) => Ok(()),
        None => Err(PageError::invalid(
            "the cluster is older than this console",
            "upgrade the coordinators",
        )),
    }
}

async fn draw(ask: RequestContext, made: String) -> Result<Reply, PageError> {
    let (name, role) = (ask.text("name"), ask.fields.text_or("role", Role::ReadOnly.word()));
    let (vaults, overwrites_any) = (ask.fields.list("vaults"), ask.fields.is("overwrite_any", "1"));
    secret_page(&Page {
        tokens: valid(&ask).await?,
        command: CommandLine::new("tresor cluster api-token create --name")
            .argument_or(&name, "NAME")
            .option("role", &role)
            .option("valid", &ask.fields.text_or("valid", "90d"))
            .options("only-vault", &vaults)
            .options("only-label", ask.fields.list("labels"))
            .flag("overwrite-any", overwrites_any),
        role: role_picker(
            role,
            &[
                Role::ReadOnly,
                Role::Auditor,
                Role::Restorer,
                Role::Operator,
                Role::Admin,
            ],
        ),
        valid: validity_picker(&ask),
        vaults: Boxes::new("Only these vaults", "vaults", &vault_names(&ask).await?, &vaults),
        labels: ask.text("labels"),
        frame: ask.frame.titled("Tokens", Section::Cluster),
        made,
        name,
        overwrites_any,
    })
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    draw(ask, String::new()).await
}

pub(crate) async fn create(mut ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::CreateApiTokenRequest {
        idempotency_key: ask.key()?,
        name: ask.text("name"),
        role: ask.text("role"),
        valid: ask.text("valid"),
        scope: Some(v1::Scope {
            vaults: ask.fields.list("vaults"),
            labels: ask.labels()?,
            overwrite_any: ask.fields.is("overwrite_any", "1"),
        }),
    };
    check_scopes(&ask).await?;
    let made = ask.api.create_api_token(request).await?;
    ask.fields = Default::default();
    draw(ask, made.token).await
}

pub(crate) async fn revoke(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::RevokeTokenRequest {
        idempotency_key: ask.key()?,
        id: ask.text("id"),
    };
    ask.api.revoke_token(request).await?;
    Ok(Reply::Go(String::from(if ask.fields.is("of", "tenant") {
        "/tenants"
    } else {
        "/tokens"
    })))
}
