//! A profile in pprof's format: the fields of its `profile.proto` that Tercet uses, uncompressed.
//!
//! A text field is an index into the table of strings. Each of the profile's names has one string,
//! one function and one location, which all have the same number.

use super::{NameId, Profile, Stack};
use node::profiler::PERIOD;
use prost::Message;
use std::time::UNIX_EPOCH;

/// The strings that precede the profile's names. pprof requires the first to be empty.
const FIXED_STRINGS: [&str; 7] =
    ["", "samples", "count", "cpu", "nanoseconds", "thread", "tercetd"];
/// The id of the only mapping.
const MAPPING_ID: u64 = 1;

#[derive(Message)]
pub struct Document {
    #[prost(message, repeated, tag = "1")]
    pub sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    pub mappings: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    pub locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    pub functions: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    pub strings: Vec<String>,
    #[prost(uint64, tag = "9")]
    pub time_nanos: u64,
    #[prost(uint64, tag = "10")]
    pub duration_nanos: u64,
    #[prost(message, optional, tag = "11")]
    pub period_type: Option<ValueType>,
    #[prost(uint64, tag = "12")]
    pub period: u64,
}

#[derive(Clone, Copy, Message)]
pub struct ValueType {
    #[prost(uint64, tag = "1")]
    pub kind: u64,
    #[prost(uint64, tag = "2")]
    pub unit: u64,
}

#[derive(Message)]
pub struct Sample {
    /// The stack, innermost first.
    #[prost(uint64, repeated, tag = "1")]
    pub location_ids: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub values: Vec<u64>,
    #[prost(message, repeated, tag = "3")]
    pub labels: Vec<Label>,
}

#[derive(Message)]
pub struct Label {
    #[prost(uint64, tag = "1")]
    pub key: u64,
    #[prost(uint64, tag = "2")]
    pub text: u64,
}

#[derive(Message)]
pub struct Mapping {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "5")]
    pub file_name: u64,
    /// True if pprof need not look for the program to name the functions.
    #[prost(bool, tag = "7")]
    pub has_functions: bool,
}

#[derive(Message)]
pub struct Location {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub mapping_id: u64,
    #[prost(message, repeated, tag = "4")]
    pub lines: Vec<Line>,
}

#[derive(Message)]
pub struct Line {
    #[prost(uint64, tag = "1")]
    pub function_id: u64,
}

#[derive(Message)]
pub struct Function {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub name: u64,
}

impl Profile {
    /// Encodes the profile for pprof. A sample's thread is its label `thread`.
    pub fn pprof(&self) -> Vec<u8> {
        let period = PERIOD.as_nanos() as u64;
        let count = ValueType { kind: fixed("samples"), unit: fixed("count") };
        let cpu_time = ValueType { kind: fixed("cpu"), unit: fixed("nanoseconds") };
        let program = Mapping { id: MAPPING_ID, file_name: fixed("tercetd"), has_functions: true };

        let sample = |(stack, samples): (&Stack, &u64)| Sample {
            location_ids: stack.functions.iter().copied().map(number).collect(),
            values: vec![*samples, samples * period],
            labels: vec![Label { key: fixed("thread"), text: number(stack.thread) }],
        };
        let location =
            |id| Location { id, mapping_id: MAPPING_ID, lines: vec![Line { function_id: id }] };
        let ids = (0..self.names.len() as u32).map(NameId).map(number);
        let strings = FIXED_STRINGS.map(String::from).into_iter().chain(self.names.iter().cloned());
        let started = self.started.duration_since(UNIX_EPOCH).unwrap_or_default();

        let document = Document {
            sample_types: vec![count, cpu_time],
            samples: self.samples.iter().map(sample).collect(),
            mappings: vec![program],
            locations: ids.clone().map(location).collect(),
            functions: ids.map(|id| Function { id, name: id }).collect(),
            strings: strings.collect(),
            time_nanos: started.as_nanos() as u64,
            duration_nanos: self.duration.as_nanos() as u64,
            period_type: Some(cpu_time),
            period,
        };
        document.encode_to_vec()
    }
}

fn fixed(text: &str) -> u64 {
    FIXED_STRINGS.iter().position(|it| *it == text).expect("the string is listed") as u64
}

/// The number of a name's string, function and location.
fn number(name: NameId) -> u64 {
    FIXED_STRINGS.len() as u64 + u64::from(name.0)
}
