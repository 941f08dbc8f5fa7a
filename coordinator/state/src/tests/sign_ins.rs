//! Browsers that are signed in.

use super::*;
use crate::sign_ins::BrowserSignIn;
use tresor_vocabulary::ids::TokenId;

pub(super) const VISIT: TokenId = TokenId([0x91; 16]);
const TOKEN: TokenId = TokenId([0x90; 16]);

pub(super) fn signs_in(bench: &Bench, of: TokenId, visit: TokenId) -> Command {
    Command::StartVisit(SignInSpec {
        visit,
        of,
        hash: [3; 32],
        expires: bench.now.plus(12 * HOUR),
        from: String::from("192.0.2.7"),
    })
}

fn visit_id(number: u16) -> TokenId {
    let mut id = [0; 16];
    id[..2].copy_from_slice(&number.to_be_bytes());
    TokenId(id)
}

impl Bench {
    /// A cluster with a token that ends by itself, if it says when.
    fn with_token(expires: Option<i64>) -> Self {
        let mut bench = Self::founded();
        bench.does(Command::CreateApiToken(ApiTokenSpec {
            token: TOKEN,
            name: String::from("ops"),
            role: String::from("operator"),
            hash: [2; 32],
            expires: expires.map(|after| bench.now.plus(after)),
        }));
        bench
    }

    fn signs_in(&mut self, visit: TokenId) {
        let command = signs_in(self, TOKEN, visit);
        self.by(Actor::Token(TOKEN), command);
    }

    fn visit(&self, visit: TokenId) -> Option<&BrowserSignIn> {
        let found = self.state.visits().get(&visit);
        found.filter(|visit| !visit.is_over(self.now))
    }
}

#[test]
fn a_browser_is_signed_in_until_somebody_signs_out() {
    let mut bench = Bench::with_token(None);
    bench.signs_in(VISIT);
    assert_eq!(bench.visit(VISIT).unwrap().expires, bench.now.plus(12 * HOUR));
    let again = signs_in(&bench, TOKEN, VISIT);
    assert!(matches!(
        bench.refuses(Actor::Token(TOKEN), again),
        Refusal::Exists { .. }
    ));
    for _ in 0..2 {
        bench.by(Actor::Token(TOKEN), Command::EndVisit { visit: VISIT });
        assert_eq!(bench.visit(VISIT), None);
    }
}

#[test]
fn a_browser_is_signed_in_no_longer_than_its_token_is_good() {
    let mut bench = Bench::with_token(Some(HOUR));
    bench.signs_in(VISIT);
    assert_eq!(bench.visit(VISIT).unwrap().expires, bench.now.plus(HOUR));
    bench.does(Command::RevokeToken { token: TOKEN });
    let command = signs_in(&bench, TOKEN, VISIT);
    bench.refuses(Actor::Token(TOKEN), command);
}

#[test]
fn nobody_signs_in_with_the_token_of_somebody_else() {
    let mut bench = Bench::with_token(None);
    let command = signs_in(&bench, TOKEN, VISIT);
    let refusal = bench.refuses(PERSON, command);
    assert!(matches!(refusal, Refusal::Denied { .. }), "{refusal}");
}

#[test]
fn the_oldest_browser_of_a_token_makes_room_and_one_that_ended_is_known_for_a_week() {
    let mut bench = Bench::with_token(None);
    bench.signs_in(VISIT);
    bench.pass(12 * HOUR);
    for number in 0..=200 {
        bench.pass(1);
        bench.signs_in(visit_id(number));
    }
    assert_eq!((bench.visit(VISIT), bench.visit(visit_id(0))), (None, None));
    assert!(bench.visit(visit_id(1)).is_some());
    assert_eq!(bench.state.visits().len(), 202);
    bench.pass(8 * DAY);
    bench.signs_in(visit_id(300));
    assert_eq!(bench.state.visits().len(), 1);
}
