//! Single sign-on: the settings, and the code flow with PKCE. The leader redeems the code, and `security::oidc` checks the token.

use std::time::Duration;

use serde_json::Value;
use tokio::sync::Semaphore;
use tresor_coordinator_security::{Purpose, Role, TokenHash, oidc};
use tresor_coordinator_state::access::{AccessChange, Grant, Provider, TokenAccess};
use tresor_coordinator_state::command::{ApiTokenSpec, Command, CommandKind as Kind};
use tresor_coordinator_view::error::shown;
use tresor_coordinator_view::{RequestError, fields, scope};
use tresor_proto::input_limits::json;
use tresor_proto::token::ApiToken;
use tresor_proto::v1;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::random_bytes;
use url::{Url, form_urlencoded};

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused, denied};

pub(super) const VALID_MS: i64 = 8 * 3600 * 1000;
const TIMEOUT: Duration = Duration::from_secs(8);
const RESPONSE_MAX: usize = 1 << 20;
/// Anybody may start a sign-in, so the requests to the provider are bounded.
static REQUESTS: Semaphore = Semaphore::const_new(16);

/// Secrets go to these URLs, so only the loopback address may do without TLS.
fn secure(field: &str, text: &str) -> Answer<Url> {
    let is_local =
        |url: &Url| url.scheme() == "http" && matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
    let url = Url::parse(text)
        .ok()
        .filter(|url| url.scheme() == "https" || is_local(url));
    url.ok_or_else(|| Refused::invalid(field, "must be an https URL, or http on the loopback address"))
}

fn failed(why: &str) -> Refused {
    Refused::held(
        format!("the OpenID provider failed: {}", shown(why)),
        "`tresor cluster sign-in show` has its settings; API tokens still work",
    )
}

/// A client for one provider, and its discovery document.
struct Discovered(reqwest::Client, Value);

impl Discovered {
    async fn of(provider: &Provider) -> Answer<Self> {
        let mut client = reqwest::Client::builder()
            .timeout(TIMEOUT)
            .redirect(reqwest::redirect::Policy::none());
        if !provider.ca_certificates.is_empty() {
            let roots = reqwest::Certificate::from_pem_bundle(provider.ca_certificates.as_bytes())
                .ok()
                .filter(|roots| !roots.is_empty());
            client = client.tls_certs_only(
                roots.ok_or_else(|| Refused::invalid("ca_certificates", "must be certificates as PEM"))?,
            );
        }
        let client = client.build().map_err(|error| failed(&chain(&error)))?;
        let url = format!(
            "{}/.well-known/openid-configuration",
            provider.issuer.trim_end_matches('/')
        );
        let document = fetch(client.get(secure("issuer", &url)?)).await?;
        match document["issuer"] == *provider.issuer {
            true => Ok(Self(client, document)),
            false => Err(failed(&format!("it calls its issuer {}", document["issuer"]))),
        }
    }

    /// None if the provider publishes no list of scopes.
    fn supports(&self, scope: &str) -> Option<bool> {
        Some(
            self.1["scopes_supported"]
                .as_array()?
                .iter()
                .any(|known| known == scope),
        )
    }

    /// Most providers tell a person's name only for `profile` or `email`, and refuse a scope that they do not know.
    fn scopes(&self, provider: &Provider) -> String {
        let mut scopes = vec!["openid"];
        let for_names = ["profile", "email"]
            .into_iter()
            .filter(|scope| self.supports(scope) == Some(true));
        for scope in for_names.chain(provider.scopes.iter().map(String::as_str)) {
            if !scopes.contains(&scope) {
                scopes.push(scope);
            }
        }
        scopes.join(" ")
    }

    fn warnings(&self, provider: &Provider) -> Vec<String> {
        let unknown = provider
            .scopes
            .iter()
            .filter(|scope| self.supports(scope) == Some(false));
        let warning = |scope| format!("the provider does not list the scope {scope:?}; if sign-ins fail, leave it out");
        unknown.map(warning).collect()
    }

    fn url(&self, name: &str) -> Answer<Url> {
        secure(name, self.1[name].as_str().unwrap_or_default())
    }
}

async fn fetch(request: reqwest::RequestBuilder) -> Answer<Value> {
    let _permit = REQUESTS
        .try_acquire()
        .map_err(|_| Refused::Busy("too many people sign in now"))?;
    let mut response = request.send().await.map_err(|error| failed(&chain(&error)))?;
    let mut body = Vec::new();
    while let Some(bytes) = response.chunk().await.map_err(|error| failed(&chain(&error)))? {
        if body.len() + bytes.len() > RESPONSE_MAX {
            return Err(failed(&format!("its answer has more than {RESPONSE_MAX} bytes")));
        }
        body.extend(bytes);
    }
    json::check(&body).map_err(|error| failed(&error.to_string()))?;
    match serde_json::from_slice::<Value>(&body) {
        Ok(answer) if response.status().is_success() => Ok(answer),
        Ok(answer) if answer["error"].is_string() => Err(RequestError::Denied {
            why: shown(&format!("the provider refused the sign-in: {}, {}", answer["error"], answer["error_description"])),
            hint: String::from("try again; if that fails, an admin must check the client's id, secret and redirect URIs at the provider"),
        }.into()),
        _ => Err(failed(&format!(
            "{} answered {} without the expected JSON",
            response.url(),
            response.status()
        ))),
    }
}

impl Services {
    pub(crate) async fn get_sign_in(&self, _: &Caller, _: v1::GetSignInRequest) -> Answer<v1::SignIn> {
        self.look(|state| {
            let provider = state.sign_in_provider().cloned().map(
                |Provider {
                     issuer,
                     client_id,
                     groups_claim,
                     scopes,
                     ca_certificates,
                     ..
                 }| {
                    v1::SignInProvider {
                        issuer,
                        client_id,
                        groups_claim,
                        scopes,
                        ca_certificates,
                    }
                },
            );
            let group = |(group, grant): (&String, &Grant)| v1::GroupGrant {
                group: group.clone(),
                role: grant.role.clone(),
                scope: Some(scope::message(state, &grant.role, &grant.scope)),
            };
            Ok(v1::SignIn {
                provider,
                groups: state.grants().iter().map(group).collect(),
                warnings: Vec::new(),
            })
        })
        .await
    }

    /// Contacts the provider first, so that a wrong issuer signs nobody out.
    pub(crate) async fn set_sign_in(&self, caller: &Caller, message: v1::SetSignInRequest) -> Answer<v1::SignIn> {
        let (mut provider, mut warnings) = (None, Vec::new());
        if let Some(asked) = message.provider {
            if asked.client_id.is_empty()
                || prost::Message::encoded_len(&asked) + message.client_secret.len() > 64 << 10
            {
                return Err(Refused::invalid(
                    "provider",
                    "needs a client_id, and may have 64 KiB at most",
                ));
            }
            let secret = self.key.wrap_for_log(Purpose::SignIn, message.client_secret.as_bytes());
            let read = Provider {
                issuer: fields::line("issuer", asked.issuer, 512)?,
                client_id: fields::line("client_id", asked.client_id, 256)?,
                groups_claim: tresor_proto::some(asked.groups_claim).unwrap_or_else(|| "groups".into()),
                scopes: asked.scopes,
                ca_certificates: asked.ca_certificates,
                secret: secret.map_err(Refused::secrets("wrap the client secret"))?,
            };
            let found = Discovered::of(&read).await?;
            found.url("token_endpoint")?;
            warnings = found.warnings(&read);
            provider = Some(read);
        }
        self.change(caller, Kind::Access, &message.idempotency_key, |_| {
            Ok(Command::Access(AccessChange::Provider(provider)))
        })
        .await?;
        let settings = self.get_sign_in(caller, v1::GetSignInRequest {}).await?;
        Ok(v1::SignIn { warnings, ..settings })
    }

    pub(crate) async fn allow_group(&self, caller: &Caller, message: v1::AllowGroupRequest) -> Answer<v1::SignIn> {
        let asked = message.grant.ok_or_else(|| Refused::invalid("grant", "is missing"))?;
        self.change(caller, Kind::Access, &message.idempotency_key, |state| {
            let mut grant = None;
            if !asked.role.is_empty() {
                let role = fields::one_of("role", &asked.role, &Role::ALL.map(Role::as_str))?;
                grant = Some(Grant {
                    scope: scope::read(state, &role, asked.scope.as_ref())?,
                    role,
                });
            }
            Ok(Command::Access(AccessChange::Group(asked.group, grant)))
        })
        .await?;
        self.get_sign_in(caller, v1::GetSignInRequest {}).await
    }

    pub(crate) async fn begin_sign_in(
        &self,
        _: &Caller,
        message: v1::BeginSignInRequest,
    ) -> Answer<v1::BeginSignInResponse> {
        let Some(provider) = self.look(|state| Ok(state.sign_in_provider().cloned())).await? else {
            return Ok(Default::default());
        };
        if message.redirect_uri.is_empty() {
            return Ok(v1::BeginSignInResponse {
                issuer: provider.issuer,
                url: String::new(),
            });
        }
        let found = Discovered::of(&provider).await?;
        let mut url = found.url("authorization_endpoint")?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &provider.client_id),
            ("scope", &found.scopes(&provider)),
            ("redirect_uri", &message.redirect_uri),
            ("state", &message.state),
            ("nonce", &oidc::nonce(&message.code_challenge)),
            ("code_challenge", &message.code_challenge),
            ("code_challenge_method", "S256"),
        ]);
        Ok(v1::BeginSignInResponse {
            issuer: provider.issuer,
            url: url.into(),
        })
    }

    async fn person(&self, provider: &Provider, message: &v1::FinishSignInRequest) -> Answer<oidc::Person> {
        let found = Discovered::of(provider).await?;
        let secret = self
            .key
            .unwrap_from_log(Purpose::SignIn, &provider.secret)
            .map_err(Refused::secrets("open the client secret"))?;
        let form = [
            ("grant_type", "authorization_code"),
            ("code", &message.code),
            ("redirect_uri", &message.redirect_uri),
            ("code_verifier", &message.code_verifier),
        ];
        // With a secret, the header names the client. Okta refuses a request that names it twice.
        let client = secret.is_empty().then_some(("client_id", &provider.client_id));
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(form)
            .extend_pairs(client)
            .finish();
        let mut request = found
            .0
            .post(found.url("token_endpoint")?)
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form);
        if !secret.is_empty() {
            let encoded = |bytes| String::from_iter(form_urlencoded::byte_serialize(bytes));
            request = request.basic_auth(encoded(provider.client_id.as_bytes()), Some(encoded(&secret)));
        }
        let (tokens, keys) = (fetch(request).await?, fetch(found.0.get(found.url("jwks_uri")?)).await?);
        let token = tokens["id_token"].as_str().unwrap_or_default();
        oidc::verify(
            token,
            &keys,
            provider,
            &message.code_verifier,
            self.clock.wall().0 / 1000,
        )
        .map_err(|why| denied(why.into()))
    }

    pub(crate) async fn finish_sign_in(
        &self,
        caller: &Caller,
        message: v1::FinishSignInRequest,
    ) -> Answer<v1::NewToken> {
        if !message.manager_token.is_empty() {
            return Box::pin(self.sign_in_by_manager(caller, message)).await;
        }
        let provider = self.look(|state| Ok(state.sign_in_provider().cloned())).await?;
        let provider = provider.ok_or_else(|| denied("single sign-on is off in this cluster".into()))?;
        let person = Box::pin(self.person(&provider, &message)).await?;
        let key = random_bytes::<16>();
        let (id, secret) = self.derived(caller, key, "sign-in");
        let expires = self.handle.read(|state| self.now(state).plus(VALID_MS));
        self.change(caller, Kind::Access, &key, |state| {
            let grants = person.groups.iter().filter_map(|group| state.grants().get(group));
            let grant = oidc::strongest(grants).filter(|_| state.sign_in_provider() == Some(&provider));
            let why = || {
                format!(
                    "no group of {} has a role; the claim {:?} lists {:?}",
                    person.name, provider.groups_claim, person.groups
                )
            };
            let Grant { role, scope } = grant.ok_or_else(|| denied(shown(&why())))?;
            // The prefix keeps a provider's names apart from those of API tokens.
            let name = format!("sso:{}", String::from_iter(person.name.chars().take(60)));
            let spec = ApiTokenSpec {
                token: id,
                name,
                role,
                hash: TokenHash::of(id, &secret).to_bytes(),
                expires: Some(expires),
            };
            Ok(Command::Access(AccessChange::Token(
                spec,
                TokenAccess {
                    scope,
                    person: Some(person.subject.clone()),
                },
            )))
        })
        .await?;
        Ok(v1::NewToken {
            trust: None,
            id: id.to_string(),
            token: ApiToken { id, secret }.reveal().to_string(),
            expires: expires.to_string(),
        })
    }
}
