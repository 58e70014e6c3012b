//! Random calls on topics, including bursts of expiring messages that exceed one log entry's step
//! budget.

use super::*;
use crate::machine::{Slice, SliceProgress};
use wire::random::Random;

fn policy(rng: &mut Random) -> Policy {
    let mut often_zero = |most: u32| rng.u32(..=most) * rng.u32(..2);
    Policy {
        partitions: 1 + often_zero(1),
        paused: often_zero(4) == 4,
        deliveries_max: often_zero(3),
        ageing_ms: often_zero(9),
        dedup_ms: often_zero(99),
        ttl_ms: often_zero(200),
        retain_ms: often_zero(99),
        group_flights: 1 + often_zero(2),
        group_gap_us: often_zero(9_000),
        on_failure: OnFailure::ALL[often_zero(2) as usize],
        dead_max: 400 >> often_zero(8),
        breaker_percent: often_zero(60) as u8,
        breaker_min: 3,
        breaker_pause_ms: 30,
        overflow_min: often_zero(5),
        messages_max: 700,
        backoff_ms: 10,
        ..ONE
    }
}

fn any_draft(rng: &mut Random) -> Draft<'static> {
    let plain = draft(["-", "-", "a", "b", "c"][rng.usize(..5)]);
    let unique = if plain.group.is_empty() {
        Unique::No
    } else {
        Unique::ALL[rng.usize(..9).saturating_sub(5)]
    };
    let (delay_ms, ttl_ms) = (rng.u32(..60).saturating_sub(40), rng.u32(..150).saturating_sub(100));
    let dedup = &b"123"[..rng.usize(..12).saturating_sub(8)];
    Draft { priority: rng.u8(..3), weight: rng.u8(1..3), unique, delay_ms, ttl_ms, dedup, ..plain }
}

fn step(kit: &mut Kit, seed: u64) -> Applied {
    let rng = &mut Random::new(seed);
    let (n, side, call) = (
        rng.u8(1..9),
        [SubQueue::Live, SubQueue::Live, SubQueue::Dead][rng.usize(..3)],
        Call::NONE,
    );
    kit.pass(rng.u32(..12));
    match rng.u32(..100) {
        0..4 => kit.set(policy(rng)),
        4 => kit.send(NAME, &vec![Draft { ttl_ms: 20, ..any_draft(rng) }; 500]),
        5..25 => kit.send(NAME, &[any_draft(rng), any_draft(rng)]),
        25..30 => kit.asks(n, QueuePush { call, priority: 1, name: NAME, payload: b"old" }),
        30..35 => kit.asks(n, QueuePop { call, wait_ms: 20, visibility_ms: 50, name: NAME }),
        35..60 => {
            let (most, fill) = ([0, 1, 3, 256][rng.usize(..4)], Fill::ALL[rng.usize(..2)]);
            kit.asks(
                n,
                QueueReceive {
                    wait_ms: 40,
                    visibility_ms: 90,
                    most,
                    side,
                    fill,
                    ahead: rng.u8(..2),
                    overflow: rng.u8(..2),
                    ..RECEIVE
                },
            )
        }
        60..90 => {
            let flying = kit
                .machine
                .peek(&QueuePeek { side, states: MessageState::InFlight.bit(), ..PEEK }, kit.now)
                .0;
            let receipts: Vec<u8> = flying
                .iter()
                .flat_map(|it| Receipt { id: it.label.id, number: it.label.delivery }.to_bytes())
                .collect();
            kit.asks(
                n,
                QueueSettle {
                    call,
                    time_ms: rng.u32(..20),
                    how: Settlement::ALL[rng.usize(..9) % 6],
                    name: NAME,
                    receipts: &receipts,
                },
            )
        }
        90..97 => kit.asks(
            n,
            QueueChange {
                action: Action::ALL[rng.usize(..4)],
                side,
                amount: rng.u32(..9),
                ..PURGE
            },
        ),
        97 => kit.close(n.max(6)),
        _ => kit.asks(
            n,
            QueueConfigure {
                call,
                version: 0,
                partition: 0,
                how: PolicyAction::Delete,
                name: NAME,
                policy: b"",
            },
        ),
    }
}

#[test]
fn a_replica_that_is_restored_does_the_same_and_slices_show_one_moment() {
    let seeds = std::env::var("SEEDS").map_or(8, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut kits = [Kit::open_at(Level::OLDEST, 8), Kit::open_at(Level::OLDEST, 8)];
        let (mut moment, mut sliced) = (Vec::new(), Vec::new());
        for nth in 0..300 {
            let roomy = QueueRoom { page_bytes: 2_000, ..QueueRoom::UNLIMITED };
            let tight =
                QueueRoom { rows_bytes: 50_000 << (seed % 4), bodies_bytes: 16_000, ..roomy };
            let raises = [
                (0, Level::CACHE_OWNERSHIP, roomy),
                (40, Level::TOPICS, roomy),
                (120, Level::BACKLOG_BUDGETS, tight),
                (180, Level::TOPIC_INCARNATIONS, tight),
            ];
            if let Some((_, level, room)) = raises.into_iter().find(|it| it.0 == nth) {
                for kit in &mut kits {
                    kit.raise(level);
                    kit.apply(kind::QUEUE_ROOM, &room.encode());
                }
            }
            let [kit, other] = &mut kits;
            let drawn = seed << 16 | nth;
            assert_eq!(
                (step(kit, drawn), kit.wakes()),
                (step(other, drawn), other.wakes()),
                "{seed} {nth}"
            );
            if sliced.is_empty() {
                moment = kit.snapshot();
                assert!(moment == other.snapshot(), "{seed} {nth}");
                other.restored();
                assert_eq!(kit.digest(1), other.digest(1_000), "{seed} {nth}");
                kit.machine.snapshot_begin(&mut sliced);
            } else if kit.machine.snapshot_slice(Slice { rows: 4, bytes: 900 }, &mut sliced)
                == SliceProgress::Done
            {
                assert!(kit.sorted(&std::mem::take(&mut sliced)) == moment, "{seed} {nth}");
            }
        }
    }
}
