//! The HTTP workers' part of a run's report.

use serde::Serialize;

/// The work that the HTTP workers did, and the violations that they saw.
#[derive(Clone, Debug, Default, Serialize)]
pub struct HttpReport {
    /// The number of lock grants without a session.
    pub grants_without_session: u64,
    /// The number of lock grants in a session.
    pub grants_in_session: u64,
    /// The number of successful lock renewals.
    pub renewals: u64,
    /// The number of grants that a session found by listing its locks.
    pub recovered_grants: u64,
    /// The number of writes that the fenced resource accepted.
    pub writes: u64,
    /// The number of writes that the fenced resource refused for a stale fencing token.
    pub late_writes: u64,
    /// The number of acknowledged increments.
    pub increments: u64,
    /// The number of acknowledged pushes.
    pub pushes: u64,
    /// The number of message deliveries, including redeliveries.
    pub deliveries: u64,
    /// The number of successful extensions of a visibility timeout.
    pub extensions: u64,
    /// The number of acks that the server confirmed.
    pub acks: u64,
    /// The number of acknowledged increments and pushes that were deliberately sent again.
    pub repetitions: u64,
    /// The number of attempts that got no definite answer.
    pub retries: u64,
    /// The number of requests whose outcome was still unknown after all retries.
    pub unknown: u64,
    /// The number of guarantee violations that the HTTP workers detected.
    pub violations_total: u64,
    /// Descriptions of the first violations that were detected.
    pub violations: Vec<String>,
    /// Other reasons to fail the run.
    pub failures: Vec<String>,
}

impl HttpReport {
    /// Returns the count and label of each kind of operation that must occur in every run.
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

    /// Returns a message for each kind of operation whose count in this run is zero.
    pub(super) fn missing(&self) -> Vec<String> {
        let idle = self.work().into_iter().filter(|(count, _)| *count == 0);
        idle.map(|(_, what)| format!("there were no {what}")).collect()
    }

    /// Formats the report as a summary for the terminal.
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
