//! Tests of the disk's reserve.

use super::*;
use crate::budget::node::Measurement;

const DISK: u64 = 128 << 20;

#[test]
fn bursts_between_two_measurements_stop_within_the_margin() {
    let mut node = Node::with(EngineConfig { segments_max: 4, ..config() });
    let used = &node.engine.footprint();
    let host = &Measurement { disk: DISK, disk_free: DISK, ..Measurement::UNLIMITED };
    node.engine.on(node.now, Input::Measured { host, used }, &mut node.effects);
    let value = vec![1; 262_000];
    let is_refused = (1..20_u64).any(|burst| {
        for sequence in burst * 8..(burst + 1) * 8 {
            let key = sequence.to_le_bytes();
            let mut put = put_of(SESSION, sequence, &key, &value);
            put.call.answered_below = burst * 8;
            node.send(CachePut::KIND, 0, |b| put.encode(b));
        }
        node.codes().contains(&Some(Code::StateFull))
    });
    assert!(is_refused, "the state outgrew the disk");
    let needed = node.engine.footprint().disk;
    assert!((DISK - DISK / 8..=DISK).contains(&needed), "{needed} bytes are needed");
}
