//! The response header by which clients learn the addresses of all coordinators.
//!
//! Successful admin calls carry it. So does the health check, because a team console has no token of its own.

/// Its value is a list of `host:port`, separated by commas.
pub const HEADER: &str = "tresor-coordinators";

/// The path of gRPC's health check.
pub const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
