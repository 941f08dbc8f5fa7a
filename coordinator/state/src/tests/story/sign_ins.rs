//! How it goes on with browsers that are signed in, which came in the ninth form.

use tresor_vocabulary::ids::TokenId;

use super::super::sign_ins::{VISIT, signs_in};
use super::*;

pub(in super::super) fn visits() -> (Vec<Entry>, Bench) {
    let (_, mut bench) = apart();
    bench.log = Some(Vec::new());
    let token = TokenId([0x90; 16]);
    bench.does(Command::CreateApiToken(ApiTokenSpec {
        token,
        name: String::from("ops"),
        role: String::from("operator"),
        hash: [9; 32],
        expires: None,
    }));
    let other = TokenId([0x92; 16]);
    for visit in [VISIT, other] {
        bench.by(Actor::Token(token), signs_in(&bench, token, visit));
    }
    bench.by(Actor::Token(token), Command::EndVisit { visit: other });
    (bench.log.take().unwrap(), bench)
}
