//! The counters of the Redis port, which its metrics and its `INFO` command report.

use node::data_plane::counters::{Count, Histogram};
use resp::{COMMANDS, Spec};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The port's counts since the node started.
#[derive(Default, Debug)]
pub struct RedisCounters {
    /// The connections that are open.
    pub open: Count,
    /// The connections that were accepted.
    pub accepted: Count,
    /// The connections that were refused at the limit.
    pub rejected: Count,
    /// The commands of each data thread, once those have started.
    pub threads: OnceLock<Vec<Arc<CommandCounts>>>,
}

/// The commands that one thread has answered.
#[derive(Debug)]
pub struct CommandCounts {
    /// The counts of each command, in the order of [`COMMANDS`].
    commands: Box<[Calls]>,
    /// The time from the start of a command until its reply, in microseconds.
    pub micros: Histogram,
}

#[derive(Default, Debug)]
struct Calls {
    all: Count,
    failed: Count,
    micros: Count,
}

/// The calls of one command, on all threads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandTotals {
    /// The command's name, in lower case.
    pub name: &'static str,
    /// The number of its calls.
    pub calls: u64,
    /// The number of those that got an error.
    pub failed: u64,
    /// Their total time until the reply, in microseconds.
    pub micros: u64,
}

impl RedisCounters {
    /// The counts of each data thread.
    pub fn of_threads(&self) -> &[Arc<CommandCounts>] {
        self.threads.get().map_or(&[], Vec::as_slice)
    }

    /// The totals of the commands that have been called.
    pub fn commands(&self) -> impl Iterator<Item = CommandTotals> {
        let totals = COMMANDS.iter().enumerate().map(|(at, spec)| {
            let sum = |read: fn(&Calls) -> &Count| {
                self.of_threads().iter().map(|thread| read(&thread.commands[at]).get()).sum()
            };
            CommandTotals {
                name: spec.name,
                calls: sum(|it| &it.all),
                failed: sum(|it| &it.failed),
                micros: sum(|it| &it.micros),
            }
        });
        totals.filter(|it| it.calls > 0)
    }
}

impl Default for CommandCounts {
    fn default() -> CommandCounts {
        let commands = COMMANDS.iter().map(|_| Calls::default()).collect();
        CommandCounts { commands, micros: Histogram::default() }
    }
}

impl CommandCounts {
    /// Counts a command. Only the owning thread may call this.
    #[inline]
    pub fn record(&self, spec: &Spec, took: Duration, is_error: bool) {
        let micros = took.as_secs() * 1_000_000 + u64::from(took.subsec_micros());
        self.micros.record(micros);

        let calls = &self.commands[spec.index()];
        calls.all.add(1);
        calls.failed.add(is_error.into());
        calls.micros.add(micros);
    }
}
