//! OpenID Connect: checks an ID token, and maps its groups to a role. Pure.
//!
//! `aws-lc-rs` checks the signature. `jsonwebtoken` would read the system clock, and this crate takes the time as a value.

use aws_lc_rs::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::Value;
use tresor_coordinator_state::access::{Grant, Provider};
use tresor_proto::input_limits;
use tresor_proto::token::pkce_challenge;

/// How far the provider's clock may differ, in seconds.
const LEEWAY: i64 = 60;
/// Enough for some thousand groups.
const TOKEN_BYTES_MAX: usize = 256 << 10;
/// Each key costs a check of the signature. Providers publish a few.
const KEYS_MAX: usize = 256;
const STRONGEST_FIRST: [&str; 5] = ["admin", "operator", "restorer", "auditor", "read-only"];

#[derive(Debug, PartialEq, Eq)]
pub struct Person {
    pub subject: String,
    pub name: String,
    pub groups: Vec<String>,
}

/// The nonce follows from the PKCE challenge. So a token fits only its own sign-in, and no coordinator keeps a pending one.
pub fn nonce(challenge: &str) -> String {
    pkce_challenge(&format!("nonce {challenge}"))
}

/// Only public keys count. With `none` or a shared secret, others could make tokens.
fn is_signed(algorithm: &str, key: &Value, message: &[u8], signature: &[u8]) -> Option<()> {
    let part = |name: &str| BASE64.decode(key[name].as_str()?).ok();
    let rsa = |how| {
        RsaPublicKeyComponents {
            n: part("n")?,
            e: part("e")?,
        }
        .verify(how, message, signature)
        .ok()
    };
    let curve = |how| {
        UnparsedPublicKey::new(how, [vec![4], part("x")?, part("y")?].concat())
            .verify(message, signature)
            .ok()
    };
    match algorithm {
        "RS256" => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => rsa(&signature::RSA_PSS_2048_8192_SHA256),
        "ES256" => curve(&signature::ECDSA_P256_SHA256_FIXED),
        "ES384" => curve(&signature::ECDSA_P384_SHA384_FIXED),
        _ => None,
    }
}

fn signed_claims(token: &str, keys: &Value) -> Option<Value> {
    let json = |part: &str| {
        let text = BASE64.decode(part).ok()?;
        input_limits::json::check(&text).ok()?;
        serde_json::from_slice::<Value>(&text).ok()
    };
    let (message, signature) = token.rsplit_once('.')?;
    let ((header, claims), signature) = (message.split_once('.')?, BASE64.decode(signature).ok()?);
    let header = json(header).filter(|header| header["crit"].is_null())?;
    let mut keys = keys["keys"].as_array()?.iter();
    keys.find_map(|key| is_signed(header["alg"].as_str()?, key, message.as_bytes(), &signature))?;
    json(claims)
}

/// A claim that is one text, or a list of them.
fn texts(claim: &Value) -> Vec<String> {
    let all = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    all.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Checks signature, issuer, audience, nonce and expiry. `keys` is the provider's key set, and `now` is in Unix seconds.
pub fn verify(
    token: &str,
    keys: &Value,
    provider: &Provider,
    verifier: &str,
    now: i64,
) -> Result<Person, &'static str> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err("the ID token has more than 256 KiB");
    }
    if keys["keys"].as_array().is_some_and(|keys| keys.len() > KEYS_MAX) {
        return Err("the provider has more than 256 keys");
    }
    let claims = signed_claims(token, keys)
        .ok_or("no key of the provider has signed the ID token; it needs an RSA or EC signing key, not HS256")?;
    let (client, subject) = (provider.client_id.as_str(), claims["sub"].as_str().unwrap_or_default());
    let is_for_us =
        texts(&claims["aud"]).contains(&provider.client_id) && claims.get("azp").is_none_or(|party| party == client);
    let checks = [
        (claims["iss"] == *provider.issuer, "the ID token is from another issuer"),
        (is_for_us, "the ID token is for another client"),
        (
            claims["nonce"] == nonce(&pkce_challenge(verifier)),
            "the ID token is of another sign-in",
        ),
        (
            claims["exp"].as_i64().is_some_and(|end| now - LEEWAY < end),
            "the ID token has expired",
        ),
        (
            claims["nbf"].as_i64().is_none_or(|start| start <= now + LEEWAY),
            "the ID token is not valid yet",
        ),
        (!subject.is_empty(), "the ID token has no subject"),
        (
            claims["_claim_names"][&provider.groups_claim].is_null() || !claims[&provider.groups_claim].is_null(),
            "you have more groups than an ID token holds; an admin can assign app roles, and set --groups-claim roles",
        ),
    ];
    if let Some((_, why)) = checks.into_iter().find(|(holds, _)| !holds) {
        return Err(why);
    }
    let name = ["preferred_username", "email", "name"]
        .into_iter()
        .find_map(|claim| claims[claim].as_str());
    Ok(Person {
        subject: subject.to_owned(),
        name: name.unwrap_or(subject).to_owned(),
        groups: texts(&claims[&provider.groups_claim]),
    })
}

/// The strongest role of a person's groups. Groups with that role and the same labels add their vaults.
///
/// ◆ Other grants add nothing. Else the role of one tenant would apply to the items of another.
pub fn strongest<'g>(grants: impl Iterator<Item = &'g Grant>) -> Option<Grant> {
    let rank = |grant: &Grant| STRONGEST_FIRST.iter().position(|role| *role == grant.role);
    let mut grants = Vec::from_iter(grants.filter(|grant| rank(grant).is_some()));
    grants.sort_by_key(|grant| {
        (
            rank(grant),
            grant.scope.labels.len(),
            !grant.scope.vaults.is_empty(),
            grant.scope.own_disks_only,
        )
    });
    let mut best = (*grants.first()?).clone();
    for other in grants {
        if other.role == best.role && other.scope.labels == best.scope.labels && !best.scope.vaults.is_empty() {
            best.scope.vaults.extend(&other.scope.vaults);
        }
    }
    Some(best)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use aws_lc_rs::signature::{EcdsaKeyPair, KeyPair as _};
    use serde_json::json;
    use tresor_vocabulary::ids::VaultId;

    use super::*;
    use tresor_coordinator_state::access::Scope;

    #[test]
    fn expired_foreign_and_altered_tokens_are_refused() {
        let [ours, foreign] =
            [(); 2].map(|()| EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING).unwrap());
        let point = ours.public_key().as_ref();
        let keys = json!({"keys": [{"x": BASE64.encode(&point[1..33]), "y": BASE64.encode(&point[33..])}]});
        let provider = Provider {
            issuer: "https://id".into(),
            client_id: "tresor".into(),
            groups_claim: "groups".into(),
            scopes: Vec::new(),
            ca_certificates: String::new(),
            secret: Vec::new(),
        };
        let token = |key: &EcdsaKeyPair, algorithm: &str, claim: &str, value: Value| {
            let mut claims = json!({"iss": "https://id", "aud": "tresor", "sub": "7", "exp": 2000, "nonce": nonce(&pkce_challenge("v")), "groups": ["shop"]});
            claims[claim] = value;
            let message = [json!({"alg": algorithm}), claims]
                .map(|part| BASE64.encode(part.to_string()))
                .join(".");
            let signature = key
                .sign(&aws_lc_rs::rand::SystemRandom::new(), message.as_bytes())
                .unwrap();
            format!("{message}.{}", BASE64.encode(signature))
        };
        let check = |token: &str| verify(token, &keys, &provider, "v", 1000);
        let good = token(&ours, "ES256", "email", json!("ann@shop"));
        assert_eq!(
            check(&good),
            Ok(Person {
                subject: "7".into(),
                name: "ann@shop".into(),
                groups: vec!["shop".into()]
            })
        );
        for (claim, value, why) in [
            ("exp", json!(940), "expired"),
            ("exp", Value::Null, "expired"),
            ("nbf", json!(1061), "not valid yet"),
            ("iss", json!("https://other"), "issuer"),
            ("aud", json!(["other"]), "client"),
            ("azp", json!("other"), "client"),
            ("nonce", json!(nonce(&pkce_challenge("w"))), "another sign-in"),
            ("sub", json!(""), "subject"),
            ("name", json!("x".repeat(TOKEN_BYTES_MAX)), "256 KiB"),
        ] {
            assert!(
                check(&token(&ours, "ES256", claim, value)).unwrap_err().contains(why),
                "{claim}"
            );
        }
        let by_teams = Provider {
            groups_claim: "teams".into(),
            ..provider.clone()
        };
        let overage = token(&ours, "ES256", "_claim_names", json!({"teams": "src1"}));
        assert!(
            verify(&overage, &keys, &by_teams, "v", 1000)
                .unwrap_err()
                .contains("more groups")
        );
        let admin = |key, algorithm| token(key, algorithm, "groups", json!(["admins"]));
        let altered = format!(
            "{}.{}",
            admin(&ours, "ES256").rsplit_once('.').unwrap().0,
            good.rsplit_once('.').unwrap().1
        );
        for bad in [
            altered,
            admin(&foreign, "ES256"),
            admin(&ours, "none"),
            admin(&ours, "HS256"),
            "..".into(),
        ] {
            assert!(check(&bad).unwrap_err().contains("signed"), "{bad}");
        }
    }

    #[test]
    fn a_weaker_group_adds_no_vault_to_a_stronger_role() {
        let grant = |role: &str, vaults: &[u8]| Grant {
            role: role.into(),
            scope: Scope {
                vaults: vaults.iter().map(|id| VaultId([*id; 16])).collect(),
                ..Scope::default()
            },
        };
        let all = [
            grant("read-only", &[]),
            grant("operator", &[1]),
            grant("restorer", &[3]),
            grant("operator", &[2]),
        ];
        assert_eq!(strongest(all.iter()), Some(grant("operator", &[1, 2])));
        assert_eq!(
            strongest([&all[1], &grant("operator", &[])].into_iter()),
            Some(grant("operator", &[]))
        );
        assert_eq!(strongest([].iter()), None);
    }
}
