//! Limits for requests, checked on their bytes before a parser builds values.
//!
//! A limit of bytes is not enough: two bytes on the wire can become hundreds in memory. `docs/reference/api.md` lists all limits.

pub mod json;
pub mod protobuf;
