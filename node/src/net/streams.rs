//! The connections of a front: streams, which it adopts as open sockets, and local connections,
//! which have no socket.

use super::secure::SessionState;
use super::{Net, Role, Socket};
use crate::io::ring::{Completion, Ring};
use crate::io::token::{Op, token};
use engine::time::Time;
use std::io;

impl Net {
    /// Adds a socket whose handshakes are complete. Its options stay as they are.
    pub fn adopt(&mut self, now: Time, socket: Socket) -> u32 {
        let index = self.occupy(now, Some(socket.fd), Role::Stream);
        if let Some(session) = socket.tls {
            self.secure(index, *session);
        }
        index
    }

    /// Adds a local connection to the engine at `engine_index`.
    pub fn insert_local(&mut self, now: Time, engine_index: usize) -> u32 {
        self.occupy(now, None, Role::Local { engine_index })
    }

    /// Handles the completion of a stream's receive, and passes the plain text to `each`. Returns
    /// false if the stream has no more input, because it has ended or failed.
    #[inline]
    pub fn on_stream_receive(
        &mut self,
        now: Time,
        completion: &Completion,
        index: u32,
        each: impl FnOnce(&[u8]),
    ) -> bool {
        self.record_receive_completion(now, completion, index);

        let conn = &mut self.conns[index as usize];
        let continues = match self.client_buffers.filled(completion) {
            // A receive that ran out of buffers or was cancelled does not end the stream.
            None if matches!(-completion.result, libc::ENOBUFS | libc::ECANCELED) => true,
            // The receive has failed, or the other side has closed the socket.
            None | Some([]) => false,
            Some(bytes) if conn.tls.is_some() => {
                // Plain text that preceded a failure or the end of the session is still delivered.
                let state = self.tls.decrypt(conn, bytes);
                each(&self.tls.plaintext);
                matches!(state, Ok(SessionState::Open))
            }
            Some(bytes) => {
                each(bytes);
                true
            }
        };

        self.client_buffers.give_back(completion);
        continues
    }

    /// The number of a connection's queued bytes that have not been sent.
    #[inline]
    pub fn unsent(&self, index: u32) -> usize {
        self.conns[index as usize].unsent_bytes()
    }

    /// Stops or resumes the receiving on a stream. Bytes that are on their way still arrive.
    ///
    /// # Errors
    /// When the ring is broken.
    #[inline]
    pub fn set_paused(&mut self, ring: &mut Ring, index: u32, is_paused: bool) -> io::Result<()> {
        let conn = &mut self.conns[index as usize];
        let was_paused = std::mem::replace(&mut conn.is_paused, is_paused);
        match (was_paused, is_paused) {
            (false, true) if conn.receiving => ring.cancel_receive(
                conn.raw(),
                token(Op::Receive, index.into()),
                token(Op::Ignored, 0),
            )?,
            (true, false) => self.receives_to_submit.push(index),
            _ => {}
        }
        Ok(())
    }
}
