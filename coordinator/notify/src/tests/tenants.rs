//! A tenant's channel hears only of its own items.

use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::testing::item_spec;

use super::*;

#[test]
fn a_tenant_hears_nothing_of_other_items_in_its_vault() {
    let mut story = story();
    let [own, foreign] = ["web", "hidden-db"].map(|name| protected(&mut story, name));
    let mut spec = item_spec("web", MAIN, Some(GOLD));
    spec.labels.insert("team".into(), "shop".into());
    let scope = Scope {
        labels: spec.labels.clone(),
        ..Scope::default()
    };
    story.does(Command::UpdateItem {
        item: own,
        version: 0,
        spec,
    });
    story.does(Command::AddChannel(channel("shop")).extended(Some(Extension::ChannelOwner(scope))));
    story.fails(own);
    story.fails(foreign);

    let heard = looks_later(&mut story).into_iter().map(|(channel, message)| {
        (
            channel,
            ["web", "hidden-db"].map(|name| format!("{message:?}").contains(name)),
        )
    });
    assert_eq!(
        Vec::from_iter(heard),
        [("ops".into(), [true, true]), ("shop".into(), [true, false])]
    );
}
