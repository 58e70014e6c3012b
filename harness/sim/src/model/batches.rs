//! Atomic batches in the model: every write is validated first, and then all are applied.

use super::{Answer, ENTRY_OVERHEAD_BYTES, ErrorDetail, Id, Model};
use crate::workload::calls::Expect;
use wire::message::{CacheBatch, CacheRequest};
use wire::{Code, Request, batch};

impl Model {
    pub(super) fn write_together(&mut self, by: (Id, u64), m: &CacheBatch<'_>) -> Answer {
        // Refuse a malformed or empty batch. Only the fuzzer sends one.
        let writes: Result<Vec<Request<'_>>, Code> = batch::read(m.writes).collect();
        let Some(writes) = writes.ok().filter(|writes| !writes.is_empty()) else {
            return Answer::Refused(Code::BadMessage, None);
        };
        let mut bytes = 0;
        for (place, write) in (0..).zip(&writes) {
            if let Some((code, version)) = self.would_refuse(write, &mut bytes) {
                return Answer::Refused(code, Some(ErrorDetail::InBatch { place, version }));
            }
        }
        self.is_batch = true;
        writes.into_iter().for_each(|write| _ = self.answer(by, write));
        self.is_batch = false;
        self.make_room();
        Answer::Done(None)
    }

    /// The error that a write would get now, if any. A version mismatch includes the key's current
    /// version.
    fn would_refuse(
        &self,
        write: &Request<'_>,
        bytes: &mut usize,
    ) -> Option<(Code, Option<super::Token>)> {
        let (key, expect, version, deletes) = match write {
            Request::Cache(CacheRequest::CachePut(m)) => {
                *bytes += m.key.len() + m.value.len() + ENTRY_OVERHEAD_BYTES;
                (m.key, m.expect, m.version, false)
            }
            Request::Cache(CacheRequest::CacheDelete(m)) => (m.key, m.expect, m.version, true),
            Request::Cache(CacheRequest::CacheCheck(m)) => (m.key, m.expect, m.version, false),
            other => unreachable!("no client sends {other} with others"),
        };
        if !self.is_room_shared() && *bytes > self.budget(None) {
            return Some((Code::OverBudget, None));
        }
        match self.meets(key, Expect::of(expect, version)) {
            Ok(None) if deletes => Some((Code::KeyUnknown, None)),
            Ok(_) => None,
            Err(Answer::Refused(code, Some(ErrorDetail::Version(version)))) => {
                Some((code, Some(version)))
            }
            Err(Answer::Refused(code, _)) => Some((code, None)),
            Err(other) => unreachable!("{other:?} is no refusal"),
        }
    }
}
