//! The encoding of a data directory's `MANIFEST`: TOML, followed by a line with the CRC-32C of the
//! text before it.
//!
//! # Invariants
//!
//! - The checksum is verified before the text is parsed. The `format` key is checked before any
//!   other key.
//! - A manifest with an unknown key is rejected as damaged.
//! - The manifest is written in the format of the cluster's feature level, so that an older release
//!   can still read it after a rollback.
//! - The format rises with that of the node list. An older release would otherwise report the
//!   manifest as damaged.

use engine::engine::InitialMember;
use engine::ids::{ClusterId, Incarnation, NodeId};
use engine::level::Level;
use engine::machine::meta::Meta;
use node::storage::data_dir::{Codec, DecodeError, FORMAT, Manifest, unhex, unhex_all};
use node::storage::wal::Writer;
use serde::{Deserialize, Serialize};

/// The manifest's encoder and decoder, which the server uses for every data directory.
pub const CODEC: Codec = Codec { encode: print, decode: parse };

/// The formats that are written, each with the feature level that introduced it.
const FORMATS: [(Level, u32); 4] =
    [(Level::OLDEST, 2), (Level::STORED_LEVEL, 3), (Level::LENDING, 4), (Level::TOTALS, FORMAT)];
const CHECKSUM: &str = "checksum = ";

/// The manifest's TOML representation.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    format: u32,
    cluster: String,
    node: u32,
    incarnation: String,
    engines: u32,
    shards: u32,
    /// The cache budget per shard, in bytes. Early development versions omitted this key, and
    /// always used 64 MiB.
    #[serde(default = "cache_bytes_default")]
    cache_bytes_max: u64,
    segment_bytes: u64,
    writer: String,
    writer_why: String,
    /// [`Manifest::nodes`], in hex. Not written before format 2.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    nodes: String,
    /// The indexes of the engines that were rebuilt after damage. The key is omitted if there are
    /// none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    renewed: Vec<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    founders: Vec<InitialMemberForm>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct InitialMemberForm {
    node: u32,
    incarnation: String,
    address: String,
}

fn cache_bytes_default() -> u64 {
    64 << 20
}

impl Form {
    /// Converts the TOML form. Returns `None` if a field is malformed.
    fn manifest(self) -> Option<Manifest> {
        let member = |form: InitialMemberForm| {
            let incarnation = Incarnation(unhex(&form.incarnation)?);
            Some(InitialMember { node: NodeId(form.node), incarnation, address: form.address })
        };

        // The member list is stored as a snapshot of the meta shard, which must be decodable. If it
        // is empty, the members are the initial ones.
        let meta_snapshot = unhex_all(&self.nodes)?;
        if !meta_snapshot.is_empty() && Meta::restore(&meta_snapshot).is_err() {
            return None;
        }

        Some(Manifest {
            nodes: meta_snapshot,
            renewed: self.renewed,
            cluster: ClusterId(unhex(&self.cluster)?),
            node: NodeId(self.node),
            incarnation: Incarnation(unhex(&self.incarnation)?),
            engines: self.engines,
            shards: self.shards,
            cache_bytes_max: self.cache_bytes_max,
            segment_bytes: self.segment_bytes,
            writer: Writer::from_name(&self.writer)?,
            writer_why: self.writer_why,
            initial_members: self.founders.into_iter().map(member).collect::<Option<_>>()?,
        })
    }
}

/// Encodes a manifest, and appends its checksum.
fn print(manifest: &Manifest) -> String {
    let initial_member = |member: &InitialMember| InitialMemberForm {
        node: member.node.0,
        incarnation: member.incarnation.to_string(),
        address: member.address.clone(),
    };

    let level = manifest.known_nodes().map_or(Level::OLDEST, |nodes| nodes.level());
    let form = Form {
        format: level.newest_of(&FORMATS),
        cluster: manifest.cluster.to_string(),
        node: manifest.node.0,
        incarnation: manifest.incarnation.to_string(),
        engines: manifest.engines,
        shards: manifest.shards,
        cache_bytes_max: manifest.cache_bytes_max,
        segment_bytes: manifest.segment_bytes,
        writer: manifest.writer.name().to_owned(),
        writer_why: manifest.writer_why.clone(),
        nodes: hex(&manifest.nodes),
        renewed: manifest.renewed.clone(),
        founders: manifest.initial_members.iter().map(initial_member).collect(),
    };

    let body = toml::to_string(&form).expect("numbers and texts are all that it holds");
    let body = format!("# Who this node is. Written by tercetd; never edit or copy it.\n{body}\n");
    format!("{body}{CHECKSUM}\"{:08x}\"\n", wire::crc::sum(body.as_bytes()))
}

fn parse(text: &str) -> Result<Manifest, DecodeError> {
    let damaged = |why: &str| DecodeError::Damaged(why.to_owned());

    let at = text.rfind(CHECKSUM).ok_or_else(|| damaged("it has no checksum"))?;
    let (body, sum) = text.split_at(at);
    if sum.trim_end() != format!("{CHECKSUM}\"{:08x}\"", wire::crc::sum(body.as_bytes())) {
        return Err(damaged("its checksum does not match"));
    }

    let table: toml::Table = body.parse().map_err(|_| damaged("it is not valid TOML"))?;
    let got = table.get("format").and_then(toml::Value::as_integer).unwrap_or(0);
    if got > i64::from(FORMAT) {
        return Err(DecodeError::NewerFormat(got));
    }

    let form: Form =
        table.try_into().map_err(|e: toml::de::Error| damaged(&e.message().replace('\n', " ")))?;
    let manifest = form.manifest();
    manifest.ok_or_else(|| damaged("it has a malformed id, name or node list"))
}

fn hex(bytes: &[u8]) -> String {
    let digit = |four: u8| char::from_digit(u32::from(four), 16).expect("four bits are a digit");
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

#[cfg(test)]
mod tests;
