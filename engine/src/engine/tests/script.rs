//! Golden-file tests. Each script tests the behaviour that its file name states, and contains the
//! expected replies to clients.
//!
//! The scripts run on three engines ([`Trio`]), and refer to each by its node id.
//! `UPDATE_GOLDENFILES=1 cargo test -p engine engine::tests::script` regenerates the expected
//! output; review the diff.

use super::trio::{G, Trio};
use super::*;
use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use std::fmt::Write as _;
use wire::message::LockRelease;

type Lines = Result<String, Box<dyn std::error::Error>>;

struct ScriptRunner {
    trio: Trio,
    /// The indexes of the nodes that were leaders at the end of the last command.
    led: Vec<usize>,
}

impl Runner for ScriptRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Lines {
        self.perform(&command.name, &mut command.consume_args())?;
        let mut out = String::new();
        for (at, answer) in core::mem::take(&mut self.trio.answers) {
            writeln!(out, "{} answers {}", at + 1, describe(&answer))?;
        }
        let ended = core::mem::take(&mut self.trio.expired).len();
        if ended > 0 {
            writeln!(out, "{ended} nodes end a session")?;
        }
        let leads: Vec<usize> = (0..3).filter(|at| self.trio.leads(*at)).collect();
        for at in leads.iter().filter(|at| !self.led.contains(at)) {
            writeln!(out, "{} leads term {}", at + 1, self.trio.shard(*at).raft().term())?;
        }
        for at in self.led.iter().filter(|at| !leads.contains(at)) {
            writeln!(out, "{} leads no more", at + 1)?;
        }
        self.led = leads;
        if command.name == "status" {
            for at in 0..3 {
                let shard = self.trio.shard(at);
                let (raft, entries) = (shard.raft(), shard.state().status().cache_entries);
                let (role, applied) = (raft.role().as_str(), shard.applied());
                writeln!(out, "{}: {role}, applied {applied}, {entries} lines", at + 1)?;
            }
        }
        Ok(out)
    }
}

impl ScriptRunner {
    fn perform(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        match name {
            "cluster" => {
                let ttl = number(args, "ttl")?.unwrap_or(60_000);
                self.trio = Trio::new(ttl);
                self.trio.answers.clear();
                self.led = Vec::new();
            }
            "pass" => self.trio.pass(args.next_pos().ok_or("how long?")?.parse()?),
            "isolate" => {
                let at = node(args)?;
                self.trio.isolate(at);
            }
            "cut" => {
                let (a, b) = (node(args)?, node(args)?);
                self.trio.cut.extend([(a, b), (b, a)]);
            }
            "heal" => self.trio.cut.clear(),
            // Pauses a node. Messages to it are queued.
            "still" => {
                let at = node(args)?;
                self.trio.paused.insert(at);
            }
            "wake" => {
                let at = node(args)?;
                self.trio.paused.remove(&at);
                self.trio.deliver_queued(at);
                self.trio.deliver();
            }
            "move" => {
                let (leader, to) = (self.trio.leader(), node(args)?);
                let body = LeaderMove { group: G.0, node: to as u32 + 1 };
                self.trio.send(leader, LeaderMove::KIND, |b| body.encode(b));
                self.trio.deliver();
            }
            "status" => {}
            _ => return self.ask(name, args),
        }
        Ok(())
    }

    /// Sends a client's request to a node.
    fn ask(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let at = node(args)?;
        let session = [number(args, "session")?.unwrap_or(SESSION[0]); 16];
        let sequence = number(args, "call")?.unwrap_or(1);
        let call = Call { session, sequence, answered_below: sequence };
        let what = args.next_pos().unwrap_or_default().to_string();
        let key = what.as_bytes();
        let trio = &mut self.trio;
        match name {
            "open" => {
                let open = SessionOpen { session, ttl_ms: number(args, "ttl")?.unwrap_or(60_000) };
                trio.send(at, SessionOpen::KIND, |b| open.encode(b));
            }
            "heartbeat" => trio.send(at, Heartbeat::KIND, |b| Heartbeat { session }.encode(b)),
            "put" => {
                let value = args.next_pos().ok_or("which value?")?;
                let put = put_of(session, sequence, key, value.as_bytes());
                trio.send(at, CachePut::KIND, |b| put.encode(b));
            }
            "get" => trio.send(at, CacheGet::KIND, |b| CacheGet { key }.encode(b)),
            "acquire" => {
                let wait_ms = number(args, "wait")?.unwrap_or(0);
                let (mode, lease_ms) = (LockMode::Exclusive, 0);
                let acquire = LockAcquire { call, wait_ms, lease_ms, mode, name: key };
                trio.send(at, LockAcquire::KIND, |b| acquire.encode(b));
            }
            "release" => {
                let fence = number(args, "fence")?.ok_or("which fence?")?;
                let release = LockRelease { call, fence, name: key };
                trio.send(at, LockRelease::KIND, |b| release.encode(b));
            }
            other => return Err(format!("no such command: {other}").into()),
        }
        trio.deliver();
        Ok(())
    }
}

fn node(args: &mut ArgumentConsumer<'_>) -> Result<usize, Box<dyn std::error::Error>> {
    let number: usize = args.next_pos().ok_or("which node?")?.parse()?;
    if (1..=3).contains(&number) { Ok(number - 1) } else { Err("nodes are 1 to 3".into()) }
}

/// Parses the numeric argument `key`.
fn number<T: core::str::FromStr>(
    args: &mut ArgumentConsumer<'_>,
    key: &str,
) -> Result<Option<T>, T::Err> {
    args.take_key(key).map(str::parse).transpose()
}

fn describe(answer: &Answer) -> String {
    match answer.kind {
        Done::KIND => format!("done {}", Done::decode(&answer.body).unwrap().token),
        Value::KIND => {
            let value = Value::decode(&answer.body).unwrap();
            format!("{} at version {}", String::from_utf8_lossy(value.value), value.version)
        }
        Alive::KIND => {
            let alive = Alive::decode(&answer.body).unwrap();
            if alive.shards.is_empty() {
                "alive, and vouches for nothing".into()
            } else {
                "alive".into()
            }
        }
        Error::KIND => {
            let error = Error::decode(&answer.body).unwrap();
            let code = answer.code.expect("a code that is known");
            match error.node {
                0 => format!("{code:?}"),
                node => format!("{code:?}, go to {node}"),
            }
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn every_script_plays_as_written() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/src/engine/tests/scripts");
    let files = std::fs::read_dir(dir).expect("the scripts are there");
    let mut paths: Vec<_> = files.map(|f| f.expect("a file").path()).collect();
    paths.sort();
    assert!(paths.len() >= 8, "scripts are missing");
    for path in paths {
        println!("{}", path.display());
        let mut play = ScriptRunner { trio: Trio::new(60_000), led: Vec::new() };
        play.trio.answers.clear();
        goldenscript::run(&mut play, &path).expect("the script plays as written");
    }
}
