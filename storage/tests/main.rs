//! Stores as they really answer: folders, stand-ins of cloud stores, proxies, and servers that fail.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod servers;

mod answers;
mod certificates;
mod conformance;
mod copies;
mod proxy;
mod renewal;
mod storage_classes;
mod throttled;
mod versions;
