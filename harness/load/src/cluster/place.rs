//! Assigns CPUs to the nodes and the load generator.
//!
//! If every busy thread can have its own CPU, pinning keeps the threads from competing. With fewer
//! CPUs, pinning costs up to a fifth of the throughput, because the scheduler cannot move a waiting
//! thread to an idle CPU. `Pin::Auto` therefore pins nothing on a host with too few CPUs.

use std::str::FromStr;

/// The most data threads that [`share`] gives a node. Three such nodes have 48 shards, so the 64
/// connections of a load still reach every shard.
const CORES_MAX: u32 = 16;
/// The most threads that [`share`] gives the load generator.
const GENERATOR_THREADS_MAX: u32 = 8;

/// The numbers of busy threads with which a benchmark uses a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Threads {
    /// The number of data threads per node.
    pub cores: u32,
    /// The number of the load generator's threads.
    pub generator: u32,
}

/// The requested pinning of threads to CPUs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Pin {
    /// Pin threads to CPUs only if every thread can have its own CPU.
    #[default]
    Auto,
    /// Do not pin any thread to a CPU.
    None,
    /// Assign these CPUs round-robin: first to the nodes' threads, then to the load generator.
    Cpus(Vec<usize>),
}

/// The CPUs of the nodes and of the load generator. An empty list means no pinning.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The CPUs of each node.
    pub nodes: Vec<Vec<usize>>,
    /// The load generator's CPUs.
    pub generator: Vec<usize>,
    /// A sentence that says which CPUs were chosen, and why.
    pub description: String,
}

impl FromStr for Pin {
    type Err = String;

    fn from_str(text: &str) -> Result<Pin, String> {
        match text {
            "auto" => return Ok(Pin::Auto),
            "none" => return Ok(Pin::None),
            _ => {}
        }
        let mut cpus = Vec::new();
        for part in text.split(',') {
            let bad =
                || format!("\"{part}\" is no CPU; give auto, none, or a list such as 0,2,4-7");
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let first: usize = first.trim().parse().map_err(|_| bad())?;
            let last: usize = last.trim().parse().map_err(|_| bad())?;
            if first > last || last >= 4096 {
                return Err(bad());
            }
            cpus.extend(first..=last);
        }
        Ok(Pin::Cpus(cpus))
    }
}

/// Formats CPU numbers as a comma-separated list for a command-line flag.
pub fn list(cpus: &[usize]) -> String {
    cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
}

/// Returns the number of CPUs that this process can keep busy: those of its affinity mask, or fewer
/// under a cgroup's CPU quota.
pub fn cpu_budget() -> u32 {
    std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u32)
}

/// Divides a budget of `cpus` CPUs equally among the nodes and the load generator. If the user has
/// chosen the nodes' `cores`, the generator gets what they leave.
pub fn share(cpus: u32, nodes: u32, cores: Option<u32>) -> Threads {
    let cores = cores.unwrap_or((cpus / (nodes + 1)).clamp(1, CORES_MAX));
    let left = cpus.saturating_sub(nodes * cores);

    // A generator thread does less for each request than a data thread, so it needs no more.
    Threads { cores, generator: left.clamp(1, cores.min(GENERATOR_THREADS_MAX)) }
}

/// Assigns the `usable` CPUs to the threads of `nodes` nodes and of the load generator.
pub fn place(pin: &Pin, nodes: u32, busy: Threads, usable: &[usize]) -> Placement {
    let threads = (nodes * busy.cores + busy.generator) as usize;
    let deal = match pin {
        Pin::Cpus(cpus) => cpus.as_slice(),
        Pin::Auto if usable.len() >= threads => usable,
        Pin::Auto | Pin::None => &[],
    };
    if deal.is_empty() {
        let why = match pin {
            Pin::None => "as asked".to_string(),
            _ => format!("{threads} busy threads share {} CPUs", usable.len()),
        };
        let description = format!("not pinned ({why}): every thread may use CPUs {}", list(usable));
        return Placement {
            nodes: vec![Vec::new(); nodes as usize],
            generator: Vec::new(),
            description,
        };
    }
    let mut next = deal.iter().copied().cycle();
    let mut take = |count: u32| -> Vec<usize> { next.by_ref().take(count as usize).collect() };
    let placed: Vec<Vec<usize>> = (0..nodes).map(|_| take(busy.cores)).collect();
    let generator = take(busy.generator);
    let mut description = String::from("pinned:");
    for (node, cpus) in (1..).zip(&placed) {
        description += &format!(" node {node} on CPU {},", list(cpus));
    }
    description += &format!(" generator on CPU {}", list(&generator));
    if deal.len() < threads {
        description +=
            &format!(" ({threads} threads on {} CPUs: this costs throughput)", deal.len());
    }
    Placement { nodes: placed, generator, description }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_EACH: Threads = Threads { cores: 1, generator: 1 };

    fn shared(cpus: u32, nodes: u32, cores: Option<u32>) -> (u32, u32) {
        let threads = share(cpus, nodes, cores);
        (threads.cores, threads.generator)
    }

    #[test]
    fn the_nodes_and_the_generator_get_equal_shares_of_the_cpus() {
        let three_nodes = [1, 2, 7, 8, 32, 256].map(|cpus| shared(cpus, 3, None));
        assert_eq!(three_nodes, [(1, 1), (1, 1), (1, 1), (2, 2), (8, 8), (16, 8)]);
        assert_eq!(shared(32, 10, None), (2, 2));
    }

    #[test]
    fn the_generator_gets_what_chosen_cores_leave() {
        let chosen = [1, 10, 20].map(|cores| shared(32, 3, Some(cores)));
        assert_eq!(chosen, [(1, 1), (10, 2), (20, 1)]);
    }

    #[test]
    fn each_generator_thread_gets_a_cpu() {
        let placement = place(&Pin::Auto, 3, share(8, 3, None), &Vec::from_iter(0..8));
        assert_eq!(placement.nodes, [[0, 1], [2, 3], [4, 5]]);
        assert_eq!(placement.generator, [6, 7]);
    }

    #[test]
    fn with_fewer_cpus_than_threads_auto_pins_nothing_and_says_so() {
        let placement = place(&Pin::Auto, 3, ONE_EACH, &[0, 1]);
        assert_eq!(placement.nodes, vec![Vec::<usize>::new(); 3]);
        assert!(
            placement.description.contains("4 busy threads share 2 CPUs"),
            "{}",
            placement.description
        );
    }

    #[test]
    fn with_enough_cpus_everybody_gets_one() {
        let placement = place(&Pin::Auto, 3, ONE_EACH, &[0, 1, 2, 5]);
        assert_eq!(placement.nodes, [[0], [1], [2]]);
        assert_eq!(placement.generator, [5]);
    }

    #[test]
    fn a_short_list_is_dealt_again_from_the_front() {
        let pin: Pin = "0-1".parse().unwrap();
        let placement = place(&pin, 3, ONE_EACH, &[0, 1]);
        assert_eq!(placement.nodes, [[0], [1], [0]]);
        assert_eq!(placement.generator, [1]);
        assert!(placement.description.contains("costs throughput"));
    }

    #[test]
    fn a_bad_list_is_refused_by_its_bad_part() {
        assert!("1,x".parse::<Pin>().unwrap_err().contains("\"x\""));
        assert!("3-1".parse::<Pin>().is_err());
    }
}
