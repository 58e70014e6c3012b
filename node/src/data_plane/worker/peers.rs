//! A thread's peer connections: dialling, validating the hello, and establishing links.

use super::Worker;
use crate::data_plane::common::thread_of;
use crate::mailbox::{ToControl, ToCore};
use crate::net::Role;
use crate::net::links::{Gone, Identity, Link, Verdict};
use engine::effects::EngineUpdate;
use engine::engine::Input;
use engine::ids::NodeId;
use engine::limits::PEER_OUTBOX_BYTES_MAX;
use engine::machine::meta::Meta;
use engine::time::Time;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{FromRawFd, OwnedFd};
use std::sync::Arc;
use wire::Header;
use wire::peer::{PeerHello, RollCall};

const ENGINE_COUNT_CHANGED: &str = "the peer has changed its number of engines";
/// The reason that a link records when its peer is still bootstrapping. It is only compared with
/// the link's previous reason, and is never logged.
const BOOTSTRAPPING: &str = "unborn";

/// The sender of a member list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MembersSource {
    /// One of this thread's engines.
    ThisThread { engine_index: usize },
    /// Another data thread, through the mailbox.
    OtherThread,
}

impl Worker {
    /// Dials the links whose next attempt is due.
    pub(super) fn dial_due_links(&mut self, now: Time) -> io::Result<()> {
        if let Some(linked) = self.links.take_linked() {
            self.control.send(ToControl::Linked(linked));
        }

        while self.stop_deadline.is_none() {
            let Some(link) = self.links.due(now) else { return Ok(()) };
            let peer = self.links.get(link).peer;
            let begun = match self.common.addresses.get(peer) {
                Some(to) => self.dial_one(now, link, to)?,
                None => None,
            };
            if begun.is_none() {
                self.links.on_failed(now, link);
            }
        }
        Ok(())
    }

    fn dial_one(&mut self, now: Time, link: usize, to: SocketAddr) -> io::Result<Option<u32>> {
        let domain = if to.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        // SAFETY: takes no pointers.
        let fd = unsafe { libc::socket(domain, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0) };
        if fd < 0 {
            // Creating the socket fails, for example, for an IPv6 address on a host without IPv6.
            // Try the peer's next address.
            self.common.addresses.mark_stale(self.links.get(link).peer, to);
            return Ok(None);
        }

        // SAFETY: the kernel just made this descriptor for us.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        let index = self.net.insert(now, fd, Role::Dialing { link });
        let (address, length) = self.links.on_dial(link, self.net.id(index), to);
        // SAFETY: `address` points into a box that the link owns. Only the next dial attempt
        // overwrites it, and that attempt starts after this one has completed or was cancelled.
        unsafe { self.net.connect(&mut self.ring, index, address, length)? };
        Ok(Some(index))
    }

    /// Handles the result of an attempt to connect to a peer.
    pub(super) fn on_connect(&mut self, now: Time, result: i32, index: u32) -> io::Result<()> {
        self.net.on_connect(index);
        self.net.release_if_done(index);
        let Role::Dialing { link } = self.net.role(index) else { return Ok(()) };
        if result < 0 {
            return self.close_now(now, index);
        }

        self.net.set_role(now, index, Role::Dialed { link });
        self.secure_dialed(index, link);

        let Link { engine, peer_engine, pairing, .. } = *self.links.get(link);
        let peer_engines = pairing.peer_engines();
        self.queue_handshake(now, index, |identity, out| {
            identity.write_hello_to(engine, peer_engine, peer_engines, out)
        });
        Ok(())
    }

    /// Records that the peer was not found at the address that `link` dialled last. The next
    /// attempt uses the peer's next address, and its host name is resolved again.
    pub(super) fn mark_address_stale(&self, link: usize) {
        if let Some((peer, tried)) = self.links.tried(link) {
            self.common.addresses.mark_stale(peer, tried);
        }
    }

    /// Handles a peer's hello, on a connection that either side has dialled. `hello_bytes` is the
    /// length of the hello's frame.
    pub(super) fn on_peer_hello(
        &mut self,
        now: Time,
        index: u32,
        header: &Header,
        hello: &PeerHello,
        hello_bytes: usize,
    ) -> io::Result<()> {
        let dialed_link = match self.net.role(index) {
            Role::Dialed { link } => Some(link),
            _ => None,
        };

        match (self.identity.check_hello(hello), dialed_link) {
            (Verdict::Welcome(_), Some(link)) => {
                self.on_hello_answer(now, index, link, hello, hello_bytes)
            }
            (Verdict::Welcome(_), None) => {
                self.on_incoming_hello(now, index, header, hello, hello_bytes)
            }
            // The peer is a member, but is still bootstrapping and does not know that yet.
            (Verdict::AwaitsAnnouncement(node), _) => {
                let is_first_time = match self.link_for_logging(dialed_link, hello) {
                    Some(link) => self.links.record_refusal_if_new(link, BOOTSTRAPPING),
                    None => true,
                };
                if is_first_time {
                    tracing::info!(%node, "telling a bootstrapping node that it is a member of this cluster");
                }

                // The announcement follows this node's hello, which was already sent if this node
                // dialled.
                if dialed_link.is_none() {
                    self.queue_hello_without_link(now, index);
                }
                self.announce_and_close(now, index);
                Ok(())
            }
            // The node that answered has this node's own id.
            (Verdict::SameNodeId, Some(link)) => {
                self.log_link_refusal(
                    link,
                    "this node, or a copy of it, answered at the peer's address",
                );
                self.close_now(now, index)
            }
            // The caller has this node's own id. Answer it without linking, so that it can tell
            // whether it is a copy.
            (Verdict::SameNodeId, None) => {
                self.queue_hello_without_link(now, index);
                self.net.close_gracefully(now, index);
                Ok(())
            }
            (Verdict::Refused(code, text), _) => {
                if let Some(link) = self.link_for_logging(dialed_link, hello) {
                    self.log_link_refusal(link, &text);
                }
                self.notify_closed(now, index);
                self.net.refuse(now, index, code, &text);
                Ok(())
            }
        }
    }

    /// Returns the link that remembers why this peer's last hello was refused, so that the same
    /// reason is not logged twice. An incoming connection belongs to no link yet, so it uses the
    /// first engine's link to the peer.
    fn link_for_logging(&self, dialed_link: Option<usize>, hello: &PeerHello) -> Option<usize> {
        dialed_link.or_else(|| self.links.find(self.engines[0].number, NodeId(hello.node)))
    }

    /// Sends the announcement from which a bootstrapping node learns its cluster, and closes the
    /// connection.
    fn announce_and_close(&mut self, now: Time, index: u32) {
        self.queue_handshake(now, index, |identity, out| identity.write_announcement(out));
        self.notify_closed(now, index);
        self.net.close_gracefully(now, index);
    }

    /// Handles a member's hello on a connection that this node dialled.
    fn on_hello_answer(
        &mut self,
        now: Time,
        index: u32,
        link: usize,
        hello: &PeerHello,
        hello_bytes: usize,
    ) -> io::Result<()> {
        let Link { peer, peer_engine, pairing, .. } = *self.links.get(link);
        let is_expected_node = hello.node == peer.0;

        // The peer's engine count determines which links exist, so a new count replaces all of this
        // engine's links to the peer. Check that first, because the expected engine may be gone.
        let has_new_engine_count = hello.engines != pairing.peer_engines();
        if is_expected_node && has_new_engine_count {
            let replaced = self.links.set_peer_engine_count(link, hello.engines);
            return self.close_links(now, replaced, ENGINE_COUNT_CHANGED);
        }

        if !is_expected_node {
            self.log_link_refusal(link, "a different node answered at the peer's address");
            return self.close_now(now, index);
        }

        // A peer that is still starting answers for its first engine.
        if hello.engine != peer_engine {
            return self.close_now(now, index);
        }

        self.establish_link(now, index, link)?;
        self.process_input_after_hello(now, index, hello_bytes)
    }

    /// Handles a member's hello on a connection that the member dialled.
    fn on_incoming_hello(
        &mut self,
        now: Time,
        index: u32,
        header: &Header,
        hello: &PeerHello,
        hello_bytes: usize,
    ) -> io::Result<()> {
        let Some(engine) = self.identity.dialled_engine(header, hello) else {
            // The hello selects none of this node's engines, as when the peer assumes an outdated
            // engine count for this node. Reply with this node's hello, which has the current
            // count, and close. The peer then dials again.
            self.queue_hello_without_link(now, index);
            self.net.close_gracefully(now, index);
            return Ok(());
        };

        let thread = thread_of(engine, self.common.plan.threads);
        if thread != self.thread {
            self.move_to_thread(now, index, thread);
            return Ok(());
        }

        // The peer's engine count determines which links exist. If the count has changed, replace
        // all of this engine's links to the peer. Any one of those links identifies them.
        let peer = NodeId(hello.node);
        let any_link =
            self.links.find(engine, peer).expect("every engine has links to every member");
        let replaced = self.links.set_peer_engine_count(any_link, hello.engines);
        self.close_links(now, replaced, ENGINE_COUNT_CHANGED)?;

        // Answer with this node's hello, establish the link, and process the input that has arrived
        // after the peer's hello.
        let link = self.links.find_to(engine, peer, hello.engine).expect("linking is symmetric");
        self.queue_handshake(now, index, |identity, out| identity.write_hello(engine, out));
        self.establish_link(now, index, link)?;
        self.process_input_after_hello(now, index, hello_bytes)
    }

    /// Passes a peer's `RollCall` message and its socket to the control plane. If the control plane
    /// already has too many queued, closes the connection instead, and the peer retries.
    pub(super) fn on_roll_call(&mut self, now: Time, index: u32, call: RollCall) -> io::Result<()> {
        let Some(permit) = self.control.probe_permit() else { return self.close_now(now, index) };
        let (caller, _) = self.net.detach(now, index);
        self.control.send(ToControl::RollCall { caller, call, permit });
        Ok(())
    }

    /// Makes connection `index` the link's current connection, and closes the link's previous
    /// connection. An engine may have several links to one peer, and sees the peer as up only while
    /// all of them are up.
    fn establish_link(&mut self, now: Time, index: u32, link: usize) -> io::Result<()> {
        let Link { engine_index, peer, engine, .. } = *self.links.get(link);

        // If the peer is already up, this connection replaces a working one. Report the peer as
        // down first, because frames on the old connection may be lost.
        let was_peer_up = self.links.are_all_up(link);
        if was_peer_up {
            self.engines[engine_index].on(now, Input::PeerDown { peer });
        }

        let replaced = self.links.on_up(link, self.net.id(index));
        if let Some(old) = replaced
            && self.net.is_open(old)
        {
            self.net.close(now, &mut self.ring, old.index)?;
        }
        self.net.set_role(now, index, Role::Peer { link, engine_index, peer });

        let is_peer_up = self.links.are_all_up(link);
        if is_peer_up {
            // A node without security omits the `tls` field.
            let tls = self.security().map(|_| self.net.session(index).is_some());
            tracing::info!(node = %peer, engine, tls, "link up");
            self.engines[engine_index].on(now, Input::PeerUp { peer });
        }
        Ok(())
    }

    /// Applies a member list to this thread's engines and links, if it is newer. `nodes` is a
    /// snapshot of the meta shard, which contains the list.
    pub(super) fn on_members(
        &mut self,
        now: Time,
        source: MembersSource,
        nodes: &Arc<[u8]>,
    ) -> io::Result<()> {
        let Ok(meta) = Meta::restore(nodes) else { return Ok(()) };
        let was_member = self.identity.is_member();
        let is_newer = self.identity.update_members(meta);
        if !is_newer {
            return Ok(());
        }

        self.give_members_to_engines(now, source, nodes);
        if matches!(source, MembersSource::ThisThread { .. }) {
            self.pass_members_to_other_threads(nodes);
        }

        // Every thread notices a removal, but only the first one logs it.
        let was_removed = was_member && !self.identity.is_member();
        if was_removed && self.thread == 0 {
            tracing::warn!(
                "this node is no longer a member of the cluster: it was removed, or replaced by a node with another data directory. Stop this node"
            );
        }

        // Replace the peers' addresses and links with those of the new list.
        self.common.addresses.set_peers(self.identity.addresses());
        let gone = self.links.set_peers(self.identity.peers());
        self.close_links(now, gone, "the peer was removed from the cluster or replaced")
    }

    /// Gives a member list to this thread's engines, except the one that reported it. The next
    /// loop iteration then starts without sleeping, so that their effects are not delayed.
    fn give_members_to_engines(&mut self, now: Time, source: MembersSource, nodes: &Arc<[u8]>) {
        for (engine_index, hosted) in self.engines.iter_mut().enumerate() {
            if source != (MembersSource::ThisThread { engine_index }) {
                hosted.on(now, Input::Nodes { nodes });
            }
        }
        self.skip_next_sleep = true;
    }

    /// Sends a member list to the control thread, and queues it for `broadcast_members` to send to
    /// the other data threads.
    fn pass_members_to_other_threads(&mut self, nodes: &Arc<[u8]>) {
        self.control.send(ToControl::Nodes { nodes: Arc::clone(nodes) });
        for (thread, unsent) in self.unsent_members.iter_mut().enumerate() {
            if thread != self.thread {
                *unsent = Some(Arc::clone(nodes));
            }
        }
    }

    /// Ends the connections of links that no longer exist.
    fn close_links(&mut self, now: Time, gone: Vec<Gone>, why: &str) -> io::Result<()> {
        for gone in gone {
            if gone.was_up {
                tracing::info!(node = %gone.peer, "link closed: {why}");
                self.engines[gone.engine_index].on(now, Input::PeerDown { peer: gone.peer });
            }
            if !self.net.is_open(gone.conn) {
                continue;
            }

            // Close an established connection gracefully, so that its queued output is still sent.
            // That output may include the member list that tells the peer of its removal.
            match self.net.role(gone.conn.index) {
                Role::Dialing { .. } => self.net.close(now, &mut self.ring, gone.conn.index)?,
                _ => self.net.close_gracefully(now, gone.conn.index),
            }
        }
        Ok(())
    }

    /// Sends any pending member list to the other data threads. A member list must not be lost, so
    /// if a thread's mailbox is full, the list is kept for the next iteration.
    pub(super) fn broadcast_members(&mut self) {
        for (mailbox, unsent_members) in self.common.mailboxes.iter().zip(&mut self.unsent_members)
        {
            let Some(nodes) = unsent_members.take() else { continue };
            let sent = mailbox.send(ToCore::Update(EngineUpdate::Nodes(nodes)));
            if let Err(ToCore::Update(EngineUpdate::Nodes(nodes))) = sent {
                *unsent_members = Some(nodes);
            }
        }
    }

    pub(super) fn log_link_refusal(&mut self, link: usize, text: &str) {
        let is_new = self.links.record_refusal_if_new(link, text);
        if is_new {
            let peer = self.links.get(link).peer;
            tracing::warn!(%peer, "no link: {text}");
        }
    }

    /// Queues this node's hello on a connection that will not become a link. A hello must name an
    /// engine, so this one names engine 0, which every node has.
    fn queue_hello_without_link(&mut self, now: Time, index: u32) {
        self.queue_handshake(now, index, |identity, out| identity.write_hello(0, out));
    }

    /// Queues the handshake frames that `write` produces.
    fn queue_handshake(
        &mut self,
        now: Time,
        index: u32,
        write: impl FnOnce(&Identity, &mut Vec<u8>),
    ) {
        let mut frames = Vec::new();
        write(&self.identity, &mut frames);
        let queued = self.net.queue(now, index, &mut frames, PEER_OUTBOX_BYTES_MAX);
        assert!(queued.is_ok(), "nothing waits on a connection that is being greeted");
    }
}
