//! A choice of one value, and a choice of several.

use askama::Template;
use tresor_vocabulary::zone;

use crate::labels::many;

#[derive(Debug, Clone, Template)]
#[template(path = "pickers/select.html")]
pub(crate) struct Select {
    label: String,
    name: String,
    /// Each value with its text.
    options: Vec<(String, String)>,
    chosen: String,
    help: &'static str,
}

/// `7 days` for `7d`. Any other text stays as it is.
pub(crate) fn span_label(span: &str) -> String {
    let units = [
        ('s', "second"),
        ('m', "minute"),
        ('h', "hour"),
        ('d', "day"),
        ('w', "week"),
    ];
    let label = |(letter, unit)| Some(many(span.strip_suffix::<char>(letter)?.parse().ok()?, unit));
    units.into_iter().find_map(label).unwrap_or_else(|| span.to_owned())
}

impl Select {
    pub(crate) fn new(label: impl Into<String>, name: impl Into<String>, chosen: impl Into<String>) -> Self {
        Self {
            label: label.into(),
            name: name.into(),
            options: Vec::new(),
            chosen: chosen.into(),
            help: "",
        }
    }

    pub(crate) fn option(mut self, value: impl Into<String>, text: impl Into<String>) -> Self {
        self.options.push((value.into(), text.into()));
        self
    }

    pub(crate) fn options<V: Into<String>, T: Into<String>>(self, all: impl IntoIterator<Item = (V, T)>) -> Self {
        all.into_iter()
            .fold(self, |select, (value, text)| select.option(value, text))
    }

    pub(crate) fn names(self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        names
            .into_iter()
            .fold(self, |select, name| select.option(name.as_ref(), name.as_ref()))
    }

    /// Adds spans of time, such as `7d`.
    pub(crate) fn spans(self, spans: &[&str]) -> Self {
        let select = self.options(spans.iter().map(|span| (*span, span_label(span))));
        match select.unlisted().map(str::to_owned) {
            Some(span) => select.option(&span, span_label(&span)),
            None => select,
        }
    }

    pub(crate) fn zones(self) -> Self {
        self.names(zone::names())
    }

    pub(crate) fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    /// The present value, if no option has it.
    pub(crate) fn unlisted(&self) -> Option<&str> {
        let is_listed = self.chosen.is_empty() || self.options.iter().any(|(value, _)| *value == self.chosen);
        (!is_listed).then_some(self.chosen.as_str())
    }
}

#[derive(Debug, Clone, Template)]
#[template(path = "pickers/boxes.html")]
pub(crate) struct Boxes {
    legend: String,
    name: String,
    /// Each value with its text, and whether it is chosen.
    options: Vec<(String, String, bool)>,
}

impl Boxes {
    pub(crate) fn new(legend: &str, name: impl Into<String>, names: &[String], chosen: &[String]) -> Self {
        let unlisted = chosen.iter().filter(|name| !names.contains(name));
        let option = |name: &String| (name.clone(), name.clone(), chosen.contains(name));
        Self::with_texts(legend, name, names.iter().chain(unlisted).map(option).collect())
    }

    pub(crate) fn with_texts(legend: &str, name: impl Into<String>, options: Vec<(String, String, bool)>) -> Self {
        Self {
            legend: legend.to_owned(),
            name: name.into(),
            options,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assert_harmless;

    #[test]
    fn a_value_that_no_option_has_stays_chosen() {
        let html = Select::new("Jitter", "jitter", "7m").spans(&["1h"]).to_string();
        assert!(html.contains("value=\"7m\" selected>7 minutes<"), "{html}");
        let html = Select::new("Zone", "zone", "Etc/GMT+3").zones().to_string();
        assert!(
            html.contains("selected>Etc/GMT+3<") && html.contains(">Europe/Berlin<"),
            "{html}"
        );
        let html = Boxes::new("Vaults", "vaults", &["main".into()], &["old".into()]).to_string();
        assert!(html.contains("value=\"old\" checked"), "{html}");
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| Select::new(name, name, name).names([name]).to_string());
        assert_harmless(|name| Boxes::new(name, name, &[name.to_owned()], &[]).to_string());
    }
}
