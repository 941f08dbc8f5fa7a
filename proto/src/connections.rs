//! What coordinators and workers must agree on about the connections of stores.

use std::fmt;

use crate::v1;

/// Whether a connection's URL covers a store's. The prefix must end at a path separator.
pub fn covers(prefix: &str, url: &str) -> bool {
    let rest = url.strip_prefix(prefix.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl v1::SecretConnection {
    #[doc(hidden)]
    pub fn url(&self) -> &str {
        self.settings.as_ref().map_or("", |settings| &settings.url)
    }
}

impl fmt::Debug for v1::SecretConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("SecretConnection");
        fields.field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::SetConnectionRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("SetConnectionRequest");
        fields.field("settings", &self.settings).finish_non_exhaustive()
    }
}
