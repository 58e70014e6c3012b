//! Conditional HTTP requests. A condition is either an entity tag of RFC 9110 (`If-Match`,
//! `If-None-Match`), or a lock that must be held with a given fencing token (`Tercet-Lock`,
//! `Tercet-Fence`).
//!
//! A route that evaluates a condition itself declares the header as a parameter. [`Undeclared`]
//! handles the conditional headers that the route does not declare.
//!
//! # Invariants
//! - No condition is ignored. A write that cannot check a condition atomically is refused before it
//!   has any effect.

use super::values::Decimal;
use crate::gateway::{Gateway, Problem};
use crate::http::{Answer, nothing};
use client::LockMode;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use wire::Code;

const IF_MATCH: &str = "If-Match";
const IF_NONE_MATCH: &str = "If-None-Match";
const LOCK: &str = "Tercet-Lock";
const FENCE: &str = "Tercet-Fence";

/// The headers that make a request conditional. Date conditions are omitted: RFC 9110 requires a
/// server without modification dates to ignore them.
pub const HEADERS: [&str; 4] = [IF_MATCH, IF_NONE_MATCH, LOCK, FENCE];

/// The value of `If-Match` or `If-None-Match`.
#[derive(PartialEq, Eq, Debug)]
pub enum Tags {
    /// `*`, which matches any existing entry.
    Any,
    /// The versions in a list of entity tags. Tags that can never match are left out: those that
    /// are not numbers, and weak tags in `If-Match`.
    Versions(Vec<u64>),
}

impl Tags {
    /// Parses `*` or a list of entity tags. A weak tag can match only in `If-None-Match`.
    fn parse(header: &str, text: &str) -> Result<Tags, Problem> {
        if text.trim() == "*" {
            return Ok(Tags::Any);
        }

        let invalid = || {
            Problem::invalid(format!(
                "{header} must be * or a list of versions in double quotes; got {text}"
            ))
        };
        let is_separator = |it| matches!(it, ',' | ' ' | '\t');

        let mut rest = text.trim_start_matches(is_separator);
        let mut versions = Vec::new();
        loop {
            // A tag is `"text"`, or `W/"text"` if it is weak.
            let (is_weak, quoted) = match rest.strip_prefix("W/") {
                Some(quoted) => (true, quoted),
                None => (false, rest),
            };
            let after_quote = quoted.strip_prefix('"').ok_or_else(invalid)?;
            let (tag, after) = after_quote.split_once('"').ok_or_else(invalid)?;

            // A tag that is not a number is valid, but matches no version.
            let can_match = !is_weak || header == IF_NONE_MATCH;
            if can_match && let Ok(Decimal(version)) = tag.parse() {
                versions.push(version);
            }

            rest = after.trim_start_matches(is_separator);
            if rest.is_empty() {
                return Ok(Tags::Versions(versions));
            }
        }
    }

    /// True if an entry with this version matches the tags. `version` is `None` for a missing
    /// entry.
    fn matches(&self, version: Option<u64>) -> bool {
        match self {
            Tags::Any => version.is_some(),
            Tags::Versions(all) => version.is_some_and(|it| all.contains(&it)),
        }
    }
}

/// A request's `If-Match` and `If-None-Match` conditions, which are compared with a cache entry's
/// version.
pub struct Preconditions {
    pub if_match: Option<Tags>,
    pub if_none_match: Option<Tags>,
}

impl Preconditions {
    /// Parses the values of `If-Match` and `If-None-Match`.
    pub fn parse(if_match: Option<&str>, if_none_match: Option<&str>) -> Result<Self, Problem> {
        let parse = |header, text: Option<&str>| text.map(|it| Tags::parse(header, it)).transpose();
        Ok(Preconditions {
            if_match: parse(IF_MATCH, if_match)?,
            if_none_match: parse(IF_NONE_MATCH, if_none_match)?,
        })
    }

    /// Fails with 412 unless `version` satisfies both `If-Match` and `If-None-Match`. `version` is
    /// `None` for a missing entry.
    pub fn check(&self, version: Option<u64>) -> Result<(), Problem> {
        let header = match (&self.if_match, &self.if_none_match) {
            (Some(tags), _) if !tags.matches(version) => IF_MATCH,
            (_, Some(tags)) if tags.matches(version) => IF_NONE_MATCH,
            _ => return Ok(()),
        };

        let Some(version) = version else {
            let why = format!("{header} does not hold, because the key does not exist");
            return Err(Problem::new(StatusCode::PRECONDITION_FAILED, Code::KeyUnknown, why));
        };
        let why = format!("{header} does not hold, because the entry has version {version}");
        Err(Problem::of(Code::VersionMismatch, why).and("version", version.to_string().into()))
    }
}

/// The lock that guards a request, and the fencing token with which it must be held exclusively.
pub struct Guard {
    pub lock: Vec<u8>,
    pub fence: u64,
}

impl Guard {
    /// Combines the values of `Tercet-Lock` and `Tercet-Fence`.
    pub fn parse(lock: Option<&str>, fence: Option<Decimal>) -> Result<Option<Guard>, Problem> {
        match (lock, fence) {
            (Some(lock), Some(Decimal(fence))) => {
                Ok(Some(Guard { lock: percent_decode_str(lock).collect(), fence }))
            }
            (None, None) => Ok(None),
            _ => Err(Problem::invalid("send both Tercet-Lock and Tercet-Fence, or neither")),
        }
    }

    async fn check(&self, gateway: &Gateway) -> Result<(), Problem> {
        let lock = gateway.client().await?.locks().show(&self.lock).await?;
        if lock.held.iter().any(|it| it.number == self.fence && it.mode == LockMode::Exclusive) {
            return Ok(());
        }

        let why = format!(
            "the lock in {LOCK} is not held exclusively with the fencing token {}. Acquire it again",
            self.fence
        );
        Err(Problem::of(Code::GuardStale, why))
    }
}

/// The conditional headers of a read request that the route does not declare as parameters. `apply`
/// evaluates them after the read, treating the resource as one without an entity tag.
pub struct Undeclared {
    tags: Preconditions,
    guard: Option<Guard>,
}

impl Undeclared {
    /// Parses those conditional headers of a request that its route has no parameter for, and whose
    /// names are in `undeclared`. Returns `None` if the request has none of them. Fails if the
    /// request is a write and has any of them.
    pub fn of(head: &Parts, undeclared: &[&str]) -> Result<Option<Undeclared>, Problem> {
        let Some(first) = undeclared.iter().find(|it| head.headers.contains_key(**it)) else {
            return Ok(None);
        };
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err(Problem::invalid(format!(
                "this operation cannot check {first}, so it was not applied. Remove the header, \
                 or use an operation that lists it in /docs"
            )));
        }

        // Ignore a header that the route declares, because the route's handler evaluates it.
        let text = |name| if undeclared.contains(&name) { joined_values(head, name) } else { None };

        let fence = text(FENCE).map(|it| it.parse::<Decimal>()).transpose();
        let fence = fence.map_err(|why| Problem::malformed(format!("{FENCE}: {why}")))?;
        Ok(Some(Undeclared {
            tags: Preconditions::parse(text(IF_MATCH).as_deref(), text(IF_NONE_MATCH).as_deref())?,
            guard: Guard::parse(text(LOCK).as_deref(), fence)?,
        }))
    }

    /// Evaluates the conditions after a successful read. Returns `answer`, a 304 response, or the
    /// error for a failed condition.
    ///
    /// It is enough to check the lock in `Tercet-Lock` after the read. The caller got its fencing
    /// token before the read, so if that grant is still held, it was held throughout.
    pub async fn apply(self, gateway: &Gateway, answer: Answer) -> Result<Answer, Problem> {
        if let Some(guard) = self.guard {
            guard.check(gateway).await?;
        }

        match self.tags {
            Preconditions { if_match: Some(Tags::Versions(_)), .. } => Err(Problem::of(
                Code::VersionMismatch,
                "If-Match does not hold, because only cache entries have an ETag. Remove the header",
            )),
            Preconditions { if_none_match: Some(Tags::Any), .. } => {
                Ok(nothing(StatusCode::NOT_MODIFIED))
            }
            _ => Ok(answer),
        }
    }
}

/// Returns the values of the header `name`, joined with commas, or `None` if the header is absent.
fn joined_values(head: &Parts, name: &str) -> Option<String> {
    let values = head.headers.get_all(name).iter();
    let values: Vec<_> = values.map(|it| String::from_utf8_lossy(it.as_bytes())).collect();
    (!values.is_empty()).then(|| values.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weak_tag_matches_only_in_if_none_match_and_a_foreign_tag_never() {
        let list = r#", "1",W/"2" , "a,b", "3""#;
        assert_eq!(Tags::parse(IF_MATCH, list).unwrap(), Tags::Versions(vec![1, 3]));
        assert_eq!(Tags::parse(IF_NONE_MATCH, list).unwrap(), Tags::Versions(vec![1, 2, 3]));
    }

    #[test]
    fn a_malformed_list_of_tags_is_refused() {
        for text in ["", ",", "7", "\"7", "\"7\", *", "w/\"7\"", "\"7\"x"] {
            assert!(Tags::parse(IF_MATCH, text).is_err(), "{text}");
        }
    }
}
