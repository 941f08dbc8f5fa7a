//! Dates that the log doubts, and what manifests say.

use tresor_coordinator_state::testing::at;

use super::*;

const DAY: i64 = 24 * 3600 * 1000;

#[tokio::test]
async fn a_catalogue_names_points_whose_dates_are_in_doubt_and_they_get_those_of_their_manifests() {
    let mut story = Story::with_vault().await;
    story.node.does(Command::StopExpiry { step: 30 * DAY });
    let point = story.point("web", 1).await;
    story.node.advance(30 * DAY);
    story.enqueue(Work::Catalogue);
    let lease = story.next(story.w1).await.unwrap().unwrap();
    let undated = async || {
        let request = v1::CatalogueRequest { id: lease.id };
        let pieces = all(Agent::catalogue(&story.service, story.by(story.w1, request)).await).await;
        let undated = pieces.into_iter().flat_map(|piece| piece.undated);
        undated.collect::<Vec<v1::AgentPoint>>()
    };
    story.node.know_forms(3);
    assert!(undated().await.is_empty(), "another coordinator could not take dates");
    story.node.know_forms(4);
    let named = undated().await;
    assert_eq!(named.len(), 1);
    let made = v1::AdoptedPoint {
        point: named[0].point.clone(),
        item: named[0].item.clone(),
        time: String::from("2026-12-01T00:00:00Z"),
        ..found(0)
    };
    let hand_over = async |points: Vec<v1::AdoptedPoint>| {
        let request = v1::AdoptPointsRequest {
            id: lease.id,
            points,
            ..Default::default()
        };
        let done = Agent::adopt_points(&story.service, story.by(story.w1, request)).await;
        done.unwrap().into_inner().adopted
    };
    assert_eq!(hand_over(vec![made.clone()]).await, 1);
    assert_eq!(hand_over(vec![made]).await, 0, "said again it changes nothing");
    assert_eq!(hand_over(Vec::new()).await, 0);
    let dated = story.node.read(|state| state.points().get(&point).unwrap().time);
    assert_eq!(dated, at("2026-12-01T00:00:00Z"));
    assert!(undated().await.is_empty(), "all were compared");
}
