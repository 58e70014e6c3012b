//! Checks that all values of a multi-key read were current at the same moment, and that this moment
//! is as recent as the request required.

use super::compare::{Answered, during};
use super::{Model, number};
use crate::workload::calls::{Action, key_name, other_keys};
use engine::time::Time;
use wire::cache::read_values;
use wire::message::CacheLines;

impl Model {
    /// Checks that all values of a read were current at one sufficiently recent moment.
    ///
    /// # Errors
    /// There was no such moment.
    pub fn check_multi_read(&self, call: &Answered<'_>) -> Result<(), String> {
        let Action::Read { key, at_least, since } = *call.action else { return Ok(()) };
        let rows = CacheLines::decode(call.body).and_then(|entries| read_values(entries.rows));
        let rows = rows.map_err(|e| e.to_string())?;
        let keys = [key_name(key)].into_iter().chain(other_keys(key));
        let histories: Vec<_> =
            keys.map(|key| self.history.get(&key).map_or(&[][..], |history| history)).collect();
        let written = histories[0]
            .iter()
            .find(|(_, was)| was.is_some_and(|(made, _)| self.is(made, at_least)));
        let since = written.map_or(since, |(at, _)| since.max(*at));
        let was_so = |at: Time| {
            histories.iter().zip(&rows).all(|(history, (version, value))| {
                during(history, None, (at, at)).into_iter().any(|was| match was {
                    Some((made, is)) => {
                        is == number(value) && self.conflict(made, *version).is_none()
                    }
                    None => *version == 0,
                })
            })
        };
        let changes = histories.iter().flat_map(|history| history.iter().map(|(at, _)| *at));
        let mut moments = changes.filter(|at| *at > since).chain([since]);
        match rows.len() == histories.len() && moments.any(was_so) {
            true => Ok(()),
            false => Err(format!("at no moment since {since:?} were the keys so: {histories:?}")),
        }
    }
}
