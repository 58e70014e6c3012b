//! Nested holders: a request that declares the holders inside which it runs, as an inner
//! `tercet lock run` does.
//!
//! An outer holder cannot release its lock before the inner request ends, so the declaration is an
//! edge of the wait-for graph. It is part of the request's note, where the cluster does not act on
//! it. A false declaration can therefore end only the wait that makes it.

use super::Party;
use wire::limits::NOTE_BYTES_MAX;

const OPENING: &str = " (inside ";
/// The number of enclosing holders that fit into a note. The innermost ones are kept.
const OUTER_MAX: usize = 6;

/// Appends to a note that its request runs inside the holders with the owner numbers `outer`,
/// outermost first.
pub(in crate::locks) fn declare(note: &mut String, outer: &[u64]) {
    if outer.is_empty() {
        return;
    }

    let innermost = &outer[outer.len().saturating_sub(OUTER_MAX)..];
    let owners: Vec<String> = innermost.iter().copied().map(abbreviate).collect();
    let declaration = format!("{OPENING}{})", owners.join(" "));

    while note.len() + declaration.len() > NOTE_BYTES_MAX {
        note.pop();
    }
    note.push_str(&declaration);
}

/// True if `inner` has declared that it runs inside `outer`.
pub(super) fn is_inside(inner: &Party, outer: &Party) -> bool {
    inner.owner != outer.owner && declared(&inner.note).any(|it| it == abbreviate(outer.owner))
}

/// True if a request has declared any outer holder.
pub(super) fn is_nested(party: &Party) -> bool {
    declared(&party.note).next().is_some()
}

fn declared(note: &[u8]) -> impl Iterator<Item = &str> {
    let note = std::str::from_utf8(note).unwrap_or_default();
    let owners = note.strip_suffix(')').and_then(|note| note.rsplit_once(OPENING));
    owners.into_iter().flat_map(|(_, owners)| owners.split(' '))
}

/// The first half of an owner number, as inspections show it.
fn abbreviate(owner: u64) -> String {
    format!("{:08x}", owner >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_note_keeps_the_innermost_holders() {
        let mut note = "é".repeat(NOTE_BYTES_MAX / 2);
        let outer: Vec<u64> = (1..=8).map(|owner| owner << 32).collect();

        declare(&mut note, &outer);

        assert!(note.len() <= NOTE_BYTES_MAX);
        assert!(declared(note.as_bytes()).eq(outer[2..].iter().copied().map(abbreviate)));
    }

    #[test]
    fn a_plain_note_declares_nothing() {
        let mut note = String::from("host 7 backup (daily)");

        declare(&mut note, &[]);

        assert_eq!(note, "host 7 backup (daily)");
        assert_eq!(declared(note.as_bytes()).count(), 0);
    }
}
