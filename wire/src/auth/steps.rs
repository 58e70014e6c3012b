//! The permissions that [steps](crate::cache::steps) need.

use super::{Need, Scope, Verb, Verbs, rules};
use crate::cache::steps::collections::Access;
use crate::cache::steps::{Action, Step};

const READ: Verbs = rules::CACHE_READ;
const WRITE: Verbs = Verbs::of(&[Verb::CacheWrite]);

impl<'a> Step<'a> {
    /// The permissions that the step needs.
    #[inline]
    pub fn requirements(&self) -> impl Iterator<Item = Need<'a>> + use<'a> {
        let (verb, scope) = match self.action {
            Action::Script(_) => (Some(Verb::ScriptRun), Scope::Cluster),
            Action::Publish { channel, .. } => (Some(Verb::ChannelPublish), Scope::Name(channel)),
            _ => (None, Scope::Cluster),
        };
        let besides_keys = verb.map(|verb| Need { verbs: verb.into(), scope });

        let [of_first, of_others] = self.action.verbs();
        let of_name = move |(at, name)| {
            let verbs = if at == 0 { of_first } else { of_others };
            verbs.iter().map(move |&verbs| Need { verbs, scope: Scope::Name(name) })
        };
        besides_keys.into_iter().chain(self.names().enumerate().flat_map(of_name))
    }
}

impl Action<'_> {
    /// The permissions that the action needs on its first key, and on each other. It needs one verb
    /// of each set.
    #[inline]
    fn verbs(&self) -> [&'static [Verbs]; 2] {
        use Action::{AddFloat, Collection, Overwrite, Publish, Rename, Script, Staged};
        const EITHER: Verbs = READ.union(WRITE);

        let of_all: &[Verbs] = match self {
            Script(_) | Publish { .. } => &[],
            Staged(_) => &[EITHER],
            AddFloat(_) | Overwrite(..) | Rename(..) => &[READ, WRITE],
            Collection(call) => match call.op.access() {
                Access::Read => &[READ],
                Access::Add | Access::Remove => &[WRITE],
                Access::Take | Access::Exchange => &[READ, WRITE],
                Access::Derive => return [&[WRITE], &[READ]],
            },
            _ if self.writes() => &[WRITE],
            _ => &[READ],
        };
        [of_all; 2]
    }
}
