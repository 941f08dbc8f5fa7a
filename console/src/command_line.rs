//! Writes the command that does what a form does. Pure.

use std::fmt;

use tresor_vocabulary::shell;

pub(crate) struct CommandLine(String);

impl CommandLine {
    /// `start` is the program and its verb.
    pub(crate) fn new(start: &str) -> Self {
        Self(start.to_owned())
    }

    /// `placeholder` stands for a value that the user has yet to enter.
    pub(crate) fn argument_or(self, value: &str, placeholder: &str) -> Self {
        self.argument(if value.is_empty() { placeholder } else { value })
    }

    pub(crate) fn argument(self, value: &str) -> Self {
        Self(format!("{} {}", self.0, shell::word(value)))
    }

    pub(crate) fn flag(self, name: &str, is_set: bool) -> Self {
        match is_set {
            true => Self(format!("{} --{name}", self.0)),
            false => self,
        }
    }

    /// An empty value leaves the option out.
    pub(crate) fn option(self, name: &str, value: &str) -> Self {
        match value {
            "" => self,
            value => self.flag(name, true).argument(value),
        }
    }

    pub(crate) fn options(self, name: &str, values: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        values
            .into_iter()
            .fold(self, |line, value| line.option(name, value.as_ref()))
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
