//! Access control on one node with two tenants, `a` and `b`, whose names start with `a/` and `b/`.

mod audit;
mod cluster;
mod credentials;
mod listings;
mod ownership;
mod pressure;
mod quotas;
mod rights;
mod shares;
mod steps;

use super::*;
use crate::ids::SessionId;
use wire::Request;
use wire::auth::{Credential, Permission, Policy, PrincipalId, Quota, Token, TokenHash, Verb};
use wire::message::{AuthWrite, LockAcquireAs, LockAcquireFor, LockRelease, Welcome};

/// A test client's connection number. The client's session id and its principal's token hash
/// consist of this byte, repeated.
type Client = u8;

const ADMIN: Client = 1;
const A: Client = 2;
const B: Client = 3;
const ANONYMOUS: Client = 4;
const CALL: Call = Call::NONE;
const UNIX_MS: u64 = 1_800_000_000_000;
const DENIED: Option<Code> = Some(Code::NotAllowed);
const BUSY: Option<Code> = Some(Code::Busy);

struct Site {
    node: Node,
    sequence: u64,
}

fn conn(client: Client) -> ConnId {
    ConnId { index: client.into(), generation: 1 }
}

fn hello(client: Client, session: u8, credential: &Credential) -> Input<'_> {
    let (conn, session) = (conn(client), SessionId([session; 16]));
    Input::OpenedAs { conn, request: 1, version: PROTOCOL_MAX, credential, session }
}

fn token(client: Client) -> Credential {
    Credential::Token(TokenHash([client; 32]))
}

fn initial() -> Credential {
    Credential::Initial(TokenHash([ADMIN; 32]))
}

fn encoded<'a>(request: impl Into<Request<'a>>) -> Vec<u8> {
    let mut body = Vec::new();
    request.into().encode(&mut body);
    body
}

/// Adds tenants `a` and `b` to the policy. Each gets all permissions on names with its own prefix.
fn add_tenants(policy: &mut Policy) {
    for (name, client) in [("a", A), ("b", B)] {
        let verbs = Verb::ALL.iter().filter(|verb| verb.takes_prefix());
        policy.set_role(name, verbs.map(|it| Permission::new(*it, format!("{name}/"))).collect());
        let principal = policy.add_principal(name).unwrap();
        principal.roles.push(name.into());
        principal.tokens.push(Token { hash: TokenHash([client; 32]), expires_unix_ms: 0 });
    }
}

fn put(key: &[u8]) -> CachePut<'_> {
    put_of([0; 16], 0, key, b"value")
}

fn acquire(name: &[u8], wait_ms: u32) -> LockAcquire<'_> {
    LockAcquire { call: CALL, wait_ms, lease_ms: 0, mode: LockMode::Exclusive, name }
}

fn release(name: &[u8], fence: u64) -> LockRelease<'_> {
    LockRelease { call: CALL, fence, name }
}

/// Builds an acquire in a transaction. The transaction takes part in deadlock detection unless
/// `begun_ms` is 0.
fn acquire_in(name: &[u8], begun_ms: u64, wait_ms: u32) -> LockAcquireFor<'_> {
    let (transaction, mode, note) = (1, LockMode::Exclusive, &[][..]);
    #[rustfmt::skip]
    let acquire = LockAcquireFor { call: CALL, transaction, begun_ms, wait_ms, lease_ms: 0, hold_min_ms: 0, ahead_max: 99, permits: 0, weight: 0, mode, name, note };
    acquire
}

/// Builds the request with which a gateway acquires a lock for one of its callers. The lock is held
/// by a new lease, whose id is the byte `owner` repeated. `request` is an encoded [`acquire_in`]
/// request.
fn acquire_as<'a>(owner: u8, name: &'a [u8], request: &'a [u8]) -> LockAcquireAs<'a> {
    let (key, owner, ttl_ms) = ([owner ^ 0x80; 16], [owner; 16], 60_000);
    let (is_callers_key, keep_ms, wait_ms) = (0, 0, 0);
    LockAcquireAs {
        call: CALL,
        owner,
        key,
        is_callers_key,
        ttl_ms,
        keep_ms,
        wait_ms,
        name,
        request,
    }
}

impl Answer {
    fn token(&self) -> u64 {
        assert_eq!((self.kind, self.code), (Done::KIND, None));
        Done::decode(&self.body).unwrap().token
    }

    fn text(&self) -> &str {
        core::str::from_utf8(Error::decode(&self.body).unwrap().text).unwrap()
    }
}

impl Site {
    /// Starts a node with all four clients connected and their sessions open.
    fn new() -> Site {
        Site::with(config())
    }

    fn with(config: EngineConfig) -> Site {
        let mut site = Site::with_admin(config);
        site.change(add_tenants);
        for (client, credential) in
            [(A, token(A)), (B, token(B)), (ANONYMOUS, Credential::Anonymous)]
        {
            assert_eq!(site.connect(client, &credential).kind, Welcome::KIND);
        }
        for client in [ADMIN, A, B, ANONYMOUS] {
            site.ask(client, SessionOpen { session: [client; 16], ttl_ms: 10_000 }).token();
        }
        site.node.effects.audit.clear();
        site
    }

    /// Like `new`, but both tenants may also use everything under `s/`.
    fn sharing() -> Site {
        let mut site = Site::new();
        site.change(|policy| {
            let verbs = Verb::ALL.iter().filter(|verb| verb.takes_prefix());
            policy.set_role("s", verbs.map(|verb| Permission::new(*verb, "s/")).collect());
            policy.principals.iter_mut().for_each(|it| it.roles.push("s".into()));
        });
        site
    }

    fn with_admin(config: EngineConfig) -> Site {
        let mut site = Site { node: Node::without_clients(config), sequence: 0 };
        site.calendar(UNIX_MS);
        assert_eq!(site.connect(ADMIN, &initial()).kind, Welcome::KIND);
        site
    }

    fn input(&mut self, input: Input<'_>) {
        self.node.engine.on(self.node.now, input, &mut self.node.effects);
    }

    fn calendar(&mut self, unix_ms: u64) {
        self.input(Input::Calendar { unix_ms });
    }

    fn connect(&mut self, client: Client, credential: &Credential) -> Answer {
        self.connect_in(client, client, credential)
    }

    /// Connects with a hello that names `session`.
    fn connect_in(&mut self, client: Client, session: u8, credential: &Credential) -> Answer {
        self.input(hello(client, session, credential));
        self.only_answer()
    }

    fn only_answer(&mut self) -> Answer {
        let mut answers = self.node.answers();
        assert_eq!(answers.len(), 1);
        answers.remove(0)
    }

    /// Sends a request without filling in its `Call`, and without ending the engine's event loop
    /// iteration.
    fn send_raw(&mut self, client: Client, request: Request<'_>) {
        self.node.conn = conn(client);
        self.node.send(request.facts().kind(), 0, |body| request.encode(body));
    }

    /// Sends a request. If it carries a `Call`, it gets `session` and the next sequence number.
    fn send_in<'a>(&mut self, client: Client, session: u8, request: impl Into<Request<'a>>) {
        let mut request = request.into();
        self.sequence += 1;
        request.set_call(Call {
            session: [session; 16],
            sequence: self.sequence,
            answered_below: 1,
        });
        self.send_raw(client, request);
    }

    fn send<'a>(&mut self, client: Client, request: impl Into<Request<'a>>) {
        self.send_in(client, client, request);
    }

    fn ask<'a>(&mut self, client: Client, request: impl Into<Request<'a>>) -> Answer {
        self.send(client, request);
        self.only_answer()
    }

    fn policy(&self) -> Policy {
        self.node.engine.meta.policy().clone()
    }

    /// Changes the policy as the admin. Returns the error codes of the frames that the other
    /// connections were sent.
    fn change(&mut self, edit: impl FnOnce(&mut Policy)) -> Vec<Option<Code>> {
        let mut policy = self.policy();
        edit(&mut policy);
        self.send(ADMIN, AuthWrite { policy: &policy.to_bytes() });
        let mut answers = self.node.answers();
        assert_eq!(answers.remove(0).token(), policy.version + 1);
        answers.into_iter().map(|answer| answer.code).collect()
    }

    fn limit(&mut self, name: &str, quota: Quota) {
        assert_eq!(self.change(|policy| policy.named_mut(name).unwrap().quota = quota), []);
    }

    fn take_closes(&mut self) -> Vec<ConnId> {
        core::mem::take(&mut self.node.effects.closes)
    }

    fn machine(&self) -> &Machine {
        machine_of(&self.node.engine.shards[1])
    }

    fn status(&self) -> crate::status::AccessStatus {
        self.node.engine.status(self.node.now).access
    }
}

fn machine_of(shard: &Shard) -> &Machine {
    let crate::shard::state::State::Data(machine) = shard.state() else { panic!("it has data") };
    machine
}
