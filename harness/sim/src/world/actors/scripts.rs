//! The nodes' Lua threads, which run the rounds of scripts that their leaders begin. A round may
//! take long enough for its leader to be deposed.

use crate::clients::redis::interpreter::{Execution, Progress};
use crate::layout::EngineId;
use crate::world::World;
use crate::world::events::{Event, Incoming};
use engine::effects::{RoundId, ScriptOrder};
use engine::time::Duration;
use lua::Script;
use resp::script::Purpose;
use std::collections::BTreeMap;
use wire::random::Random;

/// The state of all Lua threads. A node's part is lost when it restarts.
pub(in crate::world) struct LuaThreads {
    rng: Random,
    /// The scripts that each node knows, by node and incarnation.
    known: BTreeMap<(u32, u64), Vec<Script>>,
    rounds: BTreeMap<(EngineId, u64, RoundId), Execution>,
}

impl LuaThreads {
    pub fn new(seed: u64) -> LuaThreads {
        let rng = Random::new(seed ^ 0x6c75_6100_0000_0000);
        LuaThreads { rng, known: BTreeMap::new(), rounds: BTreeMap::new() }
    }
}

impl World {
    /// Carries out an engine's order.
    pub(in crate::world) fn on_script_order(&mut self, at: EngineId, order: ScriptOrder) {
        let incarnation = self.nodes[at.node as usize].incarnation;
        let LuaThreads { rng, rounds, .. } = &mut self.lua;
        let round = match order {
            ScriptOrder::Run(round, job) => {
                // With slow scripts, a job stops before its last requests.
                let script_time = Duration::from_millis(if rng.u32(..8) == 0 { 20 } else { 0 });
                let execution = Execution::new(*job, Purpose::Entry, script_time);
                rounds.insert((at, incarnation, round), execution);
                round
            }
            ScriptOrder::Supply(round, copy) => {
                rounds.get_mut(&(at, incarnation, round)).expect("it has asked").supply(copy);
                self.cells.add("script round", "supplied with a key");
                round
            }
            // The thread's last message may still arrive.
            ScriptOrder::Cancel(round) => {
                rounds.remove(&(at, incarnation, round));
                return self.cells.add("script round", "cancelled");
            }
        };
        self.run_round(at, incarnation, round);
    }

    fn run_round(&mut self, at: EngineId, incarnation: u64, round: RoundId) {
        let is_faulty = self.is_faulty();
        let LuaThreads { rng, known, rounds } = &mut self.lua;
        let known = known.entry((at.node, incarnation)).or_default();
        let execution = rounds.get_mut(&(at, incarnation, round)).expect("it has begun");

        let input = match execution.run(known) {
            Progress::Asks(key) => Incoming::ScriptAsks(round, key),
            Progress::Ended(effects) => {
                rounds.remove(&(at, incarnation, round));
                Incoming::ScriptsEnded(round, effects)
            }
        };

        let is_slow = is_faulty && rng.u32(..40) == 0;
        let takes = Duration::from_micros(rng.u64(20..if is_slow { 600_000 } else { 3_000 }));
        self.schedule(takes, Event::Script { to: at, incarnation, input: Box::new(input) });
    }
}
