//! Golden-file tests of the state machine. Each script tests one behaviour, which its file name
//! states, and records the replies to its calls.
//!
//! `acquire 2 l wait=500` is a call by session 2. Its outcome, immediate or later, is labelled with
//! the session and the call number, as in `2/1`. Every script runs a second time with a snapshot
//! and restore after each command, and must give the same output.
//! `UPDATE_GOLDENFILES=1 cargo test -p engine machine::tests::script` regenerates the outputs;
//! review the diff.

use super::kit::*;
use crate::machine::{Applied, Machine, MachineConfig, Outcome, ReadAt, View};
use crate::secret::Secret;
use crate::time::millis;
use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use std::error::Error;
use std::fmt::Write as _;
use std::str::FromStr;
use wire::command::Encoded;
use wire::message::*;
use wire::{Call, Kind};

type Failure = Box<dyn Error>;

/// Selects whether the state machine is restored from a snapshot after each command of a script.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Between {
    Nothing,
    Restore,
}

struct Play {
    kit: Kit,
    between: Between,
}

impl Runner for Play {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Failure> {
        let mut args = command.consume_args();
        let mut said = self.perform(&command.name, &mut args)?;
        args.reject_next()?;
        for (session, sequence, outcome) in self.kit.wakes() {
            writeln!(said, "{session}/{sequence} is told: {}", self.describe(outcome))?;
        }
        if self.between == Between::Restore {
            self.restore()?;
        }
        Ok(said)
    }
}

impl Play {
    fn new(between: Between) -> Play {
        Play { kit: machine(CONFIG.cache_bytes_max), between }
    }

    fn perform(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        match name {
            // Starts an empty state machine with the given cache budget.
            "machine" => self.kit = machine(number(args, "bytes")?.unwrap_or(1 << 20)),
            // Starts an empty state machine at the given feature level.
            "level" => {
                let level = crate::level::Level(word(args)?.parse()?);
                self.kit = Kit::at(level, self.kit.machine.config);
            }
            // Advances time without applying an entry.
            "pass" => self.kit.now = self.kit.now + millis(word(args)?.parse()?),
            // Advances time, and ticks to fire the due timers.
            "tick" => self.kit.tick(word(args)?.parse()?),
            "open" => {
                let (n, ttl_ms) = (word(args)?.parse()?, number(args, "ttl")?);
                let applied = self.kit.open_for(n, ttl_ms.unwrap_or(TTL_MS));
                return Ok(format!("{n} opens: {}\n", self.describe_applied(applied)));
            }
            "close" => {
                let n = word(args)?.parse()?;
                let applied = self.kit.close(n);
                return Ok(format!("{n} closes: {}\n", self.describe_applied(applied)));
            }
            "renew" => {
                let n = word(args)?.parse()?;
                self.kit.renew(&[n]);
            }
            "restore" => self.restore()?,
            "get" => {
                let key = word(args)?;
                return Ok(match self.kit.machine.get(key.as_bytes(), self.kit.now) {
                    View::Entry { version, value } => {
                        format!("{} at version {version}\n", String::from_utf8_lossy(value))
                    }
                    View::Refused(_) => "nothing\n".into(),
                    View::Due => "its time is over\n".into(),
                    _ => return Err("a line is shown in place".into()),
                });
            }
            "value" => {
                let (mut body, name) = (Vec::new(), word(args)?.as_bytes());
                LockValue { name }.encode(&mut body);
                let ask = Encoded { kind: LockValue::KIND, body: &body };
                let at = ReadAt { clock: self.kit.now, tenure: 0 };
                return Ok(match self.kit.machine.read(None, &ask.read(), at) {
                    View::Entry { version: 0, .. } => "none\n".into(),
                    View::Entry { version, value } => {
                        format!("{} of fence {version}\n", String::from_utf8_lossy(value))
                    }
                    other => format!("{other:?}\n"),
                });
            }
            "status" => {
                let s = self.kit.machine.status();
                let (ready, hidden, delayed) =
                    (s.messages_ready, s.messages_in_flight, s.messages_delayed);
                return Ok(format!(
                    "{} sessions; {} locks, {} wait; {} queues: {ready} ready, {hidden} in flight, {delayed} delayed; \
                     {} lines\n",
                    s.sessions, s.locks, s.lock_waiters, s.queues, s.cache_entries
                ));
            }
            _ => return self.call(name, args),
        }
        Ok(String::new())
    }

    /// Runs a script command that makes a call on behalf of a session.
    fn call(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        let n: u8 = word(args)?.parse()?;
        let sequence = match number(args, "call")? {
            Some(sequence) => sequence,
            None => self.kit.next(n),
        };
        // `answered=N` declares that the client has received or abandoned all its calls below N.
        let answered_below = number(args, "answered")?.unwrap_or(0);
        let call = Call { session: id(n).0, sequence, answered_below };
        let mut body = Vec::new();
        let (lock, fence) = (args.take_key("under"), number(args, "fence")?.unwrap_or(0));
        let mut kind = request(call, name, args, &mut body)?;
        if let Some(lock) = lock {
            let (request, name) = (std::mem::take(&mut body), lock.as_bytes());
            LockGuarded { call, fence, kind: kind.0, name, request: &request }.encode(&mut body);
            kind = LockGuarded::KIND;
        }
        let applied = self.kit.apply(kind, &body);
        Ok(format!("{n}/{sequence}: {}\n", self.describe_applied(applied)))
    }

    /// Restores the state machine from its snapshot with a different hash secret, as another
    /// process would.
    fn restore(&mut self) -> Result<(), Failure> {
        let (kit, mut bytes) = (&mut self.kit, Vec::new());
        kit.machine.snapshot_whole(&mut bytes);
        let before = kit.snapshot();
        let secret = Secret::new([bytes.len() as u8; 16]);
        kit.machine = Machine::restore(MachineConfig { secret, ..kit.machine.config }, &bytes)?;
        kit.machine.verify();
        assert!(kit.snapshot() == before, "a restored state is the same");
        Ok(())
    }

    fn describe_applied(&self, applied: Applied) -> String {
        match applied {
            Applied::Done(outcome) => self.describe(outcome),
            Applied::Waiting => "waits".into(),
            Applied::Nothing => "nothing".into(),
        }
    }

    fn describe(&self, outcome: Outcome) -> String {
        match outcome {
            Outcome::Deliveries(_) | Outcome::Receipts(_) => unreachable!("no script has topics"),
            Outcome::Results(_) => unreachable!("no script has steps"),
            Outcome::Done { token: 0 } => "done".into(),
            Outcome::Done { token } => format!("done {token}"),
            Outcome::Delivered { id, delivery } => {
                let view = self.kit.machine.delivery((id, delivery));
                let payload = view
                    .map_or("gone".into(), |it| String::from_utf8_lossy(it.body.unwrap().payload));
                format!("message {id}, delivery {delivery}: {payload}")
            }
            Outcome::Refused { code, detail: None } => format!("{code:?}"),
            Outcome::Refused { code, detail: Some(detail) } => format!("{code:?}: {detail}"),
        }
    }
}

/// Creates a state machine at the newest feature level, with the given cache budget.
fn machine(cache_bytes_max: u64) -> Kit {
    Kit::with(MachineConfig { cache_bytes_max, ..CONFIG })
}

/// Appends the encoded request for a command.
fn request(
    call: Call,
    command: &str,
    args: &mut ArgumentConsumer<'_>,
    body: &mut Vec<u8>,
) -> Result<Kind, Failure> {
    let what = word(args)?;
    let name = what.as_bytes();
    match command {
        "acquire" => {
            let wait_ms = number(args, "wait")?.unwrap_or(0);
            let lease_ms = number(args, "lease")?.unwrap_or(0);
            let shared = args.next_pos().is_some_and(|it| it == "shared");
            let mode = if shared { SHARED } else { EXCLUSIVE };
            let Some(transaction) = number(args, "in")? else {
                LockAcquire { call, wait_ms, lease_ms, mode, name }.encode(body);
                return Ok(LockAcquire::KIND);
            };
            // The start time defaults to the transaction's number, so a higher number means a
            // younger transaction.
            let begun_ms = number(args, "begun")?.unwrap_or(transaction);
            let ahead_max = number(args, "ahead")?.unwrap_or(u32::MAX);
            let permits = number(args, "permits")?.unwrap_or(0);
            let hold_min_ms = number(args, "hold")?.unwrap_or(0);
            let note = args.take_key("note").unwrap_or_default().as_bytes();
            if permits + hold_min_ms > 0 || !note.is_empty() {
                let weight = number(args, "weight")?.unwrap_or(u32::from(permits > 0));
                let mode = if permits > 0 { LockMode::Counted } else { mode };
                #[rustfmt::skip]
                let acquire = LockAcquireFor {
                    call, transaction, begun_ms, wait_ms, lease_ms, hold_min_ms, ahead_max, permits, weight, mode, name, note,
                };
                acquire.encode(body);
                return Ok(LockAcquireFor::KIND);
            }
            LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name }
                .encode(body);
            Ok(LockAcquireIn::KIND)
        }
        "convert" => {
            let (fence, wait_ms) = (word(args)?.parse()?, number(args, "wait")?.unwrap_or(0));
            let shared = args.next_pos().is_some_and(|it| it == "shared");
            let mode = if shared { SHARED } else { EXCLUSIVE };
            LockConvert { call, fence, wait_ms, mode, name }.encode(body);
            Ok(LockConvert::KIND)
        }
        "release" => {
            let fence = word(args)?.parse()?;
            if let Some(value) = args.take_key("leave") {
                LockReleaseWith { call, fence, name, value: value.as_bytes() }.encode(body);
                return Ok(LockReleaseWith::KIND);
            }
            LockRelease { call, fence, name }.encode(body);
            Ok(LockRelease::KIND)
        }
        "take" => {
            let (fence, reason) = (number(args, "of")?.unwrap_or(0), word(args)?.as_bytes());
            LockTake { call, fence, name, reason }.encode(body);
            Ok(LockTake::KIND)
        }
        "give" => {
            let (fence, to) = (word(args)?.parse()?, id(word(args)?.parse()?).0);
            LockHandOver { call, fence, to: wire::detail::owner(to), name }.encode(body);
            Ok(LockHandOver::KIND)
        }
        "resume" => {
            let (from, fence) = (id(word(args)?.parse()?).0, word(args)?.parse()?);
            let transaction = number(args, "in")?.unwrap_or(1);
            let begun_ms = number(args, "begun")?.unwrap_or(transaction);
            let (lease_ms, note) = (number(args, "lease")?.unwrap_or(0), &b""[..]);
            LockResume { call, from, fence, transaction, begun_ms, lease_ms, name, note }
                .encode(body);
            Ok(LockResume::KIND)
        }
        "push" => {
            let priority = number(args, "priority")?.unwrap_or(0);
            let payload = word(args)?;
            QueuePush { call, priority, name, payload: payload.as_bytes() }.encode(body);
            Ok(QueuePush::KIND)
        }
        "pop" => {
            let wait_ms = number(args, "wait")?.unwrap_or(0);
            let visibility_ms = number(args, "visibility")?.unwrap_or(60_000);
            QueuePop { call, wait_ms, visibility_ms, name }.encode(body);
            Ok(QueuePop::KIND)
        }
        "ack" => {
            let (id, delivery) = (word(args)?.parse()?, word(args)?.parse()?);
            QueueAck { call, id, delivery, name }.encode(body);
            Ok(QueueAck::KIND)
        }
        "nack" => {
            let (id, delivery) = (word(args)?.parse()?, word(args)?.parse()?);
            let delay_ms = number(args, "delay")?.unwrap_or(0);
            QueueNack { call, id, delivery, delay_ms, name }.encode(body);
            Ok(QueueNack::KIND)
        }
        "put" => {
            let (value, ttl_ms) = (word(args)?, number(args, "ttl")?.unwrap_or(0));
            let value = value.repeat(number(args, "times")?.unwrap_or(1));
            let (expect, version) = expected(args)?;
            let value = value.as_bytes();
            CachePut { call, version, ttl_ms, expect, key: name, value }.encode(body);
            Ok(CachePut::KIND)
        }
        "delete" => {
            let (expect, version) = expected(args)?;
            CacheDelete { call, version, expect, key: name }.encode(body);
            Ok(CacheDelete::KIND)
        }
        other => Err(format!("no such command: {other}").into()),
    }
}

/// Parses a write's precondition: `absent`, `version=7`, or none.
fn expected(args: &mut ArgumentConsumer<'_>) -> Result<(Expect, u64), Failure> {
    if let Some(version) = number(args, "version")? {
        return Ok((Expect::Version, version));
    }
    let absent = args.next_pos().is_some_and(|it| it == "absent");
    Ok((if absent { Expect::Absent } else { Expect::Any }, 0))
}

fn word<'a>(args: &mut ArgumentConsumer<'a>) -> Result<&'a str, Failure> {
    Ok(args.next_pos().ok_or("a word is missing")?)
}

/// Parses an optional `key=number` argument.
fn number<T: FromStr>(args: &mut ArgumentConsumer<'_>, key: &str) -> Result<Option<T>, T::Err> {
    args.take_key(key).map(str::parse).transpose()
}

fn play(between: Between) {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/src/machine/tests/scripts");
    let files = std::fs::read_dir(dir).expect("the scripts are there");
    let mut paths: Vec<_> = files.map(|f| f.expect("a file").path()).collect();
    paths.sort();
    assert!(paths.len() >= 12, "scripts are missing");
    for path in paths {
        println!("{}", path.display());
        goldenscript::run(&mut Play::new(between), &path).expect("the script plays as written");
    }
}

/// The runs with and without restores share one test, so that they are sequential. Otherwise, while
/// outputs are regenerated, one run could read a script that the other has just truncated.
#[test]
fn every_script_plays_as_written_also_if_the_machine_is_restored_after_each_command() {
    play(Between::Nothing);
    play(Between::Restore);
}
