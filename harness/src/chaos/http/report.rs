//! The HTTP workers' part of a run's report.

use serde::Serialize;

/// The work that the HTTP workers did, and the violations that they saw.
#[derive(Clone, Debug, Default, Serialize)]
pub struct HttpReport {
    /// Grants of locks without a session.
    pub grants_without_session: u64,
    /// Grants of locks in a session.
    pub grants_in_session: u64,
    /// Successful lock renewals.
    pub renewals: u64,
    /// Grants that a session found by listing its locks.
    pub recovered_grants: u64,
    /// Writes that the fenced resource accepted.
    pub writes: u64,
    /// Writes that it refused.
    pub late_writes: u64,
    /// Acknowledged increments.
    pub increments: u64,
    /// Acknowledged pushes.
    pub pushes: u64,
    /// Deliveries.
    pub deliveries: u64,
    /// Successful extensions of a visibility timeout.
    pub extensions: u64,
    /// Confirmed acks.
    pub acks: u64,
    /// Acknowledged increments and pushes that were deliberately sent again.
    pub repetitions: u64,
    /// Attempts without a definite answer.
    pub retries: u64,
    /// Requests whose outcome stayed unknown.
    pub unknown: u64,
    /// The number of violated guarantees.
    pub violations_total: u64,
    /// The first violations.
    pub violations: Vec<String>,
    /// Other reasons to fail the run.
    pub failures: Vec<String>,
}

impl HttpReport {
    /// The kinds of work that every run must include.
    fn work(&self) -> [(u64, &'static str); 10] {
        [
            (self.grants_without_session, "grants without a session"),
            (self.grants_in_session, "grants in a session"),
            (self.renewals, "renewals"),
            (self.writes, "fenced writes"),
            (self.increments, "increments"),
            (self.pushes, "pushes"),
            (self.repetitions, "repeated writes"),
            (self.deliveries, "deliveries"),
            (self.extensions, "extensions"),
            (self.acks, "acks"),
        ]
    }

    /// Describes each kind of work that never happened.
    pub(super) fn missing(&self) -> Vec<String> {
        let idle = self.work().into_iter().filter(|(count, _)| *count == 0);
        idle.map(|(_, what)| format!("there were no {what}")).collect()
    }

    /// The summary for the terminal.
    pub fn lines(&self) -> String {
        let work = self.work().map(|(count, what)| format!("{count} {what}")).join(", ");
        let HttpReport { late_writes, recovered_grants, retries, unknown, .. } = self;
        let text = format!(
            "http: {work}; {late_writes} late writes refused, {recovered_grants} grants found by \
             listing, {retries} retries, {unknown} unknown outcomes; {} violations",
            self.violations_total
        );
        self.violations.iter().fold(text, |text, it| text + "\nVIOLATION " + it)
    }
}
