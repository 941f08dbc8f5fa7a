//! Authentication and sessions.
//!
//! A local console prints a link with a random key, and calls the cluster with its owner's token. A team console exchanges each user's API token
//! for a session token, and stores that in a cookie. So the console is stateless, and a session ends on all consoles at once.

use std::net::IpAddr;
use std::time::Instant;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::{HeaderMap, header};
use tresor_proto::token::ApiToken;
use tresor_vocabulary::ids::{TokenId, hex, random_bytes};

use crate::login_throttle::SignInThrottle;

/// Session lifetime in seconds. The cluster enforces the same.
const SESSION: u64 = 12 * 60 * 60;

/// The authentication mode: one local user, or a team.
pub struct Door(AuthMode);

enum AuthMode {
    Local {
        /// The secret in the printed link, and then in the cookie.
        key: String,
        /// The token for calls to the cluster. None if the connection itself identifies the user.
        token: Option<ApiToken>,
    },
    Team {
        /// A reverse proxy terminates TLS, and forwards client addresses.
        behind_proxy: bool,
        tries: SignInThrottle,
    },
}

/// The result of authentication.
pub(crate) enum AuthResult {
    /// Authenticated, with a token if calls need one.
    In(Option<ApiToken>),
    Nobody,
}

impl Door {
    /// Admits the local user. Calls use `token`; without one, the connection itself identifies the user.
    pub fn local(token: Option<ApiToken>) -> Self {
        let key = hex(&random_bytes::<16>());
        Self(AuthMode::Local { key, token })
    }

    /// Admits every holder of an API token. `behind_proxy`: a reverse proxy terminates TLS, and forwards client addresses.
    pub fn team(behind_proxy: bool) -> Self {
        Self(AuthMode::Team {
            behind_proxy,
            tries: SignInThrottle::default(),
        })
    }

    pub(crate) fn is_behind_proxy(&self) -> bool {
        matches!(self.0, AuthMode::Team { behind_proxy: true, .. })
    }

    /// Whether the sign-in throttle lets this client try this token.
    pub(crate) fn may_ask(&self, address: IpAddr, token: Option<TokenId>) -> bool {
        match (&self.0, token) {
            (AuthMode::Team { tries, .. }, Some(token)) => tries.may(address, token, Instant::now()),
            _ => true,
        }
    }

    /// Tells the sign-in throttle whether the cluster accepted the token.
    pub(crate) fn heard(&self, address: IpAddr, token: Option<TokenId>, is_right: bool) {
        if let (AuthMode::Team { tries, .. }, Some(token)) = (&self.0, token) {
            tries.heard(address, token, is_right, Instant::now());
        }
    }

    /// The URL of the console at `host:port`. For a local console, it includes the key.
    pub fn link(&self, at: &str) -> String {
        match &self.0 {
            AuthMode::Local { key, .. } => format!("http://{at}/?key={key}"),
            AuthMode::Team { .. } => format!("https://{at}/"),
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self.0, AuthMode::Local { .. })
    }

    fn cookie(&self) -> &'static str {
        match &self.0 {
            AuthMode::Local { .. } => "tresor",
            // Browsers accept a `__Host-` cookie only over TLS, and only for this host.
            AuthMode::Team { .. } => "__Host-tresor",
        }
    }

    /// Authenticates a browser by its cookie.
    pub(crate) fn who(&self, headers: &HeaderMap) -> AuthResult {
        let Some(shown) = cookie(headers, self.cookie()) else {
            return AuthResult::Nobody;
        };
        match &self.0 {
            AuthMode::Local { key, token } if is_same(key, shown) => AuthResult::In(token.clone()),
            AuthMode::Local { .. } => AuthResult::Nobody,
            AuthMode::Team { .. } => shown
                .parse()
                .map_or(AuthResult::Nobody, |token| AuthResult::In(Some(token))),
        }
    }

    /// Authenticates an API client by its bearer token.
    pub(crate) fn program(&self, shown: &str) -> AuthResult {
        match &self.0 {
            AuthMode::Local { key, token } if is_same(key, shown) => AuthResult::In(token.clone()),
            // ◆ A standalone node checks no tokens, and treats every caller as its owner. So only the link's key may authenticate here.
            AuthMode::Local { token: None, .. } => AuthResult::Nobody,
            AuthMode::Local { .. } | AuthMode::Team { .. } => shown
                .parse()
                .map_or(AuthResult::Nobody, |token| AuthResult::In(Some(token))),
        }
    }

    /// The `Set-Cookie` value for a user who presents the link's key.
    pub(crate) fn enter(&self, shown: &str) -> Option<String> {
        match &self.0 {
            AuthMode::Local { key, .. } if is_same(key, shown) => {
                Some(format!("{}={key}; Path=/; HttpOnly; SameSite=Lax", self.cookie()))
            }
            _ => None,
        }
    }

    /// The `Set-Cookie` value for a new session.
    pub(crate) fn begin(&self, session: &str) -> String {
        format!(
            "{}={session}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age={SESSION}",
            self.cookie()
        )
    }

    /// The `Set-Cookie` value that clears the cookie.
    pub(crate) fn end(&self) -> String {
        let secure = if self.is_local() { "" } else { " Secure;" };
        format!("{}=; Path=/;{secure} HttpOnly; SameSite=Lax; Max-Age=0", self.cookie())
    }
}

fn is_same(one: &str, other: &str) -> bool {
    verify_slices_are_equal(one.as_bytes(), other.as_bytes()).is_ok()
}

pub(crate) fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let lines = headers
        .get_all(header::COOKIE)
        .into_iter()
        .filter_map(|line| line.to_str().ok());
    let mut pairs = lines
        .flat_map(|line| line.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(known, _)| *known == name).map(|(_, value)| value)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn headers(cookies: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::COOKIE, cookies.parse().unwrap())])
    }

    #[test]
    fn only_the_printed_link_lets_somebody_in() {
        let door = Door::local(None);
        let link = door.link("127.0.0.1:7424");
        let key = link.strip_prefix("http://127.0.0.1:7424/?key=").unwrap();
        let set = door.enter(key).unwrap();
        let pair = set.split(';').next().unwrap();
        assert!(matches!(
            door.who(&headers(&format!("zone=UTC; {pair}"))),
            AuthResult::In(None)
        ));
        assert_eq!(door.enter(&key[1..]), None);
        for others in ["", "tresor=", "tresor=0", &format!("x{pair}")] {
            assert!(matches!(door.who(&headers(others)), AuthResult::Nobody), "{others}");
        }
        let next = Door::local(None).who(&headers(pair));
        assert!(matches!(next, AuthResult::Nobody), "each start has its own key");
    }

    #[test]
    fn a_token_that_nobody_looks_at_lets_no_program_in() {
        let (made_up, own) = (ApiToken::random().unwrap().reveal(), ApiToken::random().unwrap());
        let key = |door: &Door| {
            let link = door.link("127.0.0.1:7424");
            link.rsplit_once('=').unwrap().1.to_owned()
        };
        let home = Door::local(None);
        assert!(matches!(home.program(&made_up), AuthResult::Nobody));
        assert!(matches!(home.program(&key(&home)), AuthResult::In(None)));
        let cluster = Door::local(Some(own.clone()));
        let shown = [key(&cluster), made_up.to_string()].map(|shown| match cluster.program(&shown) {
            AuthResult::In(Some(token)) => token.id,
            _ => panic!("the cluster looks at tokens"),
        });
        assert!(shown[0] == own.id && shown[1] != own.id);
        assert!(matches!(cluster.program("x"), AuthResult::Nobody));
    }

    #[test]
    fn the_cookie_of_a_team_is_the_token_of_a_session() {
        let team = Door::team(false);
        let token = ApiToken::random().unwrap();
        let set = team.begin(&token.reveal());
        assert!(set.contains("Secure") && set.contains("HttpOnly"), "{set}");
        let pair = set.split(';').next().unwrap();
        let AuthResult::In(Some(found)) = team.who(&headers(pair)) else {
            panic!("nobody is signed in");
        };
        assert_eq!(found.id, token.id);
        assert!(matches!(team.who(&headers("__Host-tresor=x")), AuthResult::Nobody));
        assert_eq!(team.enter("x"), None);
    }
}
