//! TLS, credentials, permissions, quotas and the audit log, on real processes.

mod audit;
mod bad;
mod bench;
mod console;
mod external;
mod identities;
mod peers;
mod prefixes;
mod profile;
mod quotas;
mod requests;
mod rotation;
mod routes;
mod secure;
mod setup;
mod steady;
mod storm;
mod switch;
mod tokens;
