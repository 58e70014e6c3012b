//! The callers that make cache writes with an idempotency key. Each write increments counters that
//! no other write uses, so their values show how often it was applied.

use super::caller::Caller;
use super::front::{Answer, Order};
use crate::workload::names::GATEWAYS;
use client::core::gateway::Behalf;
use wire::message::{CacheBatch, CacheIncrement};
use wire::{Call, Code, batch};

/// The number of writes that a caller resends after fault injection has ended. It resends its
/// earliest writes.
const REPEATED_AT_END: usize = 4;

struct Write {
    kind: &'static str,
    counters: Vec<Vec<u8>>,
    order: Order,
}

impl Caller {
    pub(super) async fn write_with_keys(self) -> Result<(), String> {
        let mut writes = Vec::new();
        while self.works() {
            let write = self.draw_write(writes.len());
            while !self.write(&write).await? && self.works() && !self.one_in(4) {
                self.sleep(0..10).await;
            }
            writes.push(write);
            if self.one_in(3) {
                let earlier = &writes[self.draw(0..writes.len() as u32) as usize];
                if self.write(earlier).await? {
                    self.count(earlier.kind, "repeated");
                }
            }
            self.sleep(1..300).await;
        }
        self.sleep(0..5_000).await;
        for write in writes.iter().take(REPEATED_AT_END) {
            self.write(write).await?;
        }
        Ok(())
    }

    fn draw_write(&self, number: usize) -> Write {
        let (call, behalf) = (Call::NONE, Some(Behalf::Once(self.new_id())));
        let counter = |nth| format!("{GATEWAYS}/{{{}/{number}}}/{nth}", self.id).into_bytes();
        let counters: Vec<_> = (0..self.draw(1..3)).map(counter).collect();
        let (name, increment) =
            (&counters[0], |key| CacheIncrement { call, by: 1, ttl_ms: 0, key });
        if counters.len() == 1 {
            let order = self.call(name, behalf, increment(name));
            return Write { kind: "keyed increment", counters, order };
        }
        let mut writes = Vec::new();
        for key in &counters {
            let mut body = Vec::new();
            increment(key).encode(&mut body);
            batch::put(CacheIncrement::KIND, &body, &mut writes);
        }
        let order = self.call(name, behalf, CacheBatch { call, name, writes: &writes });
        Write { kind: "keyed batch", counters, order }
    }

    /// Sends a write once. Returns whether it was acknowledged.
    async fn write(&self, write: &Write) -> Result<bool, String> {
        let answer = self.send(&write.order).await.answer;
        self.count_answer(write.kind, &answer);
        let token = match answer {
            Answer::Done(token) => Some(token),
            Answer::Lost
            | Answer::Refused(Code::LevelTooLow | Code::UnknownKind | Code::StateFull) => None,
            other => return Err(format!("a {} is answered with {other:?}", write.kind)),
        };
        for counter in &write.counters {
            self.report(|it| it.on_write(counter, token))?;
        }
        Ok(token.is_some())
    }
}
