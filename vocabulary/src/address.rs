//! Network addresses of the form `host:port`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use crate::ids::ParseIdError;

/// The most addresses in a list. A cluster has 3 to 7 coordinators, with at most two addresses each.
pub const ADDRESSES_MAX: usize = 32;

/// A host and a port, written as `host:port`. An IPv6 address has brackets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port; parsing refuses 0.
    pub port: u16,
}

impl Address {
    /// Whether the host is a wildcard address, such as `0.0.0.0`. Other hosts cannot connect to it.
    pub fn is_unspecified(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }
}

impl FromStr for Address {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let read = || {
            let (host, port) = text.rsplit_once(':')?;
            let port = port.parse::<u16>().ok().filter(|port| *port > 0)?;
            let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
                Some(ip) => ip.parse::<Ipv6Addr>().ok()?.to_string(),
                None => {
                    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
                    let is_name = (1..=253).contains(&host.len()) && host.chars().all(is_plain);
                    is_name.then(|| host.to_owned())?
                }
            };
            Some(Self { host, port })
        };
        read().ok_or_else(|| ParseIdError::new("HOST:PORT", text))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_a_port() {
        for right in ["localhost:1", "10.0.0.1:65535", "[::1]:7420", "a_b.example-1.org:7420"] {
            let read = right.parse::<Address>().map(|address| address.to_string());
            assert_eq!(read.as_deref(), Ok(right));
        }
        for wrong in [
            "",
            "host",
            "host:",
            ":7420",
            "host:0",
            "host:65536",
            "::1:7420",
            "[::1]",
            "[x]:1",
            "[x:1",
            "http://host:1",
            "a b:1",
        ] {
            assert!(wrong.parse::<Address>().is_err(), "{wrong}");
        }
        let is_unspecified = |text: &str| text.parse::<Address>().is_ok_and(|address| address.is_unspecified());
        assert!(is_unspecified("0.0.0.0:7420") && is_unspecified("[::]:7420") && !is_unspecified("c1:7420"));
    }
}
