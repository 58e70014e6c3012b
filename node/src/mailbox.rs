//! Bounded mailboxes between the data threads and the control plane, and the messages that they carry.
//!
//! A [`mailbox`] has any number of senders ([`Post`]) and one receiver ([`Inbox`]). Sending takes no lock and never blocks:
//! a full mailbox returns the message. An eventfd, the doorbell, wakes the receiver. A data thread reads it through its
//! ring, and the control plane through its executor.

use crate::net::Socket;
use crossbeam::queue::ArrayQueue;
use engine::effects::{News, Note, PageJob, SnapshotPart};
use engine::ids::{GroupId, Index};
use engine::status::EngineStatus;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Messages that wait for one data thread.
pub const CORE_MAILBOX_MAX: usize = 4096;
/// Messages that wait for the control plane.
pub const CONTROL_MAILBOX_MAX: usize = 4096;
/// Timings of requests that wait for the control plane, apart from those messages.
pub const TIMINGS_MAX: usize = 2048;
/// The bytes of [`ToCore::Across`] frames that wait for one data thread.
const ACROSS_BYTES_MAX: usize = 64 << 20;
/// The least that such a frame counts, so that frames leave half of the mailbox to messages that must not be lost.
const ACROSS_CHARGE_MIN: usize = ACROSS_BYTES_MAX / (CORE_MAILBOX_MAX / 2);

/// The limit on the [`ToCore::Across`] frames in one mailbox. A split sends a shard's whole state that way.
#[derive(Default)]
pub struct AcrossAllowance(AtomicUsize);

impl AcrossAllowance {
    /// Reserves room for a frame of so many bytes, or returns false.
    pub fn take(&self, bytes: usize) -> bool {
        let add = |used: usize| {
            Some(used + bytes.max(ACROSS_CHARGE_MIN)).filter(|used| *used <= ACROSS_BYTES_MAX)
        };
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    /// Returns the room of a frame that has left the mailbox.
    pub fn release(&self, bytes: usize) {
        self.0.fetch_sub(bytes.max(ACROSS_CHARGE_MIN), Ordering::Relaxed);
    }
}

struct Shared<T> {
    queue: ArrayQueue<T>,
    bell: OwnedFd,
}

/// Where messages are put. Cheap to clone.
pub struct Post<T>(Arc<Shared<T>>);

/// Where messages are taken out.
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
    /// Puts a message in and rings the doorbell.
    ///
    /// # Errors
    /// The message itself, when the mailbox is full.
    pub fn send(&self, message: T) -> Result<(), T> {
        self.0.queue.push(message)?;
        self.ring();
        Ok(())
    }

    /// Rings the doorbell.
    pub fn ring(&self) {
        let one = 1u64.to_ne_bytes();
        // SAFETY: `one` holds the eight bytes that are written, for the length of the call.
        let wrote = unsafe { libc::write(self.0.bell.as_raw_fd(), one.as_ptr().cast(), one.len()) };
        // A counter that is full has rung; nothing else can go wrong with an eventfd.
        debug_assert!(wrote == 8 || wrote == -1);
    }
}

impl<T> Inbox<T> {
    /// Takes the oldest message out.
    pub fn take(&self) -> Option<T> {
        self.0.queue.pop()
    }

    /// The doorbell: an eventfd in blocking mode. Whoever reads 8 bytes from it waits for a ring.
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.0.bell.as_fd()
    }
}

/// From an engine's thread to the control plane. Sending never blocks: a full queue keeps the message
/// for the next turn.
pub enum ToControl {
    /// Make a segment, or make it anew: zeros, synced (`wal::prepare`), then answer
    /// [`ToCore::SegmentReady`].
    MakeSegment {
        /// Whose it is.
        engine: u32,
        /// Its slot.
        slot: u32,
    },
    /// Write a part of a snapshot; after the last, synced, answer [`ToCore::SnapshotSaved`].
    SaveSnapshot {
        /// Whose it is.
        engine: u32,
        /// The part.
        part: SnapshotPart,
    },
    /// Remove a snapshot's file.
    DropSnapshot {
        /// Whose it is.
        engine: u32,
        /// The group.
        group: GroupId,
        /// The index that it stands for.
        index: Index,
    },
    /// Do something with a page's file.
    Page {
        /// Whose it is.
        engine: u32,
        /// What.
        job: PageJob,
    },
    /// Something worth telling. The data plane itself passes leaders on between its engines.
    Note {
        /// Who tells it.
        engine: u32,
        /// What.
        note: Note,
    },
    /// An event for the audit log.
    Audit {
        /// The engine at which it happened.
        engine: u32,
        /// The event.
        event: engine::audit::Event,
    },
    /// An engine's clients want the node's state: answer [`ToCore::Report`].
    Report {
        /// Which engine.
        engine: u32,
    },
    /// Somebody asks whom this node meets at an address: look, and answer.
    Reach {
        /// Its connection, of which the data plane knows no more.
        asker: Socket,
        /// What it asks.
        question: Question,
        /// Counts it among the questions of its thread that are on their way.
        turn: Arc<()>,
    },
    /// A member of some cluster calls this node: decide, and answer.
    RollCall {
        /// The caller's connection, which the data plane has let go of.
        caller: Socket,
        /// The call.
        call: wire::peer::RollCall,
        /// Counts it among the questions of its thread that are on their way.
        turn: Arc<()>,
    },
    /// The peers that engine 0 is linked to, whenever that changes.
    Linked(std::collections::BTreeSet<engine::ids::NodeId>),
    /// The cluster's nodes have changed: keep them in the manifest. The data plane itself passes them on between
    /// its engines.
    Nodes {
        /// A snapshot of the meta group's state.
        nodes: Arc<[u8]>,
    },
    /// The answer to [`ToCore::Status`].
    Status {
        /// The ticket of the question.
        ticket: u64,
        /// The state.
        status: EngineStatus,
    },
}

/// What a [`wire::peer::Reach`] asks.
pub struct Question {
    /// The request's id, for the answer.
    pub request: u64,
    /// Where to look.
    pub address: String,
}

/// To an engine's thread, followed by a ring of its doorbell.
pub enum ToCore {
    /// The node's free memory and disk space, for engine 0.
    Headroom(engine::engine::Headroom),
    /// The segment is there.
    SegmentReady {
        /// Whose it is.
        engine: u32,
        /// Its slot.
        slot: u32,
    },
    /// The snapshot is on the disk.
    SnapshotSaved {
        /// Whose it is.
        engine: u32,
        /// The group.
        group: GroupId,
        /// The index that it stands for.
        index: Index,
    },
    /// A page's file is on the disk.
    PageSaved {
        /// Whose it is.
        engine: u32,
        /// The group.
        group: GroupId,
        /// The page.
        page: u64,
    },
    /// A page's file was read.
    PageLoaded {
        /// Whose it is.
        engine: u32,
        /// The group.
        group: GroupId,
        /// The page.
        page: u64,
        /// Its bytes; none: it could not be read.
        file: Option<Vec<u8>>,
    },
    /// What an engine of another thread learned.
    News(News),
    /// An engine of another thread sends something for a group that this one keeps.
    Across {
        /// Which engine keeps it.
        engine: u32,
        /// A frame.
        frame: Vec<u8>,
    },
    /// The node's state, for the clients of an engine.
    Report {
        /// Which engine.
        engine: u32,
        /// The document of `GET /status`.
        json: Vec<u8>,
    },
    /// Answer with [`ToControl::Status`] for each engine of the thread.
    Status {
        /// Comes back with the answer.
        ticket: u64,
    },
    /// The node is about to stop: the engine hands its groups over.
    Resign {
        /// The engine.
        engine: u32,
    },
    /// A socket whose first frame names an engine of this thread, with the bytes read so far.
    Socket {
        /// The socket.
        socket: Socket,
        /// What was read from it.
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
