//! The Redis clients' part of a run's report.

use crate::checks::{VIOLATIONS_KEPT_MAX, Violations};
use serde::Serialize;
use std::collections::BTreeMap;

/// The work that the Redis clients did, and the violations that they saw.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RedisReport {
    /// The number of lock grants.
    pub grants: u64,
    /// The number of successful lock extensions.
    pub extensions: u64,
    /// The number of successful lock releases.
    pub releases: u64,
    /// The number of attempts to release a lock that had already expired.
    pub late_releases: u64,
    /// The number of acknowledged writes of a register.
    pub sets: u64,
    /// The number of acknowledged increments.
    pub increments: u64,
    /// The number of checked reads of a register or a counter.
    pub reads: u64,
    /// The number of connections that were opened.
    pub connections: u64,
    /// The number of commands that could not be sent, or whose error said that they were not
    /// applied.
    pub refused: u64,
    /// The number of commands with an unknown outcome.
    pub unknown: u64,
    /// The number of error replies of each expected kind.
    pub errors: BTreeMap<&'static str, u64>,
    /// The total number of violations found, including those not kept in `violations`.
    pub violations_total: u64,
    /// Descriptions of the first violations found, up to a fixed limit.
    pub violations: Vec<String>,
    /// Problems that fail the run although they violate no guarantee.
    pub failures: Vec<String>,
}

impl RedisReport {
    /// Records a problem that fails the run but violates no guarantee.
    pub(super) fn fail(&mut self, what: String) {
        if self.failures.len() < VIOLATIONS_KEPT_MAX && !self.failures.contains(&what) {
            self.failures.push(what);
        }
    }

    /// Completes the report: adds `violations`, and records a failure for each kind of operation
    /// that the clients never performed.
    pub(super) fn finish(mut self, violations: &Violations) -> RedisReport {
        self.violations_total = violations.total;
        self.violations = violations.first.iter().map(ToString::to_string).collect();
        let idle = self.work().into_iter().filter(|(count, _)| *count == 0);
        self.failures.extend(idle.map(|(_, what)| format!("there were no {what}")));
        self
    }

    /// Returns the count and label of each kind of operation that must occur in every run.
    fn work(&self) -> [(u64, &'static str); 6] {
        [
            (self.grants, "grants"),
            (self.extensions, "extensions"),
            (self.releases, "releases"),
            (self.sets, "SETs"),
            (self.increments, "increments"),
            (self.reads, "reads"),
        ]
    }

    /// The summary for the terminal.
    pub fn lines(&self) -> String {
        let work = self.work().map(|(count, what)| format!("{count} {what}")).join(", ");
        let errors = self.errors.iter().map(|(kind, count)| format!(", {count} {kind}"));
        let RedisReport { late_releases, connections, refused, unknown, .. } = self;
        let text = format!(
            "redis: {work}; {late_releases} releases after expiry, {connections} connections, \
             {refused} commands not applied, {unknown} unknown outcomes{}; {} violations",
            errors.collect::<String>(),
            self.violations_total
        );
        self.violations.iter().fold(text, |text, it| text + "\nVIOLATION " + it)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_work_that_never_happened_is_a_failure() {
        let failures = |report: RedisReport| report.finish(&Violations::default()).failures;
        assert_eq!(failures(RedisReport::default()).len(), 6);
        let values = RedisReport { sets: 1, increments: 1, reads: 1, ..RedisReport::default() };
        let without_releases = RedisReport { grants: 1, extensions: 1, ..values };
        assert_eq!(failures(without_releases), ["there were no releases"]);
    }
}
