//! Replies whose message bodies are on disk.

use super::*;
use wire::message::{QueuePush, QueueReceive, QueueRows};
use wire::queues::{Envelope, Fill, Row, SubQueue};

#[test]
fn a_reply_that_fills_the_memory_for_pages_reads_each_of_them_once() {
    let mut load = Load::new(Cluster::new(1, 1, 1));
    // Each message takes a page, and three pages of other queues follow each page of the first.
    for queue in (0..64).map(|it| name("scattered", it % 4)) {
        let (call, payload) = (load.call(SESSION), &[7; 8_000]);
        let push = QueuePush { call, priority: 0, name: queue.as_bytes(), payload };
        assert_eq!(load.ask_for(&queue, QueuePush::KIND, |b| push.encode(b)).code, None);
    }
    let loads = |it: &Load| it.cluster.leader(PARENT).unwrap().status(it.cluster.now).pages.loads;
    let (before, queue) = (loads(&load), name("scattered", 0));
    let receive = QueueReceive {
        call: load.call(SESSION),
        wait_ms: 0,
        visibility_ms: 60_000,
        most: 8,
        side: SubQueue::Live,
        fill: Fill::Spread,
        ahead: 0,
        overflow: 0,
        name: queue.as_bytes(),
    };
    let answer = load.ask_for(&queue, QueueReceive::KIND, |b| receive.encode(b));
    assert_eq!(Envelope::each(QueueRows::decode(&answer.body).unwrap().rows).count(), 8);
    let reads = loads(&load) - before;
    assert!((7..=12).contains(&reads), "{reads} reads for 8 pages and those that follow them");
}
