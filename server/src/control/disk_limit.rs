//! Notices that the disk has become the limit of a node whose engines each sync their own WAL.

use super::State;
use node::data_plane::counters::wal_writes;
use node::io::executor;
use node::storage::budget::WalWrites;
use node::storage::wal::journal::Limits;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The period over which the WAL writes are judged.
const PERIOD: Duration = Duration::from_secs(10);
/// The average time of a small write from which it has probably queued behind others.
const SLOW_WRITE: Duration = Duration::from_millis(1);
/// The average number of writes in flight from which grouping them would save many.
const WRITES_IN_FLIGHT_MIN: f64 = 1.5;

/// Returns advice if group commit would have sped up the `writes` of one `period`.
fn advice(writes: WalWrites, period: Duration) -> Option<String> {
    let average_bytes = writes.bytes.checked_div(writes.count)?;
    let average_time = writes.average_time()?;
    let in_flight = writes.duration.div_duration_f64(period);

    let would_gain = average_bytes <= Limits::NODE.batch_bytes_max as u64
        && average_time >= SLOW_WRITE
        && in_flight >= WRITES_IN_FLIGHT_MIN;
    would_gain.then(|| {
        let rate = writes.count as f64 / period.as_secs_f64();
        let millis = average_time.as_secs_f64() * 1e3;
        format!(
            "its engines wait for the disk, which syncs {rate:.0} small writes a second in {millis:.1} ms each. Raise the volume's IOPS, or restart the node with --group-commit on"
        )
    })
}

/// Keeps `State::disk_advice` up to date, and logs the first advice.
pub(super) async fn watch(state: Rc<State>) {
    if state.facts.has_group_commit || state.facts.engines == 1 {
        return;
    }

    let mut has_logged = false;
    loop {
        let began = Instant::now();
        let before = wal_writes(&state.data_plane.counters());
        executor::sleep(PERIOD).await;

        let writes = wal_writes(&state.data_plane.counters()).since(before);
        let advice = advice(writes, began.elapsed());
        if let Some(text) = &advice
            && !has_logged
        {
            tracing::warn!("this node is slow, because {text}");
            has_logged = true;
        }
        state.disk_advice.replace(advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advice after a second with `count` writes.
    fn advice(count: u64, kib_each: u64, micros_each: u64) -> Option<String> {
        let duration = Duration::from_micros(count * micros_each);
        let writes = WalWrites { count, bytes: (count * kib_each) << 10, duration };
        super::advice(writes, Duration::from_secs(1))
    }

    #[test]
    fn only_small_slow_writes_that_overlap_call_for_group_commit() {
        let text = advice(3_000, 4, 2_700).unwrap();
        assert!(text.contains("3000 small writes a second in 2.7 ms each"), "{text}");

        assert_eq!(advice(0, 0, 0), None);
        assert_eq!(advice(30_000, 4, 250), None, "the disk is fast");
        assert_eq!(advice(500, 4, 1_500), None, "the load is light");
        assert_eq!(advice(500, 256, 16_000), None, "the limit is the bandwidth");
    }
}
