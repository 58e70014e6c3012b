//! The metrics of TLS, credentials, quotas and the audit log. No label names a principal.

use super::Families;
use crate::telemetry::status::Gathered;
use engine::status::AccessStatus;
use node::data_plane::counters::{Count, Counters};
use std::fmt;

/// Writes all security metrics.
pub(super) fn encode(gathered: &Gathered, out: &mut Families<'_>) -> fmt::Result {
    state(gathered, out)?;
    counters(gathered, out)
}

fn sum_over_threads(gathered: &Gathered, read: fn(&Counters) -> &Count) -> u64 {
    gathered.counters.iter().map(|core| read(core).get()).sum()
}

/// Encodes the gauges of the security mode, the certificates and the access policy.
fn state(gathered: &Gathered, out: &mut Families<'_>) -> fmt::Result {
    let security = &gathered.security;
    let mode = [([("mode", security.mode.to_string())], 1.0)];
    out.gauge("security_info", "The security mode, as a label; always 1", mode)?;

    let expiries = security.certificates.iter().map(|certificate| {
        let labels = [("kind", certificate.kind.to_owned()), ("name", label(&certificate.name))];
        (labels, certificate.expires_unix_ms as f64 / 1e3)
    });
    let help = "Unix time at which a certificate in use expires";
    out.gauge("tls_certificate_expiry_timestamp_seconds", help, expiries)?;

    for (name, help, number) in [
        (
            "tls_reload_failing",
            "1 while a changed node secret, certificate or key file cannot be loaded",
            f64::from(security.reload_error.is_some()),
        ),
        (
            "tls_handshakes_waiting",
            "TLS handshakes on the wire port that wait for their share of CPU time",
            sum_over_threads(gathered, |it| &it.tls_handshakes_waiting) as f64,
        ),
        (
            "peer_links_plain",
            "Established peer connections without TLS, on a node that is not open",
            sum_over_threads(gathered, |it| &it.links_plain) as f64,
        ),
        (
            "auth_policy_version",
            "Version of the policy of principals and roles that this node enforces",
            gathered.policy_version() as f64,
        ),
        (
            "auth_policy_staleness_seconds",
            "Time since the meta shard's leader was last heard; revocations since then may be unknown here",
            gathered.policy_staleness().as_secs_f64(),
        ),
    ] {
        out.single_gauge(name, help, number)?;
    }
    Ok(())
}

/// Encodes the counters of handshakes, refusals and lost audit records.
fn counters(gathered: &Gathered, out: &mut Families<'_>) -> fmt::Result {
    let http = gathered.security.http;
    let thread_sum = |read| sum_over_threads(gathered, read);
    let engine_sum = |read: fn(&AccessStatus) -> u64| -> u64 {
        gathered.engines.iter().map(|engine| read(&engine.access)).sum()
    };

    // Each of these counters has one series for the wire port, and one for the HTTP port.
    let refused =
        thread_sum(|it| &it.credentials_refused) + engine_sum(|it| it.credentials_refused);
    for (name, help, on_wire, on_http) in [
        (
            "tls_handshakes",
            "Completed TLS handshakes",
            thread_sum(|it| &it.tls_handshakes),
            http.handshakes,
        ),
        (
            "tls_handshakes_failed",
            "TLS handshakes that failed or timed out",
            thread_sum(|it| &it.tls_handshakes_failed),
            http.handshakes_failed,
        ),
        (
            "tls_plain_text_refused",
            "Connections refused because they did not use TLS",
            thread_sum(|it| &it.plain_text_refused),
            http.plain_text_refused,
        ),
        (
            "auth_credentials_refused",
            "Wire connections and HTTP requests refused for a missing, expired or revoked credential",
            refused,
            http.credentials_refused,
        ),
        (
            "auth_denials",
            "Requests refused for a missing permission; an engine's refusal of an HTTP request counts as wire",
            engine_sum(|it| it.denials),
            http.denials,
        ),
    ] {
        out.counter(
            name,
            help,
            [([("port", "wire")], on_wire as f64), ([("port", "http")], on_http as f64)],
        )?;
    }

    let quotas = [
        ("connections", engine_sum(|it| it.quota_refusals.connections) + http.quota_refusals),
        ("requests", engine_sum(|it| it.quota_refusals.requests)),
        ("bytes", engine_sum(|it| it.quota_refusals.bytes)),
        ("locks", engine_sum(|it| it.quota_refusals.locks)),
        ("waiters", engine_sum(|it| it.quota_refusals.waiters)),
        ("share", engine_sum(|it| it.quota_refusals.shares)),
    ];
    let rows = quotas.map(|(quota, count)| ([("quota", quota)], count as f64));
    out.counter(
        "auth_quota_refusals",
        "Connections and requests refused at a principal's quota",
        rows,
    )?;

    let lost = gathered.security.audit_lost + thread_sum(|it| &it.audit_dropped);
    out.single_counter(
        "audit_records_lost",
        "Audit records that could not be queued or written",
        lost as f64,
    )
}

/// Returns a certificate's name as a metric label value. Characters that would need escaping become
/// `_`.
fn label(name: &str) -> String {
    name.replace(|it: char| it.is_control() || it == '"' || it == '\\', "_")
}
