//! Lays out the capacity report: summary, key figures, notes, charts and tables.

use tresor_proto::v1;
use tresor_vocabulary::costs::cost_text;
use tresor_vocabulary::human;

use super::{Capacity, DayRow, ItemRow, VaultRow};
use crate::report::UNKNOWN;
use crate::report::page::{Cell, Days, Grid, Page, Section, Series, Tone};

/// Items in the charts of the largest and of the fastest growing.
const TOP: usize = 10;
/// Vaults with their own colour in the daily chart. The rest share one.
const VAULTS_SHOWN: usize = 4;
const CLASSES: [&str; VAULTS_SHOWN] = ["one", "two", "three", "four"];

fn times(ratio: f64) -> String {
    format!("{ratio:.2} ×")
}

fn bytes(bytes: Option<u64>) -> Cell {
    Cell::of(bytes, human::size)
}

fn days(days: u64) -> String {
    human::many(usize::try_from(days).unwrap_or(usize::MAX), "day")
}

impl Capacity {
    fn answer(&self) -> (String, Tone) {
        let totals = &self.totals;
        let stored = human::size(totals.moved.bytes_stored);
        let read = human::size(totals.moved.bytes_read);
        let growth = match totals.bytes_stored_per_month {
            Some(bytes) => format!("at this rate {} a month", human::size(bytes)),
            None => String::from("the window is too short to estimate a month"),
        };
        let first = self.vaults.iter().filter(|vault| vault.days_until_full.is_some());
        let first = first.min_by_key(|vault| vault.days_until_full);
        let full = match (totals.days_until_full, totals.capacity, first) {
            (Some(left), Some(capacity), Some(first)) => {
                let (left, capacity, vault) = (days(left), human::size(capacity), &first.vault);
                match first.space.bytes_in_store {
                    None => format!("; {left} until vault {vault} has received {capacity}"),
                    // "At least", because garbage collection may free space until then.
                    Some(_) => format!("; at least {left} until vault {vault} contains {capacity}"),
                }
            }
            _ => String::new(),
        };
        (
            format!("Backups read {read} from disks and uploaded {stored}: {growth}{full}."),
            Tone::Plain,
        )
    }

    /// Lays out the report for rendering.
    pub fn page(&self) -> Page {
        let totals = &self.totals;
        let mut facts = vec![
            ("protected disks", bytes(totals.bytes_logical)),
            ("uploaded in total", bytes(totals.bytes_stored_ever)),
            ("read in window", bytes(Some(totals.moved.bytes_read))),
            ("new in window", bytes(Some(totals.moved.bytes_new))),
            ("uploaded in window", bytes(Some(totals.moved.bytes_stored))),
            ("deduplication ratio", Cell::of(totals.dedup_ratio, times)),
            ("compression ratio", Cell::of(totals.compression_ratio, times)),
            ("uploaded per day", bytes(totals.bytes_stored_per_day)),
            ("uploaded per month", bytes(totals.bytes_stored_per_month)),
        ];
        if totals.capacity.is_some() {
            facts.push(("until full", Cell::of(totals.days_until_full, days)));
        }
        if totals.space.bytes_in_store.is_some() {
            let names = [
                "stored at last garbage collection",
                "needed by points",
                "to be freed",
                "waiting for jobs",
                "freed ever",
            ];
            facts.extend(names.into_iter().zip(totals.space.all().map(bytes)));
        }
        Page {
            title: "Capacity report",
            answer: self.answer(),
            about: self.head.about(),
            notes: self.notes(),
            facts,
            sections: self.sections(),
        }
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = vec![
            String::from(
                "Put counts all bytes that successful jobs uploaded, including catalogues. Uploads of failed attempts are unknown. Garbage collection does not lower the number, so a store may now contain less.",
            ),
            String::from(
                "Read counts the bytes that successful backups read from disks, without holes. New is the part that the vault did not have yet, before compression. Both include backups whose points no longer exist.",
            ),
        ];
        let unknown = self.totals.items_of_unknown_size;
        if unknown > 0 {
            notes.push(format!(
                "Protected disks have the sizes that the newest backup found. Not counted, because the job history has no backup: {}.",
                human::many(usize::try_from(unknown).unwrap_or(usize::MAX), "item")
            ));
        }
        let young = self.vaults.iter().filter(|vault| vault.days_counted.is_none()).count();
        if young > 0 {
            notes.push(format!(
                "The growth of {} is {UNKNOWN} and missing in the sums, because the window has less than a day of known jobs.",
                human::many(young, "vault")
            ));
        }
        notes.extend(self.head.notes.iter().cloned());
        notes
    }

    /// Uploaded bytes by day, stacked by vault.
    fn by_day(&self) -> Days {
        let mut largest: Vec<&VaultRow> = self.vaults.iter().collect();
        largest.sort_by(|a, b| {
            b.moved
                .bytes_stored
                .cmp(&a.moved.bytes_stored)
                .then(a.vault.cmp(&b.vault))
        });
        let of = |day: &DayRow, name: &str| day.vaults.get(name).copied().unwrap_or(0);
        let mut series: Vec<Series> = largest
            .iter()
            .zip(CLASSES)
            .map(|(vault, class)| Series {
                name: vault.vault.clone(),
                class,
                values: self.days.iter().map(|day| of(day, &vault.vault)).collect(),
            })
            .collect();
        if largest.len() > VAULTS_SHOWN {
            let others = &largest[VAULTS_SHOWN..];
            let sum = |day: &DayRow| others.iter().map(|vault| of(day, &vault.vault)).sum();
            series.push(Series {
                name: format!("{} others", others.len()),
                class: "five",
                values: self.days.iter().map(sum).collect(),
            });
        }
        Days {
            title: "Bytes uploaded by day, by vault",
            days: self.days.iter().map(|day| day.day.clone()).collect(),
            series,
            read: human::size,
            binary: true,
        }
    }

    fn sections(&self) -> Vec<Section> {
        let name = |item: &ItemRow| match self.vaults.len() {
            0 | 1 => item.item.clone(),
            _ => format!("{} in {}", item.item, item.vault),
        };
        let growers = self.items.iter().filter(|item| item.moved.bytes_stored > 0).take(TOP);
        let growers = growers
            .map(|item| (name(item), item.moved.bytes_stored, "one"))
            .collect();
        let mut largest: Vec<_> = self
            .items
            .iter()
            .filter_map(|item| Some((name(item), item.bytes_logical?, "three")))
            .collect();
        largest.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        largest.truncate(TOP);
        let mut sections = vec![
            Section::Days(self.by_day()),
            Section::Numbers(self.days_grid()),
            Section::bars("Items with the most uploads in the window", growers, human::size),
            Section::bars("Largest items by size of disks", largest, human::size),
            Section::Grid(self.vaults_grid()),
        ];
        if self.totals.space.bytes_in_store.is_some() {
            sections.push(Section::Grid(self.space_grid()));
        }
        if self.vaults.iter().any(|vault| !vault.costs.is_empty()) {
            sections.push(Section::Grid(self.traffic_grid()));
        }
        sections.push(Section::Grid(self.items_grid()));
        sections
    }

    fn traffic_grid(&self) -> Grid {
        let mut rows: Vec<Vec<Cell>> = Vec::new();
        for vault in &self.vaults {
            for store in &vault.costs {
                let has_prices = !store.prices.is_empty();
                let mut add = |name: &str, task: &v1::TaskTraffic| {
                    rows.push(vec![
                        Cell::text(&vault.vault),
                        Cell::text(human::url(&store.url)),
                        Cell::text(name),
                        bytes(Some(task.bytes_downloaded)),
                        bytes(Some(task.bytes_uploaded)),
                        Cell::count(task.requests),
                        bytes(Some(task.forecast_bytes_downloaded)),
                        bytes(Some(task.forecast_bytes_uploaded)),
                        Cell::of(has_prices.then_some(task.forecast_cost), cost_text),
                    ]);
                };
                store.tasks.iter().for_each(|task| add(&task.task, task));
                if has_prices {
                    let storage = v1::TaskTraffic {
                        forecast_cost: store.storage_cost,
                        ..Default::default()
                    };
                    add("storage", &storage);
                }
            }
        }
        let columns =
            "vault, store, task, >downloaded, >uploaded, >requests, >next downloads, >next uploads, >next cost";
        Grid::new(
            "traffic",
            "Traffic in the last 30 days, and the forecast for the next 30",
            columns,
            rows.into_iter(),
        )
    }

    fn space_grid(&self) -> Grid {
        let row = |vault: &VaultRow| {
            let first = std::iter::once(Cell::text(&vault.vault));
            first.chain(vault.space.all().map(bytes)).collect()
        };
        let columns = "vault, >in the store, >needed, >to be freed, >waiting for jobs, >freed ever";
        Grid::new("space", "Space in stores", columns, self.vaults.iter().map(row))
    }

    fn days_grid(&self) -> Grid {
        let row = |day: &DayRow| {
            let moved = day.moved;
            let sizes = [moved.bytes_read, moved.bytes_new, moved.bytes_stored].map(|size| bytes(Some(size)));
            let first = [Cell::text(&day.day), Cell::count(moved.backups)];
            first.into_iter().chain(sizes).collect()
        };
        let columns = "day, >backups, >bytes read, >bytes new, >bytes put";
        Grid::new("days", "By day", columns, self.days.iter().map(row))
    }

    fn vaults_grid(&self) -> Grid {
        let row = |vault: &VaultRow| {
            vec![
                Cell::text(&vault.vault),
                Cell::count(vault.items),
                Cell::of(vault.points, human::count),
                bytes(vault.bytes_logical),
                bytes(vault.bytes_stored_ever),
                bytes(Some(vault.moved.bytes_read)),
                bytes(Some(vault.moved.bytes_new)),
                bytes(Some(vault.moved.bytes_stored)),
                Cell::of(vault.dedup_ratio, times),
                Cell::of(vault.compression_ratio, times),
                bytes(vault.bytes_stored_per_month),
                Cell::of(vault.days_until_full, days),
                Cell::text(match &vault.region {
                    Some(region) => format!("{} ({region})", vault.url),
                    None => vault.url.clone(),
                }),
            ]
        };
        let columns = "vault, >items, >points, >disks, >put ever, >read, >new, >put, >read/new, >new/put, >put a month, >days left, store";
        let mut grid = Grid::new("vaults", "Vaults", columns, self.vaults.iter().map(row));
        if self.totals.capacity.is_none() {
            let at = grid.columns.iter().position(|column| *column == ">days left");
            let at = at.expect("the column is named above");
            grid.columns.remove(at);
            for row in &mut grid.rows {
                row.remove(at);
            }
        }
        grid
    }

    fn items_grid(&self) -> Grid {
        let row = |item: &ItemRow| {
            vec![
                Cell::text(&item.item),
                Cell::text(&item.vault),
                bytes(item.bytes_logical),
                Cell::count(item.moved.backups),
                bytes(Some(item.moved.bytes_read)),
                bytes(Some(item.moved.bytes_new)),
                bytes(Some(item.moved.bytes_stored)),
                Cell::of(item.dedup_ratio, times),
            ]
        };
        let columns = "item, vault, >disks, >backups, >read, >new, >put, >read/new";
        let heading = "Items, with the most new data first";
        Grid::new("items", heading, columns, self.items.iter().map(row))
    }
}
