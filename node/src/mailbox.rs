//! Bounded mailboxes between the data threads and the control plane, and the messages that they
//! carry.
//!
//! A [`mailbox`] has any number of senders ([`Post`]) and one receiver ([`Inbox`]). Sending takes
//! no lock and never blocks: a full mailbox returns the message. An eventfd, the doorbell, wakes
//! the receiver. A data thread reads it through its ring, and the control plane through its
//! executor.

use crate::net::Socket;
use crossbeam::queue::ArrayQueue;
use engine::effects::{EngineUpdate, FileCheck, FileJob, Note, PageJob, SnapshotPart};
use engine::ids::{GroupId, Index};
use engine::status::EngineStatus;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The capacity of a data thread's mailbox.
pub const CORE_MAILBOX_MAX: usize = 4096;
/// The capacity of the control plane's mailbox.
pub const CONTROL_MAILBOX_MAX: usize = 4096;
/// The capacity of the control plane's separate queue of request timings.
pub const TIMINGS_MAX: usize = 2048;
/// The maximum bytes of [`ToCore::Across`] frames in one mailbox.
const ACROSS_BYTES_MAX: usize = 64 << 20;
/// The minimum size that one cross-engine frame (`ToCore::Across`) counts towards
/// `ACROSS_BYTES_MAX`. However small these frames are, they thus fill at most half of the mailbox's
/// `CORE_MAILBOX_MAX` entries. The other half stays free for messages that must not be lost.
const ACROSS_CHARGE_MIN: usize = ACROSS_BYTES_MAX / (CORE_MAILBOX_MAX / 2);

/// The byte budget for cross-engine frames ([`ToCore::Across`]) in one mailbox. A shard split sends
/// the shard's whole state in such frames, so limiting only their number would allow too much
/// memory use.
#[derive(Default)]
pub struct AcrossAllowance(AtomicUsize);

impl AcrossAllowance {
    /// Reserves room for a frame of size `bytes`. Returns false if there is not enough room.
    pub fn take(&self, bytes: usize) -> bool {
        let add = |used: usize| {
            Some(used + bytes.max(ACROSS_CHARGE_MIN)).filter(|used| *used <= ACROSS_BYTES_MAX)
        };
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    /// Releases the reservation of a frame that has left the mailbox.
    pub fn release(&self, bytes: usize) {
        self.0.fetch_sub(bytes.max(ACROSS_CHARGE_MIN), Ordering::Relaxed);
    }
}

struct Shared<T> {
    queue: ArrayQueue<T>,
    bell: OwnedFd,
}

/// The sending end of a mailbox. Cheap to clone.
pub struct Post<T>(Arc<Shared<T>>);

/// The receiving end of a mailbox.
pub struct Inbox<T>(Arc<Shared<T>>);

/// Makes a mailbox for at most `messages_max` messages.
///
/// # Errors
/// When no eventfd can be made: the process is out of file descriptors.
pub fn mailbox<T>(messages_max: usize) -> io::Result<(Post<T>, Inbox<T>)> {
    // SAFETY: eventfd takes no pointers; the result is checked below.
    let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }

    // SAFETY: `fd` was just opened here and belongs to nobody else.
    let bell = unsafe { OwnedFd::from_raw_fd(fd) };
    let shared = Arc::new(Shared { queue: ArrayQueue::new(messages_max), bell });
    Ok((Post(Arc::clone(&shared)), Inbox(shared)))
}

impl<T> Clone for Post<T> {
    fn clone(&self) -> Self {
        Post(Arc::clone(&self.0))
    }
}

impl<T> Post<T> {
    /// Enqueues a message, and wakes the receiver.
    ///
    /// # Errors
    /// The message itself, when the mailbox is full.
    pub fn send(&self, message: T) -> Result<(), T> {
        self.0.queue.push(message)?;
        self.ring();
        Ok(())
    }

    /// Wakes the receiver by writing to the mailbox's eventfd.
    pub fn ring(&self) {
        let one = 1u64.to_ne_bytes();
        // SAFETY: the call reads only the eight bytes of `one`, which outlives the call.
        let wrote = unsafe { libc::write(self.0.bell.as_raw_fd(), one.as_ptr().cast(), one.len()) };
        // A write to an eventfd fails only if its counter is full, and then the receiver wakes
        // anyway.
        debug_assert!(wrote == 8 || wrote == -1);
    }
}

impl<T> Inbox<T> {
    /// Takes the oldest message out.
    pub fn take(&self) -> Option<T> {
        self.0.queue.pop()
    }

    /// Returns the blocking eventfd that senders signal. An 8-byte read from it blocks until the
    /// next signal.
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.0.bell.as_fd()
    }
}

/// A message from a data thread to the control plane. If the mailbox is full, the sender retries in
/// its next iteration.
pub enum ToControl {
    /// Create or recycle a zero-filled WAL segment (`segments::prepare`), then answer
    /// [`ToCore::SegmentReady`].
    MakeSegment {
        /// The engine that owns the segment.
        engine: u32,
        /// The segment's slot.
        slot: u32,
    },
    /// Write a part of a snapshot. After the last part, sync the file and answer
    /// [`ToCore::SnapshotSaved`].
    SaveSnapshot {
        /// The engine that owns the snapshot.
        engine: u32,
        /// The part of the snapshot to write.
        part: SnapshotPart,
    },
    /// Remove the file of a free WAL segment.
    RemoveSegment {
        /// The engine that owns the WAL.
        engine: u32,
        /// The segment's slot.
        slot: u32,
    },
    /// Read from a snapshot's file.
    ReadSnapshot {
        /// The engine that owns the snapshot.
        engine: u32,
        /// The snapshot or piece to read.
        read: engine::effects::SnapshotRead,
    },
    /// Remove a snapshot's file.
    DropSnapshot {
        /// The engine that owns the snapshot.
        engine: u32,
        /// The snapshot's Raft group.
        group: GroupId,
        /// The last log index that the snapshot covers.
        index: Index,
    },
    /// Run an operation that concerns damage.
    File {
        /// The engine that owns the file.
        engine: u32,
        /// The operation.
        job: FileJob,
    },
    /// Run an operation on a page file.
    Page {
        /// The engine that owns the page.
        engine: u32,
        /// The operation.
        job: PageJob,
    },
    /// An event for logs and telemetry. The control plane need not pass a leader change on to the
    /// other engines, because the data threads do that themselves.
    Note {
        /// The reporting engine.
        engine: u32,
        /// The event.
        note: Note,
    },
    /// An event for the audit log.
    Audit {
        /// The reporting engine.
        engine: u32,
        /// The event.
        event: engine::audit::Event,
    },
    /// A client has asked an engine for the node's status. Answer with [`ToCore::Report`].
    Report {
        /// The requesting engine.
        engine: u32,
    },
    /// Find out which node listens at an address, and answer the client.
    Reach {
        /// The client's connection, which the data plane hands over to the control plane.
        asker: Socket,
        /// The request.
        question: Question,
        /// Each data thread may have only a few `Reach` and `RollCall` messages queued. This
        /// message counts towards that limit until `permit` is dropped.
        permit: Arc<()>,
    },
    /// A connection is to be relayed.
    Relay {
        /// The connection.
        socket: Socket,
        /// Its request.
        request: RelayRequest,
        /// Counts this message towards the limit on queued sockets.
        permit: Arc<()>,
    },
    /// Answer a roll call, in which another node says that its cluster expects a member at this
    /// node's address. The caller may belong to any cluster.
    RollCall {
        /// The caller's connection, which the data plane hands over to the control plane.
        caller: Socket,
        /// The received roll call.
        call: wire::peer::RollCall,
        /// Each data thread may have only a few `Reach` and `RollCall` messages queued. This
        /// message counts towards that limit until `permit` is dropped.
        permit: Arc<()>,
    },
    /// The set of peers to which engine 0 has a live link. It is sent whenever the set changes.
    Linked(std::collections::BTreeSet<engine::ids::NodeId>),
    /// Save a changed member list in the manifest. The data plane itself distributes the list to
    /// its engines.
    Nodes {
        /// The member list, encoded as a snapshot of the meta group's state.
        nodes: Arc<[u8]>,
    },
    /// The answer to [`ToCore::Status`].
    Status {
        /// The id from the `ToCore::Status` request.
        ticket: u64,
        /// The status of one engine.
        status: Box<EngineStatus>,
    },
}

/// An admitted [`wire::peer::Relay`] or [`wire::peer::Relayed`], which has yet to be answered.
pub struct RelayRequest {
    /// The id of the request, which the reply echoes.
    pub request: u64,
    /// The member to which the connection leads.
    pub node: engine::ids::NodeId,
    /// The client's address.
    pub caller: std::net::SocketAddr,
    /// The way to the member.
    pub way: RelayWay,
}

/// The place where a relayed connection goes on.
pub enum RelayWay {
    /// This node is the member. After the reply, the socket returns to this data thread as a new
    /// connection.
    Here(Post<ToCore>),
    /// This node copies the bytes to and from another.
    Onward {
        /// The member's advertised address.
        address: String,
        /// The principal whose share of the relays the connection uses.
        principal: wire::auth::PrincipalId,
    },
}

/// A parsed [`wire::peer::Reach`] request.
pub struct Question {
    /// The request's id, which the reply echoes.
    pub request: u64,
    /// The address to probe.
    pub address: String,
}

/// A message to a data thread.
pub enum ToCore {
    /// A new measurement of the node's memory and disk.
    Measured(engine::budget::node::Measurement),
    /// New budgets for the thread's engines.
    Resized(Box<engine::engine::Budgets>),
    /// The next piece of a snapshot that an engine asked for.
    SnapshotRead {
        /// The engine.
        engine: u32,
        /// The group.
        group: GroupId,
        /// The bytes. An empty piece follows the last.
        piece: Vec<u8>,
    },
    /// A piece of a snapshot has been read for a follower.
    PieceRead {
        /// The engine.
        engine: u32,
        /// The request.
        read: Box<engine::effects::PieceRead>,
        /// The bytes, or `None` if the file is gone or unreadable.
        bytes: Option<Vec<u8>>,
    },
    /// A file has been verified.
    Checked {
        /// The engine that owns the file.
        engine: u32,
        /// The file.
        file: Box<FileCheck>,
        /// False if the file is damaged.
        is_intact: bool,
    },
    /// A WAL segment is ready for writing.
    SegmentReady {
        /// The engine that owns the segment.
        engine: u32,
        /// The segment's slot.
        slot: u32,
    },
    /// The snapshot is on the disk.
    SnapshotSaved {
        /// The engine that owns the snapshot.
        engine: u32,
        /// The snapshot's Raft group.
        group: GroupId,
        /// The last log index that the snapshot covers.
        index: Index,
    },
    /// A page's file is on the disk.
    PageSaved {
        /// The engine that owns the page.
        engine: u32,
        /// The page's Raft group.
        group: GroupId,
        /// The page's number.
        page: u64,
    },
    /// A page's file was read.
    PageLoaded {
        /// The engine that owns the page.
        engine: u32,
        /// The page's Raft group.
        group: GroupId,
        /// The page's number.
        page: u64,
        /// The file's contents, or `None` if it could not be read.
        file: Option<Vec<u8>>,
    },
    /// A leader or membership update from an engine of another thread.
    Update(EngineUpdate),
    /// A frame from an engine of another thread, for a Raft group on this thread.
    Across {
        /// The engine that hosts the group.
        engine: u32,
        /// The encoded frame.
        frame: Vec<u8>,
    },
    /// The answer to `ToControl::Report`: the node's status, for the engine to send to the clients
    /// that asked for it.
    Report {
        /// The engine that requested the status document.
        engine: u32,
        /// The JSON document that `GET /status` returns.
        json: Vec<u8>,
    },
    /// Answer with [`ToControl::Status`] for each engine of the thread.
    Status {
        /// A request id, which is echoed in the reply.
        ticket: u64,
    },
    /// The node is about to stop, so the engine transfers the leadership of its groups.
    Resign {
        /// The engine's number.
        engine: u32,
    },
    /// A socket whose first frame names an engine of this thread, with the bytes read so far.
    Socket {
        /// The socket.
        socket: Socket,
        /// The bytes already read from the socket.
        read: Vec<u8>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_mailbox_gives_the_message_back() {
        let (post, inbox) = mailbox(2).unwrap();
        post.send(1).unwrap();
        post.clone().send(2).unwrap();
        assert_eq!(post.send(3), Err(3));
        assert_eq!([inbox.take(), inbox.take(), inbox.take()], [Some(1), Some(2), None]);
    }

    #[test]
    fn frames_between_engines_are_bounded_by_bytes_and_leave_half_of_the_mailbox() {
        for (bytes, most) in [(100, CORE_MAILBOX_MAX / 2), (4 << 20, 16)] {
            let allowance = AcrossAllowance::default();
            assert_eq!((0..).take_while(|_| allowance.take(bytes)).count(), most);
            allowance.release(bytes);
            assert!(allowance.take(bytes));
        }
    }

    #[test]
    fn a_message_rings_the_doorbell() {
        use std::io::Read;
        let (post, inbox) = mailbox(2).unwrap();
        post.send(1).unwrap();
        post.send(2).unwrap();
        let mut count = [0; 8];
        let bell = inbox.bell().try_clone_to_owned().unwrap();
        std::fs::File::from(bell).read_exact(&mut count).unwrap();
        assert_eq!(u64::from_ne_bytes(count), 2);
    }
}
