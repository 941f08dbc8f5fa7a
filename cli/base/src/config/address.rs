//! Parses the value of `--cluster`. Pure.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use tresor_vocabulary::address::{ADDRESSES_MAX, Address};
use tresor_vocabulary::ids::is_name;

/// The value of `--cluster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// No cluster: commands work in this home.
    None,
    /// The cluster of this login.
    Named(String),
    /// The cluster with coordinators at these addresses.
    Members(Vec<Address>),
    /// The local node at this Unix socket.
    Socket(PathBuf),
}

pub fn parse_addresses(text: &str) -> Result<Vec<Address>, String> {
    let mut addresses = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let address = part.parse::<Address>().map_err(|error| error.to_string())?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    match addresses.len() {
        0 => Err(String::from("give at least one address")),
        1..=ADDRESSES_MAX => Ok(addresses),
        many => Err(format!("{many} addresses are too many; the most is {ADDRESSES_MAX}")),
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::None);
        }
        if let Some(path) = text.strip_prefix("unix:") {
            let path = path.strip_prefix("//").unwrap_or(path);
            return if path.is_empty() {
                Err(format!("{text:?} does not name a socket"))
            } else {
                Ok(Self::Socket(path.into()))
            };
        }
        if text.contains([':', ',']) {
            return parse_addresses(text).map(Self::Members);
        }
        check_cluster_name(text)?;
        Ok(Self::Named(text.to_owned()))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => Ok(()),
            Self::Named(name) => f.write_str(name),
            Self::Members(addresses) => f.write_str(&list(addresses)),
            Self::Socket(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// Formats addresses as users type them.
pub fn list(addresses: &[Address]) -> String {
    let texts: Vec<String> = addresses.iter().map(Address::to_string).collect();
    texts.join(",")
}

/// Checks the name of a login. The rules are those for vaults, because the name is also a directory name.
pub fn check_cluster_name(name: &str) -> Result<(), String> {
    if is_name(name) {
        return Ok(());
    }
    Err(format!(
        "{name:?} is neither HOST:PORT nor the name of a cluster (2 to 50 letters, digits and hyphens, beginning with a letter)"
    ))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_named_by_its_name_its_addresses_or_a_socket() {
        let members = |texts: &[&str]| Target::Members(texts.iter().map(|text| text.parse().unwrap()).collect());
        for (text, target) in [
            ("", Target::None),
            ("prod", Target::Named(String::from("prod"))),
            ("c1:7700", members(&["c1:7700"])),
            (
                "c1:7700, c2.x.org:7700,c1:7700,",
                members(&["c1:7700", "c2.x.org:7700"]),
            ),
            ("[::1]:7700", members(&["[::1]:7700"])),
            ("unix:/run/t.sock", Target::Socket("/run/t.sock".into())),
            ("unix:///run/t.sock", Target::Socket("/run/t.sock".into())),
        ] {
            assert_eq!(text.parse::<Target>().unwrap(), target, "{text}");
        }
    }

    #[test]
    fn what_names_no_cluster_is_refused() {
        for text in [
            "c1:",
            ":7700",
            "c1:0",
            "c1:99999",
            "::1:7700",
            "[::g]:1",
            "http://c1:7700",
            ",",
            "unix:",
            "x",
            "../x",
            "a b",
        ] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
        let many: Vec<String> = (1..=ADDRESSES_MAX + 1).map(|n| format!("c{n}:7700")).collect();
        assert!(parse_addresses(&many.join(",")).is_err());
    }

    #[test]
    fn what_is_written_reads_back() {
        for text in ["prod", "c1:7700,c2:7700", "[::1]:7700", "unix:/run/t.sock"] {
            assert_eq!(text.parse::<Target>().unwrap().to_string(), text);
        }
    }
}
