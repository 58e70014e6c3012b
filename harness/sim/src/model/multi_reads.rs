//! Checks multi-key reads: all values were current at one moment, which is at least as recent as the request demanded.

use super::compare::{Answered, during};
use super::{Model, number};
use crate::workload::calls::{Did, key_name, read_beside};
use engine::time::Time;
use wire::cache::read_values;
use wire::message::CacheLines;

impl Model {
    /// Whether there was such a moment.
    ///
    /// # Errors
    /// There was none.
    pub fn explain_moment(&self, call: &Answered<'_>) -> Result<(), String> {
        let Did::Read { key, at_least, since } = *call.did else { return Ok(()) };
        let rows = CacheLines::decode(call.body).and_then(|lines| read_values(lines.rows));
        let rows = rows.map_err(|e| e.to_string())?;
        let keys = [key_name(key)].into_iter().chain(read_beside(key));
        let pasts: Vec<_> =
            keys.map(|key| self.past.get(&key).map_or(&[][..], |past| past)).collect();
        let written =
            pasts[0].iter().find(|(_, was)| was.is_some_and(|(made, _)| self.is(made, at_least)));
        let since = written.map_or(since, |(at, _)| since.max(*at));
        let was_so = |at: Time| {
            pasts.iter().zip(&rows).all(|(past, (version, value))| {
                during(past, None, (at, at)).into_iter().any(|was| match was {
                    Some((made, is)) => is == number(value) && self.doubt(made, *version).is_none(),
                    None => *version == 0,
                })
            })
        };
        let changes = pasts.iter().flat_map(|past| past.iter().map(|(at, _)| *at));
        let mut moments = changes.filter(|at| *at > since).chain([since]);
        match rows.len() == pasts.len() && moments.any(was_so) {
            true => Ok(()),
            false => Err(format!("at no moment since {since:?} were the lines so: {pasts:?}")),
        }
    }
}
