//! Text and JSON output, and the mapping from failures to exit statuses.
//!
//! Unprintable characters are escaped, so that they cannot control the terminal. Commands escape
//! names with [`wire::text::Readable`]. In addition, all output except a piped payload passes
//! through the `escape` module, because error messages and notes quote text from servers and files.

mod escape;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Code, Detail, Error, LockMode};
use serde_json::{Map, Value, json};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

/// The exit statuses of failures.
pub mod exit {
    /// The request was refused, or failed for a reason that has no status of its own.
    pub const FAILED: u8 = 1;
    /// The command line is wrong.
    pub const USAGE: u8 = 2;
    /// A key is missing, a queue is empty, a lock is held, or a version does not match.
    pub const NOT_THERE: u8 = 3;
    /// The cluster can't be reached, or has no leader.
    pub const UNAVAILABLE: u8 = 4;
    /// The outcome of the request is unknown.
    pub const UNKNOWN: u8 = 5;
    /// The change is still in progress after the timeout.
    pub const UNFINISHED: u8 = 6;
    /// The result could not be printed.
    pub const UNPRINTED: u8 = 7;
    /// The cluster is available, but some replicas are missing or unreachable.
    pub const DEGRADED: u8 = 8;
    /// A stale read was detected.
    pub const STALE: u8 = 9;
    /// The lock was lost while the child command was running.
    pub const LOST: u8 = 124;
    /// The child command cannot be executed.
    pub const CANNOT_RUN: u8 = 126;
    /// The child command was not found.
    pub const NOT_FOUND: u8 = 127;

    /// Returns the exit status with which a status command reports the cluster state `state`.
    pub fn of_state(state: client::survey::State) -> u8 {
        use client::survey::State;
        match state {
            State::Settled | State::Moving => 0,
            State::Degraded => DEGRADED,
            State::NoLeader | State::NoMajority => UNAVAILABLE,
        }
    }
}

/// The ANSI codes for [`Output::paint`].
pub mod colour {
    pub const BOLD: u8 = 1;
    /// The colour of errors.
    pub const RED: u8 = 31;
    /// The colour of a healthy state.
    pub const GREEN: u8 = 32;
    /// The colour of warnings.
    pub const YELLOW: u8 = 33;
    /// The colour of secondary text.
    pub const GREY: u8 = 90;
}

/// The cause of a command's failure.
#[derive(Debug)]
pub enum Failure {
    /// An error of the client library.
    Client(Error),
    /// An error of the client library, with an exit status that the user chose.
    As(u8, Error),
    /// The command line is invalid.
    Usage(String),
    /// Any other failure, as an exit status and a message.
    Other(u8, String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Client(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Other(exit::FAILED, error.to_string())
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Failure::Client(error) | Failure::As(_, error) => error.fmt(f),
            Failure::Usage(message) | Failure::Other(_, message) => message.fmt(f),
        }
    }
}

impl Failure {
    /// The exit status for this failure.
    pub fn status(&self) -> u8 {
        let error = match self {
            Failure::Client(error) => error,
            Failure::Usage(_) => return exit::USAGE,
            Failure::Other(status, _) | Failure::As(status, _) => return *status,
        };

        match (error, error.code()) {
            (Error::OutcomeUnknown { .. }, _) => exit::UNKNOWN,
            (Error::Invalid { .. }, _) => exit::USAGE,
            (Error::SessionLost { .. }, _) => exit::NOT_THERE,
            (Error::Deadline { .. } | Error::Connect { .. }, _) => exit::UNAVAILABLE,
            (_, Some(code)) if NOT_THERE.contains(&code) => exit::NOT_THERE,
            _ => exit::FAILED,
        }
    }
}

/// Converts an error's detail to JSON.
pub fn document_of(detail: &Detail<'_>) -> Value {
    match detail {
        Detail::Version(version) => json!({ "version": version }),
        Detail::Holder { fence, mode } => {
            json!({ "fence": fence, "shared": *mode == LockMode::Shared })
        }
        Detail::Permits { taken, permits } => json!({ "taken": taken, "permits": permits }),
        Detail::Circle { length, members } => {
            let members = members.iter().map(|member| {
                json!({
                    "owner": format!("{:016x}", member.owner),
                    "transaction": member.transaction.to_string(),
                    "waits_for": name(&member.lock),
                })
            });
            json!({ "transactions": length, "members": members.collect::<Vec<_>>() })
        }
        Detail::Reason(reason) => json!({ "reason": String::from_utf8_lossy(reason) }),
        Detail::InBatch { place, version } => json!({ "place": place, "version": version }),
        Detail::Subscription(full) => json!({ "subscription": name(full) }),
        // A kind of detail that this version does not know.
        _ => Value::Null,
    }
}

/// The error codes that map to [`exit::NOT_THERE`].
const NOT_THERE: &[Code] = &[
    Code::LockHeld,
    Code::LockTimeout,
    Code::NotHolder,
    Code::StaleFence,
    Code::Taken,
    Code::QueueEmpty,
    Code::TopicUnknown,
    Code::ScheduleUnknown,
    Code::SubscriptionUnknown,
    Code::NotUnique,
    Code::MessageUnknown,
    Code::StaleDelivery,
    Code::KeyUnknown,
    Code::VersionMismatch,
];

/// The output format.
#[derive(Clone, Copy)]
pub struct Output {
    pub json: bool,
    /// True if the output is a terminal and colours are not disabled.
    pub colour: bool,
}

impl Output {
    pub fn new(json: bool) -> Output {
        let colour = !json && io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Output { json, colour }
    }

    /// Wraps text in an ANSI colour code, if colours are enabled.
    pub fn paint(&self, text: &str, colour: u8) -> String {
        match self.colour {
            true => format!("\x1b[{colour}m{text}\x1b[0m"),
            false => String::from(text),
        }
    }

    fn shown(&self, document: &Value, text: &str) -> String {
        if self.json { escape::json(document) } else { escape::text(text, self.colour) }
    }

    /// Prints a result: `document` with `--json`, otherwise `text`.
    pub fn result(&self, document: &Value, text: &str) -> Result<(), Failure> {
        let text = self.shown(document, text);
        put(&mut io::stdout().lock(), &[text.as_bytes(), b"\n"])?;
        Ok(())
    }

    /// Prints the next rows of a long result, one per line, as JSON or as text.
    pub fn rows(&self, rows: impl Iterator<Item = (Value, String)>) -> Result<(), Failure> {
        let mut lines = String::new();
        for (document, text) in rows {
            lines.push_str(&self.shown(&document, &text));
            lines.push('\n');
        }
        put(&mut io::stdout().lock(), &[lines.as_bytes()])?;
        Ok(())
    }

    /// Prints a payload. With `--json`, prints `document`. Otherwise prints `note` to standard
    /// error and the bytes to standard output. The bytes are escaped only if standard output is a
    /// terminal.
    pub fn bytes(&self, document: &Value, bytes: &[u8], note: &str) -> Result<(), Failure> {
        if self.json {
            return self.result(document, "");
        }

        if !note.is_empty() {
            self.note(note)?;
        }

        let mut out = io::stdout().lock();
        if !out.is_terminal() {
            return Ok(put(&mut out, &[bytes])?);
        }

        // End with a newline, so that the shell prompt starts on its own line.
        let text = escape::payload(bytes.strip_suffix(b"\n").unwrap_or(bytes));
        Ok(put(&mut out, &[text.as_bytes(), b"\n"])?)
    }

    /// Syncs standard output to disk if it is a file, so that the printed data is durable.
    pub fn sync(&self) -> Result<(), Failure> {
        let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if out.metadata()?.is_file() {
            out.sync_all().map_err(PrintError)?;
        }
        Ok(())
    }

    /// Prints a note to standard error, except with `--json`.
    pub fn note(&self, text: &str) -> Result<(), Failure> {
        if !self.json {
            put(&mut io::stderr().lock(), &[escape::text(text, self.colour).as_bytes(), b"\n"])?;
        }
        Ok(())
    }

    /// Asks a question on the terminal. Returns true without asking if there is no terminal, or the
    /// output is JSON.
    pub fn confirm(&self, question: &str) -> Result<bool, Failure> {
        if self.json || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Ok(true);
        }

        put(&mut io::stderr().lock(), &[question.as_bytes(), b" [y/N] "])?;
        let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        Ok(["y", "yes"].iter().any(|it| answer.trim().eq_ignore_ascii_case(it)))
    }

    /// Prints a JSON report to standard error, for commands whose standard output belongs to a
    /// child process.
    pub fn report(&self, document: &Value) {
        // If this write fails, the exit status still reports the outcome.
        let _unread = put(&mut io::stderr().lock(), &[escape::json(document).as_bytes(), b"\n"]);
    }

    /// Replaces the progress line on a terminal. An empty text clears the line.
    pub fn progress(&self, text: &str) {
        if !self.json && io::stderr().is_terminal() {
            let text = escape::text(text, false);
            // Progress is optional, so a write error is ignored.
            let _unseen = put(&mut io::stderr().lock(), &[b"\r\x1b[K", text.as_bytes()]);
        }
    }

    /// Prints why a command failed, and returns its exit status.
    pub fn failure(&self, failure: &Failure) -> ExitCode {
        let status = failure.status();
        let message = wire::text::without_errno(&failure.to_string());
        let error = match failure {
            Failure::Client(error) | Failure::As(_, error) => Some(error),
            Failure::Usage(_) | Failure::Other(..) => None,
        };

        let text = if self.json {
            let mut document = json!({ "error": message, "exit": status });
            if let Some(error) = error
                && let Some(code) = error.code()
            {
                document["code"] = json!(code.number());
                document["slug"] = json!(code.slug());
                document["advice"] = json!(code.advice());
                if let Some(detail) = error.detail() {
                    document["detail"] = document_of(detail);
                }
            }
            escape::json(&document)
        } else {
            let keeps_colours = false;
            escape::text(&format!("tercet: {message}"), keeps_colours)
        };

        // If this write fails, the exit status still reports the failure.
        let _unread = put(&mut io::stderr().lock(), &[text.as_bytes(), b"\n"]);
        ExitCode::from(status)
    }
}

/// A failure to write output.
struct PrintError(io::Error);

impl From<PrintError> for Failure {
    fn from(PrintError(why): PrintError) -> Failure {
        Failure::Other(exit::UNPRINTED, format!("the result could not be printed: {why}"))
    }
}

/// Writes the pieces and flushes. A broken pipe counts as a failure, because the reader did not get
/// the data.
fn put(out: &mut impl Write, pieces: &[&[u8]]) -> Result<(), PrintError> {
    let written = pieces.iter().try_for_each(|piece| out.write_all(piece));
    written.and_then(|()| out.flush()).map_err(PrintError)
}

/// Converts a name to JSON: a string if it is valid UTF-8, otherwise an object that contains the
/// name in base64.
pub fn name(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

/// Adds `bytes` to a JSON document, as base64 in the field `{key}_base64`. If the bytes are text,
/// they are also added in the field `{key}`.
pub fn add_bytes(document: &mut Map<String, Value>, key: &str, bytes: &[u8]) {
    document.insert(format!("{key}_base64"), json!(STANDARD.encode(bytes)));
    if let Ok(text) = std::str::from_utf8(bytes) {
        document.insert(String::from(key), json!(text));
    }
}

/// Returns the bytes of a command-line argument. If the argument is `-`, reads standard input
/// instead.
pub fn argument(argument: &OsStr) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let limit = wire::limits::VALUE_BYTES_MAX as u64 + 1;
    let mut bytes = Vec::new();
    io::stdin().lock().take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Formats bytes as hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}
