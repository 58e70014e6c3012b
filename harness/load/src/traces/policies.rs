//! Simple reference implementations of eviction policies. Each returns its number of hits on a
//! trace.

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet, VecDeque};

/// The optimal policy: evicts the key whose next read is furthest in the future (Belady, 1966).
pub fn belady(trace: &[u32], room: usize) -> usize {
    let (mut next, mut later) = (vec![usize::MAX; trace.len()], HashMap::new());
    for (at, key) in trace.iter().enumerate().rev() {
        next[at] = later.insert(key, at).unwrap_or(usize::MAX);
    }
    let (mut there, mut order, mut hits) = (HashMap::new(), BinaryHeap::new(), 0);
    for (at, key) in trace.iter().enumerate() {
        if there.contains_key(key) {
            hits += 1;
        } else if there.len() == room {
            // Evict the key whose next read is furthest in the future. Each read pushes its key
            // onto the heap again, so skip outdated heap entries, which no longer match `there`.
            while let Some((next, key)) = order.pop() {
                if there.get(key) == Some(&next) {
                    there.remove(key);
                    break;
                }
            }
        }
        there.insert(key, next[at]);
        order.push((next[at], key));
    }
    hits
}

/// Simulates LRU eviction on a trace, with room for `room` keys. Returns the number of hits.
pub fn lru(trace: &[u32], room: usize) -> usize {
    let (mut there, mut order, mut hits) = (HashMap::new(), BTreeMap::new(), 0);
    for (at, key) in trace.iter().enumerate() {
        if let Some(before) = there.insert(key, at) {
            hits += 1;
            order.remove(&before);
        } else if there.len() > room
            && let Some((_, oldest)) = order.pop_first()
        {
            there.remove(oldest);
        }
        order.insert(at, key);
    }
    hits
}

/// Simulates FIFO eviction on a trace, with room for `room` keys. Returns the number of hits.
pub fn fifo(trace: &[u32], room: usize) -> usize {
    let (mut there, mut order, mut hits) = (HashSet::new(), VecDeque::new(), 0);
    for key in trace {
        if !there.insert(key) {
            hits += 1;
            continue;
        }
        if there.len() > room
            && let Some(oldest) = order.pop_front()
        {
            there.remove(oldest);
        }
        order.push_back(key);
    }
    hits
}

/// S3-FIFO as published (Yang et al., 2023): a small queue, a main queue, and a ghost queue of keys
/// evicted from the small one.
pub fn s3_fifo(trace: &[u32], room: usize) -> usize {
    let (mut reads, mut hits) = (HashMap::<u32, u8>::new(), 0);
    let (mut small, mut main) = (VecDeque::new(), VecDeque::new());
    let (mut ghosts, mut is_ghost) = (VecDeque::new(), HashSet::new());
    for key in trace {
        if let Some(reads) = reads.get_mut(key) {
            hits += 1;
            *reads = (*reads + 1).min(3);
            continue;
        }
        while reads.len() >= room {
            let is_small = small.len() >= room / 10 || main.is_empty();
            let queue = if is_small { &mut small } else { &mut main };
            let Some(oldest) = queue.pop_front() else { break };
            match reads[&oldest] {
                0 => {
                    reads.remove(&oldest);
                    if is_small && is_ghost.insert(oldest) {
                        ghosts.push_back(oldest);
                    }
                }
                read => {
                    reads.insert(oldest, if is_small { 0 } else { read - 1 });
                    main.push_back(oldest);
                }
            }
            if ghosts.len() > room
                && let Some(oldest) = ghosts.pop_front()
            {
                is_ghost.remove(&oldest);
            }
        }
        reads.insert(*key, 0);
        if is_ghost.remove(key) { main.push_back(*key) } else { small.push_back(*key) }
    }
    hits
}
