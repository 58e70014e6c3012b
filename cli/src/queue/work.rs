//! `tercet queue work`: runs a command for each message.
//!
//! Each command runs under a supervisor process. The supervisor kills the command before the
//! message can be delivered again, even if this process is stopped or killed.

use super::format::{id_of, term, with_queue_name};
use super::{Scope, topic_handle};
use crate::args::OnLost;
use crate::args::queue::Work;
use crate::output::{Failure, Output, exit};
use crate::signals::{ENDING, not_ignored};
use crate::supervisor::process_tree;
use crate::supervisor::{Ended, Moment, Outcome, Report, Supervisor, Terms};
use client::topic::{AckKind, Consumer, ConsumerOptions, Received};
use client::{Error, Pending};
use serde_json::json;
use signal_hook::iterator::Signals;
use std::io::{self, ErrorKind, Write};
use std::ops::ControlFlow;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};
use wire::text::Readable;

/// The maximum interval between checks for a signal or for the command's exit.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// The interval at which the exited processes that commands left behind are reaped.
const REAP_EVERY: Duration = Duration::from_secs(1);
/// The number of times that a delivery is extended per visibility timeout.
const EXTENSIONS: u32 = 3;
/// The supervisor's termination rules: a command whose delivery is lost is killed without a grace
/// period.
const TERMS: Terms = Terms { grace: Duration::ZERO, on_lost: OnLost::Kill, linger: None };

/// Counts the termination signals that the worker has received.
struct StopSignals {
    signals: Signals,
    count: usize,
    first_at: Option<Instant>,
}

impl StopSignals {
    /// Collects the signals that have arrived, and returns their total number so far.
    fn poll_count(&mut self) -> usize {
        self.count += self.signals.pending().count();
        if self.count > 0 && self.first_at.is_none() {
            self.first_at = Some(Instant::now());
        }
        self.count
    }

    /// Collects the signals that have arrived, and returns true if there has been any.
    fn poll_any(&mut self) -> bool {
        self.poll_count() > 0
    }

    /// Collects the signals that have arrived, and counts one that a job's supervisor has received
    /// as a request to stop this worker. A signal that reached both processes counts once.
    fn count_signal_to_supervisor(&mut self, supervised: &Outcome) {
        self.poll_count();
        if supervised.signalled {
            self.count = self.count.max(1);
        }
    }

    /// True after a second signal, or once the grace period after the first has ended.
    fn must_kill(&mut self, grace: Option<Duration>) -> bool {
        let count = self.poll_count();
        count > 1 || self.first_at.zip(grace).is_some_and(|(at, grace)| at.elapsed() >= grace)
    }
}

/// A running command and its message.
struct Job {
    message: Received,
    supervisor: Supervisor,
    begun: Moment,
    /// The time at which the last confirmed extension was requested.
    extended_at: Moment,
    extending: Option<(Moment, Pending<()>)>,
    is_overdue: bool,
}

/// A command's exit status, or else the text that is reported in its place.
type JobStatus = Result<ExitStatus, &'static str>;

/// A job whose command has exited, and whose ack or nack is in flight.
struct PendingAck {
    message: Received,
    status: JobStatus,
    /// The name of the ack or nack in the output.
    label: &'static str,
    call: Pending<()>,
}

/// The state of the loop that receives messages.
struct Intake {
    /// The number of jobs that `--count` still allows.
    jobs_left: u64,
    /// The consumer's last permanent error since a job was started. It means that a delivery was
    /// refused, so that an idle worker's queue is not empty.
    refusal: Option<Error>,
}

impl Intake {
    /// Counts a job. Its delivery succeeded, so an earlier refusal is out of date.
    fn on_job_started(&mut self) {
        self.jobs_left -= 1;
        self.refusal = None;
    }

    /// Ends the loop of a worker that has reached its idle limit. After a refused delivery the
    /// queue only seems empty, so the worker then fails with the refusal.
    fn stop_as_idle(&mut self) -> Result<ControlFlow<()>, Failure> {
        match self.refusal.take() {
            Some(refusal) => Err(refusal.into()),
            None => Ok(ControlFlow::Break(())),
        }
    }
}

struct Worker<'a> {
    work: &'a Work,
    output: &'a Output,
    stop_signals: StopSignals,
    jobs: Vec<Job>,
    pending_acks: Vec<PendingAck>,
    /// The last time at which a job was running.
    last_busy_at: Instant,
    last_reaped_at: Instant,
    ack_error: Option<Error>,
}

/// Runs the command for each message until the worker must stop, and then waits for the running
/// jobs.
pub fn work(scope: &Scope<'_>, work: &Work, output: &Output) -> Result<(), Failure> {
    let stop_signals =
        StopSignals { signals: Signals::new(not_ignored(&ENDING)?)?, count: 0, first_at: None };

    let options = ConsumerOptions {
        visibility: work.visibility,
        overflow: work.overflow,
        ..ConsumerOptions::DEFAULT
    };
    super::coverage::warn_of_deleted_default(&topic_handle(scope, &work.name), output)?;
    let mut consumer = topic_handle(scope, &work.name).consumer(options);

    let now = Instant::now();
    let mut worker = Worker {
        work,
        output,
        stop_signals,
        jobs: Vec::new(),
        pending_acks: Vec::new(),
        last_busy_at: now,
        last_reaped_at: now,
        ack_error: None,
    };
    let mut result = worker.receive(&mut consumer);

    // Stop receiving. `drain` gives back the prefetched messages, and its result is awaited below,
    // once the jobs have ended.
    let pending_drain = consumer.drain();

    // Wait for the running jobs even after an error, and return the first error.
    while worker.busy_slots() > 0 {
        worker.sleep_until_next_check();
        result = result.and(worker.advance_jobs_and_acks());
    }

    result?;
    pending_drain.wait()?;
    match worker.ack_error {
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}

impl Worker<'_> {
    /// The number of `--concurrency` slots in use. A job occupies its slot until its ack or nack is
    /// answered.
    fn busy_slots(&self) -> usize {
        self.jobs.len() + self.pending_acks.len()
    }

    /// Starts a job for each message, until `--count` jobs have started, a termination signal
    /// arrives, or the worker has been idle for the time that `--idle` allows.
    fn receive(&mut self, consumer: &mut Consumer) -> Result<(), Failure> {
        let mut intake = Intake { jobs_left: self.work.count.unwrap_or(u64::MAX), refusal: None };
        let mut pending_receive = None;
        while intake.jobs_left > 0 && !self.stop_signals.poll_any() {
            self.advance_jobs_and_acks()?;

            // Check for a signal again, because a job that has just ended may have reported one.
            let has_free_slot = self.busy_slots() < self.work.concurrency.get();
            let may_receive = has_free_slot && !self.stop_signals.poll_any();
            if !may_receive {
                self.sleep_until_next_check();
                continue;
            }

            let Some(received) = self.poll_receive(consumer, &mut pending_receive) else {
                continue;
            };
            self.note_consumer_error(consumer, &mut intake)?;
            let is_idle_too_long = self.on_received(received, &mut intake)?.is_break();
            if is_idle_too_long {
                break;
            }
        }
        Ok(())
    }

    /// Requests a message unless a request is `pending`, and waits for the answer only until the
    /// jobs must be checked again. Without an answer, returns `None` and keeps the request.
    fn poll_receive(
        &self,
        consumer: &mut Consumer,
        pending: &mut Option<client::Operation<Option<Received>>>,
    ) -> Option<Result<Option<Received>, Error>> {
        let request = pending.get_or_insert_with(|| consumer.next_or_error(POLL_EVERY));
        let answer = client::wait_timeout(request, self.poll_interval())?;
        *pending = None;
        Some(answer)
    }

    /// Prints the last error that the consumer has survived, if any, and records a permanent one.
    fn note_consumer_error(
        &self,
        consumer: &mut Consumer,
        intake: &mut Intake,
    ) -> Result<(), Failure> {
        let Some(error) = consumer.take_error() else { return Ok(()) };
        self.note_error(&error)?;
        if !error.is_transient() {
            intake.refusal = Some(error);
        }
        Ok(())
    }

    fn note_error(&self, error: &Error) -> Result<(), Failure> {
        self.output.note(&format!("tercet: continuing after an error: {error}"))
    }

    /// Handles the answer to one request for a message. Returns `Break` if no message came, and the
    /// worker has had no job for the time that `--idle` allows.
    fn on_received(
        &mut self,
        received: Result<Option<Received>, Error>,
        intake: &mut Intake,
    ) -> Result<ControlFlow<()>, Failure> {
        let is_idle_limit_reached = self.is_idle_limit_reached();
        match received {
            Ok(Some(message)) => self.start_job_or_give_back(message, intake)?,
            Ok(None) if is_idle_limit_reached => return intake.stop_as_idle(),
            Ok(None) => {}
            // Wait out a transient error, but only until the idle limit. The worker then fails,
            // because the queue may not be empty.
            Err(error) if error.is_transient() && !is_idle_limit_reached => {
                self.note_error(&error)?
            }
            Err(error) => return Err(error.into()),
        }
        Ok(ControlFlow::Continue(()))
    }

    /// True if the worker has had no job for the time that `--idle` allows.
    fn is_idle_limit_reached(&self) -> bool {
        self.busy_slots() == 0 && self.work.idle.is_some_and(|it| self.last_busy_at.elapsed() >= it)
    }

    /// Starts a job for a message, or gives the message back if a termination signal has arrived.
    fn start_job_or_give_back(
        &mut self,
        message: Received,
        intake: &mut Intake,
    ) -> Result<(), Failure> {
        let is_stopping = self.stop_signals.poll_any();
        if is_stopping {
            message.give_back().wait()?;
        } else {
            self.jobs.push(Job::start(self.work, message, self.output)?);
            intake.on_job_started();
        }
        Ok(())
    }

    /// The time until the jobs must be checked again. It is short for a new job, so that a short
    /// command's end is noticed soon.
    fn poll_interval(&self) -> Duration {
        let youngest = self.jobs.last().map_or(POLL_EVERY, |it| Moment::now().since(it.begun) / 8);
        let interval = if self.pending_acks.is_empty() { youngest } else { Duration::ZERO };
        interval.min(self.work.visibility / EXTENSIONS / 2).clamp(POLL_EVERY / 100, POLL_EVERY)
    }

    fn sleep_until_next_check(&self) {
        std::thread::sleep(self.poll_interval());
    }

    /// Extends the running jobs, acks or nacks those that have exited, and reports those whose ack
    /// or nack is answered.
    fn advance_jobs_and_acks(&mut self) -> Result<(), Failure> {
        if self.busy_slots() > 0 {
            self.last_busy_at = Instant::now();
        }

        // Each step runs even if an earlier one has failed.
        let advanced = self.advance_jobs();
        let reported = self.report_answered();
        self.reap_orphans()?;
        advanced.and(reported)
    }

    /// Acks or nacks each job that has exited, and extends the others. Handles every job even after
    /// an error, and returns the first error.
    fn advance_jobs(&mut self) -> Result<(), Failure> {
        let must_kill = self.stop_signals.must_kill(self.work.grace);
        let mut result = Ok(());

        // Go backwards, so that a removal does not shift the jobs that are still to come.
        for at in (0..self.jobs.len()).rev() {
            // If the supervisor's state cannot be read, `finish_job` waits for it and reports the
            // error.
            let has_ended = self.jobs[at].supervisor.has_ended().unwrap_or(true);
            if has_ended {
                let job = self.jobs.remove(at);
                result = result.and(self.finish_job(job));
            } else {
                self.jobs[at].extend(self.work, must_kill);
            }
        }
        result
    }

    /// Reports and removes each job whose ack or nack is answered. Handles all of them even after
    /// an error, and returns the first error.
    fn report_answered(&mut self) -> Result<(), Failure> {
        let mut result = Ok(());

        // Go backwards, so that a removal does not shift the entries that are still to come.
        for at in (0..self.pending_acks.len()).rev() {
            if let Some(answer) =
                client::wait_timeout(&mut self.pending_acks[at].call, Duration::ZERO)
            {
                let pending_ack = self.pending_acks.remove(at);
                result = result.and(self.report(&pending_ack, answer.err()));
            }
        }
        result
    }

    /// Reaps the exited processes that commands have left behind, at most once per `REAP_EVERY`.
    fn reap_orphans(&mut self) -> Result<(), Failure> {
        let was_busy_since_reap = self.last_busy_at >= self.last_reaped_at;
        if was_busy_since_reap && self.last_reaped_at.elapsed() >= REAP_EVERY {
            self.last_reaped_at = Instant::now();
            let kills_running = false;
            process_tree::reap_others(&self.running_supervisor_ids(), kills_running)?;
        }
        Ok(())
    }

    fn running_supervisor_ids(&self) -> Vec<u32> {
        self.jobs.iter().map(|it| it.supervisor.id()).collect()
    }

    /// Sends the ack or nack for a job whose supervisor has exited.
    fn finish_job(
        &mut self,
        Job { message, supervisor, is_overdue, .. }: Job,
    ) -> Result<(), Failure> {
        // If this supervisor was killed, it has no report, and the processes that it left behind
        // are killed here. The other jobs must be spared.
        let report = supervisor.finish(&self.running_supervisor_ids())?;

        // A termination signal to the supervisor also stops this worker.
        if let Some(Report::Ran(outcome)) = &report {
            self.stop_signals.count_signal_to_supervisor(outcome);
        }

        // A command without an exit status gets a text to report in its place.
        let status: JobStatus = match report {
            Some(Report::CannotRun(error)) => {
                let why = io::Error::from_raw_os_error(error);
                return Err(give_back_and_fail(self.work, &message, &why));
            }
            Some(Report::Ran(Outcome { how: Ended::Signal(_), .. })) if is_overdue => {
                Err("the command exceeded --time-limit")
            }
            Some(Report::Ran(Outcome { how, .. })) => Ok(exit_status(how)),
            Some(Report::NotStarted) => Err("the command was not started in time"),
            None => Err("the command's supervisor was killed"),
        };

        let (ack_kind, label) = self.choose_ack(status, is_overdue);
        let call = message.ack_with(ack_kind);
        self.pending_acks.push(PendingAck { message, status, label, call });
        Ok(())
    }

    /// Chooses the ack or nack for a job that has ended, and returns it with its name in the
    /// output. `is_overdue` is true if the command exceeded `--time-limit`.
    fn choose_ack(&mut self, status: JobStatus, is_overdue: bool) -> (AckKind, &'static str) {
        if status.is_ok_and(|status| status.success()) {
            return (AckKind::Ack, "acknowledged");
        }

        // Ctrl-C also kills the command, so return the message without counting a failed delivery.
        // An overdue command has failed regardless of the signal.
        let was_interrupted = self.stop_signals.poll_any() && !is_overdue;
        if was_interrupted {
            (AckKind::GiveBack, "given-back")
        } else {
            (AckKind::Backoff, "nacked")
        }
    }

    fn report(
        &mut self,
        pending_ack: &PendingAck,
        ack_error: Option<Error>,
    ) -> Result<(), Failure> {
        let error = ack_error.as_ref().map(Error::to_string);
        self.ack_error = ack_error.or(self.ack_error.take());

        let id = pending_ack.message.id;
        let outcome = if error.is_some() { "unsettled" } else { pending_ack.label };
        if self.output.json {
            let status = pending_ack.status.ok().and_then(|status| status.code());
            let reported =
                json!({ "id": id_of(id), "status": status, "outcome": outcome, "error": error });
            self.output.report(&with_queue_name(&self.work.name, reported));
        }

        let status = pending_ack.status.map_or_else(String::from, |status| status.to_string());
        self.output.note(&format!("{id} {} ({})", term(outcome), error.unwrap_or(status)))
    }
}

fn exit_status(how: Ended) -> ExitStatus {
    // A raw wait status has the signal in its lowest byte, and the exit status in the next one.
    match how {
        Ended::Signal(signal) => ExitStatus::from_raw(signal),
        Ended::Status(status) => ExitStatus::from_raw(status << 8),
    }
}

/// Returns a message to its queue because its command could not be started.
fn give_back_and_fail(work: &Work, message: &Received, why: &io::Error) -> Failure {
    if let Err(error) = message.give_back().wait() {
        return error.into();
    }
    let status = if why.kind() == ErrorKind::NotFound { exit::NOT_FOUND } else { exit::CANNOT_RUN };
    Failure::Other(status, format!("{}: {why}", work.command[0].as_encoded_bytes().readable()))
}

fn start(work: &Work, message: &Received, output: &Output) -> io::Result<Supervisor> {
    let group = String::from_utf8_lossy(&message.group).replace('\0', "\\0");
    let mut supervisor = Supervisor::start(TERMS, &work.command, output, |process| {
        process
            .env("TERCET_QUEUE", &work.name)
            .env("TERCET_MESSAGE_ID", message.id.to_string())
            .env("TERCET_MESSAGE_DELIVERY", message.delivery.to_string())
            .env("TERCET_MESSAGE_GROUP", group)
            .stdin(Stdio::piped());
    })?;

    let mut input = supervisor.take_stdin().expect("it is piped");
    let payload = message.payload.clone();
    // Write from another thread and ignore errors, because the command may never read its input.
    std::thread::spawn(move || input.write_all(&payload));
    Ok(supervisor)
}

impl Job {
    fn start(work: &Work, message: Received, output: &Output) -> Result<Job, Failure> {
        let supervisor = start(work, &message, output)
            .map_err(|why| give_back_and_fail(work, &message, &why))?;

        let begun = Moment::now();
        Ok(Job {
            message,
            supervisor,
            begun,
            extended_at: begun,
            extending: None,
            is_overdue: false,
        })
    }

    /// Extends the message's visibility timeout when that is due, and advances the supervisor's
    /// deadline to match.
    fn extend(&mut self, work: &Work, must_kill: bool) {
        let now = Moment::now();
        let visibility = work.visibility;

        let is_due = now >= self.extended_at.after(visibility / EXTENSIONS);
        let is_lost = if is_due { self.poll_extension(now, visibility) } else { false };

        self.is_overdue = work.time_limit.is_some_and(|limit| now.since(self.begun) > limit);
        if is_lost || must_kill || self.is_overdue {
            self.supervisor.revoke(Duration::ZERO);
        }

        // Tell the supervisor by when the command must be killed: before the message can be
        // delivered again. Allow only 90% of the visibility timeout, because the server's clock may
        // run faster than ours and killing the command takes time.
        let hidden_until = self.extended_at.after(visibility - visibility / 10);
        let session_until = now.after(self.message.session_remaining());
        self.supervisor.hold_until(hidden_until.min(session_until));
    }

    /// Requests an extension unless one is in flight, and checks for its answer without blocking.
    /// Returns true if the answer shows that the delivery is lost.
    fn poll_extension(&mut self, now: Moment, visibility: Duration) -> bool {
        let (asked_at, mut call) =
            self.extending.take().unwrap_or_else(|| (now, self.message.extend(visibility)));

        match client::wait_timeout(&mut call, Duration::ZERO) {
            None => self.extending = Some((asked_at, call)),
            Some(Ok(())) => self.extended_at = asked_at,
            Some(Err(Error::Refused { .. } | Error::SessionLost { .. })) => return true,
            // The extension is still due, so the next poll requests it again.
            Some(Err(_)) => {}
        }
        false
    }
}
