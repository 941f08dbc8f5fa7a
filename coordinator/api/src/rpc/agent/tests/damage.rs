//! Where verifies found damage: from the worker that found it to all that write to the vault.

use tresor_coordinator_state::testing::serves;
use tresor_coordinator_state::work::VerifyJob;
use tresor_proto::damage::{Damage, FrameAt, Span};

use super::watches::grants;
use super::*;

fn damage() -> Damage {
    let at = FrameAt {
        cluster: 77,
        session: 9,
        part: 5,
        pack: 0,
        offset: 96,
    };
    [Span::of_frame(at)].into_iter().collect()
}

fn found(lease: &v1::Lease, damage: &[u8]) -> v1::CompleteRequest {
    v1::CompleteRequest {
        outcome: Some(Outcome::Findings(v1::Findings {
            reading: None,
            harmed: Vec::new(),
            count: 1,
            what: vec![String::from("corrupt: packs/…")],
            damage: damage.to_vec().into(),
            damage_is_all: false,
        })),
        ..claimed(lease)
    }
}

async fn verify(story: &mut Story) -> v1::Lease {
    story.enqueue(Work::Verify(VerifyJob {
        point: None,
        level: String::from("contents"),
    }));
    story.next(story.w1).await.unwrap().unwrap()
}

#[tokio::test]
async fn whoever_writes_to_a_vault_is_told_where_verifies_found_damage() {
    let mut story = Story::with_vault().await;
    let s1 = serves(&mut story.node, "s1");
    grants(&mut story.node, s1, 0..4096);
    let lease = verify(&mut story).await;
    assert!(lease.vault.as_ref().unwrap().damage.is_empty());
    let status = story.complete(story.w1, found(&lease, b"somewhere")).await.unwrap_err();
    assert_eq!(info(&status).field, "damage");
    let bytes = damage().to_bytes();
    story.complete(story.w1, found(&lease, &bytes)).await.unwrap();

    let backup = story.backup("web").await;
    assert_eq!(backup.vault.unwrap().damage, bytes);
    let index = story.index_vaults(s1, LIFE).await.unwrap();
    assert_eq!(index.vaults[0].damage, bytes);
    story.enqueue(Work::Catalogue);
    let lease = story.next(story.w1).await.unwrap().unwrap();
    let request = story.by(story.w1, v1::CatalogueRequest { id: lease.id });
    let mut pieces = Agent::catalogue(&story.service, request).await.unwrap().into_inner();
    let first = pieces.next().await.unwrap().unwrap();
    assert_eq!(first.damage, bytes, "and who takes the vault over");
    let mut state = first.state.to_vec();
    while let Some(piece) = pieces.next().await {
        state.extend_from_slice(&piece.unwrap().state);
    }
    let rows = decode(&state).unwrap().state().unwrap();
    assert_eq!(
        rows.known_damage(MAIN),
        damage(),
        "and a cluster that begins again from it"
    );
}

#[tokio::test]
async fn a_verify_ends_well_also_while_a_coordinator_does_not_know_such_entries() {
    let mut story = Story::with_vault().await;
    story.node.know_forms(2);
    let lease = verify(&mut story).await;
    let request = found(&lease, &damage().to_bytes());
    story.complete(story.w1, request.clone()).await.unwrap();
    assert!(matches!(story.job(&lease).state, JobState::Done { .. }));
    assert_eq!(story.job(&lease).findings, 1);
    // Said again after the upgrade, it is the same report.
    story.node.know_forms(3);
    story.complete(story.w1, request).await.unwrap();
    let lease = verify(&mut story).await;
    story
        .complete(story.w1, found(&lease, &damage().to_bytes()))
        .await
        .unwrap();
    assert_eq!(story.node.read(|state| state.known_damage(MAIN)), damage());
}
