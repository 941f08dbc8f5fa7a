//! Why an attempt of a job failed, as its worker reports it in a [`FailRequest`].

use tresor_vocabulary::failure::Kind;

use crate::v1::FailRequest;

/// The wire name of [`Kind::Lost`]: the worker reports that it is stopping. The coordinator treats it as unreachable, without waiting for a timeout.
const STOPPING: &str = "stopping";

impl FailRequest {
    /// The wire name of an error kind.
    pub fn word_of(kind: Kind) -> &'static str {
        match kind {
            Kind::Lost => STOPPING,
            kind => kind.word(),
        }
    }

    /// The reported error kind. An unknown name counts as a bug in one of the two programs.
    pub fn kind(&self) -> Kind {
        match (self.kind.as_str(), Kind::of(&self.kind)) {
            (STOPPING, _) => Kind::Lost,
            // No worker can report this about itself.
            (_, None | Some(Kind::Lost)) => Kind::Bug,
            (_, Some(kind)) => kind,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(word: &str) -> Kind {
        let request = FailRequest {
            kind: word.to_owned(),
            ..FailRequest::default()
        };
        request.kind()
    }

    #[test]
    fn every_kind_of_failure_survives_the_way_and_a_word_that_is_none_is_a_defect() {
        for of in Kind::ALL {
            assert_eq!(kind(FailRequest::word_of(of)), of);
        }
        assert_eq!(kind("stopping"), Kind::Lost);
        for other in ["", "lost", "Retry"] {
            assert_eq!(kind(other), Kind::Bug, "{other}");
        }
    }
}
