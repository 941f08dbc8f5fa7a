//! Formats and walks the chain of an error's causes.

use std::error::Error;

/// The error and its causes as one line, outermost first: `read the footer of pack 7: connection reset`.
pub fn chain(error: &dyn Error) -> String {
    let mut line = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        line.push_str(": ");
        line.push_str(&cause.to_string());
        next = cause.source();
    }
    line
}

/// The error and its causes, outermost first.
pub fn sources<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error: &&'a (dyn Error + 'static)| (*error).source())
}

/// The root cause, or the error itself if it has none. The outer layers of a connection error only say `transport error`.
pub fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    sources(error).last().unwrap_or(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Layer(&'static str, #[source] Option<Box<Layer>>);

    #[test]
    fn an_error_is_told_with_its_causes_from_the_outermost_to_the_innermost() {
        let reset = Layer("connection reset", None);
        assert_eq!(chain(&reset), "connection reset");
        assert_eq!(innermost(&reset).to_string(), "connection reset");
        let error = Layer(
            "restore vda",
            Some(Box::new(Layer("read pack 7", Some(Box::new(reset))))),
        );
        assert_eq!(chain(&error), "restore vda: read pack 7: connection reset");
        assert_eq!(innermost(&error).to_string(), "connection reset");
        assert_eq!(sources(&error).count(), 3);
    }
}
