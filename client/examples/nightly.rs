//! A job that is started on every host and runs on one:
//! `cargo run -p client --example nightly -- "$(date +%F)"`, with a node at 127.0.0.1:7400.

use client::{Client, Code, Error, LockGuard};
use std::env;
use std::time::Duration;

/// The name of the lock for a job that runs at most once per period.
pub const CLEANUP: &str = "jobs/cleanup";
/// The name of the lock for a job that must complete each day. The lock's value stores the date of
/// the last completed run.
pub const REPORT: &str = "jobs/report";
/// The maximum wait of one acquire.
const WAIT: Duration = Duration::from_secs(600);

/// Runs a job unless it is running, or started less than `interval` ago, on any host. Returns
/// whether it ran.
///
/// The job is not retried if it fails or its host crashes.
pub fn at_most_once(
    client: &Client,
    interval: Duration,
    job: impl FnOnce(&LockGuard) -> Result<(), Error>,
) -> Result<bool, Error> {
    let guard = match client.lock(CLEANUP).hold_at_least(interval).try_once().acquire().wait() {
        Err(error) if error.code() == Some(Code::LockHeld) => return Ok(false),
        granted => granted?,
    };
    job(&guard)?;
    Ok(true)
}

/// Runs a job unless it has completed for this day. Returns whether it ran.
///
/// All hosts wait for the lock. If the job fails or its host crashes, the next host runs it again.
pub fn until_done(
    client: &Client,
    day: &str,
    job: impl FnOnce(&LockGuard) -> Result<(), Error>,
) -> Result<bool, Error> {
    let guard = client.lock(REPORT).wait(WAIT).acquire().wait()?;
    // Dates such as 2026-12-22 sort correctly as text.
    if guard.value().wait()? >= day.as_bytes() {
        return Ok(false);
    }
    job(&guard)?;
    guard.release_with(day).wait()?;
    Ok(true)
}

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:7400"])?;
    let day = env::args().nth(1).expect("name the day: nightly 2026-12-22");
    let job = |guard: &LockGuard| {
        println!("{} runs under fence {}", guard.name().escape_ascii(), guard.fence());
        Ok(())
    };
    // Use 50 minutes for an hourly job, so that a run that starts slightly early is not skipped.
    let cleaned = at_most_once(&client, Duration::from_secs(50 * 60), job)?;
    let reported = until_done(&client, &day, job)?;
    println!("cleaned up: {cleaned}, reported: {reported}");
    Ok(())
}
