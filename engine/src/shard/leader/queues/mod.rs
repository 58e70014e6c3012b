//! The leader's part of the queue service.

mod cron;
pub(in crate::shard) mod deliveries;
pub(in crate::shard) mod lost_pages;
pub(in crate::shard) mod schedules;
