//! The status document for the wire protocol. It must fit in one frame.

use super::{GroupRow, Report};
use serde_json::{Value, json};
use wire::HEADER_BYTES;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::StatusReply;

/// The largest document that fits a frame, in bytes.
const DOCUMENT_BYTES_MAX: usize = FRAME_BYTES_MAX - HEADER_BYTES - StatusReply::FIXED;

impl Report<'_> {
    /// Encodes the report as JSON, in the first form that fits a frame: indented, compact, or with
    /// each group reduced to the fields that determine its health. The last form may still be too
    /// large.
    pub fn json_for_frame(mut self) -> Vec<u8> {
        let indented = self.json();
        if indented.len() <= DOCUMENT_BYTES_MAX {
            return indented;
        }

        let compact = serde_json::to_vec(&self).expect("it was just serialized");
        if compact.len() <= DOCUMENT_BYTES_MAX {
            return compact;
        }

        let groups = std::mem::take(&mut self.groups);
        let mut document = json!(self);
        document["groups"] = groups.iter().map(brief).collect();
        document["brief"] = json!(true);
        document.to_string().into_bytes()
    }
}

/// Reduces a group's row to the fields that `client::survey` reads. A follower that knows a leader
/// omits the members, because the survey takes them from the leader's row.
fn brief(row: &GroupRow) -> Value {
    let mut out = json!({
        "group": row.group, "role": row.role, "leader": row.leader, "term": row.term, "commit": row.commit,
    });
    if !row.diverged.is_empty() {
        out["diverged"] = json!(row.diverged);
    }
    if let Some(leader) = row.conflicts_with {
        out["conflicts_with"] = json!(leader);
    }

    if row.role == "follower" && row.leader.is_some() {
        return out;
    }

    let members = row.members.iter().map(|it| json!({ "node": it.node, "standing": it.standing }));
    let peers = row.peers.iter().map(|it| json!({ "node": it.node, "there": it.there }));
    out["members"] = members.collect();
    out["peers"] = peers.collect();
    out["preferred"] = json!(row.preferred);
    out["wanted"] = json!(row.wanted);

    // The remaining fields are omitted while they have their usual values.
    for (key, nodes) in [("observers", &row.observers), ("split_waits_for", &row.split_waits_for)] {
        if !nodes.is_empty() {
            out[key] = json!(nodes);
        }
    }
    if row.split_phase != "serving" {
        out["split_phase"] = json!(row.split_phase);
    }
    if let Some(reason) = row.leader_reason {
        out["leader_reason"] = json!(reason);
    }
    if !row.serves {
        out["serves"] = json!(false);
    }
    if row.changing {
        out["changing"] = json!(true);
    }
    if row.pages.lacking > 0 || row.pages.messages_lost > 0 {
        out["pages"] = json!(row.pages);
    }
    out
}
