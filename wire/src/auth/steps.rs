//! The permissions that [steps](crate::cache::steps) need.

use super::{Need, Scope, Verb, Verbs, rules};
use crate::cache::steps::{Action, Step};

impl<'a> Step<'a> {
    /// The permissions that the step needs.
    #[inline]
    pub fn requirements(&self) -> impl Iterator<Item = Need<'a>> + use<'a> {
        let to_run = Need { verbs: Verb::ScriptRun.into(), scope: Scope::Cluster };
        let of_script = matches!(self.action, Action::Script(_)).then_some(to_run);

        let verbs = self.action.verbs();
        let of_name =
            |name| verbs.iter().map(move |&verbs| Need { verbs, scope: Scope::Name(name) });
        of_script.into_iter().chain(self.names().flat_map(of_name))
    }
}

impl Action<'_> {
    /// The permissions that the action needs on each of its keys. It needs one verb of each set.
    #[inline]
    fn verbs(&self) -> &'static [Verbs] {
        use Action::{AddFloat, Overwrite, Rename, Script};
        const WRITE: Verbs = Verbs::of(&[Verb::CacheWrite]);
        match self {
            Script(_) => &[],
            AddFloat(_) | Overwrite(..) | Rename(..) => &[rules::CACHE_READ, WRITE],
            _ if self.writes() => &[WRITE],
            _ => &[rules::CACHE_READ],
        }
    }
}
