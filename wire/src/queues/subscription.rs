//! The names and filters of subscriptions.
//!
//! Each partition of a subscription is a queue named `TOPIC@SUBSCRIPTION{PARTITION}`, such as
//! `mail@audit{mail#3}`. The name starts with the topic's, so it is in the topic's namespace, and
//! permissions on a prefix can tell subscriptions apart. Its hash tag places it in the shard of the
//! topic's partition. This mapping must never change.

use super::{Condition, Header, Policy, Row, Subscription, partition};
use crate::limits::{
    FILTER_BYTES_MAX, FILTER_CONDITIONS_MAX, PARTITIONS_MAX, SUBSCRIPTION_NAME_BYTES_MAX,
};
use crate::name;
use alloc::vec::Vec;
use core::cell::OnceCell;

/// The name of the subscription that a topic starts with. Its partitions are the topic's own.
pub const DEFAULT: &[u8] = b"default";

/// Headers up to this size are searched without an index.
const HEADERS_SCANNED_BYTES_MAX: usize = 256;

/// One partition of one subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Address<'a> {
    /// The topic's name.
    pub topic: &'a [u8],
    /// The subscription's name.
    pub subscription: &'a [u8],
    /// The partition's number.
    pub partition: u32,
}

impl<'a> Address<'a> {
    /// Returns the name of the partition's queue.
    pub fn name(&self) -> Vec<u8> {
        let partition = partition::name(self.topic, self.partition);
        [self.topic, b"@", self.subscription, b"{", &partition, b"}"].concat()
    }

    /// Parses the name of a queue. Returns `None` unless it has the form of a subscription's
    /// partition.
    pub fn parse(name: &'a [u8]) -> Option<Address<'a>> {
        let inner = name.strip_suffix(b"}")?;
        (1..inner.len()).filter(|at| inner[*at] == b'@').find_map(|at| {
            let topic = &inner[..at];
            let rest = &inner[at + 1..];
            let brace = rest.iter().position(|it| *it == b'{')?;
            let (subscription, rest) = rest.split_at(brace);

            let partition = match rest[1..].strip_prefix(topic)? {
                [] => 0,
                [b'#', digits @ ..] if matches!(digits, [b'1'..=b'9', ..]) => {
                    core::str::from_utf8(digits).ok()?.parse().ok()?
                }
                _ => return None,
            };

            let is_valid = partition < PARTITIONS_MAX && is_name(subscription);
            is_valid.then_some(Address { topic, subscription, partition })
        })
    }

    /// Checks that the topic can have this subscription, whatever its number of partitions.
    ///
    /// # Errors
    /// The reason why it cannot, as a message for the user.
    pub fn validate(&self) -> Result<(), &'static str> {
        let last = Address { partition: PARTITIONS_MAX - 1, ..*self };
        let own = last.name();
        let topics = partition::name(self.topic, last.partition);

        if !is_name(self.subscription) {
            Err("a subscription's name has 1 to 64 letters, digits and the characters . _ - :")
        } else if !name::is_valid(&own) {
            Err(
                "the topic's name is too long for this subscription. Twice its length and the subscription's name may have 505 bytes",
            )
        } else if name::tag(&own) != name::tag(&topics) {
            Err("a topic cannot have subscriptions if its name has a brace but no hash tag")
        } else {
            Ok(())
        }
    }
}

fn is_name(name: &[u8]) -> bool {
    (1..=SUBSCRIPTION_NAME_BYTES_MAX).contains(&name.len())
        && name.iter().all(|it| it.is_ascii_alphanumeric() || b"._-:".contains(it))
}

impl Subscription<'_> {
    /// The default settings of a durable subscription.
    pub const DEFAULT: Subscription<'static> = Subscription {
        policy: Policy::DEFAULT,
        from_retained: false,
        drops_oldest: false,
        is_temporary: false,
        filter: &[],
    };

    /// The default settings of a subscription that ends with its session. It keeps the newest
    /// 10,000 messages or 64 MiB in each partition, and so never blocks a producer.
    pub const TEMPORARY: Subscription<'static> = Subscription {
        policy: Policy { messages_max: 10_000, bytes_max: 64 << 20, ..Policy::DEFAULT },
        drops_oldest: true,
        is_temporary: true,
        ..Subscription::DEFAULT
    };

    /// Returns whether the policy and the filter are valid.
    pub fn is_valid(&self) -> bool {
        self.policy.is_valid() && is_filter(self.filter)
    }
}

/// Returns whether `filter` consists of valid [`Condition`] rows, and is within the limits.
pub fn is_filter(filter: &[u8]) -> bool {
    filter.len() <= FILTER_BYTES_MAX
        && Condition::each(filter).all(|it| it.is_ok_and(|it| !it.header.is_empty()))
        && Condition::each(filter).count() <= FILTER_CONDITIONS_MAX
}

/// Returns whether the valid filter `new` selects no message that the valid filter `old` does not.
pub fn is_as_narrow(new: &[u8], old: &[u8]) -> bool {
    let conditions = |filter| Condition::each(filter).flatten();
    let is_implied = |narrow: Condition<'_>| {
        let mut on_same_header = conditions(old).filter(|wider| wider.header == narrow.header);
        on_same_header.any(|wider| match wider.is_prefix {
            true => narrow.value.starts_with(wider.value),
            false => !narrow.is_prefix && narrow.value == wider.value,
        })
    };

    conditions(old).all(|Condition { header, .. }| {
        let mut alternatives = conditions(new).filter(|it| it.header == header).peekable();
        alternatives.peek().is_some() && alternatives.all(is_implied)
    })
}

/// A message's headers, prepared for many filters.
pub struct Headers<'a> {
    rows: &'a [u8],
    /// The headers sorted by name, if they are too many to scan for each condition.
    index: OnceCell<Vec<Header<'a>>>,
}

impl<'a> Headers<'a> {
    /// Wraps encoded [`Header`] rows.
    pub fn new(rows: &'a [u8]) -> Headers<'a> {
        Headers { rows, index: OnceCell::new() }
    }

    /// Returns whether the headers satisfy a valid filter. Of several headers with one name, only
    /// the first counts.
    #[inline]
    pub fn satisfy(&self, filter: &[u8]) -> bool {
        filter.is_empty() || self.satisfy_conditions(filter)
    }

    fn satisfy_conditions(&self, filter: &[u8]) -> bool {
        let mut results = [(&[][..], false); FILTER_CONDITIONS_MAX];
        let mut count = 0;
        for (result, condition) in results.iter_mut().zip(Condition::each(filter).flatten()) {
            let holds = |value: &[u8]| match condition.is_prefix {
                true => value.starts_with(condition.value),
                false => value == condition.value,
            };
            *result = (condition.header, self.get(condition.header).is_some_and(holds));
            count += 1;
        }

        // Conditions on the same header are alternatives, so one of them is enough.
        let results = &results[..count];
        results.iter().all(|&(header, holds)| holds || results.contains(&(header, true)))
    }

    fn get(&self, name: &[u8]) -> Option<&'a [u8]> {
        let mut all = Header::each(self.rows).flatten();
        if self.rows.len() <= HEADERS_SCANNED_BYTES_MAX {
            return all.find(|it| it.name == name).map(|it| it.value);
        }

        let index = self.index.get_or_init(|| {
            let mut index: Vec<_> = all.collect();
            index.sort_by_key(|it| it.name);
            index
        });
        let first = index.get(index.partition_point(|it| it.name < name));
        first.filter(|it| it.name == name).map(|it| it.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address<'a>(topic: &'a str, subscription: &'a str, partition: u32) -> Address<'a> {
        Address { topic: topic.as_bytes(), subscription: subscription.as_bytes(), partition }
    }

    #[test]
    fn a_partition_has_a_fixed_name_in_the_shard_and_namespace_of_its_topic() {
        assert_eq!(address("mail", "audit", 0).name(), b"mail@audit{mail}");
        assert_eq!(address("mail", "audit", 3).name(), b"mail@audit{mail#3}");
        for topic in ["mail", "shop/mail", "a/{x}/b", "me@home", "a@b{a}", "mail#2"] {
            for partition in [0, 7, 255] {
                let it = address(topic, "audit", partition);
                let (own, topics) = (it.name(), partition::name(it.topic, partition));
                assert_eq!((it.validate(), Address::parse(&own)), (Ok(()), Some(it)));
                assert_eq!(name::tag(&own), name::tag(&topics));
                assert_eq!(name::namespace(&own), name::namespace(&topics));
            }
        }
    }

    #[test]
    fn a_filter_is_as_narrow_if_it_tests_each_header_of_the_old_one_as_strictly() {
        let filter = |text: &str| {
            let mut rows = Vec::new();
            for (header, value) in text.split(' ').filter_map(|it| it.split_once('=')) {
                let is_prefix = header.ends_with('^');
                let header = header.trim_end_matches('^').as_bytes();
                Condition { is_prefix, header, value: value.as_bytes() }.write(&mut rows);
            }
            rows
        };
        for (new, old, expected) in [
            ("a=1", "", true),
            ("a=1 b=2", "a=1 a=2", true),
            ("a=12 a^=13", "a^=1", true),
            ("", "a=1", false),
            ("b=1", "a=1", false),
            ("a=1 a=2", "a=1", false),
            ("a^=1", "a=1", false),
            ("a^=1", "a^=12", false),
        ] {
            assert_eq!(is_as_narrow(&filter(new), &filter(old)), expected, "{new} after {old}");
        }
    }

    #[test]
    fn other_names_are_refused() {
        for name in ["a", "a@b", "a@{a}", "a@b{c}", "a@b{a#0}", "a@b{a#+1}", "a@b{a#256}", "@b{}"] {
            assert_eq!(Address::parse(name.as_bytes()), None, "{name}");
        }
        let long = "n".repeat(252);
        assert_eq!(address(&long, "a", 0).validate(), Ok(()));
        let invalid =
            [("a", ""), ("a", "b c"), ("a", "b/c"), ("a{", "b"), ("a}", "b"), (&long, "ab")];
        for (topic, name) in invalid {
            assert!(address(topic, name, 0).validate().is_err(), "{topic} {name}");
        }
    }

    #[test]
    fn conditions_on_one_header_are_alternatives_and_every_header_must_match() {
        let filter = [(false, "type", "paid"), (false, "zone", "eu"), (true, "type", "order.")];
        let filter = filter.map(|(is_prefix, header, value)| {
            Condition { is_prefix, header: header.as_bytes(), value: value.as_bytes() }.to_bytes()
        });
        let padding = Header { name: b"trace", value: &[0; 300] }.to_bytes();
        for (headers, matches) in [
            ("type=paid zone=eu", true),
            ("zone=eu type=order.new", true),
            ("type=paid.late zone=eu", false),
            ("type=paid", false),
            ("type=other type=paid zone=eu", false),
            ("", false),
        ] {
            let mut rows = Vec::new();
            for (name, value) in headers.split(' ').filter_map(|it| it.split_once('=')) {
                Header { name: name.as_bytes(), value: value.as_bytes() }.write(&mut rows);
            }
            for rows in [[&padding[..], &rows].concat(), rows] {
                assert_eq!(Headers::new(&rows).satisfy(&filter.concat()), matches, "{headers}");
            }
        }
    }
}
