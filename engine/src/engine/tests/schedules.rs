//! Schedules under wall clocks that are stepped.

use super::trio::Trio;
use super::*;
use wire::message::QueueSchedule;
use wire::queues::Missed;

const DAY_MS: u64 = 86_400_000;

/// Starts three nodes, and sets a schedule that ticks each second.
fn ticking() -> Trio {
    let mut trio = Trio::new(300_000);
    ticks_in(&mut trio, 1, [0; 3]);

    let schedule = QueueSchedule {
        call: Call { session: SESSION, sequence: 1, answered_below: 1 },
        priority: 0,
        missed: Missed::Skip,
        name: b"jobs",
        label: b"tick",
        when: b"@every 1000",
        zone: b"",
        payload: b"x",
    };
    trio.send(trio.leader(), QueueSchedule::KIND, |b| schedule.encode(b));
    assert!(ticks_in(&mut trio, 5, [0; 3]) >= 4);
    trio
}

/// Runs for `seconds` with each node's wall clock ahead by its `ahead_ms`, and counts the ticks.
fn ticks_in(trio: &mut Trio, seconds: u64, ahead_ms: [u64; 3]) -> u64 {
    let ready = |trio: &Trio| trio.shard(trio.leader()).status(trio.now).machine.messages_ready;
    let before = ready(trio);

    for _ in 0..seconds {
        for (at, ahead_ms) in ahead_ms.into_iter().enumerate() {
            let unix_ms = 1_800_000_000_000 + trio.now.0 / 1_000_000 + ahead_ms;
            trio.engines[at].on(trio.now, Input::Calendar { unix_ms }, &mut trio.effects[at]);
        }
        trio.pass(1_000);
    }
    ready(trio) - before
}

#[test]
fn the_leaders_wrong_clock_is_reported_and_moves_no_schedule() {
    let mut trio = ticking();
    let leader = trio.leader();
    let mut ahead_ms = [0; 3];
    ahead_ms[leader] = DAY_MS;

    assert_eq!(ticks_in(&mut trio, 4, ahead_ms), 4);
    let skews = trio.engines.iter().map(|it| it.status(trio.now).clock_ahead_ms.is_some());
    assert!(skews.eq(ahead_ms.map(|it| it > 0)));
    assert_eq!(ticks_in(&mut trio, 4, [0; 3]), 4);
}

#[test]
fn a_schedule_recovers_after_all_clocks_were_ahead() {
    let mut trio = ticking();
    ticks_in(&mut trio, 3, [DAY_MS; 3]);

    ticks_in(&mut trio, 8, [0; 3]);
    assert_eq!(ticks_in(&mut trio, 4, [0; 3]), 4);
}
