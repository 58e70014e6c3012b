//! Client requests: routes each frame to its shard, and answers the requests that need no shard.

mod connected;

use super::Engine;
use super::access::TenantRequest;
use super::audited::{target_of, target_of_write};
use super::layouts::NO_EPOCH;
use crate::effects::{Effects, ReportWanted};
use crate::ids::{ConnId, GroupId, NodeId, SessionId};
use crate::level::Level;
use crate::limits::SNAPSHOT_PIECE_BYTES_MAX;
use crate::limits::{BACKUPS_MAX, CREDIT_BYTES, CREDIT_FRAMES, STATUS_WAITERS_MAX};
use crate::shard::clients::access::{Sender, TenantId};
use crate::shard::clients::caller::CallerFlags;
use crate::shard::clients::responder::{Hint, Responder};
use crate::shard::clients::timings::TimingState;
use crate::shard::{CallId, Caller};
use crate::shard::{Proposal, Query, Shard, Shared, Step};
use crate::share::Fill;
use crate::time::{Time, millis};
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::bytes::Put;
use wire::command::Encoded;
use wire::command::{Command, Op, SessionOp};
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{
    AdminRequest, BackupBegin, BackupRead, ConnectionRequest, Heartbeat, LeaderMove,
    SessionOpenFor, StatusReply, TopologyReply, Welcome,
};
use wire::topology::engine_of_group;
use wire::{Code, HEADER_BYTES, Header, Kind};

/// The approximate size of one shard's row in a topology or status reply, in bytes.
const SHARD_ROW_BYTES: usize = 64;

/// The retry delay suggested to a client whose status request cannot be queued, in milliseconds.
const STATUS_RETRY_MS: u32 = 20;

/// A client's frame that was decoded as a valid request.
#[derive(Clone, Copy)]
pub(super) struct Frame<'a> {
    pub caller: Caller,
    pub sender: Sender,
    pub kind: Kind,
    /// The feature level that the request needs.
    pub level: Level,
    /// The time at which the client gives up; [`Time::MAX`] = never.
    pub deadline: Time,
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The frame as a write with the id `call`.
    #[inline]
    fn proposal(&self, call: CallId) -> Proposal<'a> {
        let &Frame { caller, sender, kind, level, deadline, body } = self;
        Proposal { caller, sender, kind, level, call, deadline, body }
    }
}

/// The owner of the session that a heartbeat names, according to this engine's shards.
enum SessionOwner {
    /// At least one shard has the session, and lets the heartbeat's sender renew it.
    Sender,
    /// The session belongs to another principal in every shard that has it.
    OtherPrincipal,
    /// No shard has the session.
    Unknown,
}

impl Engine {
    /// Sends `Welcome` in reply to an accepted connection's `Hello`.
    pub(super) fn welcome(&mut self, caller: Caller, version: u8, effects: &mut Effects) {
        let welcome = Welcome {
            cluster: self.config.cluster.0,
            node: self.config.node.0,
            engine: self.config.engine,
            engines: self.config.engines,
            shards: self.shared.layout.base(),
            epoch: self.epoch(),
            credit_frames: CREDIT_FRAMES,
            credit_bytes: CREDIT_BYTES,
            version,
        };
        let conns = &mut self.shared.conns;
        conns.followers.on_welcome(conns.latencies.now, caller.conn, welcome.shards);
        conns.admit(caller, None);
        self.shared.responder(effects).reply(caller, Welcome::KIND, |b| welcome.encode(b));
    }

    /// Drops all state of a closed connection.
    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.shared.conns.close(conn);
        self.notifications.on_closed(conn);
        for at in 0..self.shards.len() {
            if self.shards[at].has_clients() {
                self.shards.touch(at).on_closed(conn);
            }
        }
    }

    /// Resumes the deferred replies of a client whose output buffer has room again.
    pub(super) fn on_drained(&mut self, conn: ConnId) {
        if !self.shared.conns.on_drained(conn) {
            return;
        }
        for at in 0..self.shards.len() {
            if self.shards[at].has_deferred() {
                self.shards.touch(at).on_drained(conn);
            }
        }
    }

    /// Resumes deferred replies, because the total of all output buffers has fallen below its
    /// limit.
    pub(super) fn on_eased(&mut self, now: Time, effects: &mut Effects) {
        self.shared.conns.set_congested(false);
        let step = &mut Step { now, shared: &mut self.shared, effects };
        self.shards.touch_all().for_each(|shard| shard.on_congestion_eased(step));
    }

    /// Checks a client's frame against the connection's credit and its principal's rights, and
    /// passes it to its handler. The request's deadline counts from `since`.
    pub(super) fn on_frame(
        &mut self,
        now: Time,
        since: Time,
        conn: ConnId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) {
        let frame_bytes = HEADER_BYTES + body.len();
        let bytes = u32::try_from(frame_bytes).expect("a client's frame is far below 4 GiB");
        let Header { request, kind, .. } = *header;

        // `facts` are the fixed properties of the request's kind, or `None` if the kind is unknown.
        // A request that may wait for a long time is flagged, because it uses separate credit.
        let facts = wire::Request::facts_of(kind);
        let may_wait_long = facts.is_some_and(|facts| facts.apart);
        let flags = if may_wait_long { CallerFlags::LONG_WAIT } else { CallerFlags::NONE };
        let mut caller =
            Caller { conn, request, bytes, flags, kind, since, timing_state: TimingState::Arrived };
        caller.timing_state = self.shared.conns.timings.on_frame(now, caller, &header.trace);

        // Charge the request to the connection's flow-control credit, and refuse it if that is used
        // up. Heartbeats are exempt, so that a client that sends too much still keeps its session
        // and locks.
        let (has_credit, tenant) = self.shared.conns.charge_credit(caller, facts);
        let is_exempt = || kind == Heartbeat::KIND && self.shared.conns.is_open(conn);
        if !has_credit && !is_exempt() {
            return self.shared.responder(effects).error(caller, Code::Busy, Hint::retry(1));
        }

        // Decode the request, and find the feature level that introduced its kind.
        let mut responder = self.shared.responder(effects);
        let Some(facts) = facts else {
            return responder.error(caller, Code::UnknownKind, Hint::NONE);
        };
        let Some(kind_level) = self.config.kinds.since_of(facts) else {
            return responder.error(caller, Code::UnknownKind, Hint::NONE);
        };
        let viewed = Command::view(kind, body);
        let command = match &viewed {
            Ok(command) => command,
            Err(code) => return responder.error(caller, *code, Hint::NONE),
        };

        // Only an authenticated connection has rate limits and rights to check. `authorize` itself
        // answers a request that it refuses.
        let sender = if tenant == TenantId::ANONYMOUS {
            Sender::ANONYMOUS
        } else {
            let asked = TenantRequest { tenant, shard: header.shard, command, facts };
            let guarded = self.authorize(now, &mut caller, asked, effects);
            let Some(authenticated) = guarded else { return };
            authenticated
        };

        // An option in the request's fields may need a higher level than its kind.
        let level = kind_level.max(Level(command.level));
        let deadline = deadline(since, header.deadline_ms);
        let frame = Frame { caller, sender, kind, level, deadline, body };
        match &command.op {
            Op::Connection(request) => {
                self.on_connection(now, caller, sender.principal, *request, effects);
            }
            Op::Admin(request) => self.on_admin(now, frame, *request, effects),
            _ => self.on_command(now, &frame, header, command, effects),
        }
    }

    /// Handles a request that concerns the connection rather than one shard.
    fn on_connection(
        &mut self,
        now: Time,
        caller: Caller,
        principal: PrincipalId,
        request: ConnectionRequest<'_>,
        effects: &mut Effects,
    ) {
        self.shared.conns.followers.on_used(caller.conn);
        match request {
            ConnectionRequest::LayoutFollow(_) => self.on_layout_follow(caller, effects),
            ConnectionRequest::Heartbeat(it) => {
                self.on_heartbeat(now, caller, principal, SessionId(it.session), effects);
            }
            ConnectionRequest::Topology(_) => self.on_topology(caller, effects),
            ConnectionRequest::Watch(it) => self.on_watch(now, caller, it, effects),
            ConnectionRequest::PushesRead(it) => self.on_pushes_read(caller, it, effects),
            // The only valid hello is the first frame, which the node handles before the engine
            // sees the connection.
            ConnectionRequest::Hello(_) => {
                self.shared.responder(effects).error(caller, Code::UnknownKind, Hint::NONE);
            }
        }
    }

    /// Passes a command to its shard. Refuses the command instead if it names the wrong shard, if
    /// this engine does not serve the shard, if its client has missed a split, or if it is past its
    /// deadline.
    fn on_command(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        header: &Header,
        command: &Command<'_>,
        effects: &mut Effects,
    ) {
        let &Frame { caller, sender, kind, level, deadline, body } = frame;
        let layout = self.shared.layout;
        let is_misrouted = match command.name {
            Some(name) => layout.shard(name) != header.shard,
            None => header.shard >= layout.count(),
        };
        if is_misrouted {
            return self.on_misrouted(caller, header.shard, command.name, effects);
        }

        let group = GroupId::of_shard(header.shard);
        let Some(at) = self.serving_position_of(group) else {
            return self.redirect(caller, group, effects);
        };

        // A client that does not follow splits may still use the layout from before a split. If a
        // split has moved the name in its request, the routing check above has refused the request.
        // A request without a name, such as a listing, needs a check of its own.
        let is_outdated_by_split =
            command.name.is_none() && self.is_outdated_by_split(caller.conn, header, at, command);
        if is_outdated_by_split {
            return self.shared.responder(effects).shard_was_split(caller);
        }
        if deadline <= now {
            let mut responder = self.shared.responder(effects);
            return responder.error(caller, Code::DeadlineExceeded, Hint::NONE);
        }

        // A command with a call id is a write. Any other is a read, or opens or closes a session.
        let shard = self.shards.touch(at);
        let step = &mut Step { now, shared: &mut self.shared, effects };
        match (&command.call, &command.op) {
            (Some(call), _) => {
                let call = CallId { session: SessionId(call.session), sequence: call.sequence };
                on_write(shard, step, frame.proposal(call), command);
            }
            (None, Op::Read(read)) => {
                let encoded = Encoded { kind, body };
                let query = Query { caller, principal: sender.principal, level, encoded, deadline };
                shard.on_read(step, &query, read);
            }
            (None, _) => on_session(shard, step, *frame, command),
        }
    }

    /// Handles an administrative request for the node or the cluster.
    #[inline(never)]
    fn on_admin(
        &mut self,
        now: Time,
        mut frame: Frame<'_>,
        request: AdminRequest<'_>,
        effects: &mut Effects,
    ) {
        // Requests on anonymous connections skip `authorize`, so check the rights here.
        let tenant = self.shared.conns.tenant_of(frame.caller.conn);
        if let Err(denial) = tenant.check(&wire::Request::Admin(request).into()) {
            return self.shared.responder(effects).deny(frame.caller, &denial);
        }

        // Only the leader of the group that executes the request audits it.
        if let Some((group, target)) = target_of(request)
            && self.leads_here(group)
        {
            frame.caller = self.shared.responder(effects).audited(frame.caller, target);
        }

        let caller = frame.caller;
        match request {
            AdminRequest::Status(_) => self.on_status(caller, effects),
            AdminRequest::NodeAdd(_) | AdminRequest::NodeDrain(_) | AdminRequest::NodeForget(_) => {
                self.on_node_change(now, &frame, request, effects);
            }
            AdminRequest::ClusterConfigure(_)
            | AdminRequest::ClusterSplit(_)
            | AdminRequest::ClusterPreview(_)
            | AdminRequest::SplitPause(_) => {
                self.on_cluster_change(now, &frame, request, effects);
            }
            AdminRequest::ClusterRead(_) => self.on_cluster_read(caller, effects),
            AdminRequest::ZoneNodes(it) => self.on_zone_nodes(caller, it.zone, effects),
            AdminRequest::ClientList(it) => self.on_client_list(caller, it, effects),
            AdminRequest::LeaderMove(it) => self.on_leader_move(now, caller, it, effects),
            AdminRequest::BackupBegin(it) => self.on_backup_begin(now, caller, it, effects),
            AdminRequest::BackupRead(it) => self.on_backup_read(now, caller, it, effects),
            AdminRequest::AuthRead(_) => self.on_auth_read(now, &frame, effects),
            AdminRequest::AuthWrite(it) => self.on_auth_write(now, &frame, it, effects),
            AdminRequest::AuthWho(_) => self.on_auth_who(caller, effects),
        }
    }

    /// Returns true if the group in a client's request exists and this engine leads it.
    fn leads_here(&self, group: GroupId) -> bool {
        self.belongs_to_this_engine(group) && self.leads_group(group)
    }

    /// Returns true if there is output buffer space for a reply of `bytes` bytes. Otherwise replies
    /// `Busy` and returns false.
    pub(super) fn admit_reply_or_refuse(
        &mut self,
        caller: Caller,
        bytes: usize,
        effects: &mut Effects,
    ) -> bool {
        let mut responder = self.shared.responder(effects);
        let has_room = responder.admits_reply(caller, bytes);
        if !has_room {
            responder.error(caller, Code::Busy, Hint::retry(20));
        }
        has_room
    }

    /// Redirects a caller to the group's leader, or replies `Unavailable` if no leader is known.
    pub(super) fn redirect(&mut self, caller: Caller, group: GroupId, effects: &mut Effects) {
        let node = self.known_groups[group.0 as usize].leader;
        let engine = self.engine_to_ask(group, node);
        let hint = Hint { node, engine, retry_ms: if node.is_some() { 0 } else { 20 } };
        let code = if node.is_some() { Code::NotLeader } else { Code::Unavailable };
        self.shared.responder(effects).error(caller, code, hint);
    }

    /// The number of the engine that hosts a group on `node`, or on this node if `node` is unknown.
    fn engine_to_ask(&self, group: GroupId, node: Option<NodeId>) -> u32 {
        let row = self.meta.nodes().find(|row| Some(row.node) == node);
        let engines = row.map_or(self.config.engines, |row| self.engines_of(row));
        engine_of_group(group.0, engines)
    }

    /// Renews a session in this engine's shards, and replies with the shards that confirm it.
    fn on_heartbeat(
        &mut self,
        now: Time,
        caller: Caller,
        principal: PrincipalId,
        session: SessionId,
        effects: &mut Effects,
    ) {
        let owner = self.renew_session(now, caller.conn, principal, session);
        match owner {
            SessionOwner::Sender => self.shared.conns.on_heartbeat(caller.conn, session),
            SessionOwner::OtherPrincipal => {
                return self.shared.responder(effects).deny_foreign(caller);
            }
            // No shard here has the session, so the reply lists none.
            SessionOwner::Unknown => {}
        }

        // `renew_session` has left the numbers of the confirming shards in `scratch`.
        let Shared { conns, scratch: confirming_shards, .. } = &mut self.shared;
        Responder::new(conns, &mut effects.clients).alive(caller, confirming_shards);
    }

    /// Renews `principal`'s session in each shard that has it, and returns who owns the session.
    /// Fills `shared.scratch` with the numbers of the shards that confirm the renewal.
    #[inline]
    fn renew_session(
        &mut self,
        now: Time,
        conn: ConnId,
        principal: PrincipalId,
        session: SessionId,
    ) -> SessionOwner {
        self.shared.scratch.clear();
        let mut is_own_somewhere = false;
        let mut is_foreign_somewhere = false;
        for at in 0..self.shards.len() {
            let state = self.shards[at].state();
            let has_session = state.session_ttl(session).is_some();
            if !has_session {
                continue;
            }

            // Do not renew a session that belongs to a different principal than the heartbeat's
            // sender.
            if principal != PrincipalId::ANONYMOUS && state.is_foreign(session, principal) {
                is_foreign_somewhere = true;
                continue;
            }
            is_own_somewhere = true;

            // A session that was open when this shard split exists in both resulting shards. A
            // client that does not follow splits never renews it in the new shard, where it may
            // expire. Such a client must not believe that this session is alive, so the old shard
            // neither renews nor confirms it.
            if !self.may_confirm_session(conn, at, session) {
                continue;
            }
            let shard = self.shards.touch(at);
            let is_confirmed = shard.on_heartbeat(now, session);
            if is_confirmed {
                let id = shard.group().shard().expect("only shards have sessions");
                self.shared.scratch.put_u32(id);
            }
        }

        // One shard in which the session is the sender's outweighs all others. Otherwise another
        // principal could block the sender's renewals by opening the same session id in one shard.
        if is_own_somewhere {
            SessionOwner::Sender
        } else if is_foreign_somewhere {
            SessionOwner::OtherPrincipal
        } else {
            SessionOwner::Unknown
        }
    }

    /// Queues a status request. The code that drives the engine collects the status once for all
    /// queued requests.
    fn on_status(&mut self, caller: Caller, effects: &mut Effects) {
        let reply_bytes = self.shared.layout.count() as usize * SHARD_ROW_BYTES;
        let has_room = self.admit_reply_or_refuse(caller, reply_bytes, effects);
        if !has_room {
            return;
        }

        // All principals share the table of waiting requests, in which each request counts as 1.
        // Refuse the request if its principal has used up its share, or if the table is full.
        let usage_by_conn = self.status_waiters.iter().map(|waiter| (waiter.conn, 1));
        let fill = Fill::of(usage_by_conn.len(), STATUS_WAITERS_MAX);
        if !self.shared.conns.is_within_share(caller.conn, fill, usage_by_conn) {
            let mut responder = self.shared.responder(effects);
            return responder.over_share(caller, "status requests", STATUS_RETRY_MS);
        }
        let mut responder = self.shared.responder(effects);
        if self.status_waiters.len() >= STATUS_WAITERS_MAX {
            return responder.error(caller, Code::Busy, Hint::retry(STATUS_RETRY_MS));
        }

        // The first waiter asks for the report, and later ones share it.
        if self.status_waiters.is_empty() {
            effects.report = Some(ReportWanted);
        }
        self.status_waiters.push(caller);
    }

    pub(super) fn on_report(&mut self, json: &[u8], effects: &mut Effects) {
        let mut responder = self.shared.responder(effects);
        let fits = HEADER_BYTES + StatusReply::FIXED + json.len() <= FRAME_BYTES_MAX;
        for caller in self.status_waiters.drain(..) {
            if fits {
                responder.reply(caller, StatusReply::KIND, |b| StatusReply { json }.encode(b));
            } else {
                responder.error(caller, Code::TooLarge, Hint::NONE);
            }
        }
    }

    /// The ids of the nodes with a replica of a group. They come from the local replica's Raft
    /// configuration if there is one. Otherwise they are the members that the leader reported or,
    /// without a report, the target placement.
    pub(super) fn replica_nodes_of(&self, group: GroupId) -> Vec<u32> {
        let known = &self.known_groups[group.0 as usize].members;
        let wanted = &self.placement[group.0 as usize].nodes;
        match self.serving_position_of(group) {
            Some(at) => {
                let members = self.shards[at].raft().configuration().members();
                members.iter().map(|member| member.node.0).collect()
            }
            None if known.is_empty() => wanted.iter().map(|node| node.0).collect(),
            None => known.iter().map(|node| node.0).collect(),
        }
    }

    /// Proposes a change to the cluster's nodes or policy. The client's rights must already have
    /// been checked.
    pub(super) fn propose_to_meta(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        request: AdminRequest<'_>,
        effects: &mut Effects,
    ) {
        let &Frame { caller, kind, level, deadline, body, .. } = frame;
        let Some(at) = self.position_of(GroupId::META) else {
            return self.redirect(caller, GroupId::META, effects);
        };

        // These requests are idempotent, so they need no session for deduplication.
        let call = CallId { session: SessionId([0; 16]), sequence: 0 };
        self.shards.touch(at).on_write(
            &mut Step { now, shared: &mut self.shared, effects },
            &Proposal { caller, sender: Sender::ANONYMOUS, kind, level, call, deadline, body },
            &wire::Request::Admin(request).into(),
        );
    }

    /// Starts to transfer a group's leadership to `node`, as an operator has asked.
    fn on_leader_move(
        &mut self,
        now: Time,
        caller: Caller,
        LeaderMove { group, node }: LeaderMove,
        effects: &mut Effects,
    ) {
        let group = GroupId(group);
        if !self.belongs_to_this_engine(group) {
            return self.shared.responder(effects).error(caller, Code::WrongShard, Hint::NONE);
        }

        let Some(at) = self.led_position_of(group) else {
            return self.redirect(caller, group, effects);
        };

        let step = &mut Step { now, shared: &mut self.shared, effects };
        let moved = self.shards.touch(at).on_leader_move(step, NodeId(node));

        let applied = self.shards[at].applied();
        let mut responder = self.shared.responder(effects);
        match moved {
            Ok(()) => responder.done_without_token(caller, applied),
            Err(code) => responder.error(caller, code, Hint::retry(100)),
        }
    }

    /// Starts a snapshot of a group for a backup.
    fn on_backup_begin(
        &mut self,
        now: Time,
        caller: Caller,
        BackupBegin { backup, group }: BackupBegin,
        effects: &mut Effects,
    ) {
        let group = GroupId(group);

        // A client that still uses the layout from before this shard was split would expect the
        // snapshot to contain names that have moved away. With `NO_EPOCH`, the client's layout is
        // taken from the shard count that the connection got in its `Welcome`.
        let has_missed_split =
            group.shard().is_some_and(|shard| self.misses_split(caller.conn, NO_EPOCH, shard));
        if has_missed_split {
            return self.shared.responder(effects).shard_was_split(caller);
        }

        // A backup reads one group at a time, so this request shows that it is done with all other
        // groups. That is true even if the request is refused below, so drop those snapshots first.
        self.drop_backup_snapshots_except(now, backup, group, effects);

        if !self.belongs_to_this_engine(group) {
            return self.shared.responder(effects).error(caller, Code::WrongShard, Hint::NONE);
        }

        // The snapshots that remain in other groups belong to other backups.
        let other_shards = self.shards.iter().filter(|shard| shard.group() != group);
        let other_backups = other_shards.filter(|shard| shard.replica.has_backup()).count();
        if other_backups >= BACKUPS_MAX {
            return self.shared.responder(effects).error(caller, Code::Busy, Hint::retry(500));
        }

        let Some(at) = self.serving_position_of(group) else {
            return self.redirect(caller, group, effects);
        };
        self.shards.touch(at).replica.on_backup_begin(
            &mut Step { now, shared: &mut self.shared, effects },
            caller,
            backup,
        );
    }

    /// Drops the snapshots that `backup` has made of any group but `kept`.
    fn drop_backup_snapshots_except(
        &mut self,
        now: Time,
        backup: [u8; 16],
        kept: GroupId,
        effects: &mut Effects,
    ) {
        let step = &mut Step { now, shared: &mut self.shared, effects };
        for at in 0..self.shards.len() {
            let shard = &self.shards[at];
            if shard.replica.has_backup() && shard.group() != kept {
                self.shards.touch(at).replica.forget_backup(step, backup);
            }
        }
    }

    /// Replies with a piece of a backup's snapshot.
    fn on_backup_read(
        &mut self,
        now: Time,
        caller: Caller,
        BackupRead { backup, group, offset }: BackupRead,
        effects: &mut Effects,
    ) {
        let has_room = self.admit_reply_or_refuse(caller, SNAPSHOT_PIECE_BYTES_MAX, effects);
        if !has_room {
            return;
        }

        match self.position_of(GroupId(group)) {
            Some(at) => {
                let step = &mut Step { now, shared: &mut self.shared, effects };
                self.shards.touch(at).replica.on_backup_read(step, caller, backup, offset);
            }
            None => {
                self.shared.responder(effects).error(caller, Code::BackupGone, Hint::NONE);
            }
        }
    }

    /// Replies with the cluster's nodes and the placement of each shard.
    fn on_topology(&mut self, caller: Caller, effects: &mut Effects) {
        let layout = self.shared.layout;
        let has_room =
            self.admit_reply_or_refuse(caller, layout.count() as usize * SHARD_ROW_BYTES, effects);
        if !has_room {
            return;
        }

        let nodes = self.node_rows();
        let placement: Vec<Vec<u8>> =
            (0..layout.count()).map(|shard| self.placement_row(shard)).collect();
        let placement = placement.concat();

        let reply = TopologyReply {
            epoch: self.epoch(),
            cluster: self.config.cluster.0,
            shards: layout.base(),
            nodes: &nodes,
            placement: &placement,
        };
        self.shared.responder(effects).reply(caller, TopologyReply::KIND, |b| reply.encode(b));
    }
}

/// Passes a write to its shard, and marks it for the audit log if its operation is audited.
#[inline]
fn on_write(
    shard: &mut Shard,
    step: &mut Step<'_>,
    mut proposal: Proposal<'_>,
    command: &Command<'_>,
) {
    // Only the leader audits a write, because a follower does not execute the request.
    if command.op.footprint().is_audited
        && shard.raft().is_leader()
        && let Some(target) = target_of_write(&command.op)
    {
        proposal.caller = step.shared.responder(step.effects).audited(proposal.caller, target);
    }
    shard.on_write(step, &proposal, command);
}

/// Opens or closes a session. These requests are idempotent, so they have no sequence number.
#[inline(never)]
fn on_session(shard: &mut Shard, step: &mut Step<'_>, frame: Frame<'_>, command: &Command<'_>) {
    let proposal_for =
        |session| frame.proposal(CallId { session: SessionId(session), sequence: 0 });

    match command.op {
        // The leader records an authenticated client's principal as the owner of its new session.
        Op::Session(SessionOp::Open { session, ttl_ms, principal: None })
            if frame.sender.is_authenticated() && shard.raft().is_leader() =>
        {
            let open = SessionOpenFor { session, ttl_ms, principal: frame.sender.principal.0 };
            open_owned_session(shard, step, &proposal_for(session), command, open);
        }
        Op::Session(
            SessionOp::Open { session, principal: None, .. } | SessionOp::Close { session },
        ) => shard.on_write(step, &proposal_for(session), command),
        // This includes an `Open` that names a principal, which only the leader may do.
        _ => step.shared.responder(step.effects).error(frame.caller, Code::BadMessage, Hint::NONE),
    }
}

/// Opens an authenticated client's session at the shard's leader. `proposal` and `command` are the
/// client's request. `open` names the session's owner too, and replaces that request if the shard's
/// feature level can record owners.
fn open_owned_session(
    shard: &mut Shard,
    step: &mut Step<'_>,
    proposal: &Proposal<'_>,
    command: &Command<'_>,
    open: SessionOpenFor,
) {
    let can_record_owner = shard.state().level().rules().principals;
    if can_record_owner {
        let mut body = Vec::new();
        open.encode(&mut body);
        let proposal = Proposal { kind: SessionOpenFor::KIND, body: &body, ..*proposal };
        shard.on_write(step, &proposal, &open.into());
    } else if proposal.sender.principal == PrincipalId::ADMIN {
        // This session will never have an owner. That is allowed for the initial admin, who is the
        // only principal while the whole cluster is at such a level.
        shard.on_write(step, proposal, command);
    } else {
        // Another principal exists, so the cluster's level has risen. The client retries until this
        // shard catches up.
        step.shared.responder(step.effects).error(proposal.caller, Code::Busy, Hint::retry(20));
    }
}

/// Converts a request's relative deadline to an absolute time. A `deadline_ms` of 0 means no
/// deadline.
fn deadline(now: Time, deadline_ms: u32) -> Time {
    if deadline_ms == 0 { Time::MAX } else { now + millis(deadline_ms) }
}
