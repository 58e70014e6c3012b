//! A large list and a large sorted set, which keep changing during the run.
//!
//! Each change is atomic and preserves their contents, so its outcome need not be known. The list
//! always has all numbers in cyclic order, and in the sorted set each number is its own score.

use super::Result;
use super::ports::Ports;
use crate::cluster::resp::{Reply, Resp};
use crate::crowds::Figure;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const DATABASE: &str = "2";
const LIST: &str = "{large}list";
const RANKING: &str = "{large}ranking";
/// The number of elements in one command.
const PAGE: u64 = 5_000;
const PAUSE: Duration = Duration::from_millis(5);
/// The distance between two members that are changed in a row. It is a prime, so that the changes
/// reach the whole set.
const STRIDE: u64 = 7_919;

pub(super) struct Collections<'a> {
    ports: &'a Ports,
    /// The number of elements of each.
    elements: u64,
    changes: AtomicU64,
}

impl<'a> Collections<'a> {
    /// Fills both collections.
    pub fn store(ports: &'a Ports, elements: u64) -> Result<Collections<'a>> {
        let collections = Collections { ports, elements, changes: AtomicU64::new(0) };
        let mut redis = collections.connect()?;
        for first in (0..elements).step_by(PAGE as usize) {
            let numbers =
                Vec::from_iter((first..elements.min(first + PAGE)).map(|it| it.to_string()));
            let push = ["RPUSH", LIST].into_iter().chain(numbers.iter().map(String::as_str));
            let add =
                ["ZADD", RANKING].into_iter().chain(numbers.iter().flat_map(|it| [&it[..]; 2]));

            for reply in redis.pipeline(&[&Vec::from_iter(push), &Vec::from_iter(add)])? {
                if let Reply::Error(why) = reply {
                    return Err(why.into());
                }
            }
        }
        Ok(collections)
    }

    /// Changes both collections until the run is over.
    pub fn keep_changing(&self, is_over: &AtomicBool) {
        while !is_over.load(Relaxed) {
            let _node_is_down = self.change_on_one_connection(is_over);
            std::thread::sleep(PAUSE);
        }
    }

    fn change_on_one_connection(&self, is_over: &AtomicBool) -> Result<()> {
        let mut redis = self.connect()?;
        while !is_over.load(Relaxed) {
            let member = &(self.changes.load(Relaxed) * STRIDE % self.elements).to_string();
            let replies = redis.pipeline(&[
                &["MULTI"],
                &["LMOVE", LIST, LIST, "LEFT", "RIGHT"],
                &["ZREM", RANKING, member],
                &["ZADD", RANKING, member, member],
                &["EXEC"],
            ])?;

            self.changes.fetch_add(matches!(replies[4], Reply::Array(_)).into(), Relaxed);
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Reads both collections, and counts what is wrong.
    pub fn figures(&self, when: &str) -> Result<[Figure; 2]> {
        let list = self.read("LRANGE", LIST)?;
        let first = list.first().copied().unwrap_or(0);
        let wrong =
            self.count_wrong(&list, first) + self.count_wrong(&self.read("ZRANGE", RANKING)?, 0);

        let title = format!("of twice {} elements of collections, wrong {when}", self.elements);
        Ok([
            Figure::at_most(&title, wrong as f64, 0.0),
            Figure::at_least("  changes to them", self.changes.load(Relaxed) as f64, 1_000.0),
        ])
    }

    /// The number of places at which `found` differs from the cyclic order from `first` on.
    fn count_wrong(&self, found: &[u64], first: u64) -> u64 {
        let misplaced = (first..).zip(found).filter(|(at, it)| at % self.elements != **it).count();
        misplaced as u64 + self.elements.abs_diff(found.len() as u64)
    }

    fn read(&self, command: &str, key: &str) -> Result<Vec<u64>> {
        let mut redis = self.connect()?;
        let mut numbers = Vec::new();
        loop {
            let first = numbers.len() as u64;
            let [from, to] = [first, first + PAGE - 1].map(|it| it.to_string());
            let page = match redis.call(&[command, key, &from, &to])? {
                Reply::Array(page) if page.is_empty() => return Ok(numbers),
                Reply::Array(page) => page,
                other => return Err(format!("{command} was answered with {other:?}").into()),
            };

            for element in page {
                let Reply::Text(text) = element else { return Err("an element is no text".into()) };
                numbers.push(text.parse()?);
            }
        }
    }

    fn connect(&self) -> Result<Resp> {
        let mut redis = self.ports.redis()?;
        match redis.call(&["SELECT", DATABASE])? {
            Reply::Error(why) => Err(why.into()),
            _ => Ok(redis),
        }
    }
}
