//! The context of a request handler: the user, the request's fields, and an API client with the user's rights.

use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{hex, random_bytes, unhex};

use crate::api::Api;
use crate::frame::Frame;
use crate::reply::PageError;

/// The form field with the idempotency key.
const KEY: &str = "key";
/// The form field with target hosts that the plan computes. It is not part of the idempotency key: see [`RequestContext::key`].
const WORKED_OUT: &str = "on";

/// The fields of a query or form, in order. A name may repeat.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    pub(crate) fn parse(text: &[u8]) -> Self {
        Self(url::form_urlencoded::parse(text).into_owned().collect())
    }

    /// The first value with this name; empty if there is none.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    pub(crate) fn all<'f>(&'f self, name: &str) -> impl Iterator<Item = &'f str> {
        self.0
            .iter()
            .filter(move |(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// Whether the form had this field, even if it was left empty.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.get(name).trim().to_owned()
    }

    /// As [`Self::text`], with the default of a form that was not sent yet.
    pub(crate) fn text_or(&self, name: &str, default: &str) -> String {
        self.all(name).next().unwrap_or(default).trim().to_owned()
    }

    /// The values of all fields with this name. Commas separate further values.
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        let values = self.all(name).flat_map(|text| text.split(',')).map(str::trim);
        values.filter(|value| !value.is_empty()).map(str::to_owned).collect()
    }

    /// The lines of a text area, without empty ones.
    pub(crate) fn lines(&self, name: &str) -> Vec<String> {
        let lines = self.get(name).lines().map(str::trim);
        lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }

    /// A list of `KEY=VALUE`.
    pub(crate) fn pairs(&self, name: &str) -> Result<BTreeMap<String, String>, PageError> {
        let pair = |text: &String| {
            text.split_once('=')
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
        };
        let pairs: Option<_> = self.list(name).iter().map(pair).collect();
        pairs.ok_or_else(|| PageError::invalid("a label lacks its value", "write labels such as team=shop, tier=1"))
    }

    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.all(name).any(|found| found == value)
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.get(name).parse().ok()
    }

    /// Builds the URL with one field replaced, or removed if `value` is empty. Resets paging.
    pub(crate) fn with(&self, path: &str, name: &str, value: &str) -> String {
        let others = self.0.iter().filter(|(known, _)| known != name && known != "from");
        let mut fields: Vec<(&str, &str)> = others.map(|(name, value)| (name.as_str(), value.as_str())).collect();
        fields.push((name, value));
        crate::labels::url(path, &fields)
    }
}

/// One request of a signed-in user.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) api: Api,
    pub(crate) frame: Frame,
    /// The query of a GET, or the form of a POST.
    pub(crate) fields: Fields,
    pub(crate) now: Timestamp,
}

impl RequestContext {
    pub(crate) fn text(&self, name: &str) -> String {
        self.fields.text(name)
    }

    pub(crate) fn labels(&self) -> Result<BTreeMap<String, String>, PageError> {
        self.fields.pairs("labels")
    }

    /// Refuses a form whose user has not typed `name` to confirm it.
    pub(crate) fn check_typed(&self, name: &str) -> Result<(), PageError> {
        match self.text("sure") == name {
            true => Ok(()),
            false => Err(PageError::invalid(format!("type {name} to confirm"), "")),
        }
    }

    /// Fetches what a page can do without, such as the choices of a picker. A role may lack the method, and an older cluster, too.
    pub(crate) async fn optional<T: Default>(
        &self,
        method: &str,
        call: impl Future<Output = Result<T, PageError>>,
    ) -> T {
        match self.frame.who.may(method) {
            None => call.await.unwrap_or_default(),
            Some(_) => T::default(),
        }
    }

    /// The idempotency key of the submitted form: a form that is sent twice takes effect once.
    ///
    /// ◆ The cluster recognises a repeated change by its key alone, so the key covers all of the user's choices, but no computed fields.
    /// Otherwise a user who goes back and chooses differently would get the first change's result, and the second change would be lost.
    pub(crate) fn key(&self) -> Result<Bytes, PageError> {
        if unhex::<16>(self.fields.get(KEY)).is_none() {
            let hint = "load the page again";
            return Err(PageError::refused(Kind::Invalid, "this form is incomplete", hint));
        }
        let chosen = self.fields.0.iter().filter(|(name, _)| name != WORKED_OUT);
        Ok(digest(
            chosen.flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]),
        ))
    }
}

fn digest<'t>(texts: impl IntoIterator<Item = &'t [u8]>) -> Bytes {
    let mut hasher = blake3::Hasher::new();
    for text in texts {
        hasher.update(&(text.len() as u64).to_le_bytes()).update(text);
    }
    Bytes::copy_from_slice(&hasher.finalize().as_bytes()[..16])
}

/// Derives the idempotency key of one change in a bulk action from the form's `key`.
pub(crate) fn key_for(key: &Bytes, name: &str) -> Bytes {
    digest([&key[..], name.as_bytes()])
}

/// A new idempotency key, for a button with `name="key"` in a form that has several buttons.
pub(crate) fn new_key() -> String {
    hex(&random_bytes::<16>())
}

/// A hidden HTML input with a new idempotency key.
pub(crate) fn key_field() -> String {
    format!("<input type=\"hidden\" name=\"{KEY}\" value=\"{}\">", new_key())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn fields_keep_their_order_and_an_address_changes_one_of_them() {
        let fields = Fields::parse(b"q=web+1&item=a&item=b%2Fc&from=50&n=x");
        assert_eq!((fields.get("q"), fields.get("none")), ("web 1", ""));
        assert_eq!(fields.all("item").collect::<Vec<_>>(), ["a", "b/c"]);
        assert!(fields.is("item", "b/c") && !fields.is("item", "c"));
        assert_eq!((fields.number("from"), fields.number("n")), (Some(50), None));
        assert_eq!(fields.with("/items", "q", ""), "/items?item=a&item=b%2Fc&n=x");
        assert_eq!(Fields::parse(b"a=\xff&&=").get("a"), "\u{fffd}");
    }

    #[tokio::test]
    async fn a_form_is_one_change_until_somebody_chooses_otherwise() {
        let cluster = Cluster::new();
        let key = |fields: &str| {
            cluster
                .ask(&format!("key=000102030405060708090a0b0c0d0e0f&{fields}"))
                .key()
        };
        let first = key("to=gold&on=5+kvm-7").unwrap();
        assert_eq!(key("to=gold&on=4+kvm-7").unwrap(), first);
        assert_ne!(key("to=silver&on=5+kvm-7").unwrap(), first);
        assert_ne!(key_for(&first, "a1"), key_for(&first, "a2"));
        assert!(cluster.ask("key=00&to=gold").key().is_err());
    }
}
