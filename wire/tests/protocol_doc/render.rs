//! Generates the message reference, the peer protocol's manual page and the Python client's message
//! table from the message declarations.

use std::fmt::Write;
use wire::Request;
use wire::catalog::{self, Message};
use wire::message::{
    CacheConfigure, CacheFill, CacheLookup, CacheSetPolicy, LockAcquire, LockAcquireFor,
    LockAcquireIn,
};
use wire::request::{Facts, Family};

/// Each superseded request, its successor, and the features that the successor adds.
pub const SUPERSEDED: [(&Facts, &Facts, &str); 4] = [
    (
        LockAcquire::FACTS,
        LockAcquireFor::FACTS,
        "transactions, semaphores, notes, minimum hold times and the wait window",
    ),
    (
        LockAcquireIn::FACTS,
        LockAcquireFor::FACTS,
        "semaphores, notes, minimum hold times and the wait window",
    ),
    (CacheFill::FACTS, CacheLookup::FACTS, "caching of missing keys"),
    (CacheConfigure::FACTS, CacheSetPolicy::FACTS, "namespaces that never evict"),
];

/// Replaces the text between the markers of the generated block `name`.
pub fn fill(page: &mut String, name: &str, text: &str) {
    let begin = format!("<!-- make docs: {name} -->\n");
    let from = page.find(&begin).unwrap_or_else(|| panic!("the page lacks {begin}")) + begin.len();
    let to = from + page[from..].find("<!-- end -->").expect("the block ends");
    page.replace_range(from..to, &format!("\n{text}\n"));
}

/// Returns a Markdown link to a message's section in `page`. An empty `page` means the current
/// page.
pub fn link(page: &str, message: &Message) -> String {
    format!("[`{}`]({page}#{:#04x}-{})", message.name, message.kind.0, message.name.to_lowercase())
}

/// Returns the message reference page with its generated blocks brought up to date.
pub fn messages(is: &str) -> String {
    let mut page = is.to_string();
    let mut table = "| kind | superseded by | which adds |\n|---|---|---|\n".to_string();
    for (old, new, adds) in SUPERSEDED {
        let (old, new) = (link("", old.message), link("", new.message));
        writeln!(table, "| {old} | {new} | {adds} |").unwrap();
    }
    fill(&mut page, "superseded", &table);
    for block in Family::ALL.map(Family::slug).into_iter().chain(["replies"]) {
        fill(&mut page, block, &sections(block));
    }
    page
}

/// Returns the peer protocol's manual page with its message sections regenerated.
pub fn peers(is: &str) -> String {
    let mut page = is.to_string();
    fill(&mut page, "peers", &sections("peers"));
    page
}

/// Returns the name of the generated section of the protocol manual that documents `message`.
fn block_of(message: &Message) -> &'static str {
    match Request::facts_of(message.kind) {
        Some(facts) => facts.family.slug(),
        None if message.kind.0 < 0x100 => "replies",
        None => "peers",
    }
}

/// Renders one section for each message in the generated block `block`, in declaration order.
fn sections(block: &str) -> String {
    let messages = catalog::all().filter(|message| block_of(message) == block);
    messages.map(section).collect::<Vec<_>>().join("\n")
}

fn section(message: &Message) -> String {
    let mut out = format!("### {:#04x} {}\n\n", message.kind.0, message.name);
    if let Some((_, new, adds)) = SUPERSEDED.iter().find(|(old, ..)| old.kind() == message.kind) {
        writeln!(out, "**Superseded** by {}, which adds {adds}.\n", link("", new.message)).unwrap();
    }
    writeln!(out, "{}\n", linked(&message.text())).unwrap();
    if let Some(facts) = Request::facts_of(message.kind) {
        let answer = catalog::all().find(|answer| answer.kind == facts.answer);
        let answer = link("", answer.expect("an answer is a message"));
        let mut said = vec![
            format!("Family {}", facts.family.slug()),
            format!("feature level {}", facts.level),
        ];
        said.extend(facts.is_call.then(|| "a [call](protocol.md#exactly-once)".to_string()));
        said.extend(facts.reads.then(|| "read-only".to_string()));
        said.extend(facts.grants.then(|| "acquires a resource".to_string()));
        let apart = if facts.is_call {
            "may use the [wait window](protocol.md#long-waits)"
        } else {
            "a [long poll](protocol.md#long-waits)"
        };
        said.extend(facts.apart.then(|| apart.to_string()));
        said.extend(facts.gives_back.then(|| "frees a resource".to_string()));
        said.push(format!("answered with {answer}"));
        writeln!(out, "{}.\n", said.join(", ")).unwrap();
    }
    let musts = message.rows().iter().any(|row| !row.must.is_empty());
    let (head, rule) = if musts { (" must be |", "---|") } else { ("", "") };
    writeln!(out, "| at | size | field | type |{head} meaning |\n|---|---|---|---|{rule}---|")
        .unwrap();
    for row in message.rows() {
        let (at, size, name, ty) = (row.at, row.size, row.name, row.ty);
        let must = if musts { format!(" {} |", row.must) } else { String::new() };
        writeln!(out, "| {at} | {size} | `{name}` | {ty} |{must} {} |", linked(&row.doc)).unwrap();
    }
    writeln!(out, "\nFixed part: {} bytes.", message.fixed).unwrap();
    out
}

/// Replaces rustdoc paths in `text` with links into the manual, or with plain names.
fn linked(text: &str) -> String {
    text.replace("`crate::topology`", "[topology rows](#topology-rows)")
        .replace("`crate::locks`", "[lock rows](#lock-rows)")
        .replace("`crate::locks::history`", "[lock history rows](#lock-history-rows)")
        .replace("`crate::cache::ops`", "[operation rows](#operation-rows)")
        .replace("`crate::cache`", "[cache rows](#cache-rows)")
        .replace("`crate::limits::", "`")
        .replace("`crate::Code`", "[error codes](protocol.md#error-codes)")
        .replace("`crate::Detail`", "[details](protocol.md#details)")
}

/// Returns the Python client's source with its message table regenerated.
pub fn python(is: &str) -> String {
    let (begin, end) = ("\nMESSAGES = {\n", "\n}\n");
    let from = is.find(begin).expect("the client has a table of messages") + begin.len();
    let to = from + is[from..].find(end).expect("the table ends") + 1;
    let mut table = String::new();
    for message in catalog::all().filter(|message| message.kind.0 < 0x100) {
        let call = message.fields.first().is_some_and(|field| field.word == "call");
        let rows = message.rows();
        let rows = rows.iter().skip(if call { 3 } else { 0 });
        let fields: Vec<String> = rows.map(|row| format!("{}:{}", row.name, row.ty)).collect();
        let (name, kind, fields) = (message.name, message.kind.0, fields.join(" "));
        let fields = format!("{}\"{fields}\"", if call { "CALL + " } else { "" });
        let line = format!("    \"{name}\": (0x{kind:02X}, {fields}),\n");
        if line.len() <= 121 {
            table.push_str(&line);
        } else {
            write!(table, "    \"{name}\": (\n        0x{kind:02X},\n        {fields},\n    ),\n")
                .unwrap();
        }
    }
    format!("{}{table}{}", &is[..from], &is[to..])
}
