//! The fields of a log line in the text format.

use std::fmt;
use tracing::field::{Field, Visit};
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatFields, Writer};

/// Fields that appear only in JSON logs, where they remain for compatibility. They contain Raft
/// group numbers, which a reader would mistake for shard numbers.
const JSON_ONLY: [&str; 3] = ["group", "groups", "news"];

/// Formats all fields but [`JSON_ONLY`].
pub(super) struct TextFields;

impl<'a> FormatFields<'a> for TextFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut visitor = Visitor(DefaultVisitor::new(writer, true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

struct Visitor<'a>(DefaultVisitor<'a>);

impl Visit for Visitor<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if !JSON_ONLY.contains(&field.name()) {
            self.0.record_debug(field, value);
        }
    }
}
