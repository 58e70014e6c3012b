//! The macros that declare messages. Each message is declared once, and its code and documentation
//! are generated from that.
//!
//! `messages!` declares plain messages, and `requests!` declares client requests by family.
//! A declaration mirrors its section in `docs/reference/protocol-messages.md`:
//!
//! ```text
//! /// Negatively acknowledges a delivery. Answered with [`Done`].
//! 0x33 QueueNack<'a> "nack in queue": level 1, gives_back -> Done {
//!     call: call = call(11, 9),
//!     delay_ms: u32 in (0..=LEASE_MS_MAX) = 1_000,
//!     name: name = b"mail",
//! }
//! ```
//!
//! A field is written `name: word in (range) = example`, where `word` is one of these types:
//!
//! | word | on the wire | in Rust | must be |
//! |---|---|---|---|
//! | `u8` `u16` `u32` `u64` | an integer | the same | in its range, if one is given |
//! | `id` | 16 bytes | `[u8; 16]` | anything |
//! | `session` | 16 bytes | `[u8; 16]` | not all zero |
//! | `call` | `session`, `sequence`, `answered_below` | [`Call`](crate::request::Call) | [a valid call identity](crate::request::Call::validate) |
//! | `name` | a byte string | `&[u8]` | 1 to [`NAME_BYTES_MAX`](crate::limits::NAME_BYTES_MAX) bytes; it selects the shard |
//! | `value` | a byte string | `&[u8]` | at most [`VALUE_BYTES_MAX`](crate::limits::VALUE_BYTES_MAX) bytes |
//! | `bytes` | a byte string | `&[u8]` | in its range of lengths, if one is given |
//! | an enumeration | a `u8` | its enum | one of its variants, or of those listed |
//!
//! A declaration generates a struct with `encode`, `decode` and `view`, and its description in
//! [`catalog::all`](crate::catalog::all), the source of the protocol reference, the golden vectors
//! and tables for other languages. A request's declaration also generates its variant of
//! [`Request`](crate::Request) and its [`Facts`](crate::request::Facts).

/// Declares messages.
macro_rules! messages {
    ($all:ident: $(
        $(#[doc = $doc:literal])*
        $kind:literal $name:ident $(<$lt:lifetime>)? {
            $($(#[doc = $fdoc:literal])* $field:ident: $word:ident $(in $range:tt)? = $example:expr,)*
        }
    )*) => {
        $($crate::schema::declare::message! {
            $(#[doc = $doc])*
            $kind $name $(<$lt>)? {
                $($(#[doc = $fdoc])* $field: $word $(in $range)? = $example,)*
            }
        })*
        /// The messages declared here, in declaration order.
        pub(crate) static $all: &[&$crate::schema::description::Message] = &[$($name::MESSAGE,)*];
    };
}
pub(crate) use messages;

/// Declares requests, by family: their messages, one enum for each family, and
/// [`Request`](crate::Request).
macro_rules! requests {
    ($all:ident: $(
        $(#[doc = $gdoc:literal])*
        $family:ident $group:ident $(<$glt:lifetime>)? {
            $(
                $(#[doc = $doc:literal])*
                $kind:literal $name:ident $(<$lt:lifetime>)? $phrase:literal:
                level $level:literal $(, $flag:ident)* -> $answer:ident {
                    $($(#[doc = $fdoc:literal])* $field:ident: $word:ident $(in $range:tt)? = $example:expr,)*
                }
            )*
        }
    )*) => {
        $($($crate::schema::declare::message! {
            $(#[doc = $doc])*
            $kind $name $(<$lt>)? {
                $($(#[doc = $fdoc])* $field: $word $(in $range)? = $example,)*
            }
        })*)*
        /// The messages declared here, in declaration order.
        pub(crate) static $all: &[&$crate::schema::description::Message] = &[$($($name::MESSAGE,)*)*];

        /// The properties of every request kind, in declaration order.
        pub static FACTS: &[&$crate::request::Facts] = &[$($($name::FACTS,)*)*];

        $($(impl $(<$lt>)? $name $(<$lt>)? {
            /// The static properties of this request kind.
            pub const FACTS: &'static $crate::request::Facts = &$crate::request::Facts {
                family: $crate::request::Family::$family,
                level: $level,
                phrase: $phrase,
                is_call: false $(|| $crate::schema::declare::is_call!($word))*,
                $($flag: true,)*
                ..$crate::request::Facts::of($name::MESSAGE, $answer::KIND)
            };
        })*)*

        $($(#[allow(unused_variables, reason = "not each field has a say in the route")]
        impl $(<$lt>)? $name $(<$lt>)? {
            /// Returns the name, call identity and feature level together, for routing.
            #[inline(always)]
            pub(crate) fn route<'r>(&self) -> $crate::request::Route<'r> where $($lt: 'r)? {
                let $name { $($field,)* } = self;
                $crate::request::Route {
                    name: None $(.or($crate::schema::declare::name_of!($word $field)))*,
                    call: None $(.or($crate::schema::declare::call_of!($word $field)))*,
                    level: $crate::request::highest(&[$level $(, $crate::schema::declare::level_of!($word $field $field))*]),
                }
            }

            /// Appends the request in the compact encoding of the log.
            #[cfg(feature = "archive")]
            #[inline(always)]
            fn pack(&self, previous: &mut $crate::request::Call, out: &mut Vec<u8>) {
                use $crate::schema::packed::Packed;
                $name::KIND.0.pack(previous, out);
                $(self.$field.pack(previous, out);)*
            }
        })*)*

        /// A type into which every kind of request can be decoded.
        pub(crate) trait FromEveryKind<'a>: $($(From<$name $(<$lt>)?> +)*)* {}
        impl<'a, T: $($(From<$name $(<$lt>)?> +)*)*> FromEveryKind<'a> for T {}

        $(
            $(#[doc = $gdoc])*
            #[derive(Clone, Copy, PartialEq, Eq, Debug)]
            #[allow(missing_docs, reason = "each variant is its message")]
            #[repr(u8)]
            pub enum $group $(<$glt>)? { $($name($name $(<$lt>)?),)* }
        )*

        /// A client request of any kind. `decode` and `view` run all validation that needs no
        /// server state.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(missing_docs, reason = "each variant is its family")]
        // `repr(u8)` gives `Request` a tag byte of its own. Otherwise the compiler could pack the
        // variant into unused values of the inner enum's tag, and every `match` would have to
        // compute it from there.
        #[repr(u8)]
        pub enum Request<'a> { $($family($group $(<$glt>)?),)* }

        $($(impl<'a> From<$name $(<$lt>)?> for Request<'a> {
            #[inline(always)]
            fn from(request: $name $(<$lt>)?) -> Request<'a> {
                Request::$family($group::$name(request))
            }
        })*)*

        #[allow(unused_variables, reason = "not each field has a say in each question")]
        impl<'a> Request<'a> {
            /// Decodes and validates a body without rkyv, as a client does.
            ///
            /// # Errors
            /// - [`Code::UnknownKind`] for an unknown kind.
            /// - [`Code::BadMessage`] for a malformed body or a field out of range.
            /// - [`Code::TooLarge`] for a name or a value over its limit.
            /// - [`Code::Busy`] for a call whose `sequence` is too far ahead of its
            ///   `answered_below`.
            pub fn decode(kind: Kind, body: &'a [u8]) -> Result<Request<'a>, Code> {
                let request = Request::read(kind, body)?;
                request.validate()?;
                Ok(request)
            }

            /// Decodes a body without validating its fields. A client uses this, for example, to
            /// inspect a request that it has encoded but not yet sent.
            ///
            /// # Errors
            /// [`Code::UnknownKind`] for an unknown kind, and [`Code::BadMessage`] for a malformed
            /// body.
            pub fn read(kind: Kind, body: &'a [u8]) -> Result<Request<'a>, Code> {
                Request::read_as(kind, body)
            }

            /// Like [`Request::read`], but builds a `T` directly.
            #[inline(always)]
            pub(crate) fn read_as<T: FromEveryKind<'a>>(kind: Kind, body: &'a [u8]) -> Result<T, Code> {
                match kind {
                    $($($name::KIND => {
                        let it = $name::decode(body).map_err(|_| Code::BadMessage)?;
                        Ok(T::from(it))
                    })*)*
                    _ => Err(Code::UnknownKind),
                }
            }

            /// Reads and validates a body in place through rkyv's checked access, as the server
            /// does.
            ///
            /// # Errors
            /// The same as for [`Request::decode`].
            // Never inline this large function. Doing so stops the compiler from inlining small
            // functions into the same callers, which makes a cache put 4 % more expensive.
            #[cfg(feature = "archive")]
            #[inline(never)]
            pub fn view(kind: Kind, body: &'a [u8]) -> Result<Request<'a>, Code> {
                Request::view_as(kind, body)
            }

            /// Like [`Request::view`], but builds a `T` directly.
            #[cfg(feature = "archive")]
            #[inline(always)]
            pub(crate) fn view_as<T: FromEveryKind<'a>>(kind: Kind, body: &'a [u8]) -> Result<T, Code> {
                match kind {
                    $($($name::KIND => {
                        let it = $name::view(body).map_err(|_| Code::BadMessage)?;
                        it.validate()?;
                        $($crate::schema::declare::validate_number!($word it.$field, $name::FACTS);)*
                        Ok(T::from(it))
                    })*)*
                    _ => Err(Code::UnknownKind),
                }
            }

            /// Builds a `T` from the request's message.
            #[inline(always)]
            pub(crate) fn convert<T: FromEveryKind<'a>>(self) -> T {
                match self { $($(Request::$family($group::$name(it)) => T::from(it),)*)* }
            }

            /// Runs all validation that needs no server state on a request that was decoded with
            /// [`read`](Request::read).
            ///
            /// # Errors
            /// The same as for [`Request::decode`].
            pub fn validate(&self) -> Result<(), Code> {
                match self {
                    $($(Request::$family($group::$name(it)) => {
                        it.validate()?;
                        $($crate::schema::declare::validate_number!($word it.$field, $name::FACTS);)*
                    })*)*
                }
                Ok(())
            }

            /// Returns the static properties of the request's kind.
            #[inline]
            pub fn facts(&self) -> &'static $crate::request::Facts {
                match self { $($(Request::$family($group::$name(_)) => $name::FACTS,)*)* }
            }

            /// Returns the static properties of a kind, or `None` if the kind is not a request.
            #[inline]
            pub fn facts_of(kind: Kind) -> Option<&'static $crate::request::Facts> {
                match kind { $($($name::KIND => Some($name::FACTS),)*)* _ => None }
            }

            /// Returns the call's identity, or `None` if the request is not a call.
            #[inline]
            pub fn call(&self) -> Option<$crate::request::Call> {
                match self {
                    $($(Request::$family($group::$name($name { $($field,)* })) => {
                        None $(.or($crate::schema::declare::call_of!($word $field)))*
                    })*)*
                }
            }

            /// Sets the call's identity. It has no effect if the request is not a call.
            pub fn set_call(&mut self, call: $crate::request::Call) {
                match self {
                    $($(Request::$family($group::$name($name { $($field,)* })) => {
                        $($crate::schema::declare::set_call!($word $field call);)*
                    })*)*
                }
            }

            /// Returns the name that selects the shard, if the request has one.
            #[inline]
            pub fn name(&self) -> Option<&'a [u8]> {
                self.route().name
            }

            /// Returns the lowest feature level that supports the request's kind and the values of
            /// all its fields.
            #[inline]
            pub fn level(&self) -> u32 {
                self.route().level
            }

            /// Returns the name, call identity and feature level together, for routing.
            #[inline]
            pub fn route(&self) -> $crate::request::Route<'a> {
                match self { $($(Request::$family($group::$name(it)) => it.route(),)*)* }
            }

            /// Returns the request's maximum wait, in milliseconds, or 0 if its kind cannot wait.
            #[inline]
            pub fn wait_ms(&self) -> u32 {
                match self {
                    $($(Request::$family($group::$name($name { $($field,)* })) => {
                        0 $(+ $crate::schema::declare::wait_of!($field $field))*
                    })*)*
                }
            }

            /// Sets the request's maximum wait, in milliseconds. It has no effect if its kind
            /// cannot wait.
            pub fn set_wait_ms(&mut self, to_ms: u32) {
                match self {
                    $($(Request::$family($group::$name($name { $($field,)* })) => {
                        $($crate::schema::declare::set_wait!($field $field to_ms);)*
                    })*)*
                }
            }

            /// Appends the encoded body to `out`.
            pub fn encode(&self, out: &mut Vec<u8>) {
                match self { $($(Request::$family($group::$name(it)) => it.encode(out),)*)* }
            }

            /// Appends a call in the compact encoding of the log. `previous` is the identity of the
            /// call before it, and is updated.
            ///
            /// # Panics
            /// If the request is not a call.
            #[cfg(feature = "archive")]
            pub fn pack(&self, previous: &mut $crate::request::Call, out: &mut Vec<u8>) {
                match self {
                    $($(Request::$family($group::$name(it)) if const { $name::FACTS.is_call } => {
                        it.pack(previous, out);
                    })*)*
                    _ => panic!("only a call is packed"),
                }
            }

            /// Like [`Request::pack`], for a call that is still encoded.
            ///
            /// # Panics
            /// If the request is not a well-formed call.
            #[cfg(feature = "archive")]
            #[doc(hidden)]
            pub fn repack(kind: Kind, body: &[u8], previous: &mut $crate::request::Call, out: &mut Vec<u8>) {
                match kind {
                    $($($name::KIND if const { $name::FACTS.is_call } => {
                        $name::decode(body).expect("the call was validated").pack(previous, out);
                    })*)*
                    _ => panic!("only a call is packed"),
                }
            }

            /// Reads a call that [`Request::pack`] wrote. Returns `None` if it is malformed or
            /// invalid.
            #[cfg(feature = "archive")]
            pub fn unpack(previous: &mut $crate::request::Call, from: &mut $crate::bytes::Reader<'a>) -> Option<Request<'a>> {
                Request::unpack_as(previous, from)
            }

            /// Like [`Request::unpack`], but builds a `T` directly.
            #[cfg(feature = "archive")]
            #[inline(always)]
            pub(crate) fn unpack_as<T: FromEveryKind<'a>>(previous: &mut $crate::request::Call, from: &mut $crate::bytes::Reader<'a>) -> Option<T> {
                use $crate::schema::packed::Packed;
                // A local copy stays in registers.
                let mut rest = $crate::bytes::Reader::new(from.rest());
                match Kind(u16::unpack(previous, &mut rest)?) {
                    $($($name::KIND if const { $name::FACTS.is_call } => {
                        let it = $name { $($field: Packed::unpack(previous, &mut rest)?,)* };
                        it.validate().ok()?;
                        previous.validate_number($name::FACTS).ok()?;
                        *from = rest;
                        Some(T::from(it))
                    })*)*
                    _ => None,
                }
            }

            /// Generates a request of this kind with field values from `from`, or returns `None` if
            /// the kind is not a request.
            pub fn draw(kind: Kind, from: &mut impl $crate::request::Draw<'a>) -> Option<Request<'a>> {
                Some(match kind {
                    $($($name::KIND => Request::$family($group::$name($name {
                        $($field: $crate::schema::declare::draw!($word [$($range)?] $field from),)*
                    })),)*)*
                    _ => return None,
                })
            }
        }
    };
}
pub(crate) use requests;

/// Declares a message.
macro_rules! message {
    ($(#[doc = $doc:literal])* $kind:literal $name:ident $(<$lt:lifetime>)? {
        $($(#[doc = $fdoc:literal])* $field:ident: $word:ident $(in $range:tt)? = $example:expr,)*
    }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub struct $name $(<$lt>)? {
            $($(#[doc = $fdoc])* pub $field: $crate::schema::declare::plain!($word),)*
        }

        impl $(<$lt>)? $name $(<$lt>)? {
            /// The kind that identifies this message in a frame header.
            pub const KIND: Kind = Kind($kind);
            /// The size of the fixed part at the end of the body, in bytes.
            pub const FIXED: usize = 0 $(+ <$crate::schema::declare::plain!($word) as Field>::FIXED)*;
            /// The description of this message.
            pub const MESSAGE: &'static $crate::schema::description::Message = &$crate::schema::description::Message {
                kind: Kind($kind),
                name: stringify!($name),
                doc: &[$($doc,)*],
                fixed: Self::FIXED,
                fields: &[$($crate::schema::description::FieldRow {
                    name: stringify!($field),
                    word: stringify!($word),
                    range: concat!($(stringify!($range))?),
                    doc: &[$($fdoc,)*],
                    choices: $crate::schema::declare::choices!($word [$($range)?]),
                },)*],
                example: |out| $name { $($field: $example,)* }.encode(out),
                decode: |body, each| $name::decode(body).map(|it| it.show(each)),
                #[cfg(feature = "archive")]
                view: |body, each| $name::view(body).map(|it| it.show(each)),
                #[cfg(feature = "archive")]
                archived: |body| $name::decode(body).map(|it| it.archived()),
            };

            /// Appends the encoded body to `out`.
            #[inline]
            pub fn encode(&self, out: &mut Vec<u8>) {
                let start = out.len();
                $(let $field = self.$field.write_out(start, out);)*
                let (begin, mut at) = (out.len() - start, 0);
                let mut fixed = [0; Self::FIXED];
                $(
                    let place = &mut fixed[at..at + <$crate::schema::declare::plain!($word) as Field>::FIXED];
                    self.$field.write_fixed($field, begin + at, place);
                    at += place.len();
                )*
                assert!(at == Self::FIXED);
                out.extend_from_slice(&fixed);
            }

            /// Checks that each field is within its range.
            #[inline(always)]
            #[allow(clippy::absurd_extreme_comparisons, unused_comparisons, dead_code, reason = "a range may begin at 0")]
            pub(crate) fn validate(&self) -> Result<(), $crate::Code> {
                $($crate::schema::declare::validate!($word [$($range)?] self.$field);)*
                Ok(())
            }

            /// Passes each field's name and value to `each`.
            fn show(&self, each: &mut dyn FnMut(&'static str, $crate::schema::description::Value<'_>)) {
                $(self.$field.show(stringify!($field), each);)*
            }
        }

        $crate::schema::declare::message!(@decode $name $(<$lt>)? { $($field: $word,)* });
    };
    (@decode $name:ident <$lt:lifetime> { $($field:ident: $word:ident,)* }) => {
        impl<$lt> $name<$lt> {
            /// Decodes a body without rkyv, as a client does.
            ///
            /// # Errors
            /// [`WireError::Malformed`] if the bytes are not a valid message of this kind.
            #[inline]
            pub fn decode(body: &$lt [u8]) -> Result<Self, WireError> {
                $crate::schema::declare::message!(@fields body, $($field: $word,)*);
                Ok($name { $($field,)* })
            }
        }
        $crate::schema::declare::message!(@archive $name [$lt] { $($field: $word,)* });
    };
    (@decode $name:ident { $($field:ident: $word:ident,)* }) => {
        impl $name {
            /// Decodes a body without rkyv, as a client does.
            ///
            /// # Errors
            /// [`WireError::Malformed`] if the bytes are not a valid message of this kind.
            #[inline]
            pub fn decode(body: &[u8]) -> Result<Self, WireError> {
                $crate::schema::declare::message!(@fields body, $($field: $word,)*);
                Ok($name { $($field,)* })
            }
        }
        $crate::schema::declare::message!(@archive $name [] { $($field: $word,)* });
    };
    (@fields $body:ident, $($field:ident: $word:ident,)*) => {
        let mut at = $body.len().checked_sub(Self::FIXED).ok_or(WireError::Malformed)?;
        $(
            let $field = <$crate::schema::declare::plain!($word) as Field>::read($body, at)?;
            at += <$crate::schema::declare::plain!($word) as Field>::FIXED;
        )*
        assert!(at == $body.len());
    };
    (@archive $name:ident [$($lt:lifetime)?] { $($field:ident: $word:ident,)* }) => {
        #[cfg(feature = "archive")]
        const _: () = {
            use $crate::schema::layout::archive::{Get, Own};
            #[derive(rkyv::Archive, rkyv::Serialize)]
            #[allow(missing_docs, dead_code)]
            pub struct Owned { $($field: $crate::schema::declare::owned!($word),)* }

            impl $(<$lt>)? $name $(<$lt>)? {
                /// Reads a body in place through rkyv's checked access, as the server does.
                ///
                /// # Errors
                /// [`WireError::Malformed`] if the bytes are not a valid message of this kind.
                #[inline(always)]
                pub fn view(body: & $($lt)? [u8]) -> Result<Self, WireError> {
                    let it = rkyv::access::<ArchivedOwned, rkyv::rancor::Failure>(body)
                        .map_err(|_| WireError::Malformed)?;
                    Ok($name { $($field: it.$field.get().ok_or(WireError::Malformed)?,)* })
                }

                /// Returns the body as rkyv serializes it. Tests verify that it equals the output
                /// of `encode`.
                pub fn archived(&self) -> Vec<u8> {
                    let owned = Owned { $($field: self.$field.own(),)* };
                    let bytes = rkyv::to_bytes::<rkyv::rancor::Failure>(&owned);
                    bytes.expect("serializing into memory cannot fail").into_vec()
                }
            }
        };
    };
}
pub(crate) use message;

/// Declares an enumeration, with a wire number and a feature level for each variant.
macro_rules! choice {
    ($(#[doc = $doc:literal])* $name:ident { $($(#[doc = $vdoc:literal])* $number:literal $variant:ident level $level:literal,)* }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[repr(u8)]
        pub enum $name { $($(#[doc = $vdoc])* $variant = $number,)* }

        impl $name {
            /// All variants, ordered by their wire numbers.
            pub const ALL: &'static [$name] = &[$($name::$variant,)*];

            /// Returns the variant with this wire number, if there is one.
            #[inline]
            pub fn from_number(number: u8) -> Option<$name> {
                match number { $($number => Some($name::$variant),)* _ => None }
            }

            /// Returns the wire number.
            #[inline]
            pub fn number(self) -> u8 {
                self as u8
            }

            /// Returns the feature level that introduced this variant.
            #[inline]
            pub fn level(self) -> u32 {
                match self { $($name::$variant => $level,)* }
            }

            pub(crate) const ROWS: &'static [(u8, &'static str)] = &[$(($number, stringify!($variant)),)*];
        }

        impl<'a> Field<'a> for $name {
            const FIXED: usize = 1;
            fn write_out(&self, _: usize, _: &mut Vec<u8>) -> usize {
                0
            }
            #[inline]
            fn write_fixed(&self, _: usize, _: usize, place: &mut [u8]) {
                place.copy_from_slice(&[self.number()]);
            }
            #[inline]
            fn read(body: &'a [u8], pos: usize) -> Result<Self, WireError> {
                $name::from_number(u8::read(body, pos)?).ok_or(WireError::Malformed)
            }
            fn show(&self, name: &'static str, each: &mut dyn FnMut(&'static str, $crate::schema::description::Value<'_>)) {
                each(name, $crate::schema::description::Value::U8(self.number()));
            }
        }

        #[cfg(feature = "archive")]
        impl $crate::schema::packed::Packed<'_> for $name {
            #[inline]
            fn pack(&self, _: &mut $crate::request::Call, out: &mut Vec<u8>) {
                out.push(self.number());
            }
            #[inline]
            fn unpack(_: &mut $crate::request::Call, from: &mut $crate::bytes::Reader<'_>) -> Option<Self> {
                $name::from_number(from.u8().ok()?)
            }
        }
        #[cfg(feature = "archive")]
        impl $crate::schema::layout::archive::Own for $name {
            type Owned = u8;
            fn own(&self) -> u8 {
                self.number()
            }
        }
        #[cfg(feature = "archive")]
        impl $crate::schema::layout::archive::Get<'_, $name> for u8 {
            #[inline]
            fn get(&self) -> Option<$name> {
                $name::from_number(*self)
            }
        }
    };
}
pub(crate) use choice;

/// The Rust type of a field.
macro_rules! plain {
    (id) => { [u8; 16] };
    (session) => { [u8; 16] };
    (call) => { $crate::request::Call };
    (name) => { &'a [u8] };
    (value) => { &'a [u8] };
    (bytes) => { &'a [u8] };
    ($plain:ident) => { $plain };
}
pub(crate) use plain;

/// The type that rkyv serializes for a field.
#[cfg(feature = "archive")]
macro_rules! owned {
    (u8) => { u8 };
    (u16) => { u16 };
    (u32) => { u32 };
    (u64) => { u64 };
    (id) => { [u8; 16] };
    (session) => { [u8; 16] };
    (call) => { $crate::schema::layout::archive::OwnedCall };
    (name) => { Vec<u8> };
    (value) => { Vec<u8> };
    (bytes) => { Vec<u8> };
    ($choice:ident) => { u8 };
}
#[cfg(feature = "archive")]
pub(crate) use owned;

/// Rejects a field that is out of its range.
macro_rules! validate {
    (session [] $field:expr) => { $crate::request::validate_session($field)? };
    (call [] $field:expr) => { $field.validate()? };
    (name [] $field:expr) => { $crate::request::validate_name($field)? };
    (value [] $field:expr) => { $crate::request::validate_value($field)? };
    (bytes [$range:tt] $field:expr) => { $crate::request::validate_length($range.contains(&$field.len()))? };
    (u8 [$range:tt] $field:expr) => { $crate::request::validate_range($range.contains(&$field))? };
    (u16 [$range:tt] $field:expr) => { $crate::request::validate_range($range.contains(&$field))? };
    (u32 [$range:tt] $field:expr) => { $crate::request::validate_range($range.contains(&$field))? };
    (u64 [$range:tt] $field:expr) => { $crate::request::validate_range($range.contains(&$field))? };
    ($choice:ident [($($choices:tt)*)] $field:expr) => {
        $crate::request::validate_range(matches!($field, $($choices)*))?
    };
    ($word:ident [] $field:expr) => {};
}
pub(crate) use validate;

/// For a `call` field, expands to a check that rejects a sequence number reserved for long waits
/// (from `Call::WAIT_WINDOW_START` on), unless the request kind may use those. For any other field,
/// it expands to nothing.
macro_rules! validate_number {
    (call $field:expr, $facts:expr) => {
        $field.validate_number($facts)?
    };
    ($word:ident $field:expr, $facts:expr) => {};
}
pub(crate) use validate_number;

/// Expands to the list of a field's variants, if the field is an enumeration.
macro_rules! choices {
    (u8 $range:tt) => {
        &[]
    };
    (u16 $range:tt) => {
        &[]
    };
    (u32 $range:tt) => {
        &[]
    };
    (u64 $range:tt) => {
        &[]
    };
    (id $range:tt) => {
        &[]
    };
    (session $range:tt) => {
        &[]
    };
    (call $range:tt) => {
        &[]
    };
    (name $range:tt) => {
        &[]
    };
    (value $range:tt) => {
        &[]
    };
    (bytes $range:tt) => {
        &[]
    };
    ($choice:ident $range:tt) => {
        $choice::ROWS
    };
}
pub(crate) use choices;

/// Expands to `Some(value)` for a field of type `call`, the call identity, and to `None` otherwise.
macro_rules! call_of {
    (call $field:ident) => {
        Some(*$field)
    };
    ($word:ident $field:ident) => {
        None
    };
}
pub(crate) use call_of;

/// Expands to `true` for a field of type `call`. A request with such a field is a call in a
/// session.
macro_rules! is_call {
    (call) => {
        true
    };
    ($word:ident) => {
        false
    };
}
pub(crate) use is_call;

/// Assigns the call identity to a field of type `call`. Expands to nothing for other fields.
macro_rules! set_call {
    (call $field:ident $call:ident) => {
        *$field = $call
    };
    ($word:ident $field:ident $call:ident) => {};
}
pub(crate) use set_call;

/// Expands to `Some(value)` for a field of type `name`, which selects the request's shard, and to
/// `None` otherwise.
macro_rules! name_of {
    (name $field:ident) => {
        Some(*$field)
    };
    ($word:ident $field:ident) => {
        None
    };
}
pub(crate) use name_of;

/// Expands to the feature level that a field's value needs. Only enumerations, and minimum hold
/// times above 12 h, can need a level above 1.
macro_rules! level_of {
    (u32 hold_min_ms $field:ident) => {
        if *$field > $crate::limits::LEASE_MS_MAX { 14 } else { 1 }
    };
    ($word:ident $name:ident $field:ident) => {
        $crate::schema::declare::level_of!($word $field)
    };
    (u8 $field:ident) => {
        1
    };
    (u16 $field:ident) => {
        1
    };
    (u32 $field:ident) => {
        1
    };
    (u64 $field:ident) => {
        1
    };
    (id $field:ident) => {
        1
    };
    (session $field:ident) => {
        1
    };
    (call $field:ident) => {
        1
    };
    (name $field:ident) => {
        1
    };
    (value $field:ident) => {
        1
    };
    (bytes $field:ident) => {
        1
    };
    ($choice:ident $field:ident) => {
        $field.level()
    };
}
pub(crate) use level_of;

/// Expands to the field's value if the field is `wait_ms`, and to 0 otherwise.
macro_rules! wait_of {
    (wait_ms $field:ident) => {
        *$field
    };
    ($other:ident $field:ident) => {
        0
    };
}
pub(crate) use wait_of;

/// Sets the maximum wait, if the field is `wait_ms`.
macro_rules! set_wait {
    (wait_ms $field:ident $to:ident) => {
        *$field = $to
    };
    ($other:ident $field:ident $to:ident) => {};
}
pub(crate) use set_wait;

/// Generates a value for a field.
macro_rules! draw {
    (u8 [] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u8 (0..=u8::MAX) $field $from) };
    (u16 [] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u16 (0..=u16::MAX) $field $from) };
    (u32 [] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u32 (0..=u32::MAX) $field $from) };
    (u64 [] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u64 (0..=u64::MAX) $field $from) };
    (u8 [$range:tt] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u8 $range $field $from) };
    (u16 [$range:tt] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u16 $range $field $from) };
    (u32 [$range:tt] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u32 $range $field $from) };
    (u64 [$range:tt] $field:ident $from:ident) => { $crate::schema::declare::draw!(@ u64 $range $field $from) };
    (@ $ty:ident $range:tt $field:ident $from:ident) => {{
        let (min, max): ($ty, $ty) = (*$range.start(), *$range.end());
        let drawn = $from.number(stringify!($field), u64::from(min), u64::from(max));
        <$ty>::try_from(drawn).expect("what is drawn is in its range")
    }};
    (id [] $field:ident $from:ident) => { $from.id(stringify!($field)) };
    (session [] $field:ident $from:ident) => { $from.id(stringify!($field)) };
    (call [] $field:ident $from:ident) => { $from.call() };
    (name [] $field:ident $from:ident) => { $from.bytes(stringify!($field)) };
    (value [] $field:ident $from:ident) => { $from.bytes(stringify!($field)) };
    (bytes [] $field:ident $from:ident) => { $from.bytes(stringify!($field)) };
    (bytes [$range:tt] $field:ident $from:ident) => {{
        let drawn = $from.bytes(stringify!($field));
        &drawn[..drawn.len().min(*$range.end())]
    }};
    ($choice:ident [($($choices:tt)*)] $field:ident $from:ident) => {{
        let may = |one: &$choice| matches!(one, $($choices)*);
        let count = $choice::ALL.iter().filter(|one| may(one)).count();
        let nth = $from.number(stringify!($field), 0, count as u64 - 1);
        let nth = usize::try_from(nth).expect("what is drawn is in its range");
        *$choice::ALL.iter().filter(|one| may(one)).nth(nth).expect("what is drawn is in its range")
    }};
    ($choice:ident [] $field:ident $from:ident) => { $crate::schema::declare::draw!($choice [(_)] $field $from) };
}
pub(crate) use draw;
