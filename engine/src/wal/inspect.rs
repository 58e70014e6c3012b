//! Lists the batches in a WAL segment for diagnosis, including those left by earlier uses of the
//! file.

use super::batch::{self, Batch, BatchError, PAGE_BYTES};

/// A batch found in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found<'a> {
    /// An intact batch. It may be left over from an earlier use of the segment file. Each use has
    /// its own random `seed` in the batch headers, which tells the uses apart.
    Batch(Batch<'a>),
    /// The start of an unreadable batch.
    Bad {
        /// The offset in the segment, in bytes.
        offset: usize,
        /// The reason why the batch is unreadable.
        error: BatchError,
    },
}

/// Lists the batches in a segment's bytes, in page order. Pages on which no batch starts are
/// skipped.
///
/// ```
/// assert_eq!(engine::wal::inspect(&[0; 65536]).count(), 0);
/// ```
pub fn inspect(segment: &[u8]) -> impl Iterator<Item = Found<'_>> {
    let mut offset = 0;
    core::iter::from_fn(move || {
        while offset < segment.len() {
            let here = offset;
            match batch::read(segment, here) {
                Ok(batch) => {
                    offset = batch.end();
                    return Some(Found::Batch(batch));
                }
                Err(BatchError::Absent) => offset += PAGE_BYTES,
                Err(error) => {
                    offset += PAGE_BYTES;
                    return Some(Found::Bad { offset: here, error });
                }
            }
        }
        None
    })
}
