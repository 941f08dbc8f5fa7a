//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod damage {
    #[deprecated(note = "use `DamageDecodeError`")]
    pub use crate::damage::DamageDecodeError as NoDamage;
}

pub(crate) mod root {
    #[deprecated(note = "use `tresor_vocabulary::ids`")]
    pub use tresor_vocabulary::ids;
}

pub(crate) mod points {
    #[deprecated(note = "use `PointChoice`")]
    pub type Chosen = crate::points::PointChoice;
}

pub(crate) mod tls_accept {
    #[deprecated(note = "use `HandshakeBounds`")]
    pub type HandshakeLimits = crate::tls::HandshakeBounds;
}

pub(crate) mod tls_inside {
    #[deprecated(note = "use `InProcessConnector`")]
    pub type Doorway = crate::tls::inside::InProcessConnector;
    #[deprecated(note = "use `InProcessIncoming`")]
    pub type InsideIncoming = crate::tls::inside::InProcessIncoming;
}

pub(crate) mod tls {
    #[deprecated(note = "use `HandshakeBounds`")]
    pub type HandshakeLimits = crate::tls::HandshakeBounds;
}

/// Released versions had `Eq` and `Hash` for these messages. prost does not derive them for the fields that were added since.
mod traits {
    use std::hash::{Hash, Hasher};

    use crate::v1::{ExplainResponse, VaultKeyFile};

    impl Eq for ExplainResponse {}

    impl Hash for ExplainResponse {
        fn hash<H: Hasher>(&self, state: &mut H) {
            (&self.what, &self.because, &self.zone, &self.conditions).hash(state);
        }
    }

    impl Eq for VaultKeyFile {}

    impl Hash for VaultKeyFile {
        fn hash<H: Hasher>(&self, state: &mut H) {
            (&self.text, &self.slot).hash(state);
        }
    }
}
