//! The limits on the work and the results of groups.

/// The bounds on the groups that share a log entry or a reply.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The length that the buffer of results may reach, in bytes.
    pub results_bytes: usize,
    /// The bytes of stored values that steps may still copy.
    pub work_bytes: usize,
    /// The effort that operations on collections may still take, in units of about 10 ns.
    pub effort: usize,
}

impl Budget {
    /// No bounds.
    pub const UNLIMITED: Budget =
        Budget { results_bytes: usize::MAX, work_bytes: usize::MAX, effort: usize::MAX };
}
