//! `tresor point diff`.

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::PointDiffArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_worker::point_diff;

use super::named_point;

/// Maximum number of ranges in text output. `--json` has all.
const RANGES_SHOWN: usize = 20;

#[derive(Serialize)]
struct Range {
    offset: u64,
    length: u64,
}

#[derive(Serialize)]
struct DiskDiff {
    name: String,
    /// Size in bytes. None if that point has no such disk.
    from_size: Option<u64>,
    to_size: Option<u64>,
    equal: bool,
    bytes_differing: u64,
    ranges: Vec<Range>,
    /// Later ranges that the cluster's answer had no room for.
    #[serde(skip_serializing_if = "Option::is_none")]
    ranges_more: Option<u64>,
}

#[derive(Serialize)]
struct PointDiff {
    from: String,
    to: String,
    equal: bool,
    disks: Vec<DiskDiff>,
}

pub(super) async fn run(app: &App, args: &PointDiffArgs) -> Result<Answer, CliError> {
    let vault = app.open_for_reading("point diff", None).await?;
    let points = app.points(&vault).await?;
    let from = &app.resolve(&points, &args.from)?.manifest;
    let to = &app.resolve(&points, &args.to)?.manifest;
    let compared = Box::pin(point_diff::compare(&vault.reader, from, to, args.disk.as_deref())).await;
    Ok(answer(
        app,
        compared.doing(|| String::from("could not compare the points"))?,
    ))
}

pub(super) async fn in_cluster(app: &App, cluster: &Cluster, args: PointDiffArgs) -> Result<Answer, CliError> {
    let request = v1::DiffPointsRequest {
        from: named_point(app, cluster, &args.from).await?,
        to: named_point(app, cluster, &args.to).await?,
        disk: args.disk.unwrap_or_default(),
    };
    let compared = cluster.diff_points(request).await;
    Ok(answer(
        app,
        compared.doing(|| String::from("could not compare the points"))?,
    ))
}

fn answer(app: &App, v1::PointDiff { from, to, disks }: v1::PointDiff) -> Answer {
    let disks = Vec::from_iter(disks.into_iter().map(|disk| {
        DiskDiff {
            name: disk.name,
            from_size: disk.from_size,
            to_size: disk.to_size,
            equal: disk.ranges.is_empty() && disk.ranges_more == 0,
            bytes_differing: disk.bytes_differing,
            ranges: disk
                .ranges
                .into_iter()
                .map(|v1::ByteRange { offset, length }| Range { offset, length })
                .collect(),
            ranges_more: Some(disk.ranges_more).filter(|more| *more > 0),
        }
    }));
    let equal = disks.iter().all(|disk| disk.equal);
    let shown = PointDiff { from, to, equal, disks };
    app.screen.answer(&shown, || text(&shown))
}

fn text(shown: &PointDiff) -> String {
    let mut lines = Vec::new();
    for disk in &shown.disks {
        let name = human::plain(&disk.name);
        match (disk.from_size, disk.to_size) {
            (Some(_), None) => lines.push(format!("{name}: only in {}", shown.from)),
            (None, Some(_)) => lines.push(format!("{name}: only in {}", shown.to)),
            _ if disk.equal => lines.push(format!("{name}: equal")),
            _ => {
                let count = disk.ranges.len() + disk.ranges_more.unwrap_or(0) as usize;
                lines.push(format!(
                    "{name}: {} differ in {} (offset+length, in bytes)",
                    human::size(disk.bytes_differing),
                    human::many(count, "range")
                ));
                lines.extend(
                    disk.ranges
                        .iter()
                        .take(RANGES_SHOWN)
                        .map(|range| format!("  {}+{}", range.offset, range.length)),
                );
                if disk.ranges.len() > RANGES_SHOWN {
                    lines.push(format!("  and {} more; --json lists more", count - RANGES_SHOWN));
                }
            }
        }
    }
    lines.join("\n")
}
