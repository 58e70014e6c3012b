//! The audit log: one record for each administrative action, forced release, backup and login, and
//! for a sample of denials.
//!
//! Records go to the file that `--audit-log` names, as JSON lines, or else to the node's log under
//! the target `audit`. A thread of its own writes the file, so a slow disk delays no request.
//! Records that cannot be queued or written are counted.

use super::{Caller, lock, unix_ms};
use crate::config::{Config, ConfigError, SecurityMode};
use crate::telemetry::logs::AUDIT_TARGET;
use crossbeam::channel::{Receiver, Sender};
use engine::audit::{Event, Outcome};
use serde::Serialize;
use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tracing::{info, warn};
use wire::Code;

/// The maximum number of audit records that may be queued for writing.
const QUEUED_MAX: usize = 4_096;
/// The maximum number of denials that are recorded per second.
const DENIALS_PER_SECOND: u32 = 10;
/// The maximum time for which a stopping node waits for queued records to be written.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

/// A node's audit log.
pub struct Audit {
    node: u32,
    sink: Sink,
    denials: Mutex<Sampler>,
    lost: Arc<AtomicU64>,
}

enum Sink {
    Off,
    Log,
    File(Sender<Job>),
}

enum Job {
    Write(String),
    /// A flush request. The writer drops this sender once all earlier records are written.
    Flush(Sender<()>),
}

/// One line of the audit log file.
#[derive(Serialize)]
struct Record<'a> {
    time: String,
    node: u32,
    principal: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<SocketAddr>,
    action: &'a str,
    object: &'a str,
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<u64>,
}

fn event_of(caller: &Caller, action: &'static str, target: &str, outcome: Outcome) -> Event {
    let principal = caller.name().into();
    let token = caller.identity().and_then(|it| it.token);
    Event { principal, token, action, target: target.into(), outcome, skipped: 0 }
}

impl Audit {
    pub(super) fn open(config: &Config) -> Result<Audit, ConfigError> {
        let lost = Arc::<AtomicU64>::default();
        let sink = match &config.security.audit_log {
            Some(path) => Writer::start(path, Arc::clone(&lost))
                .map(Sink::File)
                .map_err(|why| ConfigError::AuditLog { path: path.clone(), why })?,
            None if config.security.mode == SecurityMode::Open => Sink::Off,
            None => Sink::Log,
        };

        let denials = Mutex::new(Sampler { since: Instant::now(), taken: 0, skipped: 0 });
        Ok(Audit { node: config.node.0, sink, denials, lost })
    }

    /// Records an engine's event.
    pub fn record(&self, event: &Event) {
        self.write(event, None);
    }

    /// Records a login or a logout at the console.
    pub fn console(&self, caller: &Caller, action: &'static str) {
        self.action(caller, action, "console", Outcome::Done);
    }

    /// Records an action at the HTTP or Redis port. Engines cannot record it fully, because they
    /// know neither the caller's token nor its address.
    pub fn action(&self, caller: &Caller, action: &'static str, target: &str, outcome: Outcome) {
        self.write(&event_of(caller, action, target, outcome), caller.address);
    }

    /// Records a refused HTTP request, unless too many were refused in this second.
    pub(super) fn http_denied(&self, caller: &Caller, route: &str, code: Code) {
        self.denied(caller, "http request", route, code);
    }

    /// Records a refused action, unless `DENIALS_PER_SECOND` refusals were already recorded in this
    /// second.
    pub(super) fn denied(&self, caller: &Caller, action: &'static str, target: &str, code: Code) {
        self.write_sampled(
            || event_of(caller, action, target, Outcome::Denied(code)),
            caller.address,
        );
    }

    /// Writes a refusal's event, if it is in the sample.
    pub(super) fn write_sampled(&self, event: impl FnOnce() -> Event, address: Option<SocketAddr>) {
        let Some(skipped) = lock(&self.denials).take(Instant::now()) else { return };
        self.write(&Event { skipped, ..event() }, address);
    }

    /// The number of records that could not be written.
    pub fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }

    /// Waits a short time for the queued records to reach the file.
    pub fn flush(&self) {
        let Sink::File(jobs) = &self.sink else { return };

        let (done, wait) = crossbeam::channel::bounded(0);
        let queued = jobs.send_timeout(Job::Flush(done), FLUSH_WITHIN);
        if queued.is_ok() {
            let _dropped_or_late = wait.recv_timeout(FLUSH_WITHIN);
        }
    }

    /// Sends an event to the configured sink. A record that does not fit the queue of the audit
    /// file is counted as lost.
    fn write(&self, event: &Event, address: Option<SocketAddr>) {
        let principal = &*event.principal;
        let action = event.action;
        let object = &*event.target;
        let outcome = event.outcome.as_str();
        let error = event.outcome.code().map(Code::slug);
        let skipped = Some(event.skipped).filter(|it| *it > 0);
        let token = event.token.map(|hash| hash.to_string());

        match &self.sink {
            Sink::Off => {}
            // The fields may contain names that a client chose. A line break in one cannot forge a
            // log line, because both the text and the JSON log format quote and escape `str`
            // fields.
            Sink::Log => {
                let address = address.map(tracing::field::display);
                info!(target: AUDIT_TARGET, principal, token, address, action, object, outcome, error, skipped, "audit");
            }
            Sink::File(jobs) => {
                let record = Record {
                    time: timestamp(unix_ms()),
                    node: self.node,
                    principal,
                    token,
                    address,
                    action,
                    object,
                    outcome,
                    error,
                    skipped,
                };
                let line = serde_json::to_string(&record).expect("a record is plain values");

                let queued = jobs.try_send(Job::Write(line + "\n"));
                if queued.is_err() {
                    self.lost.fetch_add(1, Relaxed);
                }
            }
        }
    }
}

/// Formats Unix milliseconds as an RFC 3339 timestamp in UTC.
fn timestamp(unix_ms: u64) -> String {
    let time =
        i64::try_from(unix_ms).ok().and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
    format!("{:.3}", time.unwrap_or_default())
}

/// A rate limiter that admits the first `DENIALS_PER_SECOND` denials of each second, and counts
/// those that it skips.
struct Sampler {
    since: Instant,
    taken: u32,
    skipped: u64,
}

impl Sampler {
    /// Decides whether to record an event. Returns the number of events skipped since the last
    /// recorded one, or `None` to skip this event too.
    fn take(&mut self, now: Instant) -> Option<u64> {
        if now.saturating_duration_since(self.since) >= Duration::from_secs(1) {
            self.since = now;
            self.taken = 0;
        }

        if self.taken == DENIALS_PER_SECOND {
            self.skipped += 1;
            return None;
        }
        self.taken += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

/// The thread that appends records to the audit log file.
struct Writer {
    path: PathBuf,
    file: File,
    lost: Arc<AtomicU64>,
    /// True if the last write failed. It may have left a partial line, so the next record starts
    /// with a newline.
    has_failed: bool,
}

impl Writer {
    fn start(path: &Path, lost: Arc<AtomicU64>) -> io::Result<Sender<Job>> {
        let writer =
            Writer { path: path.to_owned(), file: append_to(path)?, lost, has_failed: false };
        let (sender, jobs) = crossbeam::channel::bounded(QUEUED_MAX);
        std::thread::Builder::new().name("tercet-audit".into()).spawn(move || writer.run(&jobs))?;
        Ok(sender)
    }

    fn run(mut self, jobs: &Receiver<Job>) {
        for job in jobs {
            match job {
                Job::Write(line) => self.write(&line),
                Job::Flush(done) => drop(done),
            }
        }
    }

    /// Appends a record to the audit file. Only the first of consecutive failures is logged.
    fn write(&mut self, line: &str) {
        let inode = |it: std::fs::Metadata| (it.dev(), it.ino());
        let inode_at_path = std::fs::metadata(&self.path).map(inode).ok();
        let is_rotated = inode_at_path != self.file.metadata().map(inode).ok();

        // Reopen the path if log rotation has moved the file. If that fails, keep writing to the
        // rotated file.
        if is_rotated && let Ok(file) = append_to(&self.path) {
            self.file = file;
        }

        // A failed write may have left a partial line, so start a new one.
        let line = [if self.has_failed { "\n" } else { "" }, line].concat();
        let written = self.file.write_all(line.as_bytes());
        if let Err(why) = &written {
            self.lost.fetch_add(1, Relaxed);
            if !self.has_failed {
                warn!("cannot write the audit log {:?}, so records are lost: {why}", self.path);
            }
        }
        self.has_failed = written.is_err();
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o640).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
    use node::testing::TempDir;
    use serde_json::Value;

    fn audit(path: &Path) -> Result<Audit, ConfigError> {
        let settings = Settings { audit_log: Some(path.into()), ..Settings::default() };
        Audit::open(&Config::resolve(settings).unwrap())
    }

    fn record(audit: &Audit, target: &str) {
        let (principal, target) = ("ops".into(), target.into());
        let outcome = Outcome::Failed(Code::StaleFence);
        audit.record(&Event {
            principal,
            token: None,
            action: "revoke lock",
            target,
            outcome,
            skipped: 0,
        });
        audit.flush();
    }

    fn lines(path: &Path) -> Vec<Value> {
        let text = std::fs::read_to_string(path).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn a_name_with_line_breaks_and_quotes_stays_one_field_of_one_line() {
        let dir = TempDir::new();
        let (path, name) = (dir.path().join("audit"), "a\"}\n{\"principal\":\"admin\x1b[2J");
        record(&audit(&path).unwrap(), name);
        let [line] = &lines(&path)[..] else { panic!("not one line") };
        assert_eq!((&line["principal"], &line["object"]), (&"ops".into(), &name.into()));
        assert_eq!((&line["outcome"], &line["error"]), (&"failed".into(), &"stale-fence".into()));
    }

    #[test]
    fn records_go_to_a_new_file_after_a_rotation() {
        let dir = TempDir::new();
        let (path, rotated) = (dir.path().join("audit"), dir.path().join("audit.1"));
        let audit = audit(&path).unwrap();
        record(&audit, "before");
        std::fs::rename(&path, &rotated).unwrap();
        record(&audit, "after");
        let objects = |path| lines(path).iter().map(|it| it["object"].clone()).collect::<Vec<_>>();
        assert_eq!([objects(&rotated), objects(&path)], [["before"], ["after"]]);
    }

    #[test]
    fn a_file_that_cannot_be_created_stops_the_start() {
        let dir = TempDir::new();
        let why = audit(&dir.path().join("absent/audit")).err().unwrap().to_string();
        assert!(why.starts_with("E144 ") && why.contains("absent/audit"), "{why}");
    }

    #[test]
    fn the_first_denial_of_a_second_counts_those_that_were_skipped() {
        let start = Instant::now();
        let mut sampler = Sampler { since: start, taken: 0, skipped: 0 };
        assert_eq!((0..25).filter_map(|_| sampler.take(start)).count(), 10);
        let later = start + Duration::from_secs(1);
        assert_eq!([sampler.take(later), sampler.take(later)], [Some(15), Some(0)]);
    }

    #[test]
    fn times_have_milliseconds_and_are_in_utc() {
        assert_eq!(timestamp(86_400_000), "1970-01-02T00:00:00.000Z");
    }
}
