//! One node's Redis port: its front, the connections of its callers, and the gateway thread that
//! runs the front's emulations.

use super::staging::Gateway;
use super::tasks::Runner;
use super::users::{Answer, User};
use super::wires::{CALLER_CONNECTIONS, Network, Wires, settings};
use super::{Shared, View};
use crate::workload::names::REDIS_DATABASE;
use bytes::Bytes;
use client::core::Moment;
use engine::time::{Duration, Time};
use front::{Connection, Emulation, Errand, Finished, Front, Id, Login, Setup, Ticket, Topic};
use futures_lite::future::or;
use lua::Script;
use resp::staged::Support;
use resp::{Reply, Shards, Spec, errors};
use std::collections::{BTreeMap, VecDeque};
use wire::auth::PrincipalId;
use wire::random::Random;

pub(super) struct Port {
    view: View,
    /// The time before which the node does not know that the shards run steps.
    upgrades_at: Time,
    front: Front<Guest, ()>,
    /// The connections of each tenant, by its number.
    wires: BTreeMap<u64, Wires>,
    gateway: Runner<(Ticket, Result<Vec<u8>, Reply>)>,
    /// The emulations that wait for the gateway to learn the topology.
    emulations: VecDeque<Emulation>,
    users: Vec<(Box<dyn User>, Id)>,
    /// The users that connect once collections are in use, and the shards run steps.
    later_users: Vec<Box<dyn User>>,
}

/// The node's data for a connection.
struct Guest {
    user: usize,
    is_blocked: bool,
    scripts: Vec<Script>,
}

impl Port {
    pub fn new(
        users: Vec<Box<dyn User>>,
        later_users: Vec<Box<dyn User>>,
        rng: &mut Random,
    ) -> Port {
        let mut seeds = Random::new(rng.u64(..));
        let setup = Setup {
            retry_for: Duration::from_millis(rng.u64(500..4_000)),
            tenants_max: 1,
            local_node: Some(rng.u32(1..=3)),
            settings: Box::new(move || settings(&mut seeds)),
        };

        let mut front = Front::new(front::View::default(), setup);
        let users = (0..).zip(users).map(|(at, user)| (user, connect(&mut front, at))).collect();
        let upgrades_after = if rng.u32(..4) == 0 { rng.u64(..6_000) } else { 0 };
        Port {
            view: View::default(),
            upgrades_at: Time::ZERO + Duration::from_millis(upgrades_after),
            front,
            wires: BTreeMap::new(),
            gateway: Runner::new(rng, CALLER_CONNECTIONS),
            emulations: VecDeque::new(),
            users,
            later_users,
        }
    }

    /// True if each user has been served after `since`.
    pub fn are_served(&self, since: Time) -> bool {
        self.users.iter().all(|(user, _)| user.is_served(since))
    }

    pub fn step(&mut self, network: &mut Network, shared: &mut Shared) -> Result<(), String> {
        let now = network.now;
        let epoch = self.view.follow(now, shared);
        let support = if now < self.upgrades_at { Support::Holds } else { shared.support };
        let refusal = (!epoch.is_serving()).then_some(errors::CONVERTING);
        self.front.view = front::View { epoch, support, refusal };

        if support == Support::Steps && now >= shared.collections_from && !shared.rests {
            for user in self.later_users.drain(..) {
                self.users.push((user, connect(&mut self.front, self.users.len())));
            }
        }

        for at in 0..self.users.len() {
            self.feed(now, at, shared);
        }
        self.front.turn(Moment(now.0), 0);
        self.run_errands(now);
        self.run_emulations(network, shared);
        self.exchange(network, shared);
        self.deliver(now, shared)
    }

    /// Passes a user's new commands to its connection, in two pieces.
    fn feed(&mut self, now: Time, at: usize, shared: &mut Shared) {
        let (user, id) = &mut self.users[at];
        let is_blocked = self.front.connection(*id).expect("it stays").guest.is_blocked;
        if is_blocked && user.hangs_up(shared) {
            self.front.remove(*id);
            *id = connect(&mut self.front, at);
        }

        let bytes = user.send(now, shared);
        if bytes.is_empty() {
            return;
        }

        let id = *id;
        let (head, tail) = bytes.split_at(shared.rng.usize(..=bytes.len()));
        self.front.wake(id).expect("it stays").on_input(head);
        self.front.turn(Moment(now.0), 0);

        // The rights of any caller may change.
        let connection = self.front.wake(id).expect("it stays");
        connection.on_input(tail);
        if shared.rng.u32(..100) == 0 {
            connection.forget_login();
        }
    }

    fn run_errands(&mut self, now: Time) {
        while let Some((id, errand)) = self.front.next_errand() {
            assert_eq!(errand, Errand::Authorize, "the callers need no other errand");
            let login = Some(Login { principal: PrincipalId::ANONYMOUS, rights: None });
            let finished = Finished { reply: Reply::OK, login, is_restricted: false };
            if let Some(connection) = self.front.wake(id) {
                connection.on_errand_finished(Moment(now.0), finished);
            }
        }
    }

    fn run_emulations(&mut self, network: &mut Network, shared: &mut Shared) {
        self.emulations.extend(std::iter::from_fn(|| self.front.next_emulation()));
        while self.gateway.knows_cluster()
            && let Some(emulation) = self.emulations.pop_front()
        {
            shared.cells.add("pipeline", "emulated");
            let client = self.gateway.client.clone();
            let gateway =
                Gateway { client, support: self.front.view.support, epoch: emulation.epoch };
            self.gateway
                .start(async move { (emulation.ticket, emulate(&gateway, &emulation).await) });
        }

        if let Some((ticket, rows)) = self.gateway.step(network) {
            self.front.on_emulated(Moment(network.now.0), ticket, rows);
        }
    }

    /// Moves the frames of the front's tenants.
    fn exchange(&mut self, network: &mut Network, shared: &mut Shared) {
        let now = Moment(network.now.0);
        for at in 0..self.front.tenant_slots() {
            let Some(tenant) = self.front.tenant(at) else { continue };
            let new_wires = || Wires::new(shared.rng.u64(..), CALLER_CONNECTIONS);
            let wires = self.wires.entry(tenant.number).or_insert_with(new_wires);
            for (link, header, body) in wires.exchange(network, &mut tenant.core) {
                self.front.on_frame(now, at, link, &header, &body);
            }
        }
    }

    /// Passes the front's replies to their callers.
    fn deliver(&mut self, now: Time, shared: &mut Shared) -> Result<(), String> {
        let epoch = self.front.view.epoch;
        let is_outdated = shared.epoch.is_serving() && shared.epoch.layout() != epoch.layout();

        while let Some(id) = self.front.next_changed() {
            let connection = self.front.connection(id).expect("it stays");
            let at = connection.guest.user;
            let (user, own_id) = &mut self.users[at];
            let mut output = Vec::new();
            connection.take_output(Moment(now.0), usize::MAX, |it| output = std::mem::take(it));

            let output = String::from_utf8(output).expect("replies are text");
            let mut lines = output.lines();
            while let Some(answer) = Answer::read(&mut lines) {
                if is_outdated && answer == Answer::NotApplied {
                    shared.cells.add("conversion", "unknown to a front");
                }
                user.on_answer(now, epoch, answer, shared)?;
            }

            if connection.has_ended() {
                self.front.remove(id);
                user.on_closed(shared)?;
                *own_id = connect(&mut self.front, at);
            }
        }
        Ok(())
    }
}

/// Opens a connection for the user at this position, and selects its database.
fn connect(front: &mut Front<Guest, ()>, user: usize) -> Id {
    let guest = Guest { user, is_blocked: false, scripts: Vec::new() };
    let mut connection = Connection::new(guest, false);
    connection.on_input(format!("CLIENT REPLY SKIP\r\nSELECT {REDIS_DATABASE}\r\n").as_bytes());
    front.adopt(connection)
}

async fn emulate(gateway: &Gateway, emulation: &Emulation) -> Result<Vec<u8>, Reply> {
    let too_late = async {
        gateway.client.pause(emulation.limit.unwrap_or(Duration::from_hours(1))).await;
        Err(errors::UNFINISHED)
    };
    or(gateway.run(&emulation.steps, &emulation.sources), too_late).await
}

impl front::Guest for Guest {
    fn reserve(&mut self, _: usize) -> Result<(), Reply> {
        Ok(())
    }

    fn script(&mut self, digest: &[u8]) -> Option<Script> {
        self.scripts.iter().find(|script| script.digest() == digest).cloned()
    }

    fn learn(&mut self, source: &[u8]) -> Script {
        let known = self.scripts.iter().find(|script| script.source() == source).cloned();
        known.unwrap_or_else(|| {
            self.scripts.push_mut(Script::new(Bytes::copy_from_slice(source))).clone()
        })
    }

    fn is_healthy(&self) -> bool {
        true
    }

    fn on_selected(&mut self, _: u8) {}

    fn on_blocked(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
    }

    fn on_subscribed(&mut self, _: &Topic, _: bool) {}

    fn count_receivers(&self, _: &[u8]) -> u32 {
        0
    }

    fn on_denied(&mut self, denial: &str) {
        panic!("an anonymous caller was refused: {denial}");
    }

    fn on_answered(&mut self, _: &'static Spec, _: Duration, _: bool, _: &[u8]) {}
}
