//! Tests that each rule reports a planted violation and accepts valid code.

use super::rules::*;
use super::source::Source;
use super::structure::{FOLDER_FILES_MAX, crowded_folders, import_cycles};

fn finds(rule: fn(&Source) -> Vec<String>, path: &str, text: &str) -> usize {
    rule(&Source::new(path, text)).len()
}

#[test]
fn comments_and_literals_are_no_code() {
    let text = concat!(
        "// unsafe\n/* unsafe /* unsafe */ unsafe */\n",
        "let a = \"unsafe \\\" unsafe\"; let b = r#\"unsafe \" unsafe\"#; let c = b\"unsafe\";\n",
        "let d = '\"'; let e = '\\''; fn f<'a>(x: &'a str) {} let g = 'ß'; unsafe {}\n"
    );
    let source = Source::new("client/src/lib.rs", text);
    assert_eq!(source.code.lines().count(), text.lines().count());
    let hits = source.find("unsafe");
    assert_eq!(hits.len(), 1, "{}", source.code);
    assert_eq!(source.line(hits[0]), 4);
}

#[test]
fn a_word_is_found_whole_or_not_at_all() {
    let source = Source::new("a.rs", "unsafe_code xunsafe unsafe; std::x nostd::y a.unwrap().b()");
    assert_eq!(source.find("unsafe").len(), 1);
    assert_eq!(source.find("std::").len(), 1);
    assert_eq!(source.find(".unwrap()").len(), 1);
}

#[test]
fn the_pure_part_takes_no_crate_but_alloc() {
    assert_eq!(finds(pure, "engine/src/raft/mod.rs", "extern crate std;"), 1);
    assert_eq!(finds(pure, "engine/src/lib.rs", "extern crate std as alloc;"), 1);
    assert_eq!(finds(pure, "engine/src/lib.rs", "extern crate alloc;"), 0);
    assert_eq!(finds(pure, "node/src/lib.rs", "extern crate std;"), 0);
}

#[test]
fn the_pure_part_has_no_std_outside_its_tests() {
    assert_eq!(finds(pure, "engine/src/shard/mod.rs", "use std::time::Instant;"), 1);
    assert_eq!(finds(pure, "engine/src/shard/mod.rs", "use ::std::time::Instant;"), 1);
    assert_eq!(finds(pure, "engine/src/shard/mod.rs", "use core::time::Duration; // std::"), 0);
    assert_eq!(finds(pure, "server/src/main.rs", "use std::time::Instant;"), 0);
    let tested = "fn a() {}\n#[cfg(test)]\nmod tests { fn b() { std::fs::read(\"x\"); } }\n";
    assert_eq!(finds(pure, "engine/src/shard/mod.rs", tested), 0);
    let after = format!("{tested}fn c() {{ std::process::exit(1) }}");
    assert_eq!(finds(pure, "engine/src/shard/mod.rs", &after), 1);
}

#[test]
fn the_pure_part_has_no_table_with_a_random_order() {
    let path = "engine/src/machine/table.rs";
    assert_eq!(finds(pure, path, "use hashbrown::HashMap;"), 1);
    assert_eq!(finds(pure, path, "let m = hashbrown::HashSet::new();"), 1);
    assert_eq!(finds(pure, path, "use hashbrown::DefaultHashBuilder;"), 1);
    assert_eq!(finds(pure, path, "use hashbrown::{HashMap as M, hash_map};"), 1);
    assert_eq!(finds(pure, path, "use hashbrown::HashTable;"), 0);
    assert_eq!(finds(pure, "harness/src/check.rs", "use std::collections::HashMap;"), 0);
}

#[test]
fn no_part_imports_what_stands_on_it() {
    assert_eq!(finds(layers, "engine/src/raft/mod.rs", "use crate::effects::Note;"), 1);
    assert_eq!(finds(layers, "engine/src/raft/tests/mod.rs", "let e = crate::engine::on();"), 1);
    assert_eq!(finds(layers, "engine/src/wal/mod.rs", "use crate::{engine, ids};"), 1);
    assert_eq!(finds(layers, "engine/src/wal/mod.rs", "use crate::ids::Index; // engine"), 0);
    assert_eq!(finds(layers, "engine/src/shard/mod.rs", "use crate::effects::Note;"), 0);
    assert_eq!(finds(layers, "engine/src/engine.rs", "use crate::raft::Raft;"), 0);
}

#[test]
fn a_service_of_the_machine_sees_no_other() {
    let path = "engine/src/machine/locks/codec.rs";
    assert_eq!(finds(machine_walls, path, "use crate::machine::queues::Queues;"), 1);
    assert_eq!(finds(machine_walls, path, "use crate::machine::Machine; impl Machine {}"), 2);
    assert_eq!(finds(machine_walls, path, "use crate::machine::sessions::Ledger; // Machine"), 0);
    assert_eq!(finds(machine_walls, path, "use crate::machine::locks::Lock;"), 0);
    let path = "engine/src/machine/sessions/mod.rs";
    assert_eq!(finds(machine_walls, path, "use crate::machine::locks::Locks;"), 1);
    assert_eq!(finds(machine_walls, path, "use crate::machine::outbox::Mails;"), 1);
    let path = "engine/src/machine/outbox/mod.rs";
    assert_eq!(finds(machine_walls, path, "use crate::machine::locks::Locks;"), 1);
    assert_eq!(finds(machine_walls, "engine/src/machine/mod.rs", "use self::locks::Locks;"), 0);
}

#[test]
fn binary_is_read_and_written_in_one_place() {
    let path = "engine/src/entry.rs";
    assert_eq!(finds(one_codec, path, "out.extend_from_slice(&n.to_le_bytes());"), 1);
    assert_eq!(finds(one_codec, path, "let n = u32::from_le_bytes(four);"), 1);
    assert_eq!(finds(one_codec, path, "const MAGIC: u32 = u32::from_le_bytes(*b\"TCTX\");"), 0);
    assert_eq!(finds(one_codec, path, "#[test]\nfn t() { n.to_le_bytes(); }"), 0);
    assert_eq!(finds(one_codec, "wire/src/bytes.rs", "n.to_le_bytes()"), 0);
    assert_eq!(finds(one_codec, "client/src/lib.rs", "n.to_le_bytes()"), 0);
}

#[test]
fn only_the_node_crate_is_unsafe() {
    assert_eq!(finds(unsafe_only_in_node, "engine/src/wal/mod.rs", "unsafe { f() }"), 1);
    assert_eq!(finds(unsafe_only_in_node, "client/src/lib.rs", "unsafe impl Send for A {}"), 1);
    assert_eq!(finds(unsafe_only_in_node, "engine/src/lib.rs", "#![forbid(unsafe_code)]"), 0);
    assert_eq!(finds(unsafe_only_in_node, "node/src/io/ring/mod.rs", "unsafe { f() }"), 0);
}

#[test]
fn few_files_name_the_runtime() {
    assert_eq!(
        finds(glommio_only_where_listed, "node/src/storage/wal/mod.rs", "use glommio::io;"),
        1
    );
    assert_eq!(
        finds(glommio_only_where_listed, "node/src/data_plane/mod.rs", "use glommio::io;"),
        0
    );
    assert_eq!(
        finds(glommio_only_where_listed, "node/src/storage/wal/mod.rs", "// as glommio does"),
        0
    );
}

#[test]
fn files_and_functions_have_a_size() {
    let lines = |n: usize| "a;\n".repeat(n);
    assert_eq!(finds(file_size, "a.rs", &lines(800)), 0);
    assert_eq!(finds(file_size, "a.rs", &lines(801)), 1);
    let function = |n: usize| format!("fn f<T: Fn(u8) -> [u8; 2]>(x: T) {{\n{}}}\n", lines(n));
    assert_eq!(finds(function_size, "a.rs", &function(68)), 0);
    assert_eq!(finds(function_size, "a.rs", &function(69)), 1);
    assert_eq!(finds(function_size, "a/tests.rs", &function(118)), 0);
    assert_eq!(finds(function_size, "a/tests.rs", &function(119)), 1);
    assert_eq!(finds(function_size, "a.rs", &format!("type F = fn(u8);\n{}", lines(200))), 0);
    assert_eq!(finds(function_size, "a.rs", &format!("fn f(x: u8);\n{}", lines(200))), 0);
}

#[test]
fn comments_and_blank_lines_do_not_count_towards_a_size() {
    let paragraphs = |n: usize| "// A reason.\na;\n\n".repeat(n);
    assert_eq!(finds(file_size, "a.rs", &paragraphs(800)), 0);
    assert_eq!(finds(file_size, "a.rs", &paragraphs(801)), 1);

    let function = |n: usize| format!("fn f() {{\n{}}}\n", paragraphs(n));
    assert_eq!(finds(function_size, "a.rs", &function(68)), 0);
    assert_eq!(finds(function_size, "a.rs", &function(69)), 1);
}

#[test]
fn a_comment_is_wrapped_unless_it_is_a_table_or_an_example() {
    let line = |columns: usize| format!("    /// {}\n", "µ".repeat(columns - 8));
    assert_eq!(finds(comment_width, "a.rs", &line(100)), 0);
    assert_eq!(finds(comment_width, "a.rs", &line(101)), 1);
    assert_eq!(finds(comment_width, "a.rs", &line(101).replace("/// ", "/// |")), 0);

    let example = format!("/// ```\n{}/// ```\n", line(101));
    assert_eq!(finds(comment_width, "a.rs", &example), 0);
    assert_eq!(finds(comment_width, "a.rs", &(example + &line(101))), 1);
}

#[test]
fn a_module_opens_with_what_it_is() {
    assert_eq!(finds(module_doc, "engine/src/raft/mod.rs", "use core::fmt;"), 1);
    assert_eq!(finds(module_doc, "engine/src/raft/mod.rs", "//! Raft."), 0);
    assert_eq!(finds(module_doc, "engine/src/raft/tests.rs", "use super::*;"), 0);
    assert_eq!(finds(module_doc, "engine/src/raft/tests/votes.rs", "use super::*;"), 0);
}

#[test]
fn nothing_is_left_for_later() {
    assert_eq!(finds(unfinished, "a.rs", "fn f() { todo!() }"), 1);
    assert_eq!(finds(unfinished, "a.rs", "fn f() { unimplemented!(\"later\") }"), 1);
    assert_eq!(finds(unfinished, "a.rs", "// FIXME: later\n// TODO(me) later"), 2);
    assert_eq!(finds(unfinished, "a.rs", "// the method of mastodons"), 0);
}

#[test]
fn unwrap_stands_only_in_tests() {
    assert_eq!(finds(unwrap_only_in_tests, "client/src/lib.rs", "f().unwrap();"), 1);
    assert_eq!(finds(unwrap_only_in_tests, "client/src/lib.rs", "/// f().unwrap();"), 0);
    assert_eq!(finds(unwrap_only_in_tests, "client/src/lib.rs", "f().unwrap_or(1);"), 0);
    assert_eq!(finds(unwrap_only_in_tests, "client/tests/a.rs", "f().unwrap();"), 0);
    assert_eq!(
        finds(unwrap_only_in_tests, "client/src/a.rs", "#[test]\nfn g() { f().unwrap() }"),
        0
    );
}

#[test]
fn a_limit_says_what_it_limits() {
    let path = "engine/src/limits.rs";
    assert_eq!(finds(limits_documented, path, "pub const A_MAX: usize = 1;"), 1);
    assert_eq!(finds(limits_documented, path, "/// The longest A.\npub const A_MAX: u8 = 1;"), 0);
    assert_eq!(finds(limits_documented, path, "const _: () = assert!(true);"), 0);
}

#[test]
fn no_file_names_one_machine() {
    let path = concat!("see /ro", "ot/x");
    assert_eq!(no_machine("README.md", path).len(), 1);
    assert_eq!(no_machine("README.md", "see ./x").len(), 0);
    let public = "source = \"registry+https://github.com/rust-lang/crates.io-index\"";
    assert_eq!(no_machine("Cargo.lock", public).len(), 0);
    assert_eq!(no_machine("Cargo.lock", "source = \"git+https://example.com/x\"").len(), 1);
}

#[test]
fn a_file_that_nothing_compiles_is_found() {
    let source = |(path, text): &(&str, &str)| Source::new(path, text);
    let manifest = "[[test]]\nname = \"main\"\npath = \"tests/main.rs\"\n";
    let manifests = [("server/Cargo.toml".to_string(), manifest.to_string())];
    let found = |files: &[(&str, &str)]| {
        let sources: Vec<Source> = files.iter().map(source).collect();
        not_compiled(&sources, &manifests).len()
    };
    let main = ("server/tests/main.rs", "mod docs;\nmod server; // mod left;");
    let named = [("server/tests/docs/mod.rs", "mod links;"), ("server/tests/docs/links.rs", "")];
    assert_eq!(found(&[main, named[0], named[1], ("server/tests/server.rs", "")]), 0);
    assert_eq!(found(&[main, ("server/tests/left.rs", "#[test] fn a() {}")]), 1);
    assert_eq!(found(&[main, ("server/tests/docs/left.rs", ""), named[0]]), 1);
    assert_eq!(found(&[("client/tests/main.rs", "")]), 1, "its manifest does not name it");
    let alone =
        [("engine/src/lib.rs", ""), ("engine/src/bin/a.rs", ""), ("engine/benches/b.rs", "")];
    assert_eq!(found(&alone), 0);
}

#[test]
fn a_test_in_a_program_that_is_not_built_as_one_is_found() {
    let manifest = "[package]\n\n[[bin]]\nname = \"a\"\npath = \"src/bin/a.rs\"\ntest = false\n";
    let found = |manifest: &str, text: &str| {
        let sources = [Source::new("engine/src/bin/a.rs", text)];
        not_run(&sources, &[("engine/Cargo.toml".into(), manifest.into())]).len()
    };
    let test = "#[test]\nfn a() {}";
    assert_eq!(found(manifest, test), 1);
    assert_eq!(found(manifest, "fn a() {}"), 0);
    assert_eq!(found(&manifest.replace("false", "true"), test), 0);
}

#[test]
fn a_crowded_folder_is_found() {
    let file = |n| Source::new(&format!("wire/src/f{n}.rs"), "");
    let sources: Vec<Source> = (0..=FOLDER_FILES_MAX).map(file).collect();
    assert_eq!(crowded_folders(&sources).len(), 1);
    assert_eq!(crowded_folders(&sources[1..]).len(), 0);
}

#[test]
fn an_import_cycle_through_a_folder_is_found() {
    let cycles = |call: &str, guard: &str| {
        let files = [
            ("client/src/lib.rs", "pub use self::locks::{guard::Guard as Held}; struct Root;"),
            ("client/src/call.rs", call),
            ("client/src/error.rs", "use crate::call::Call;"),
            ("client/src/locks/mod.rs", "use guard::Guard;"),
            ("client/src/locks/guard.rs", guard),
        ];
        import_cycles(&files.map(|(path, text)| Source::new(path, text))).len()
    };
    let uses_call = "use crate::{Root, call::{self, Call}};";
    assert_eq!(cycles("", uses_call), 0);
    assert_eq!(cycles("use crate::locks::guard::Guard;", uses_call), 1);
    assert_eq!(cycles("fn f(it: super::locks::Guard) {}", "use crate::error::Error;"), 1);
    assert_eq!(cycles("use crate::Held;", uses_call), 1, "a re-export hides nothing");
    assert_eq!(cycles("use crate::{Root, error::Error};", uses_call), 0, "files of one folder");
    assert_eq!(cycles("#[cfg(test)]\nmod tests { use crate::locks::Guard; }", uses_call), 0);
}

#[test]
fn an_import_cycle_between_files_of_a_layered_folder_is_found() {
    let cycles = |folder: &str, slot: &str| {
        let files = [
            ("mod.rs", "pub use pending::Pending; struct Root(Pending);"),
            ("pending.rs", "use super::handle::Handle;"),
            ("handle.rs", "use super::slot::Slot;"),
            ("slot.rs", slot),
        ];
        let roots =
            ["client/src/lib.rs", "client/src/runtime/mod.rs"].map(|it| Source::new(it, ""));
        let files =
            files.map(|(name, text)| Source::new(&format!("client/src/{folder}/{name}"), text));
        import_cycles(&Vec::from_iter(roots.into_iter().chain(files))).len()
    };
    assert_eq!(cycles("runtime", "use std::sync::Mutex;"), 0);
    for upward in ["use super::pending::Pending;", "use super::Pending;", "use super::Root;"] {
        assert_eq!(cycles("runtime", upward), 1, "{upward}");
        assert_eq!(cycles("runtime/io", upward), 1, "{upward}");
        assert_eq!(cycles("locks", upward), 0, "{upward}");
    }
}

#[test]
fn a_debug_assertion_is_found_where_it_would_never_run() {
    assert_eq!(finds(no_dead_debug_assert, "engine/src/a.rs", "debug_assert_eq!(a, b);"), 1);
    assert_eq!(finds(no_dead_debug_assert, "node/src/a.rs", "debug_assert_eq!(a, b);"), 0);
}
