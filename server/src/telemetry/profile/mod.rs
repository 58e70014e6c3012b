//! CPU profiles of this node: their recording, and their three formats.
//!
//! [`Profile::record`] takes the samples of [`node::profiler`], and counts them by thread name and
//! call stack. Nothing runs or stays allocated between profiles.
//!
//! # Limits
//! A profile's memory is proportional to the size of its folded text, which the caller limits. Once
//! that limit is reached, a new stack is counted as [`OTHER_STACKS`] of its thread.

mod pprof;
mod svg;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use node::profiler::{DRAIN_EVERY, Function, Sample, Sampler, Symbols};
use std::collections::HashMap;
use std::fmt::Write;
use std::io;
use std::time::{Duration, Instant, SystemTime};

/// The frame that stands for the stacks beyond the size limit.
const OTHER_STACKS: &str = "[other stacks]";
/// The end of the name of the function in which every Rust thread starts. Its callers are omitted.
const THREAD_START: &str = "__rust_begin_short_backtrace";
/// The length at which a name is truncated, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The number of samples of each call stack.
pub struct Profile {
    started: SystemTime,
    duration: Duration,
    /// The names of threads and functions, in printable ASCII without semicolons.
    names: Vec<String>,
    name_ids: HashMap<String, NameId>,
    samples: HashMap<Stack, u64>,
    /// The bytes of folded text that remain for new stacks.
    bytes_left: usize,
}

/// An index into `Profile::names`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct NameId(u32);

#[derive(PartialEq, Eq, Hash)]
struct Stack {
    thread: NameId,
    /// The functions, innermost first.
    functions: Vec<NameId>,
}

/// The translation of samples to stacks. It demangles each function's name only once.
struct Resolver {
    symbols: Symbols,
    names: HashMap<Function, NameId>,
}

impl Profile {
    /// Samples all other threads for `duration`, or until the sender of `cancel` is dropped.
    /// `bytes_max` limits the size of the folded text.
    pub fn record(
        duration: Duration,
        bytes_max: usize,
        cancel: &Receiver<!>,
    ) -> io::Result<Profile> {
        let mut resolver = Resolver { symbols: Symbols::load()?, names: HashMap::new() };
        let mut profile = Profile::new(bytes_max);
        let mut sampler = Sampler::start()?;

        let begun = Instant::now();
        let mut is_cancelled = false;
        while profile.duration < duration && !is_cancelled {
            let pause = DRAIN_EVERY.min(duration.saturating_sub(begun.elapsed()));
            is_cancelled = cancel.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected);
            profile.duration = begun.elapsed();

            for sample in sampler.drain_samples() {
                let stack = resolver.stack(&sample, &mut profile);
                profile.add(stack, sample.periods().into());
            }
            sampler.follow_threads()?;
        }
        Ok(profile)
    }

    /// Returns one line for each stack: the thread and the functions from the outermost, separated
    /// by semicolons, and then a space and the number of samples.
    pub fn folded(&self) -> String {
        let mut stacks: Vec<_> = self.samples.iter().collect();
        stacks.sort_unstable_by(|(a, _), (b, _)| self.path(a).cmp(self.path(b)));

        let mut text = String::new();
        for (stack, samples) in stacks {
            let path: Vec<&str> = self.path(stack).collect();
            let _ = writeln!(text, "{} {samples}", path.join(";"));
        }
        text
    }

    fn new(bytes_max: usize) -> Profile {
        Profile {
            started: SystemTime::now(),
            duration: Duration::ZERO,
            names: Vec::new(),
            name_ids: HashMap::new(),
            samples: HashMap::new(),
            bytes_left: bytes_max,
        }
    }

    fn add(&mut self, mut stack: Stack, samples: u64) {
        if !self.samples.contains_key(&stack) {
            let bytes = self.path(&stack).map(|name| name.len() + 1).sum();
            match self.bytes_left.checked_sub(bytes) {
                Some(left) => self.bytes_left = left,
                None => stack.functions = vec![self.intern(OTHER_STACKS)],
            }
        }
        *self.samples.entry(stack).or_default() += samples;
    }

    /// Returns the id of a name, after replacing the characters that a format cannot contain.
    fn intern(&mut self, name: &str) -> NameId {
        let printable = |character| match character {
            ';' => ',',
            ' '..='~' => character,
            _ => '?',
        };
        let name = name.chars().take(NAME_BYTES_MAX).map(printable).collect();

        *self.name_ids.entry(name).or_insert_with_key(|name| {
            self.names.push(name.clone());
            NameId(self.names.len() as u32 - 1)
        })
    }

    fn name(&self, id: NameId) -> &str {
        &self.names[id.0 as usize]
    }

    /// Returns the names of a stack's thread, and of its functions from the outermost.
    fn path<'a>(&'a self, stack: &'a Stack) -> impl Iterator<Item = &'a str> {
        [&stack.thread].into_iter().chain(stack.functions.iter().rev()).map(|id| self.name(*id))
    }
}

impl Resolver {
    fn stack(&mut self, sample: &Sample, profile: &mut Profile) -> Stack {
        let thread = profile.intern(&String::from_utf8_lossy(sample.thread()));

        // An address outside all code shows that the chain of frame pointers was broken.
        let mut functions = Vec::new();
        for function in sample.frames().iter().map_while(|it| self.symbols.function_at(*it)) {
            let intern = || profile.intern(&self.symbols.name(function));
            let name = *self.names.entry(function).or_insert_with(intern);
            functions.push(name);
            if profile.name(name).ends_with(THREAD_START) {
                break;
            }
        }
        Stack { thread, functions }
    }
}

#[cfg(test)]
mod tests;
