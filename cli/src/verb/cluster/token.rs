//! `tresor cluster join-token …` and `tresor cluster api-token …`.
//!
//! These commands print a token's text only once, to standard output. No note and no log contains it.

use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{ApiTokenCreateArgs, JoinTokenCreateArgs};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, CreateApiTokenRequest, CreateJoinTokenRequest, ListTokensRequest, NewToken};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::{TokenKind, TrustLevel};

use crate::verb::output::some;

/// A kind of token, and the names of its verbs.
pub(super) struct Kind {
    word: &'static str,
    list: &'static str,
    revoke: &'static str,
}

/// The token that a worker or coordinator uses once, to join.
pub(super) const JOIN: Kind = Kind {
    word: TokenKind::Join.word(),
    list: "cluster join-token list",
    revoke: "cluster join-token revoke",
};
/// The token that people and programs send with each request.
pub(super) const API: Kind = Kind {
    word: TokenKind::Api.word(),
    list: "cluster api-token list",
    revoke: "cluster api-token revoke",
};

/// A new token. The cluster never shows its text again.
#[derive(Serialize)]
struct NewTokenOutput {
    id: String,
    token: String,
    expires: Option<String>,
}

#[derive(Debug, Serialize)]
struct TokenOutput {
    id: String,
    name: Option<String>,
    kind: String,
    role: String,
    created: String,
    expires: Option<String>,
    /// Only join tokens have this.
    uses_left: u32,
    revoked: bool,
    /// None if the coordinators have an earlier version.
    #[serde(flatten)]
    scope: Option<serde_json::Value>,
    /// Only the join tokens of workers have this.
    #[serde(skip_serializing_if = "Option::is_none")]
    trust: Option<v1::Trust>,
    #[serde(skip)]
    limits: String,
}

impl From<v1::Token> for TokenOutput {
    fn from(token: v1::Token) -> Self {
        let limits = token.scope.clone().unwrap_or_default().summary(&token.role);
        Self {
            id: token.id,
            name: some(token.name),
            kind: token.kind,
            role: token.role,
            created: token.created,
            expires: some(token.expires),
            uses_left: token.uses_left,
            revoked: token.revoked,
            scope: token.scope.as_ref().map(crate::verb::sign_in::scope_json),
            trust: token.trust,
            limits,
        }
    }
}

pub(super) async fn create_join(app: &App, args: JoinTokenCreateArgs) -> Result<Answer, CliError> {
    let trust = (args.trust.is_some() || !args.only_vault.is_empty()).then(|| v1::Trust {
        level: args.trust.unwrap_or_else(|| TrustLevel::Full.into()),
        vaults: args.only_vault,
    });
    let is_limited = trust.as_ref().is_some_and(v1::Trust::is_limited);
    let request = CreateJoinTokenRequest {
        role: args.role,
        valid: args.valid,
        uses: args.uses,
        trust,
        ..Default::default()
    };
    let cluster = app.need_cluster("cluster join-token create")?;
    let made = cluster.create_join_token(request).await;
    let made = made.doing(|| String::from("could not make a join token"))?;
    // ◆ An older coordinator has ignored the trust. Nobody has seen its token yet.
    if is_limited && made.trust.is_none() {
        cluster.revoke_token(&made.id).await?;
        return Err(CliError::usage_hint(
            "this cluster cannot limit the trust of workers",
            "upgrade its coordinators",
        ));
    }
    Ok(made_token(app, made))
}

pub(super) async fn create_api(app: &App, args: ApiTokenCreateArgs) -> Result<Answer, CliError> {
    let name = human::plain(&args.name);
    let (cluster, scope) = (app.need_cluster("cluster api-token create")?, args.scope.message());
    // ◆ An older coordinator would ignore the scope, and make an unlimited token.
    if scope.is_some() && cluster.who_am_i(Default::default()).await?.scope.is_none() {
        return Err(CliError::usage_hint(
            "this cluster cannot limit tokens",
            "upgrade its coordinators",
        ));
    }
    if scope.is_none() && !app.cluster_vault(None).is_empty() {
        app.screen
            .say("warning: the token is valid for all vaults; only --only-vault limits it");
    }
    let request = CreateApiTokenRequest {
        scope,
        name: args.name,
        role: args.role,
        valid: args.valid.unwrap_or_default(),
        ..Default::default()
    };
    let made = cluster.create_api_token(request).await;
    Ok(made_token(
        app,
        made.doing(|| format!("could not make a token for {name}"))?,
    ))
}

fn made_token(app: &App, made: NewToken) -> Answer {
    let until = if made.expires.is_empty() {
        String::from("until it is revoked")
    } else {
        format!("until {}", human::plain(&made.expires))
    };
    app.screen.note(&format!(
        "token {} is valid {until}; it is shown only once",
        human::plain(&made.id)
    ));
    let shown = NewTokenOutput {
        id: made.id,
        token: made.token,
        expires: some(made.expires),
    };
    app.screen.answer(&shown, || human::plain(&shown.token))
}

pub(super) async fn list(app: &App, kind: Kind) -> Result<Answer, CliError> {
    let listed = app
        .need_cluster(kind.list)?
        .tokens(ListTokensRequest::default(), None)
        .await
        .doing(|| String::from("could not list tokens"))?;
    let tokens = listed.rows.into_iter().filter(|token| token.kind == kind.word);
    let tokens = tokens.map(TokenOutput::from);
    Ok(app.screen.rows("tokens", tokens, |tokens| table(tokens, &kind)))
}

pub(super) async fn revoke(app: &App, kind: Kind, id: String) -> Result<Answer, CliError> {
    let revoked = app.need_cluster(kind.revoke)?.revoke_token(&id).await;
    let name = human::plain(&id);
    revoked.doing(|| format!("could not revoke token {name}"))?;
    let shown = json!({"id": id, "revoked": true});
    Ok(app.screen.answer(&shown, || format!("ended token {name}")))
}

fn table(tokens: &[TokenOutput], kind: &Kind) -> String {
    if tokens.is_empty() {
        return format!("no {} tokens", kind.word);
    }
    let mut table = Table::new(&["token", "name", "role", "created", "expires", ""]);
    for token in tokens {
        let state = match (token.revoked, TokenKind::of(&token.kind)) {
            (true, _) => String::from("revoked"),
            (false, Some(TokenKind::Join)) => match token.trust.as_ref().and_then(v1::Trust::limits) {
                Some(limits) => format!("{} uses left; {limits}", token.uses_left),
                None => format!("{} uses left", token.uses_left),
            },
            (false, _) => token.limits.clone(),
        };
        table.row([
            token.id.clone(),
            token.name.clone().unwrap_or_default(),
            token.role.clone(),
            token.created.clone(),
            token.expires.clone().unwrap_or_else(|| String::from("never")),
            state,
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_join_tokens() {
        let token = v1::Token {
            id: "ab".repeat(16),
            kind: String::from("join"),
            role: String::from("worker"),
            created: String::from("2026-03-10T12:00:00Z"),
            expires: String::from("2026-03-15T12:00:00Z"),
            uses_left: 3,
            ..Default::default()
        };
        let revoked = v1::Token {
            id: "cd".repeat(16),
            revoked: true,
            ..token.clone()
        };
        let tokens = [token, revoked].map(TokenOutput::from);
        insta::assert_snapshot!(table(&tokens, &JOIN), @"
        TOKEN                             NAME  ROLE    CREATED               EXPIRES
        abababababababababababababababab        worker  2026-03-10T12:00:00Z  2026-03-15T12:00:00Z  3 uses left
        cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd        worker  2026-03-10T12:00:00Z  2026-03-15T12:00:00Z  revoked
        ");
        assert_eq!(table(&[], &API), "no api tokens");
    }
}
