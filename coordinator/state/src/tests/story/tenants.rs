//! Single sign-on, limited roles and quotas, which came with the key slots.

use tresor_vocabulary::ids::TokenId;

use super::*;
use crate::access::{AccessChange, Grant, Provider, SIGN_INS_MAX, Scope, TokenAccess};

const SHOP: VaultId = VaultId([20; 16]);

fn grant(role: &str) -> Grant {
    let scope = Scope {
        vaults: [SHOP].into(),
        labels: [("team".into(), "shop".into())].into(),
        own_disks_only: true,
    };
    Grant {
        role: role.into(),
        scope,
    }
}

fn sign_in(bench: &mut Bench, number: u8) {
    let Grant { role, scope } = grant("restorer");
    let expires = Some(bench.now.plus(8 * HOUR));
    let spec = ApiTokenSpec {
        token: TokenId(std::array::from_fn(|at| if at == 0 { 100 + number } else { 100 })),
        name: "ann".into(),
        role,
        hash: [number; 32],
        expires,
    };
    bench.by(
        Actor::Cluster,
        Command::Access(AccessChange::Token(
            spec,
            TokenAccess {
                scope,
                person: Some("7".into()),
            },
        )),
    );
}

pub(super) fn tenants(bench: &mut Bench) {
    let worker = bench.worker("tenants", 1);
    bench.vault(SHOP, "tenant", worker);
    let provider = Provider {
        issuer: "https://id.example".into(),
        client_id: "tresor".into(),
        groups_claim: "groups".into(),
        scopes: vec!["profile".into()],
        ca_certificates: String::new(),
        secret: vec![1],
    };
    bench.does(Command::Access(AccessChange::Provider(Some(provider))));
    bench.does(Command::Access(AccessChange::Group(
        "shop".into(),
        Some(grant("restorer")),
    )));
    bench.refuses(
        PERSON,
        Command::Access(AccessChange::Group("shop".into(), Some(grant("admin")))),
    );
    bench.does(Command::Access(AccessChange::Quota(SHOP, Some(1 << 40))));
    sign_in(bench, 0);
    let (item, spec) = (ItemId([74; 16]), item_spec("cart", SHOP));
    bench.does(Command::Protect {
        item,
        spec: spec.clone(),
        also: true,
    });
    bench.does(Command::UpdateItem {
        item,
        version: 0,
        spec: ItemSpec {
            host: "kvm-9".into(),
            ..spec
        },
    });
}

#[test]
fn sign_ins_are_bounded_and_end_with_a_changed_right() {
    let (_, mut bench) = super::keys();
    let valid = |bench: &Bench| {
        bench
            .state
            .tokens()
            .values()
            .filter(|row| row.name == "ann" && row.is_good(bench.now))
            .count()
    };
    (1..30).for_each(|number| sign_in(&mut bench, number));
    for (group, role, left) in [
        ("hr", "restorer", SIGN_INS_MAX),
        ("shop", "restorer", SIGN_INS_MAX),
        ("shop", "read-only", 0),
    ] {
        bench.by(
            Actor::Cluster,
            Command::Access(AccessChange::Group(group.into(), Some(grant(role)))),
        );
        assert_eq!(valid(&bench), left, "{group} {role}");
    }
}

#[test]
fn removing_the_admins_group_suspends_the_delay() {
    let (_, mut bench) = super::keys();
    let admins = Grant {
        role: "admin".into(),
        scope: Scope::default(),
    };
    bench.by(
        Actor::Cluster,
        Command::Access(AccessChange::Group("admins".into(), Some(admins))),
    );
    for (group, suspends) in [("shop", false), ("admins", true)] {
        bench.does(Command::Access(AccessChange::Group(group.into(), None)));
        assert_eq!(bench.state.approvals().unwrap().suspended_until > bench.now, suspends);
    }
}
