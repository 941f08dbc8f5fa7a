//! The network and storage mappings of a recovery plan, as part of its form. Pure.

use std::collections::BTreeSet;

use askama::Template;
use toml_edit::{InlineTable, Item, Table, Value};
use tresor_proto::v1;

use super::plan_file::{inner, set, set_text, text};
use super::plan_steps::Choices;
use crate::ask::Fields;
use crate::pickers::Select;
use crate::reply::PageError;

const BRIDGE: &str = "bridge";
const NETWORK: &str = "network";
const POOL: &str = "pool";
const DIRECTORY: &str = "directory";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mapped {
    Network,
    Storage,
}

impl Mapped {
    /// The key in the plan's file.
    pub(super) fn key(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Storage => "storage",
        }
    }

    fn kinds(self) -> [&'static str; 2] {
        match self {
            Self::Network => [BRIDGE, NETWORK],
            Self::Storage => [DIRECTORY, POOL],
        }
    }

    fn places(self, resources: &v1::HostResources) -> Vec<Place> {
        let network = |network: &v1::HostNetwork| Place {
            portgroup: network.portgroup.clone(),
            vlan: network.vlan.into(),
            ..Place::new(&network.kind, &network.name)
        };
        let directories = resources.directories.iter().map(|path| Place::new(DIRECTORY, path));
        match self {
            Self::Network => resources.networks.iter().map(network).collect(),
            Self::Storage => directories
                .chain(resources.pools.iter().map(|pool| Place::new(POOL, pool)))
                .collect(),
        }
    }
}

/// One side of a mapping.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    kind: String,
    name: String,
    portgroup: String,
    /// 0: untagged.
    vlan: i64,
}

impl Place {
    fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
            ..Self::default()
        }
    }

    fn of(mapping: &Table, site: &str) -> Option<Self> {
        if let Some(path) = mapping.get(site)?.as_str() {
            return Some(Self::new(DIRECTORY, path));
        }
        let side = inner(mapping, site);
        let kind = [BRIDGE, NETWORK, POOL]
            .into_iter()
            .find(|kind| side.contains_key(kind))?;
        Some(Self {
            portgroup: text(&side, "portgroup"),
            vlan: side.get("vlan").and_then(Item::as_integer).unwrap_or_default(),
            ..Self::new(kind, &text(&side, kind))
        })
    }

    fn value(&self) -> Value {
        if self.kind == DIRECTORY {
            return self.name.as_str().into();
        }
        let mut side = InlineTable::from_iter([(self.kind.as_str(), self.name.as_str())]);
        side.extend((!self.portgroup.is_empty()).then_some(("portgroup", self.portgroup.as_str())));
        side.extend((self.vlan != 0).then_some(("vlan", self.vlan)));
        side.into()
    }

    /// The value of its option in a select. The VLAN has a field of its own, and a network's name has no slash.
    fn choice(&self) -> String {
        match self.portgroup.as_str() {
            "" => format!("{}:{}", self.kind, self.name),
            group => format!("{}:{}/{group}", self.kind, self.name),
        }
    }

    fn label(&self) -> String {
        match self.portgroup.as_str() {
            "" => format!("{} {}", self.kind, self.name),
            group => format!("{} {}, port group {group}", self.kind, self.name),
        }
    }

    /// A choice without a name takes the typed one.
    fn read(fields: &Fields, field: &str) -> Result<Option<Self>, PageError> {
        let Some((kind, name)) = fields.get(field).split_once(':') else {
            return Ok(None);
        };
        let typed = fields.text(&format!("{field}_name"));
        let name = if name.is_empty() { &typed } else { name };
        let (name, portgroup) = name.split_once('/').filter(|_| kind == NETWORK).unwrap_or((name, ""));
        let vlan = match fields.text(&format!("{field}_vlan")).as_str() {
            "" => 0,
            vlan => vlan
                .parse()
                .map_err(|_| PageError::invalid("a VLAN is a number between 1 and 4094", ""))?,
        };
        Ok(Some(Self {
            portgroup: portgroup.to_owned(),
            vlan,
            ..Self::new(kind, name)
        }))
    }

    /// Whether a mapping of this place also decides about `used`.
    fn covers(&self, used: &Self) -> bool {
        let is_below = self.kind == DIRECTORY && std::path::Path::new(&used.name).starts_with(&self.name);
        self == used || is_below && used.kind == DIRECTORY
    }
}

struct SideForm {
    field: String,
    site: String,
    select: Select,
    vlan: String,
}

#[derive(Template)]
#[template(path = "plan_mapping.html")]
pub(super) struct MappingForm {
    mapped: Mapped,
    index: usize,
    title: String,
    sides: [SideForm; 2],
    gateway: String,
    /// The row for a further mapping folds away.
    is_blank: bool,
}

fn field(mapped: Mapped, index: usize, name: &str) -> String {
    format!("{}{index}_{name}", mapped.key())
}

const SIDES: [&str; 2] = ["here", "there"];

fn form(mapped: Mapped, index: usize, places: &[Option<Place>; 2], gateway: String, choices: &Choices) -> MappingForm {
    let side = |number: usize| {
        let (site, place) = (&choices.sites[number], &places[number]);
        let offered = choices.offered[number]
            .iter()
            .flat_map(|offered| mapped.places(offered));
        let options = BTreeSet::from_iter(
            offered
                .chain(place.clone())
                .map(|place| (place.choice(), place.label())),
        );
        let field = field(mapped, index, SIDES[number]);
        let select = Select::new(
            format!("At site {site}"),
            &field,
            place.as_ref().map(Place::choice).unwrap_or_default(),
        );
        let typed = mapped
            .kinds()
            .map(|kind| (format!("{kind}:"), format!("Another {kind}…")));
        SideForm {
            field,
            site: site.clone(),
            select: select.option("", "Not mapped").options(options).options(typed),
            vlan: place
                .iter()
                .filter(|place| place.vlan != 0)
                .map(|place| place.vlan.to_string())
                .collect(),
        }
    };
    let title = places[0].as_ref().map(|place| match place.vlan {
        0 => place.label(),
        vlan => format!("{}, VLAN {vlan}", place.label()),
    });
    MappingForm {
        mapped,
        index,
        is_blank: title.is_none(),
        title: title.unwrap_or_else(|| format!("another {} mapping", mapped.key())),
        sides: [side(0), side(1)],
        gateway,
    }
}

/// The rows: the file's mappings, then what the VMs use without a mapping, then a blank row.
pub(super) fn forms(mapped: Mapped, mappings: &[Table], choices: &Choices) -> Vec<MappingForm> {
    let sides = |mapping: &Table| choices.sites.each_ref().map(|site| Place::of(mapping, site));
    let mut rows = Vec::from_iter(
        mappings
            .iter()
            .map(|mapping| (sides(mapping), text(mapping, "gateway"))),
    );
    let mut unmapped = mapped.places(&choices.used);
    unmapped.retain(|used| {
        !rows
            .iter()
            .filter_map(|([here, _], _)| here.as_ref())
            .any(|here| here.covers(used))
    });
    let further = unmapped.into_iter().map(Some).chain([None]);
    rows.extend(further.map(|here| ([here, None], String::new())));
    let rows = rows.into_iter().enumerate();
    rows.map(|(index, (places, gateway))| form(mapped, index, &places, gateway, choices))
        .collect()
}

/// Applies the form's rows to the file's mappings. A row without the other site maps nothing.
pub(super) fn read(
    mapped: Mapped,
    before: Vec<Table>,
    fields: &Fields,
    sites: &[String; 2],
) -> Result<Vec<Table>, PageError> {
    let mut before = before.into_iter();
    let mut mappings = Vec::new();
    for index in (0..).take_while(|index| fields.has(&field(mapped, *index, SIDES[0]))) {
        let mut mapping = before.next().unwrap_or_default();
        let [here, there] = SIDES.map(|side| Place::read(fields, &field(mapped, index, side)));
        let (here, there) = match (here?, there?) {
            (Some(here), Some(there)) => (here, there),
            (None, Some(there)) => {
                return Err(PageError::invalid(
                    format!("the mapping to {} lacks its side at site {}", there.label(), sites[0]),
                    "",
                ));
            }
            (_, None) => continue,
        };
        for (site, place) in sites.iter().zip([here, there]) {
            if Place::of(&mapping, site).as_ref() != Some(&place) {
                set(&mut mapping, site, Some(place.value()));
            }
        }
        set_text(&mut mapping, "gateway", &fields.text(&field(mapped, index, "gateway")));
        mappings.push(mapping);
    }
    // A form without these rows keeps the mappings.
    mappings.extend(before);
    Ok(mappings)
}
