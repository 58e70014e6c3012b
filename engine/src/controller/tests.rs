//! Tests of the controller alone, with writers that offer writes at fixed rates.

use super::*;
use crate::ids::ConnId;
use wire::auth::PrincipalId;

const MB: u64 = 1_000_000;

fn at(ms: u64) -> Time {
    Time::ZERO + Duration::from_millis(ms)
}

fn write_of(principal: u32, bytes: u64) -> Write {
    let writer = Writer::Principal(PrincipalId(principal));
    Write { writer, bytes, adds_data: true, delays_split: false, grows_critical_node: false }
}

fn limited(cause: Cause, rate: u64) -> Controller {
    let mut controller = Controller::default();
    controller.set_rate(Time::ZERO, cause, Some(rate));
    controller
}

/// Offers each write so many times a millisecond, for 10 s. Returns the admitted MB/s of each.
fn rates<const N: usize>(controller: &mut Controller, loads: [(Write, u32); N]) -> [u64; N] {
    let mut admitted_bytes = [0; N];
    for now in (0..10_000).map(at) {
        for ((write, count), bytes) in loads.iter().zip(&mut admitted_bytes) {
            for _ in 0..*count {
                *bytes += controller.admit(now, write).map_or(0, |()| write.bytes);
            }
        }
    }
    admitted_bytes.map(|bytes| (bytes / 10 + MB / 2) / MB)
}

#[test]
fn modest_writers_get_all_that_they_offer_and_the_others_share_the_rest_equally() {
    let loads = [
        (write_of(2, 5_000), 20),
        (write_of(3, 500_000), 1),
        (write_of(4, 1_000), 1),
        (write_of(5, 1_000), 3),
    ];
    assert_eq!(rates(&mut limited(Cause::Wal, 20 * MB), loads), [8, 8, 1, 3]);
}

#[test]
fn a_split_slows_only_its_own_shard_and_also_writes_without_data() {
    let lock = Write { adds_data: false, delays_split: true, ..write_of(2, 100) };
    let loads = [(lock, 100), (write_of(3, 5_000), 4)];
    assert_eq!(rates(&mut limited(Cause::Split, 2 * MB), loads), [2, 20]);
    assert_eq!(rates(&mut limited(Cause::Wal, 2 * MB), loads), [10, 2]);
}

#[test]
fn a_write_keeps_to_the_lowest_rate_that_applies_to_it() {
    let large = (write_of(2, LARGE_BYTES), 10);
    let small = (write_of(3, LARGE_BYTES - 1), 10);
    let under = |lag, wal| {
        let mut controller = limited(Cause::Lag, lag * MB);
        controller.set_rate(Time::ZERO, Cause::Wal, Some(wal * MB));
        rates(&mut controller, [large, small])
    };
    assert_eq!(under(2, 12), [2, 10]);
    assert_eq!(under(12, 4), [2, 2]);
}

#[test]
fn a_retry_succeeds_after_the_suggested_delay_and_not_much_earlier() {
    let mut controller = limited(Cause::Lag, 2 * MB);
    let write = write_of(2, MB);
    assert_eq!(controller.admit(at(0), &write), Ok(()));

    let retry_after = Duration::from_millis(401);
    assert_eq!(controller.admit(at(0), &write), Err(Slowed { cause: Cause::Lag, retry_after }));
    assert!(controller.admit(at(399), &write).is_err());
    assert_eq!(controller.admit(at(401), &write), Ok(()));
}

#[test]
fn new_connections_cannot_exceed_the_rate_or_keep_a_modest_writer_out() {
    let mut controller = limited(Cause::Wal, 2 * MB);
    let mut admitted = 0;
    for ms in 0..10_000 {
        let writer = Writer::Anonymous(ConnId { index: 0, generation: ms as u32 });
        let result = controller.admit(at(ms), &Write { writer, ..write_of(0, MB) });
        admitted += u64::from(result.is_ok());
        assert_eq!(controller.admit(at(ms), &write_of(2, 100)), Ok(()));
    }
    assert!((20..=24).contains(&admitted), "{admitted} MB");
}

#[test]
fn a_writer_is_free_of_its_debt_when_the_cause_ends() {
    let mut controller = limited(Cause::Wal, 1);
    let write = write_of(2, MB);
    assert_eq!([(); 2].map(|()| controller.admit(at(0), &write).is_ok()), [true, false]);

    controller.set_rate(at(0), Cause::Wal, None);
    assert!(!controller.slows_all_shards());
    assert_eq!(controller.admit(at(0), &write), Ok(()));
}

#[test]
fn writes_to_a_critical_node_stay_within_the_allowance_until_it_is_renewed() {
    let mut controller = Controller::default();
    controller.set_allowance(3 * MB);
    let critical = |principal| Write { grows_critical_node: true, ..write_of(principal, 1_000) };

    let mut admitted_bytes = 0;
    for now in (0..60_000).map(|it| at(10 * it)) {
        for write in (2..10).map(critical) {
            admitted_bytes += controller.admit(now, &write).map_or(0, |()| write.bytes);
        }
    }
    assert!((2 * MB..=3 * MB).contains(&admitted_bytes), "{admitted_bytes}");

    let now = at(700_000);
    assert_eq!(controller.admit(now, &critical(2)).map_err(|it| it.cause), Err(Cause::Memory));
    assert_eq!(controller.admit(now, &write_of(2, MB)), Ok(()), "other shards are not slowed");

    controller.on_memory_eased();
    assert_eq!(controller.admit(now, &critical(2)), Ok(()));
}
