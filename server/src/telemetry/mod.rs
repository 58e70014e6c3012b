//! What a node reports about itself: logs, Prometheus metrics, OpenTelemetry spans and the status
//! document.

pub mod logs;
pub mod metrics;
pub mod otlp;
pub mod status;
