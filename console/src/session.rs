//! Who is signed in.
//!
//! On one machine, a link with a random key lets its user in, and the console has their token. A team signs in with API tokens: the cluster makes a session of each, and the
//! cookie is its token. So the console keeps nothing, and a session ends everywhere at once.

use std::net::IpAddr;
use std::time::Instant;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::{HeaderMap, header};
use tresor_proto::token::ApiToken;
use tresor_vocabulary::ids::{TokenId, hex, random_bytes};

use crate::login_throttle::Tries;

/// How long a session lasts, seconds. The cluster ends it then, too.
const SESSION: u64 = 12 * 60 * 60;

/// Who may come in.
pub struct Door(For);

enum For {
    /// The user of this machine.
    Local {
        /// In the printed link, and then in the cookie.
        key: String,
        /// With which their calls are made. None: the connection says who they are.
        token: Option<ApiToken>,
    },
    /// Everybody with a token of the cluster.
    Team {
        /// A proxy has the certificate. It says where browsers are.
        behind_proxy: bool,
        tries: Tries,
    },
}

/// What a request shows.
pub(crate) enum Came {
    /// With a session, or without a token where none is needed.
    In(Option<ApiToken>),
    /// Nobody is signed in.
    Nobody,
}

impl Door {
    /// A door for the user of this machine. Their calls are made with this token; none: the connection says who they are.
    pub fn local(token: Option<ApiToken>) -> Self {
        let key = hex(&random_bytes::<16>());
        Self(For::Local { key, token })
    }

    /// A door for everybody with a token of the cluster. `behind_proxy`: a proxy has the certificate, and says where browsers are.
    pub fn team(behind_proxy: bool) -> Self {
        Self(For::Team {
            behind_proxy,
            tries: Tries::default(),
        })
    }

    pub(crate) fn is_behind_proxy(&self) -> bool {
        matches!(self.0, For::Team { behind_proxy: true, .. })
    }

    /// Whether the cluster may be asked with this token, for somebody at this address: who guesses has to wait.
    pub(crate) fn may_ask(&self, address: IpAddr, token: Option<TokenId>) -> bool {
        match (&self.0, token) {
            (For::Team { tries, .. }, Some(token)) => tries.may(address, token, Instant::now()),
            _ => true,
        }
    }

    /// The cluster knows the token, or it does not.
    pub(crate) fn heard(&self, address: IpAddr, token: Option<TokenId>, is_right: bool) {
        if let (For::Team { tries, .. }, Some(token)) = (&self.0, token) {
            tries.heard(address, token, is_right, Instant::now());
        }
    }

    /// The link to the console at `host:port`. It lets the user of this machine in.
    pub fn link(&self, at: &str) -> String {
        match &self.0 {
            For::Local { key, .. } => format!("http://{at}/?key={key}"),
            For::Team { .. } => format!("https://{at}/"),
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self.0, For::Local { .. })
    }

    fn cookie(&self) -> &'static str {
        match &self.0 {
            For::Local { .. } => "tresor",
            // A browser takes a cookie of this name only over TLS, for this host alone.
            For::Team { .. } => "__Host-tresor",
        }
    }

    /// Who asks, by their cookie.
    pub(crate) fn who(&self, headers: &HeaderMap) -> Came {
        let Some(shown) = cookie(headers, self.cookie()) else {
            return Came::Nobody;
        };
        match &self.0 {
            For::Local { key, token } if is_same(key, shown) => Came::In(token.clone()),
            For::Local { .. } => Came::Nobody,
            For::Team { .. } => shown.parse().map_or(Came::Nobody, |token| Came::In(Some(token))),
        }
    }

    /// Who asks, by what a program shows in place of a cookie.
    pub(crate) fn program(&self, shown: &str) -> Came {
        match &self.0 {
            For::Local { key, token } if is_same(key, shown) => Came::In(token.clone()),
            // ◆ The node of a home looks at no token: whoever comes through here is its user. So only the key of the link proves who asks.
            For::Local { token: None, .. } => Came::Nobody,
            For::Local { .. } | For::Team { .. } => shown.parse().map_or(Came::Nobody, |token| Came::In(Some(token))),
        }
    }

    /// The cookie of whoever shows the key of the link.
    pub(crate) fn enter(&self, shown: &str) -> Option<String> {
        match &self.0 {
            For::Local { key, .. } if is_same(key, shown) => {
                Some(format!("{}={key}; Path=/; HttpOnly; SameSite=Lax", self.cookie()))
            }
            _ => None,
        }
    }

    /// The cookie of a new session.
    pub(crate) fn begin(&self, session: &str) -> String {
        format!(
            "{}={session}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age={SESSION}",
            self.cookie()
        )
    }

    /// Takes the cookie away.
    pub(crate) fn end(&self) -> String {
        let secure = if self.is_local() { "" } else { " Secure;" };
        format!("{}=; Path=/;{secure} HttpOnly; SameSite=Lax; Max-Age=0", self.cookie())
    }
}

fn is_same(one: &str, other: &str) -> bool {
    verify_slices_are_equal(one.as_bytes(), other.as_bytes()).is_ok()
}

/// A cookie of a request.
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
            Came::In(None)
        ));
        assert_eq!(door.enter(&key[1..]), None);
        for others in ["", "tresor=", "tresor=0", &format!("x{pair}")] {
            assert!(matches!(door.who(&headers(others)), Came::Nobody), "{others}");
        }
        let next = Door::local(None).who(&headers(pair));
        assert!(matches!(next, Came::Nobody), "each start has its own key");
    }

    #[test]
    fn a_token_that_nobody_looks_at_lets_no_program_in() {
        let (made_up, own) = (ApiToken::random().unwrap().reveal(), ApiToken::random().unwrap());
        let key = |door: &Door| {
            let link = door.link("127.0.0.1:7424");
            link.rsplit_once('=').unwrap().1.to_owned()
        };
        let home = Door::local(None);
        assert!(matches!(home.program(&made_up), Came::Nobody));
        assert!(matches!(home.program(&key(&home)), Came::In(None)));
        let cluster = Door::local(Some(own.clone()));
        let shown = [key(&cluster), made_up.to_string()].map(|shown| match cluster.program(&shown) {
            Came::In(Some(token)) => token.id,
            _ => panic!("the cluster looks at tokens"),
        });
        assert!(shown[0] == own.id && shown[1] != own.id);
        assert!(matches!(cluster.program("x"), Came::Nobody));
    }

    #[test]
    fn the_cookie_of_a_team_is_the_token_of_a_session() {
        let team = Door::team(false);
        let token = ApiToken::random().unwrap();
        let set = team.begin(&token.reveal());
        assert!(set.contains("Secure") && set.contains("HttpOnly"), "{set}");
        let pair = set.split(';').next().unwrap();
        let Came::In(Some(found)) = team.who(&headers(pair)) else {
            panic!("nobody is signed in");
        };
        assert_eq!(found.id, token.id);
        assert!(matches!(team.who(&headers("__Host-tresor=x")), Came::Nobody));
        assert_eq!(team.enter("x"), None);
    }
}
