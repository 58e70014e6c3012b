//! The operations of steps on *collections*: lists, hashes, sets, sorted sets and streams.
//!
//! ```text
//! call:  operation u8 | kind u8 | other keys, as a value | operands, as a value
//! ```
//!
//! Each other key is a name and a header, both preceded by their length as a u16. An operand is a
//! *flag* or a *choice* (u8), a *number* (i64), a *score* (f64), or *bytes* after their length as a
//! u32. A stream's *id* is two numbers. Operands that are marked with "…" repeat to the end.
//!
//! An absent key counts as an empty collection, and a collection that becomes empty is removed,
//! unless it is a stream.

use super::Key;
use super::codec::{decode_each, put_value, read_header, read_name, read_value};
use crate::bytes::{Put, Reader};
use crate::cache::put_key;
use crate::error::WireError;
use alloc::vec::Vec;

/// Declares an enum that is encoded as the position of its variant.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $($(#[$variant_doc])* $variant,)* }

        impl Choice for $name {
            const ALL: &[$name] = &[$($name::$variant,)*];

            #[inline]
            fn number(self) -> u8 {
                self as u8
            }
        }
    };
}

/// An operand with a few possible values.
pub trait Choice: Copy + 'static {
    /// All values, in the order of their numbers.
    const ALL: &[Self];

    /// The value's encoding.
    fn number(self) -> u8;

    /// Decodes a value.
    ///
    /// # Errors
    /// If it is missing or unknown.
    #[inline]
    fn read(from: &mut Reader<'_>) -> Result<Self, WireError> {
        Self::ALL.get(usize::from(from.u8()?)).copied().ok_or(WireError::Malformed)
    }
}

choice! {
    /// The type of a collection.
    Kind {
        /// Elements in the order of their positions.
        List,
        /// Fields with values.
        Hash,
        /// Distinct members.
        Set,
        /// Distinct members in the order of their scores.
        SortedSet,
        /// Entries in the order of their ids.
        Stream,
    }
}

choice! {
    /// An operation on collections. The step's own key comes first.
    Op {
        /// Returns the number of elements.
        Count,
        /// Returns 1 if the collection can serve a blocked command, and otherwise nil. Operands:
        /// for a stream, the id that its last entry must exceed.
        IsReady,
        /// Returns a [`Detail`] of fields or members. Operands: the detail, a flag for an array,
        /// names….
        Look,
        /// Returns all fields or members. Operand: a [`Part`].
        All,
        /// Returns random fields or members. Operands: a seed, a [`Part`], a flag for an array, and
        /// a count, which is negative to allow repetitions.
        Sample,
        /// Returns a cursor and a page of fields or members. Operands: the cursor, the wanted
        /// count, a [`Part`], a pattern.
        Scan,
        /// Adds fields or members, and returns the number of new ones. Operands: a flag to keep
        /// existing values, names…, each with its value in a hash.
        Insert,
        /// Removes fields or members, and returns their number. Operands: names….
        Remove,
        /// Adds to a field, and returns the sum. Operands: the field, a number.
        Add,
        /// Adds a decimal fraction to a field, and returns the sum. Operands: the field, the text.
        AddFloat,
        /// Removes random members of a set, and returns them. Operands: a seed, a flag for an
        /// array, a count.
        PopRandom,
        /// Moves a member to the set of the second key. Returns 1 if it did. Operand: the member.
        MoveMember,
        /// Returns a combination of all keys. Operands: a [`Combination`], an [`Aggregate`], a
        /// [`Part`], a score for each key as its weight.
        Combine,
        /// Stores a combination of the other keys, and returns its size. Operands: as for
        /// [`Op::Combine`].
        CombineInto,
        /// Returns the size of the intersection of all keys. Operand: its limit; 0 = none.
        CountCommon,
        /// Sets scores, and returns the number of new members. Operands: flags to add, to raise and
        /// to lower, a flag to count changes too, pairs of a score and a member….
        Score,
        /// Adds to a score, and returns the sum or nil. Operands: as for [`Op::Score`], with one
        /// pair.
        AddScore,
        /// Returns a member's rank. Operands: an [`End`], a flag for its score, the member.
        Rank,
        /// Returns a [range](Bounds) of a list or sorted set. Operands: the range, a [`Part`].
        Range,
        /// Stores a range of the second key, and returns its size. Operand: the range.
        RangeInto,
        /// Returns the size of a range. Operand: the range.
        CountRange,
        /// Removes a range, and returns its size. Operand: the range.
        RemoveRange,
        /// Removes elements from the first list or sorted set that has any. Operands: an [`End`], a
        /// count, a [`Popped`], the length of the database's prefix.
        Pop,
        /// Adds elements to a list, and returns its length. Operands: an [`End`], a flag to create
        /// it, elements….
        Push,
        /// Returns a list's element. Operand: its index.
        Index,
        /// Replaces a list's element. Operands: its index, the new element.
        Replace,
        /// Removes all of a list but a range. Operand: the range.
        Trim,
        /// Inserts beside an element, and returns the length, or -1. Operands: the [`End`] that the
        /// new element is nearer to, the old element, the new one.
        InsertBeside,
        /// Removes a list's equal elements, and returns their number. Operands: an [`End`], the
        /// limit, the element.
        RemoveEqual,
        /// Returns the indices of equal elements. Operands: an [`End`], the number of matches to
        /// skip, a flag for an array, the limits on matches and on comparisons, the element.
        Positions,
        /// Moves an element to the list of the second key, and returns it. Operands: two [`End`]s.
        MoveEnd,
        /// Adds an entry to a stream, and returns its id. Operands: a flag to create it, a
        /// [`NewId`], an id, a [trim](Threshold), fields and values….
        Append,
        /// Returns a stream's entries. Operands: the lowest and the highest id, an [`End`], a
        /// limit.
        Entries,
        /// Returns the entries of all keys that follow an id. Operands: the limit for each, the
        /// length of the database's prefix, and for each key a flag for its last id, and an id.
        EntriesAfter,
        /// Removes a stream's entries, and returns their number. Operands: ids….
        RemoveEntries,
        /// Removes a stream's oldest entries, and returns their number. Operand: a
        /// [trim](Threshold).
        TrimEntries,
    }
}

choice! {
    /// An end of a list, sorted set or stream.
    End {
        /// The left, lowest or oldest end.
        First,
        /// The right, highest or newest end.
        Last,
    }
}

choice! {
    /// The fact about a field or member that [`Op::Look`] returns.
    Detail {
        /// Its value or score, or nil.
        Value,
        /// 1 if it exists, and otherwise 0.
        Presence,
        /// The length of its value, or 0.
        Length,
    }
}

choice! {
    /// The part of each element that an operation returns.
    Part {
        /// Its field or member.
        Name,
        /// Its value or score.
        Value,
        /// Both.
        Both,
    }
}

choice! {
    /// The way in which sets are combined.
    Combination {
        /// The members of any.
        Union,
        /// The members of all.
        Intersection,
        /// The members of the first and of no other.
        Difference,
    }
}

choice! {
    /// The way in which the scores of a member are combined.
    Aggregate {
        /// Their sum.
        Sum,
        /// The lowest.
        Min,
        /// The highest.
        Max,
    }
}

choice! {
    /// The type of a range's bounds. A range is this choice, the lower and the upper bound, the
    /// [`End`] from which it is read, the number of elements to skip, and the limit on the rest.
    Bounds {
        /// Numbers that count from the range's [`End`], or from the other one if they are negative.
        Rank,
        /// Each is an [`Edge`] and a score.
        Score,
        /// Each is an [`Edge`] and a member.
        Member,
    }
}

choice! {
    /// The place of a bound, relative to its score or member.
    Edge {
        /// Before all elements.
        Start,
        /// Before the equal ones.
        Before,
        /// After the equal ones.
        After,
        /// After all elements.
        Finish,
    }
}

choice! {
    /// The form of the result of [`Op::Pop`].
    Popped {
        /// One element, as from `LPOP` and `ZPOPMIN`.
        One,
        /// An array, as from those commands with a count.
        Many,
        /// The key and one element, as from `BLPOP`.
        OneWithKey,
        /// The key and an array, as from `LMPOP`.
        ManyWithKey,
    }
}

choice! {
    /// The way in which a stream's new entry gets its id.
    NewId {
        /// The given time, or the stream's last one if that is later, with the next sequence
        /// number.
        Automatic,
        /// The given time, with the next sequence number.
        InTime,
        /// The given id.
        Exact,
    }
}

choice! {
    /// The entries that a stream keeps. A *trim* is this choice, an id, and the limit on the number
    /// of removed entries.
    Threshold {
        /// All.
        None,
        /// As many of the newest as the id's first number says.
        Length,
        /// Those from the id on.
        Id,
    }
}

/// An operation, with its further keys and its operands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call<'a> {
    /// The operation.
    pub op: Op,
    /// The type that its keys must have.
    pub kind: Kind,
    /// The keys after the step's own, encoded.
    pub others: &'a [u8],
    /// The operands, encoded.
    pub operands: &'a [u8],
}

/// The way in which an operation uses its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It changes nothing.
    Read,
    /// It may add elements, and reveals none.
    Add,
    /// It only removes elements, and reveals none.
    Remove,
    /// It only removes elements, and returns them.
    Take,
    /// It may add elements, and reveals some.
    Exchange,
    /// It replaces its first key with what it reads from the others.
    Derive,
}

/// Operands that are being encoded.
#[derive(Clone, Default, Debug)]
pub struct Operands(pub Vec<u8>);

/// Operands that are being decoded. Each method fails if its operand is missing or invalid.
#[derive(Clone, Copy, Debug)]
pub struct OperandReader<'a>(Reader<'a>);

impl Kind {
    /// The type's name in Redis.
    pub fn name(self) -> &'static str {
        match self {
            Kind::List => "list",
            Kind::Hash => "hash",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Stream => "stream",
        }
    }
}

impl Op {
    /// The way in which the operation uses its keys.
    #[inline]
    pub fn access(self) -> Access {
        use Op::*;
        match self {
            Count | IsReady | Look | All | Sample | Scan | Combine | CountCommon | Rank | Range
            | CountRange | Index | Positions | Entries | EntriesAfter => Access::Read,
            Insert | Add | Score | AddScore | Push | Replace | InsertBeside | Append => Access::Add,
            Remove | RemoveRange | Trim | RemoveEqual | RemoveEntries | TrimEntries => {
                Access::Remove
            }
            PopRandom | Pop => Access::Take,
            AddFloat | MoveMember | MoveEnd => Access::Exchange,
            CombineInto | RangeInto => Access::Derive,
        }
    }
}

impl<'a> Call<'a> {
    /// The keys after the step's own.
    #[inline]
    pub fn other_keys(&self) -> impl Iterator<Item = Key<'a>> + use<'a> {
        decode_each(self.others, read_key).map_while(Result::ok)
    }

    /// Returns a reader of the operands.
    #[inline]
    pub fn operand_reader(&self) -> OperandReader<'a> {
        OperandReader(Reader::new(self.operands))
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put(&[self.op.number(), self.kind.number()]);
        put_value(out, self.others);
        put_value(out, self.operands);
    }

    /// Decodes a call, and validates its keys. Its operands are validated when it runs.
    pub(super) fn read(from: &mut Reader<'a>) -> Result<Call<'a>, WireError> {
        let op = Op::read(from)?;
        let kind = Kind::read(from)?;
        let others = read_value(from)?;
        decode_each(others, read_key).try_for_each(|key| key.map(drop))?;
        Ok(Call { op, kind, others, operands: read_value(from)? })
    }
}

/// Appends a key to the other keys of a call.
pub fn put_other_key(out: &mut Vec<u8>, key: Key<'_>) {
    put_key(out, key.name);
    put_key(out, key.header);
}

pub(super) fn read_key<'a>(from: &mut Reader<'a>) -> Result<Key<'a>, WireError> {
    Ok(Key { name: read_name(from)?, header: read_header(from)? })
}

impl Operands {
    /// Appends a flag.
    #[inline]
    pub fn flag(&mut self, is_set: bool) -> &mut Operands {
        self.0.put_u8(is_set.into());
        self
    }

    /// Appends a choice.
    #[inline]
    pub fn choice(&mut self, choice: impl Choice) -> &mut Operands {
        self.0.put_u8(choice.number());
        self
    }

    /// Appends a number.
    #[inline]
    pub fn number(&mut self, number: i64) -> &mut Operands {
        self.unsigned(number.cast_unsigned())
    }

    /// Appends a number that has no sign.
    #[inline]
    pub fn unsigned(&mut self, number: u64) -> &mut Operands {
        self.0.put_u64(number);
        self
    }

    /// Appends a score.
    #[inline]
    pub fn score(&mut self, score: f64) -> &mut Operands {
        self.unsigned(score.to_bits())
    }

    /// Appends bytes.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Operands {
        put_value(&mut self.0, bytes);
        self
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl<'a> OperandReader<'a> {
    /// True if no operand is left.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads a flag.
    #[inline]
    pub fn flag(&mut self) -> Result<bool, WireError> {
        bool::try_from(self.0.u8()?).map_err(|_| WireError::Malformed)
    }

    /// Reads a choice.
    #[inline]
    pub fn choice<C: Choice>(&mut self) -> Result<C, WireError> {
        C::read(&mut self.0)
    }

    /// Reads a number.
    #[inline]
    pub fn number(&mut self) -> Result<i64, WireError> {
        self.unsigned().map(u64::cast_signed)
    }

    /// Reads a number that has no sign.
    #[inline]
    pub fn unsigned(&mut self) -> Result<u64, WireError> {
        Ok(self.0.u64()?)
    }

    /// Reads a count or a limit.
    #[inline]
    pub fn count(&mut self) -> Result<usize, WireError> {
        self.unsigned().map(|it| usize::try_from(it).unwrap_or(usize::MAX))
    }

    /// Reads a score, which is not NaN.
    #[inline]
    pub fn score(&mut self) -> Result<f64, WireError> {
        Some(f64::from_bits(self.unsigned()?)).filter(|it| !it.is_nan()).ok_or(WireError::Malformed)
    }

    /// Reads bytes.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], WireError> {
        read_value(&mut self.0)
    }
}
