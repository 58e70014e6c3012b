//! HEADER

use engine::time::Duration;

/// What a run is to be like.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Decides everything.
    pub seed: u64,
    /// How long faults happen, in virtual time.
    pub faulty: Duration,
    /// How long everything may take to come right afterwards.
    pub calm: Duration,
    /// Which cluster, and how busy.
    pub shape: Shape,
    /// How far clocks may be off the world's rate, in millionths; none: as the seed says, within the bound.
    pub clocks_off_millionths: Option<i32>,
}

/// Which cluster a run simulates, and how busy it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// Members change in every third seed; six clients with pauses between their calls.
    Drawn,
    /// Three nodes whose members stay; clients make about a hundred calls a second: what `--speed` measures.
    Steady,
}

impl Options {
    /// The options of `make test`: eight faulty seconds, thirty calm ones at most.
    pub fn small(seed: u64) -> Options {
        let (faulty, calm) = (Duration::from_secs(8), Duration::from_secs(30));
        Options { seed, faulty, calm, shape: Shape::Drawn, clocks_off_millionths: None }
    }

    /// The options of `make sim-speed`: sixty faulty seconds.
    pub fn steady(seed: u64) -> Options {
        let faulty = Duration::from_secs(60);
        Options { faulty, shape: Shape::Steady, ..Options::small(seed) }
    }
}
