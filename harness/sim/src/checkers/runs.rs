//! Splits a run of calls into one entry per call. The models apply only those, and the replicas
//! must reach the same states and replies from the run.

use engine::entry::{Entry, EntryHeader, kind, run};

/// Passes each call of a run to `each`, with the run's index and time. Any other entry is passed as
/// it is. Returns the number of calls after the first.
pub(super) fn each_entry(
    entry: &Entry<'_>,
    mut each: impl FnMut(&Entry<'_>) -> Result<(), String>,
) -> Result<u64, String> {
    if entry.header.kind != kind::RUN {
        return each(entry).map(|()| 0);
    }
    let (mut previous, mut packed, mut count) = (wire::Call::NONE, Vec::new(), 0);
    for call in run::calls(entry.payload) {
        let (kind, mut body) = (call.facts().kind(), Vec::new());
        hold!(run::admits(&call.into()), "a run has {call:?}");
        call.encode(&mut body);
        call.pack(&mut previous, &mut packed);
        each(&Entry { header: EntryHeader { kind, ..entry.header }, payload: &body, ..*entry })?;
        count += 1;
    }
    hold!(count > 0 && packed == entry.payload, "a run is unreadable after {count} calls");
    Ok(count - 1)
}
