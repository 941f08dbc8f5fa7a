//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod authority {
    #[deprecated(note = "use `IssuedCertificate`")]
    pub type Issued = crate::authority::IssuedCertificate;
}

pub(crate) mod root {
    #[deprecated(note = "use `IssuedCertificate`")]
    pub type Issued = crate::authority::IssuedCertificate;
    #[deprecated(note = "use `CallerRole`")]
    pub type Standing = crate::CallerRole;
    #[deprecated(note = "use `tresor_coordinator::security::wrapping::Wrapped`")]
    pub type Wrapped = crate::wrapping::Wrapped;
}

pub(crate) mod role {
    #[deprecated(note = "use `CallerRole`")]
    pub type Standing = crate::CallerRole;
}

pub(crate) mod token {
    #[deprecated(note = "use `tresor_proto::token::JoinToken`")]
    pub type JoinToken = tresor_proto::token::JoinToken;
    #[deprecated(note = "use `tresor_proto::token::TokenError`")]
    pub type TokenError = tresor_proto::token::TokenError;
}
