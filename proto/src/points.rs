//! Chooses the default point for a restore: the item's newest point without known damage.
//!
//! The command line and the web console choose in this way. A restore of a damaged point would fail, maybe after hours.

use crate::v1::{ListPointsRequest, ListPointsResponse, Point};

#[doc(hidden)]
pub use crate::released::points::*;

/// The page size for listing points.
const POINTS: u32 = 100;

/// The chosen point, and the damaged points that were skipped.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct PointChoice {
    /// `None` if the item has no undamaged point.
    pub point: Option<Point>,
    /// Newer points, which are damaged. The newest comes first.
    pub passed_over: Vec<Point>,
}

/// Chooses a point of the item with this id. `list` fetches a page from a coordinator, newest points first. Its errors are passed on.
pub async fn newest_whole<E, F>(item: &str, list: impl Fn(ListPointsRequest) -> F) -> Result<PointChoice, E>
where
    F: Future<Output = Result<ListPointsResponse, E>>,
{
    let mut request = ListPointsRequest {
        page_size: POINTS,
        item: item.to_owned(),
        ..ListPointsRequest::default()
    };
    let mut chosen = PointChoice::default();
    loop {
        let page = list(request.clone()).await?;
        for point in page.points {
            if !point.harmed {
                chosen.point = Some(point);
                return Ok(chosen);
            }
            chosen.passed_over.push(point);
        }
        if page.next_page_token.is_empty() {
            return Ok(chosen);
        }
        request.page_token = page.next_page_token;
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    /// Chooses among points that are named by what they are, on pages of two.
    async fn choose(points: &[&str]) -> (Option<String>, usize) {
        let list = |request: ListPointsRequest| async move {
            assert_eq!(request.item, "web");
            let from: usize = request.page_token.parse().unwrap_or(0);
            let rest = &points[from..];
            let point = |id: &&str| Point {
                id: (*id).to_owned(),
                harmed: id.starts_with("damaged"),
                ..Point::default()
            };
            Ok::<_, std::io::Error>(ListPointsResponse {
                points: rest.iter().take(2).map(point).collect(),
                next_page_token: match rest.len() {
                    0..=2 => String::new(),
                    _ => (from + 2).to_string(),
                },
            })
        };
        let chosen = newest_whole("web", list).await.unwrap();
        (chosen.point.map(|point| point.id), chosen.passed_over.len())
    }

    #[tokio::test]
    async fn the_newest_point_without_damage_is_chosen() {
        let whole = |id: &str| Some(id.to_owned());
        assert_eq!(choose(&["whole", "older"]).await, (whole("whole"), 0));
        assert_eq!(
            choose(&["damaged", "damaged too", "damaged also", "whole", "older"]).await,
            (whole("whole"), 3)
        );
        assert_eq!(choose(&["damaged"]).await, (None, 1));
        assert_eq!(choose(&[]).await, (None, 0));
    }
}
