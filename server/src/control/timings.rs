//! Consumes the engines' request timings: slow requests are logged, and traced requests are
//! exported as spans.

use super::{State, WeakDataPlane};
use crate::telemetry::otlp::Exporter;
use engine::timing::{TimePart, Timing, Trace};
use node::io::executor;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::{error, warn};

/// The interval at which request timings are fetched from the data threads. They are polled,
/// because waking the control thread would cost a data thread a system call.
const FETCH_EVERY: Duration = Duration::from_millis(50);
/// The minimum interval between log lines about slow requests.
const SLOW_LOGGED_EVERY: Duration = Duration::from_secs(1);

/// Starts collecting request timings from the data threads. Await the returned future to collect
/// the remaining timings and stop.
pub fn observe(state: &State) -> impl Future<Output = ()> + use<> {
    let exporter = state.facts.settings.otlp.clone().and_then(|collector| {
        Exporter::start(collector, &state.facts, Arc::clone(&state.spans))
            .inspect_err(|e| error!("span export is disabled: cannot start its thread: {e}"))
            .ok()
    });

    let data_plane = state.data_plane.clone();
    let observer = Observer {
        data_plane,
        exporter,
        slowest: None,
        logged_at: None,
        slow_total_at_last_log: 0,
    };
    let observer = Rc::new(RefCell::new(observer));
    let periodic = executor::spawn(process_periodically(Rc::clone(&observer)));

    async move {
        periodic.cancel().await;
        let mut observer = observer.borrow_mut();
        observer.process_timings();
        if let Some(exporter) = observer.exporter.take() {
            exporter.finish();
        }
    }
}

async fn process_periodically(observer: Rc<RefCell<Observer>>) {
    loop {
        executor::sleep(FETCH_EVERY).await;
        observer.borrow_mut().process_timings();
    }
}

struct Observer {
    data_plane: WeakDataPlane,
    exporter: Option<Exporter>,
    /// The slowest request since the last log line, with the number of the engine that served the
    /// request.
    slowest: Option<(u32, Timing)>,
    /// The time at which a slow request was last logged.
    logged_at: Option<Instant>,
    /// The total number of slow requests that the data threads had counted when one was last
    /// logged.
    slow_total_at_last_log: u64,
}

impl Observer {
    /// Takes the waiting timings from the data threads, and passes them to the exporter. Logs the
    /// slowest request, at most once per `SLOW_LOGGED_EVERY`.
    fn process_timings(&mut self) {
        let Some(plane) = self.data_plane.upgrade() else { return };

        for (engine, timing) in plane.take_timings() {
            if timing.is_slow && self.is_slowest_so_far(&timing) {
                self.slowest = Some((engine, timing));
            }
            if let Some(exporter) = &self.exporter {
                exporter.send(engine, timing);
            }
        }

        let may_log = self.logged_at.is_none_or(|at| at.elapsed() >= SLOW_LOGGED_EVERY);
        if may_log && let Some((engine, timing)) = self.slowest.take() {
            let slow_total: u64 = plane.counters().iter().map(|it| it.requests_slow.get()).sum();
            let slow_since_last_log = slow_total - self.slow_total_at_last_log;

            // Report at least 1. A request is counted before its timing arrives, so the last log
            // line may already have included this request in its count.
            log_slow(engine, &timing, slow_since_last_log.max(1));
            self.logged_at = Some(Instant::now());
            self.slow_total_at_last_log = slow_total;
        }
    }

    /// True if `timing` took longer than every slow request since the last log line.
    fn is_slowest_so_far(&self, timing: &Timing) -> bool {
        let Some((_, slowest)) = &self.slowest else { return true };
        timing.latency_without_wait() > slowest.latency_without_wait()
    }
}

/// Logs the slowest of `count` slow requests.
fn log_slow(engine: u32, timing: &Timing, count: u64) {
    let ms = |took: Duration| took.as_micros() as f64 / 1e3;
    let part = |part| timing.spent(part).map(ms);
    let trace = match timing.trace {
        Trace::Given(id) => Some(format!("{:032x}", u128::from_be_bytes(id))),
        Trace::None | Trace::Sampled => None,
    };

    warn!(
        kind = timing.facts.message.name,
        total_ms = ms(timing.ended.since(timing.began())),
        edge_ms = part(TimePart::Edge),
        read_ms = part(TimePart::Read),
        propose_ms = part(TimePart::Propose),
        commit_ms = part(TimePart::Commit),
        apply_ms = part(TimePart::Apply),
        reply_ms = part(TimePart::Reply),
        refused = timing.refusal.map(|code| code.slug()),
        group = timing.entry.map(|(group, _)| group.0),
        shard = timing.entry.map(|(group, _)| tracing::field::display(group.label())),
        engine,
        trace,
        slowest_of = count,
        "a request was slow"
    );
}
