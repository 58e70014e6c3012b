//! The Tercet server: everything in `tercetd` above the data plane of the `node` crate.
//!
//! | module | job |
//! |---|---|
//! | [`daemon`] | the process: subcommands, startup, shutdown and exit codes |
//! | [`config`] | settings from flags, the environment and files |
//! | `control` | the control plane's thread: background writes, status queries, signals |
//! | `http` | the HTTP transport: gateway threads, connections, their limits, health probes |
//! | `router` | dispatch of all other HTTP requests to `api` or `console` |
//! | `api` | the HTTP API and its OpenAPI document |
//! | `console` | the web console |
//! | `redis` | the Redis port |
//! | `gateway` | the clients through which `api`, `console` and `redis` reach the cluster, per thread and principal |
//! | `security` | authentication of HTTP callers, each path's access rule, and the audit log |
//! | [`telemetry`] | logs, metrics, spans, CPU profiles and the status document |
//! | `restore` | `tercetd restore` and `tercetd recover` |
//! | `manifest` | the encoding of the `MANIFEST` file |
//! | `pool` | the memory for buffers and scripts |
//! | `descriptors` | the budget of file descriptors |

#![forbid(unsafe_code)]

mod api;
pub mod config;
mod console;
mod control;
pub mod daemon;
mod descriptors;
mod gateway;
mod http;
mod manifest;
mod pool;
mod redis;
mod restore;
mod router;
mod security;
pub mod telemetry;
