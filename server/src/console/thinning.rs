//! Bounds the samples of a chart.

use super::limits::{DETAILED_FOR, HISTORY_MAX, RECORD_EVERY};
use std::collections::VecDeque;
use std::time::Instant;

/// Drops the samples that are older than the history, and all but one per `RECORD_EVERY` of those
/// that are not recent.
pub fn thin<T>(samples: &mut VecDeque<T>, now: Instant, time_of: impl Fn(&T) -> Instant) {
    let mut kept_at: Option<Instant> = None;
    samples.retain(|sample| {
        let at = time_of(sample);
        let is_apart = kept_at.is_none_or(|before| at - before >= RECORD_EVERY);
        let is_kept = now - at <= DETAILED_FOR || (now - at <= HISTORY_MAX && is_apart);
        if is_kept {
            kept_at = Some(at);
        }
        is_kept
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn two_hours_of_samples_leave_the_last_hour_in_a_few_hundred() {
        let start = Instant::now();
        let mut samples = VecDeque::new();
        for second in 0..=7_200 {
            let now = start + Duration::from_secs(second);
            samples.push_back(now);
            thin(&mut samples, now, |at| *at);
        }

        let span = samples[samples.len() - 1] - samples[0];
        assert!(span <= HISTORY_MAX && span >= HISTORY_MAX - RECORD_EVERY, "{span:?}");
        assert!((240..=310).contains(&samples.len()), "{}", samples.len());
    }
}
