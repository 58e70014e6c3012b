//! Decides which of a topic's subscriptions an operator's command covers, and finds a message's
//! copies in them.

use crate::queues::topic::{Event, MessageId, Page, Reader, Selection, SubQueue, Topic};
use crate::runtime::call::Op;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::paging::Pages;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::limits::{PARTITIONS_MAX, RECEIVE_MESSAGES_MAX};
use wire::message::{SubscriptionList, SubscriptionShow};
use wire::queues::SubscriptionState;
use wire::queues::subscription::{Address, DEFAULT};

/// The most live messages that are searched for a copy. Unless it was redriven, it is the first of
/// them.
const SEARCHED_LIVE_MAX: usize = 1_024;

/// The subscriptions that a command covers. Created by [`Topic::coverage`].
#[derive(Clone)]
#[non_exhaustive]
pub struct Coverage {
    /// The handles to which the command must be applied.
    pub handles: Vec<Topic>,
    /// The names of the subscriptions that they cover. A plain queue has none.
    pub covered: Vec<Vec<u8>>,
    /// The names of the topic's other subscriptions that the caller may see.
    pub left_out: Vec<Vec<u8>>,
}

impl Topic {
    /// Lists the names of the topic's subscriptions that the caller may see, including the default
    /// one unless it was deleted.
    pub fn subscription_names(&self) -> Operation<Vec<Vec<u8>>> {
        let topic = self.whole_topic();
        Operation::new(async move {
            match topic.read_subscription_names().await {
                Err(error) if lacks_subscriptions(&error) => {
                    Ok(topic.policy().await?.map(|_| DEFAULT.to_vec()).into_iter().collect())
                }
                names => names,
            }
        })
    }

    /// True if this handle receives from a topic's default subscription, and that was deleted. No
    /// new message arrives there.
    pub fn lacks_default(&self) -> Operation<bool> {
        self.operation(|topic| async move {
            if topic.named_subscription().is_some() || !topic.may_have_subscriptions() {
                return Ok(false);
            }
            match topic.has_default().await {
                Err(error) if lacks_subscriptions(&error) => Ok(false),
                has_default => Ok(!has_default? && topic.policy().await?.is_some()),
            }
        })
    }

    /// Returns what a command on this handle covers: all subscriptions of its topic, or only the
    /// handle's own.
    pub fn coverage(&self, covers_all: bool) -> Operation<Coverage> {
        self.operation(|topic| async move {
            let names = match topic.subscription_names().await {
                Err(error) if !covers_all && error.code() == Some(Code::NotAllowed) => Vec::new(),
                names => names?,
            };

            if !covers_all {
                let own = topic.named_subscription().unwrap_or(DEFAULT);
                let (covered, left_out) = names.into_iter().partition(|it| it == own);
                return Ok(Coverage { handles: vec![topic], covered, left_out });
            }

            // The topic's own partitions also have its retained messages, and its policy.
            let named = names.iter().filter(|it| *it != DEFAULT).map(|it| topic.subscription(it));
            let handles = std::iter::once(topic.whole_topic()).chain(named).collect();
            Ok(Coverage { handles, covered: names, left_out: Vec::new() })
        })
    }

    /// Returns the present id of a message in a sub-queue of this handle, given that id or the one
    /// that its push returned.
    ///
    /// A shard has no index of those ids, so this reads the messages with higher ids: all dead
    /// letters, or the first 1,024 live messages.
    pub fn find(&self, id: MessageId, sub_queue: SubQueue) -> Operation<Option<MessageId>> {
        // Skip the other partitions, by starting their reads at the highest possible id.
        let ends = (0..PARTITIONS_MAX).map(|partition| MessageId { partition, id: u64::MAX });
        let mut reader = ends.fold(self.peek(Selection::of(sub_queue)), Reader::from).from(id);

        let mut left = if sub_queue == SubQueue::Dead { usize::MAX } else { SEARCHED_LIVE_MAX };
        Operation::new(async move {
            let mut most = 1;
            while left > 0 {
                let batch = reader.next(most).await?;
                if let Some(message) = batch.iter().find(|it| it.id == id || it.first == id) {
                    return Ok(Some(message.id));
                }
                left = if batch.is_empty() { 0 } else { left.saturating_sub(batch.len()) };
                most = RECEIVE_MESSAGES_MAX;
            }
            Ok(None)
        })
    }

    /// Returns the ids that a message's copies got in the named subscriptions, by name, as far as
    /// its shard's leader retains their transitions. `pushed` is the id that its push returned.
    pub fn copies(&self, pushed: MessageId) -> Operation<BTreeMap<Vec<u8>, MessageId>> {
        self.operation(|topic| async move {
            let mut next_pushed = BTreeMap::new();
            for name in topic.subscription_names().await?.into_iter().filter(|it| it != DEFAULT) {
                let steps = topic.subscription(&name).transitions(pushed.partition, &mut 0).await?;
                let step = steps.iter().find(|it| it.event == Event::Pushed && it.id > pushed.id);
                next_pushed.extend(step.map(|it| (it.id, name)));
            }

            // A push gives its copies the ids that follow its own. The id of the next push leaves a
            // gap.
            let copies = next_pushed.into_iter().zip(pushed.id.saturating_add(1)..);
            let copies = copies.take_while(|((id, _), expected)| id == expected);
            Ok(copies.map(|((id, name), _)| (name, MessageId { id, ..pushed })).collect())
        })
    }

    fn may_have_subscriptions(&self) -> bool {
        wire::name::is_valid(&self.address(PARTITIONS_MAX - 1).name())
    }

    async fn has_default(&self) -> Result<bool, Error> {
        let name = &self.whole_topic().address(0).name();
        let op = Op::new(SubscriptionShow { name }).without_level_retries();
        let page = self.handle.call(op, Duration::ZERO, None, |_, it| it.map(Page::of));
        Ok(!page.await?.bytes.is_empty())
    }

    /// Reads the names of the subscriptions that the caller may see, in sorted order.
    async fn read_subscription_names(&self) -> Result<Vec<Vec<u8>>, Error> {
        let mut names = self.list_named_subscriptions().await?;
        if self.has_visible_default().await? {
            names.insert(DEFAULT.to_vec());
        }
        Ok(names.into_iter().collect())
    }

    /// Lists the named subscriptions from the shard of partition 0, which decides about
    /// subscriptions.
    async fn list_named_subscriptions(&self) -> Result<BTreeSet<Vec<u8>>, Error> {
        // A named subscription's address starts with `topic@`. The anchor selects the shard.
        let mut pages = Pages::new(Arc::clone(&self.handle));
        pages.prefix = [self.name(), b"@"].concat();
        pages.anchor = Some(wire::name::hash(self.name()));

        // A topic whose name is too long for the prefix has no named subscriptions.
        let mut names = BTreeSet::new();
        let mut continues = wire::name::is_valid(&pages.prefix);
        while continues {
            let (shard, cursor) = pages.next();
            let op =
                Op::new(SubscriptionList { cursor, prefix: &pages.prefix }).without_level_retries();
            let page = ask(&pages, shard, op).await?;
            for row in page.rows::<SubscriptionState<'_>>()? {
                let address = Address::parse(row.state.name).filter(|it| it.topic == self.name());
                names.extend(address.map(|it| it.subscription.to_vec()));
            }
            continues = pages.advance(shard, page.cursor);
        }
        Ok(names)
    }

    /// True if the default subscription exists and the caller may see it.
    async fn has_visible_default(&self) -> Result<bool, Error> {
        let exists = if self.may_have_subscriptions() {
            self.has_default().await
        } else {
            // A topic that cannot have named subscriptions always has the default one. So check
            // only that the topic exists, in which case it has a policy.
            self.policy().await.map(|policy| policy.is_some())
        };

        match exists {
            Err(error) if error.code() == Some(Code::NotAllowed) => Ok(false),
            exists => exists,
        }
    }
}

pub(in crate::queues::topic) async fn ask(
    pages: &Pages,
    shard: u32,
    op: Op,
) -> Result<Page, Error> {
    pages.handle.call_shard(op, shard, Duration::ZERO, |_, it| it.map(Page::of)).await
}

/// True if the cluster's feature level has no subscriptions.
pub(in crate::queues::topic) fn lacks_subscriptions(error: &Error) -> bool {
    matches!(error.code(), Some(Code::LevelTooLow | Code::UnknownKind))
}
