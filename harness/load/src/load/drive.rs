//! The load generator's event loop. It performs I/O, changes phases, and starts an open-loop load's
//! requests on schedule.

use super::ciphers::Ciphers;
use super::clients::topics;
use super::core::{Core, Phase};
use super::finish::{abandon, finish};
use super::record::KEY_NOT_WRITTEN;
use super::replies::heartbeat;
use super::router::{Found, Job, Router, topology};
use super::threads::StartLine;
use super::{Access, CONNECT_MAX, Go, Listener, LoadConfig, LoadError, LoadReport, Progress, Via};
use crate::cluster::Servers;
use crate::cluster::launch::pin_to_cpus;
use node::bench::streams::{Event, Streams};
use node::io::ring::{CORE_SIZES, Park};
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::Header;
use wire::message::Heartbeat;

/// The longest wait of one loop iteration.
const TURN_MAX: Duration = Duration::from_millis(50);
/// The longest wait of one loop iteration while a connection is down.
const TURN_DOWN_MAX: Duration = Duration::from_millis(2);
/// The interval between progress reports.
const PROGRESS_EVERY_NS: u64 = 100_000_000;
/// The time limit at the end of a run for the generator's request slots to release their locks and
/// messages.
const WIND_DOWN_NS: u64 = 20_000_000_000;
/// The time limit for preloading the keys.
const FILL_NS: u64 = 120_000_000_000;
/// The timer slack of the generator's thread, in nanoseconds. The kernel's default is 50 us.
const TIMER_SLACK_NS: u64 = 1_000;

struct Drive<'a> {
    config: &'a LoadConfig,
    core: Core,
    streams: Streams,
    ciphers: Ciphers,
    router: Router,
    since: Instant,
    down: usize,
    phase_end_ns: u64,
    arrival_next: u64,
    arrivals_from_ns: u64,
    heartbeat_at_ns: u64,
    progress_at_ns: u64,
}

/// Runs a load, or a part of one, in this thread. `shards` is the number of lanes.
pub(super) fn run(
    config: &LoadConfig,
    access: &Access<'_>,
    shards: u32,
    start_line: &StartLine,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let servers = &access.servers();
    pin_to_cpus(&config.cpus)?;
    // Reduce the timer slack, so that an open loop starts its requests on time. Ignore a failure,
    // which only makes that timing a little less precise.
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(TIMER_SLACK_NS));
    let run = RandomState::new().hash_one(config.seed);
    let core = Core::new(config, access, shards, run);
    if config.scenario.uses_topics() {
        topics::create(servers, &core.queues)?;
    }

    let mut drive = Drive {
        config,
        core,
        streams: Streams::new(CORE_SIZES, config.connections)?,
        ciphers: Ciphers::new(config.connections),
        router: Router::start(servers.clone(), config.connections, config.timeouts.session_ttl_ms),
        since: Instant::now(),
        down: config.connections,
        phase_end_ns: 0,
        arrival_next: 0,
        arrivals_from_ns: 0,
        heartbeat_at_ns: 0,
        progress_at_ns: 0,
    };
    let driven = drive.run(start_line, progress);
    let Drive { mut core, streams, .. } = drive;
    let enters = streams.stats().enters;
    drop(streams);
    driven.inspect_err(|_| abandon(&mut core, servers))?;

    let drained = finish(&mut core, servers)?;
    if config.scenario.uses_topics() {
        topics::delete(servers, &core.queues)?;
    }

    Ok(LoadReport {
        via: Via::Wire,
        record: core.record,
        violations: core.violations,
        misses: 0,
        reconnects: core.reconnects,
        redelivered: core.check_queue.redelivered(),
        cycles: core.check_cycles.closed(),
        victims: core.check_cycles.victims(),
        hits: None,
        drained,
        enters,
    })
}

/// Returns the cluster's shard count. While the count is being doubled, returns the final count.
pub(super) fn shards(servers: &Servers) -> Result<u32, LoadError> {
    let since = Instant::now();
    while since.elapsed() < CONNECT_MAX {
        if let Some(topology) = topology(servers).filter(|topology| topology.shards > 0) {
            return Ok(topology.layout().range(0).modulus);
        }
        sleep(TURN_MAX);
    }
    Err(LoadError::NoCluster)
}

/// Converts a duration to nanoseconds, capped so that sums cannot overflow.
fn nanos(length: Duration) -> u64 {
    u64::try_from(length.as_nanos()).unwrap_or(u64::MAX).min(u64::MAX / 4)
}

impl Drive<'_> {
    fn run(&mut self, start_line: &StartLine, progress: Listener<'_>) -> Result<(), LoadError> {
        self.connect()?;
        start_line.wait();
        self.begin()?;
        while !self.turn(progress)? {}
        Ok(())
    }

    /// Opens all of the load's connections.
    fn connect(&mut self) -> Result<(), LoadError> {
        for conn in 0..self.core.conns.len() {
            self.request_connection(conn);
        }
        let until = Instant::now() + CONNECT_MAX;
        while self.down > 0 {
            let wait_max = until.saturating_duration_since(Instant::now());
            let Some(found) = self.router.wait(wait_max) else {
                return Err(self.router.refusal().map_or(LoadError::NoCluster, LoadError::Refused));
            };
            self.install_socket(found)?;
        }
        Ok(())
    }

    fn request_connection(&mut self, conn: usize) {
        let now_ns = self.clock();
        let it = &self.core.conns[conn];
        for session in it.sessions.clone() {
            let session = &mut self.core.sessions[session as usize];
            if session.alive_ns == 0 {
                session.alive_ns = now_ns;
            }
        }
        let ids = it.sessions.clone().map(|session| self.core.sessions[session as usize].id);
        self.router.ask(Job { conn, lane: it.lane, sessions: ids.collect() });
    }

    /// Handles the result of a reconnect by the router thread. If one of the connection's sessions
    /// has ended or may have expired, replaces that session and reconnects again, because new
    /// sessions are opened only while connecting. Otherwise resumes the load on the new socket.
    fn attach(&mut self, found: Found) -> Result<(), LoadError> {
        self.core.now_ns = self.clock();
        let ended = match found.stream {
            None => self.core.sessions_refused(found.conn),
            Some(_) => self.core.replace_expired_sessions(found.conn),
        };
        if ended {
            // Replacing a session queued this connection for closing. Cancel that, because the new
            // socket was never attached to the ring.
            self.core.to_close.retain(|conn| *conn as usize != found.conn);
            self.request_connection(found.conn);
            return Ok(());
        }
        self.install_socket(found)
    }

    fn install_socket(&mut self, found: Found) -> Result<(), LoadError> {
        let Some((stream, shard)) = found.stream else { return Err(LoadError::NoCluster) };
        self.core.conns[found.conn].shard = shard;
        let (stream, session) = stream.into_parts();
        self.streams.attach(found.conn, stream.into())?;
        self.ciphers.attach(found.conn, session);
        self.down -= 1;
        self.core.on_up(found.conn);
        Ok(())
    }

    fn clock(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_nanos()).expect("a run is shorter than centuries")
    }

    /// Starts preloading the keys if the load needs that. Otherwise skips that phase.
    fn begin(&mut self) -> Result<(), LoadError> {
        self.core.now_ns = self.clock();
        if self.core.fill_depth > 0 {
            self.core.phase = Phase::Fill;
            self.phase_end_ns = self.core.now_ns + FILL_NS;
            for conn in 0..self.core.conns.len() {
                for index in self.core.slots_of(conn) {
                    self.core.fill(index as u32);
                }
            }
            return Ok(());
        }
        self.begin_wait()
    }

    /// Starts the wait for the start time, or the warm-up if there is nothing to wait for.
    fn begin_wait(&mut self) -> Result<(), LoadError> {
        let delay = self.config.start_delay()?;
        if delay.is_zero() {
            self.begin_load();
        } else {
            self.core.phase = Phase::Wait;
            self.phase_end_ns = self.core.now_ns + nanos(delay);
        }
        Ok(())
    }

    /// Starts the warm-up, and schedules the measurement.
    fn begin_load(&mut self) {
        let core = &mut self.core;
        core.phase = Phase::Warm;
        core.ops = 0;
        let warmup = nanos(self.config.warmup_left());
        let measure = nanos(self.config.measure);
        let from = core.now_ns + warmup;
        core.measure_ns = from..from + measure;
        core.record.begin(from);
        self.phase_end_ns = from;
        self.arrivals_from_ns = core.now_ns;
        self.arrival_next = 0;
        // Start slot 0 of every connection, then slot 1, and so on, so that an open-loop load
        // spreads over all connections.
        for at in 0..core.depth {
            for conn in 0..core.conns.len() {
                let index = core.slots_of(conn).start + at;
                let random = core.draw();
                core.slots[index].step = core.cycle.first(random);
                core.proceed(index as u32);
            }
        }
    }

    /// Runs one loop iteration. Returns true when the load is over.
    fn turn(&mut self, progress: Listener<'_>) -> Result<bool, LoadError> {
        self.core.now_ns = self.clock();
        let is_over = self.phases()?;
        if is_over {
            return Ok(true);
        }
        self.arrive();
        if !self.core.waiting.is_empty() {
            self.core.retry_waiting();
        }
        for conn in std::mem::take(&mut self.core.to_close) {
            self.streams.close(conn as usize)?;
        }
        if self.down > 0 {
            while let Some(found) = self.router.found() {
                self.attach(found)?;
            }
        }
        if self.core.now_ns >= self.heartbeat_at_ns {
            self.heartbeat_at_ns = self.core.now_ns + nanos(self.config.timeouts.heartbeat_every);
            self.close_silent()?;
            self.heartbeats();
        }
        if self.core.now_ns >= self.progress_at_ns {
            self.progress_at_ns = self.core.now_ns + PROGRESS_EVERY_NS;
            match progress(self.progress()) {
                Go::Stop => return Err(LoadError::Interrupted),
                Go::Finish if self.core.phase == Phase::Measure => {
                    self.core.measure_ns.end = self.core.now_ns;
                    self.phase_end_ns = self.core.now_ns;
                }
                Go::On | Go::Finish => {}
            }
        }
        self.flush()?;
        self.wait()?;
        Ok(false)
    }

    /// Enters the next phase if it is due. Returns true after the last phase.
    fn phases(&mut self) -> Result<bool, LoadError> {
        let before = self.core.phase;
        let over = self.next_phase();
        if self.core.phase != before {
            // Make a progress report due at once, because the progress callback samples the nodes'
            // resource usage when it sees a new phase.
            self.progress_at_ns = 0;
        }
        over
    }

    fn next_phase(&mut self) -> Result<bool, LoadError> {
        let now_ns = self.core.now_ns;
        match self.core.phase {
            Phase::Fill if self.core.all_idle() => self.begin_wait()?,
            Phase::Fill if now_ns > self.phase_end_ns => {
                self.core.record.error(KEY_NOT_WRITTEN);
                return Ok(true);
            }
            Phase::Wait if now_ns >= self.phase_end_ns => self.begin_load(),
            Phase::Warm if now_ns >= self.phase_end_ns => {
                self.core.phase = Phase::Measure;
                self.core.ops = 0;
                self.phase_end_ns = self.core.measure_ns.end;
            }
            Phase::Measure if now_ns >= self.phase_end_ns => {
                self.core.record.silence_until(self.core.measure_ns.end);
                let measured = self.core.measure_ns.end - self.core.measure_ns.start;
                self.core.record.measured_ns = measured;
                if let Some(rate) = self.config.rate {
                    let due = (now_ns - self.arrivals_from_ns) as f64 * rate / 1e9;
                    self.core.record.unserved = (due as u64).saturating_sub(self.arrival_next);
                }
                self.core.phase = Phase::WindDown;
                self.core.ops = 0;
                self.phase_end_ns = now_ns + WIND_DOWN_NS;
                for index in std::mem::take(&mut self.core.free) {
                    self.core.proceed(index);
                }
                self.core.end_meetings();
            }
            Phase::WindDown if self.core.all_idle() => return Ok(true),
            Phase::WindDown if now_ns > self.phase_end_ns => {
                let busy = |slot: &&super::slot::Slot| slot.state != super::slot::State::Idle;
                for _ in 0..self.core.slots.iter().filter(busy).count() {
                    self.core.record.error("unanswered");
                }
                return Ok(true);
            }
            _ => {}
        }
        Ok(false)
    }

    /// In an open-loop run, starts the operations whose scheduled time has come, while request
    /// slots are free.
    fn arrive(&mut self) {
        let Some(rate) = self.config.rate else { return };
        if self.core.phase == Phase::Fill || self.core.phase == Phase::WindDown {
            return;
        }
        while let Some(index) = self.core.free.front().copied() {
            let due_ns = self.arrivals_from_ns + (self.arrival_next as f64 * 1e9 / rate) as u64;
            if due_ns > self.core.now_ns {
                break;
            }
            self.core.free.pop_front();
            self.arrival_next += 1;
            self.core.begin(index, due_ns);
        }
    }

    /// Closes connections whose node does not even answer heartbeats. The node may be paused or
    /// partitioned, and TCP would wait for minutes.
    fn close_silent(&mut self) -> Result<(), LoadError> {
        let silence_max = nanos(self.config.timeouts.silence_max);
        for number in 0..self.core.conns.len() {
            let conn = &self.core.conns[number];
            if conn.up && self.core.now_ns.saturating_sub(conn.heard_ns) > silence_max {
                self.streams.close(number)?;
            }
        }
        Ok(())
    }

    fn heartbeats(&mut self) {
        for number in 0..self.core.conns.len() {
            let conn = &mut self.core.conns[number];
            if !conn.up {
                continue;
            }
            for number in conn.sessions.clone() {
                let session = self.core.sessions[number as usize].id;
                let request = heartbeat(number, self.core.now_ns);
                let header = Header { shard: conn.shard, ..Header::new(Heartbeat::KIND, request) };
                wire::frame(&mut conn.out, &header, |out| Heartbeat { session }.encode(out));
            }
            if !std::mem::replace(&mut conn.dirty, true) {
                self.core.dirty.push(number as u32);
            }
        }
    }

    fn progress(&self) -> Progress {
        let core = &self.core;
        let (phase, done) = match core.phase {
            Phase::Fill => ("writing keys", 0.0),
            Phase::Wait => ("waiting for the start", 0.0),
            Phase::Warm => ("warming up", 0.0),
            Phase::Measure => {
                let length = (core.measure_ns.end - core.measure_ns.start).max(1);
                let into = core.now_ns.saturating_sub(core.measure_ns.start);
                ("measuring", into as f64 / length as f64)
            }
            Phase::WindDown => ("winding down", 1.0),
        };
        Progress { phase, done, ops: core.ops }
    }

    /// Passes the encoded frames to the ring, and records their send time.
    fn flush(&mut self) -> Result<(), LoadError> {
        let mut dirty = std::mem::take(&mut self.core.dirty);
        for number in dirty.drain(..) {
            let conn = &mut self.core.conns[number as usize];
            conn.dirty = false;
            self.ciphers.send(&mut self.streams, number as usize, &mut conn.out)?;
        }
        self.core.dirty = dirty;
        if self.core.fresh.is_empty() {
            return Ok(());
        }
        let now_ns = self.clock();
        self.core.on_sent(now_ns);
        Ok(())
    }

    /// Waits for I/O on the connections, and handles the resulting events.
    fn wait(&mut self) -> Result<(), LoadError> {
        let turn_max = if self.down > 0 { TURN_DOWN_MAX } else { TURN_MAX };
        let mut until_ns = self.phase_end_ns.min(self.core.waiting_until());
        if let (Some(rate), false) = (self.config.rate, self.core.free.is_empty()) {
            let due = (self.arrival_next as f64 * 1e9 / rate) as u64;
            until_ns = until_ns.min(self.arrivals_from_ns + due);
        }
        let left = Duration::from_nanos(until_ns.saturating_sub(self.core.now_ns));
        let mut closed = Vec::new();
        let mut broken = Vec::new();
        let (core, ciphers, since) = (&mut self.core, &mut self.ciphers, self.since);
        let mut timed = false;
        self.streams.poll(Park::Watch, left.min(turn_max), |conn, event| {
            if !std::mem::replace(&mut timed, true) {
                core.now_ns = since.elapsed().as_nanos() as u64;
            }
            match event {
                Event::Received(bytes) => {
                    core.conns[conn].heard_ns = core.now_ns;
                    let bytes = ciphers.receive(conn, bytes);
                    if bytes.is_none_or(|bytes| core.on_bytes(conn, bytes).is_err()) {
                        core.record.error("nonsense");
                        broken.push(conn);
                    }
                }
                Event::Sent => {
                    let it = &mut core.conns[conn];
                    if !it.out.is_empty() && !std::mem::replace(&mut it.dirty, true) {
                        core.dirty.push(conn as u32);
                    }
                }
                Event::Closed => closed.push(conn),
            }
        })?;
        for conn in broken {
            self.streams.close(conn)?;
        }
        for conn in closed {
            self.core.on_down(conn);
            self.down += 1;
            self.request_connection(conn);
        }
        Ok(())
    }
}
