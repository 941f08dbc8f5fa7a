//! Protects against cross-site request forgery (CSRF) and DNS rebinding. Pure.

use std::net::IpAddr;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RequestOrigin<'a> {
    /// Any method but GET and HEAD.
    pub(crate) is_change: bool,
    pub(crate) host: &'a str,
    pub(crate) origin: Option<&'a str>,
    /// The header `Sec-Fetch-Site`.
    pub(crate) site: Option<&'a str>,
    /// The request has a bearer token. Browsers never add one by themselves.
    pub(crate) has_token: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OriginError {
    /// Any domain can resolve to the loopback address.
    #[error("open this console as 127.0.0.1 or localhost")]
    Host,
    #[error("this is a cross-site request; open the console, and repeat the action there")]
    Origin,
}

/// `host:port` without the port.
fn name_of(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next().unwrap_or_default(),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    }
}

/// `is_local`: the console serves only this host, and its users need no token.
pub(crate) fn check(seen: RequestOrigin<'_>, is_local: bool) -> Result<(), OriginError> {
    // DNS rebinding: a foreign site can resolve its own name to 127.0.0.1, and so become same-origin. No DNS name parses as an IP address.
    let name = name_of(seen.host);
    if is_local && name != "localhost" && !name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
        return Err(OriginError::Host);
    }
    if !seen.is_change || seen.has_token {
        return Ok(());
    }
    let is_own = match (seen.site, seen.origin) {
        (Some(site), _) => site == "same-origin",
        // Old browsers send only `Origin`. Ignore the scheme: the same host is ours with either.
        (None, Some(origin)) => origin
            .split_once("://")
            .is_some_and(|(_, host)| !host.is_empty() && host == seen.host),
        (None, None) => false,
    };
    match is_own {
        true => Ok(()),
        false => Err(OriginError::Origin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: RequestOrigin<'_> = RequestOrigin {
        is_change: true,
        host: "127.0.0.1:7424",
        origin: Some("http://127.0.0.1:7424"),
        site: Some("same-origin"),
        has_token: false,
    };

    #[test]
    fn only_our_own_pages_change_something() {
        assert_eq!(check(FORM, true), Ok(()));
        for site in ["cross-site", "same-site", "none", ""] {
            let site = Some(site);
            assert_eq!(
                check(RequestOrigin { site, ..FORM }, false),
                Err(OriginError::Origin),
                "{site:?}"
            );
            let looks = RequestOrigin {
                site,
                is_change: false,
                ..FORM
            };
            assert_eq!(check(looks, false), Ok(()));
        }
        for origin in [
            None,
            Some("null"),
            Some("http://127.0.0.1"),
            Some("http://evil.example"),
            Some("://"),
        ] {
            let old = RequestOrigin {
                site: None,
                origin,
                ..FORM
            };
            assert_eq!(check(old, false), Err(OriginError::Origin), "{origin:?}");
        }
        assert_eq!(check(RequestOrigin { site: None, ..FORM }, false), Ok(()));
        let program = RequestOrigin {
            site: None,
            origin: None,
            has_token: true,
            ..FORM
        };
        assert_eq!(check(program, false), Ok(()));
    }

    #[test]
    fn a_local_console_answers_to_its_own_names_alone() {
        for (host, is_ours) in [
            ("127.0.0.1:7424", true),
            ("localhost:7424", true),
            ("localhost", true),
            ("[::1]:7424", true),
            ("127.3.2.1:7424", true),
            ("192.0.2.1:7424", false),
            ("evil.example:7424", false),
            ("127.0.0.1.evil.example", false),
            ("localhost.evil.example:7424", false),
            ("", false),
        ] {
            let looks = RequestOrigin {
                host,
                is_change: false,
                ..FORM
            };
            assert_eq!(check(looks, true).is_ok(), is_ours, "{host}");
            assert_eq!(check(looks, false), Ok(()));
        }
    }
}
