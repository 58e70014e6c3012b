//! Tests of the ledger alone, with shards that accept its grants.

use super::*;
use crate::budget::Demand;
use crate::budget::accounts::{Account, Balance, UNLIMITED};
use crate::time::Duration;
use wire::cluster::Measure;

fn report(term: u64, version: u64, limit: u64, used: u64) -> Report {
    let demands = [Demand::of_unevictable(limit, used); 3];
    Report { term, version, settings: 0, modulus: 2, demands }
}

fn plan(ledger: &mut Ledger) -> Plan {
    let bound = Bound { bytes: 3_200 << 10, shards: alloc::vec![0, 1] };
    let bounds = RESOURCES.map(|_| alloc::vec![bound.clone()]);
    let terms =
        Terms { epoch: 1, layout: Layout::even(2), settings: 0, bounds, totals: &Limits::new() };
    ledger.plan(Time::ZERO, &terms)
}

#[test]
fn a_new_leader_increases_nothing_until_every_shard_has_accepted_its_term() {
    let mut ledger = Ledger::default();
    ledger.enter(2);
    let mut after = |shard, term, version, limit: u64, used: u64| {
        ledger.on_report(Time::ZERO, shard, report(term, version, limit << 10, used << 10), None);
        let grants = plan(&mut ledger).grants;
        Vec::from_iter(grants.iter().map(|(shard, it)| (*shard, it.limits[0] >> 10)))
    };

    // 1,500 KiB look free, but the leader of term 1 may have granted them to shard 1.
    assert_eq!(after(0, 1, 5, 1_600, 1_600), []);
    assert_eq!(after(1, 1, 5, 100, 0), [(0, 1_600), (1, 100)]);
    assert_eq!(after(0, 2, 6, 1_600, 1_600), []);
    assert_eq!(after(1, 1, 6, 1_600, 0), [(1, 100)]);
    assert_eq!(after(1, 1, 5, 100, 0), [], "a late report is ignored");
    assert_eq!(after(1, 2, 7, 100, 0), [(0, 3_100)]);
}

#[test]
fn a_request_is_denied_only_once_the_other_shards_have_reported_since() {
    let mut ledger = Ledger::default();
    ledger.enter(2);
    let mut after = |shard, request, is_freeing| {
        let details = Details { request, is_freeing, ..Details::default() };
        ledger.on_report(Time::ZERO, shard, report(2, 5, 1_600 << 10, 1_600 << 10), Some(details));
        let statements = plan(&mut ledger).statements;
        Vec::from_iter(statements.iter().map(|(shard, it)| (*shard, it.denied, it.wants_report)))
    };

    assert_eq!(after(1, 0, false), []);
    assert_eq!(after(0, 7, false), [(0, 0, false), (1, 0, true)]);
    assert_eq!(after(1, 0, true), [(1, 0, false)], "shard 1 is making room");
    assert_eq!(after(1, 0, false), [(0, 7, false), (1, 0, false)]);
}

/// The bound on each resource, and the total of one namespace.
const CAPACITY: u64 = 3_000_000;

/// A shard that uses the same amount of each resource, and of the namespace's total.
#[derive(Clone, Copy)]
struct Shard {
    term: u64,
    version: u64,
    settings: u64,
    limit: u64,
    allowance: u64,
    used: u64,
    is_silent: bool,
}

/// Three shards with even limits, and the meta shard's leader.
struct Site {
    now: Time,
    settings: u64,
    ledger: Ledger,
    shards: [Shard; 3],
    /// The grants that were sent to silent shards.
    delayed: Vec<(u32, Grant)>,
    denials: usize,
}

fn account() -> Account {
    Account::new(b"shop", Measure::QueueBytes)
}

impl Shard {
    fn report(&self) -> (Report, Details) {
        let report = report(self.term, self.version, self.limit, self.used);
        let allowance = Some(self.allowance);
        let balance = Balance {
            allowance,
            used: self.used,
            incoming: Default::default(),
            droppable: 0,
            cap: u64::MAX,
            evicts: false,
        };
        let details = Details {
            request: u64::from(self.used >= self.limit),
            used: [self.used; 3],
            balances: BTreeMap::from([(account(), balance)]),
            ..Details::default()
        };
        (Report { settings: self.settings, modulus: 3, ..report }, details)
    }

    fn accept(&mut self, grant: &Grant) {
        if grant.after == self.version && grant.term >= self.term {
            self.term = grant.term;
            self.version += 1;
            self.limit = grant.limits[CACHE];
            self.allowance = grant.allowances[&account()];
        }
    }
}

impl Site {
    fn new() -> Site {
        let even = CAPACITY / 3;
        let shard = Shard {
            term: 1,
            version: 1,
            settings: 0,
            limit: even,
            allowance: even,
            used: 0,
            is_silent: false,
        };
        let mut site = Site {
            now: Time::ZERO,
            settings: 0,
            ledger: Ledger::default(),
            shards: [shard; 3],
            delayed: Vec::new(),
            denials: 0,
        };
        site.ledger.enter(1);
        site.step();
        site
    }

    /// Exchanges one round of messages. Checks the sums as if the delayed increases had arrived.
    fn step(&mut self) {
        self.now = self.now + Duration::from_millis(500);
        let mut grants = Vec::new();
        for (number, shard) in (0..).zip(&self.shards).filter(|(_, it)| !it.is_silent) {
            let (report, details) = shard.report();
            let open = self.ledger.on_report(self.now, number, report, Some(details));
            grants.extend(open.map(|grant| (number, grant)));
        }

        let plan = self.plan();
        self.denials += plan.statements.iter().filter(|(_, it)| it.denied > 0).count();
        for (number, grant) in grants.into_iter().chain(plan.grants) {
            match &mut self.shards[number as usize] {
                shard if shard.is_silent => self.delayed.push((number, grant)),
                shard => shard.accept(&grant),
            }
        }

        let mut late = self.shards;
        self.delayed.iter().for_each(|(number, grant)| late[*number as usize].accept(grant));
        for of in [|it: &Shard| it.limit, |it: &Shard| it.allowance] {
            let highest = [0, 1, 2].map(|it| of(&self.shards[it]).max(of(&late[it])));
            assert!(highest.iter().sum::<u64>() <= CAPACITY, "{highest:?}");
        }
    }

    fn plan(&mut self) -> Plan {
        let bound = Bound { bytes: CAPACITY, shards: alloc::vec![0, 1, 2] };
        let terms = Terms {
            epoch: self.settings,
            layout: Layout::even(3),
            settings: self.settings,
            bounds: RESOURCES.map(|_| alloc::vec![bound.clone()]),
            totals: &Limits::from([(account(), CAPACITY)]),
        };
        self.ledger.plan(self.now, &terms)
    }

    /// Lets a shard use all that it gets, and returns that amount.
    fn fill(&mut self, number: usize) -> u64 {
        for _ in 0..60 {
            let shard = &mut self.shards[number];
            shard.used = shard.limit.min(shard.allowance);
            self.step();
        }
        self.shards[number].used
    }

    fn change_settings(&mut self) {
        self.settings += 1;
        for shard in self.shards.iter_mut().filter(|it| !it.is_silent) {
            shard.settings = self.settings;
            shard.version += 1;
        }
    }
}

#[test]
fn the_others_lend_to_each_other_until_a_silent_shard_returns() {
    let events: [fn(&mut Site); 3] = [|_| {}, |site| site.ledger.enter(2), Site::change_settings];
    for (number, event) in events.into_iter().enumerate() {
        let mut site = Site::new();
        site.shards[2].is_silent = true;
        event(&mut site);

        assert!(site.fill(0) > CAPACITY / 3 * 2 / 100 * 99, "event {number}");
        assert_eq!(site.denials, 0, "the silent shard may have room");

        site.shards[0].used = 0;
        assert!(site.fill(1) > CAPACITY / 3 * 2 / 100 * 99, "event {number}");

        site.shards[2].is_silent = false;
        site.change_settings();
        assert!(site.fill(1) > CAPACITY / 100 * 99, "event {number}");
    }
}

#[test]
fn no_allowance_rises_while_a_shard_has_none_yet() {
    let mut site = Site::new();
    site.shards[0] = Shard { allowance: 1_000, used: 1_000, ..site.shards[0] };
    site.shards[2].allowance = UNLIMITED;
    for (number, shard) in (0..).zip(site.shards) {
        let (report, details) = shard.report();
        let details = Details { request: u64::from(number == 0), ..details };
        site.ledger.on_report(site.now, number, report, Some(details));
    }

    let plan = site.plan();

    for (number, grant) in &plan.grants {
        site.shards[*number as usize].accept(grant);
    }
    assert_eq!(site.shards[0].allowance, 1_000);
    assert!(site.shards[2].allowance < CAPACITY);
    assert!(plan.statements.iter().all(|(_, it)| it.denied == 0), "it will rise later");
}

#[test]
fn room_that_may_be_on_its_way_to_a_silent_shard_is_not_lent_again() {
    for term in [1, 2] {
        let mut site = Site::new();
        site.shards[2].used = CAPACITY / 3;
        site.step();
        site.shards[2].is_silent = true;
        site.step();
        let (_, grant) = site.delayed.last().expect("the lenders have made room");
        let left = CAPACITY - grant.limits[CACHE].max(grant.allowances[&account()]);
        assert!(left < CAPACITY / 2);

        site.ledger.enter(term);
        assert!(site.fill(0) > left / 100 * 98, "term {term}");
    }
}

#[test]
fn a_borrower_that_falls_silent_too_keeps_its_loan() {
    for changes_settings in [false, true] {
        let mut site = Site::new();
        site.shards[2].is_silent = true;
        site.ledger.enter(2);
        let borrowed = site.fill(0);

        site.shards[0].is_silent = true;
        if changes_settings {
            site.change_settings();
        }
        assert!(site.fill(1) <= CAPACITY / 3 * 2 - borrowed);
    }
}

#[test]
fn a_deposed_leader_does_not_lend_the_room_that_its_successor_has_freed() {
    let mut site = Site::new();
    site.shards[1] = Shard { term: 2, version: 2, limit: 0, allowance: 0, ..site.shards[1] };
    site.step();
    site.shards[1].is_silent = true;

    assert_eq!(site.fill(0), CAPACITY / 3);
}
