//! Hooks of a host: they speak to applications before a guest is frozen, and after it goes on. A hook counts only if it belongs to root, so the tests need root.

use tresor_proto::v1;
use tresor_tests::random::Random;
use tresor_worker::live::Bitmaps;

use super::{SIZE, Story, write};

/// `before` leaves a process that keeps a database quiet, and `after` ends it.
const KEEPS_QUIET: &str = r#"
number="$TMPDIR/quiet-$2"
case "$1" in
before) sleep 60 2>/dev/null & echo $! >"$number" ;;
after) kill "$(cat "$number")" && rm "$number" ;;
esac"#;
const FAILS_BEFORE: &str = r#"[ "$1" = after ] || { echo 'the database is away' >&2; exit 3; }"#;
const FAILURE: &str = "db before failed: the database is away";

/// How a machine is backed up with the hook `db`.
fn hooked() -> v1::MachineSpec {
    v1::MachineSpec {
        hook: String::from("db"),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hook_runs_before_the_guest_is_frozen_and_after_it_goes_on() {
    if !tresor_testkit::needs::root() {
        return;
    }
    let story = Story::unprotected(Bitmaps::Memory, &[("web", &[SIZE])]).await;
    let host = &story.host;
    host.install_hook("db", KEEPS_QUIET);
    story.protect_as("web", hooked()).await;
    write(host, "web", &[SIZE], &mut Random::seeded(21)).await;
    let made = story.back_up("web").await;
    let [before, after] = ["before", "after"].map(|phase| format!("{phase} {}", host.id("web")));
    let calls: [&str; 5] = [&before, "freeze", "begin", "thaw", &after];
    assert_eq!(host.calls(), calls);
    let point = story.point(&made).await;
    assert_eq!((point.consistency.as_str(), point.reason.as_str()), ("application", ""));
    story.assert_has(&made, &host.moment("web").await, "with a hook").await;
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_hook_that_fails_prevents_the_backup_unless_it_may_fail() {
    if !tresor_testkit::needs::root() {
        return;
    }
    let story = Story::unprotected(Bitmaps::Memory, &[("web", &[SIZE])]).await;
    let host = &story.host;
    host.install_hook("db", FAILS_BEFORE);
    story.protect_as("web", hooked()).await;
    write(host, "web", &[SIZE], &mut Random::seeded(22)).await;
    let failed = story.begin("web").await;
    let failed = story.cluster.failing(failed.id).await;
    assert!(failed.attempts[0].failure.contains(FAILURE), "{failed:?}");
    story.cancel(failed.id).await;

    let may_fail = v1::MachineSpec {
        hook_may_fail: true,
        ..hooked()
    };
    story.protect_as("web", may_fail).await;
    let made = story.back_up("web").await;
    let point = story.point(&made).await;
    assert_eq!(point.consistency, "filesystem", "{}", point.reason);
    assert!(point.reason.contains(FAILURE), "{}", point.reason);
    story
        .assert_has(&made, &host.moment("web").await, "without its hook")
        .await;
    let [before, after] = ["before", "after"].map(|phase| format!("{phase} {}", host.id("web")));
    // The first attempt did not freeze the guest, and ran the hook a second time all the same.
    let calls: [&str; 7] = [&before, &after, &before, "freeze", "begin", "thaw", &after];
    assert_eq!(host.calls(), calls);
    story.end().await;
}
