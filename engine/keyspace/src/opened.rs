//! The drafts of a group, as one operation on collections sees them.

use crate::operations::{Keys, Stop};
use crate::{Collection, Draft};
use alloc::boxed::Box;
use wire::cache::steps::collections::Kind;
use wire::cache::steps::results::Failure;
use wire::cache::steps::{Key, NEVER};

/// The keys of an operation.
pub(crate) struct Opened<'g, 'a, H> {
    pub drafts: &'g mut [Draft<'a, H>],
    pub mentions: &'g mut [Mention<'a>],
}

/// One position of a key in an operation.
pub(crate) struct Mention<'a> {
    key: Key<'a>,
    /// The position of its draft.
    draft: usize,
    /// True if the entry belongs to another long key with the same name.
    is_foreign: bool,
    change: Change,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    None,
    Edited,
    Replaced,
}

impl<'a> Mention<'a> {
    pub fn new(key: Key<'a>, draft: usize, is_foreign: bool) -> Mention<'a> {
        Mention { key, draft, is_foreign, change: Change::None }
    }
}

impl<H> Opened<'_, '_, H> {
    /// Brings the drafts up to date with what the operation has done to their collections.
    pub fn close(self) {
        for mention in self.mentions.iter().filter(|it| it.change != Change::None) {
            let draft = &mut self.drafts[mention.draft];
            let keeps_ttl = draft.exists() && mention.change == Change::Edited;
            let remains = |it: &Collection| !it.is_empty() || it.kind() == Kind::Stream;

            if draft.collection.as_deref().is_some_and(remains) {
                draft
                    .set_header(mention.key.header, if keeps_ttl { draft.deadline } else { NEVER });
            } else {
                draft.clear();
            }
        }

        // An absent key has only been lent an empty collection.
        for mention in self.mentions.iter() {
            let draft = &mut self.drafts[mention.draft];
            if !draft.exists() {
                draft.collection = None;
            }
        }
    }
}

impl<H> Keys for Opened<'_, '_, H> {
    fn count(&self) -> usize {
        self.mentions.len()
    }

    fn original(&self, at: usize, prefix_bytes: usize) -> &[u8] {
        let Key { name, header } = self.mentions[at].key;
        header.get(size_of::<u16>()..).or(name.get(prefix_bytes..)).unwrap_or(name)
    }

    fn exists(&self, at: usize) -> bool {
        self.drafts[self.mentions[at].draft].exists()
    }

    fn kind(&self, at: usize) -> Option<Kind> {
        let mention = &self.mentions[at];
        let draft = &self.drafts[mention.draft];
        let is_own = draft.exists() && !mention.is_foreign;
        draft.collection.as_ref().filter(|_| is_own).map(|it| it.kind())
    }

    fn open(&mut self, at: usize, kind: Kind) -> Result<&mut Collection, Stop> {
        if self.exists(at) && self.kind(at) != Some(kind) {
            return Err(Failure::WrongType.into());
        }

        let collection = &mut self.drafts[self.mentions[at].draft].collection;
        Ok(collection.get_or_insert_with(|| Box::new(Collection::new(kind))))
    }

    fn on_changed(&mut self, at: usize) {
        self.mentions[at].change = Change::Edited;
    }

    fn replace(&mut self, at: usize, collection: Collection) {
        if self.exists(at) || !collection.is_empty() {
            self.drafts[self.mentions[at].draft].collection = Some(Box::new(collection));
            self.mentions[at].change = Change::Replaced;
        }
    }
}
