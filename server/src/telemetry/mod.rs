//! A node's telemetry: logs, Prometheus metrics, OpenTelemetry spans, CPU profiles and the status
//! document.

pub mod logs;
pub mod metrics;
pub mod otlp;
pub(crate) mod profile;
pub mod status;
