use super::*;
use engine::machine::meta::{Node, Standing};
use node::storage::data_dir::DataDir;
use node::storage::wal::segments::engine_dir;
use node::testing::TempDir;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const NAME: &str = "MANIFEST";

fn manifest() -> Manifest {
    Manifest {
        cluster: ClusterId([7; 16]),
        node: NodeId(2),
        incarnation: Incarnation([9; 16]),
        engines: 2,
        shards: 12,
        cache_bytes_max: 64 << 20,
        segment_bytes: 64 << 20,
        writer: Writer::Direct,
        writer_why: "direct 91 us, \"mapped\" 105 us".into(),
        initial_members: vec![
            InitialMember {
                node: NodeId(1),
                incarnation: Incarnation([1; 16]),
                address: "a:1".into(),
            },
            InitialMember {
                node: NodeId(2),
                incarnation: Incarnation([9; 16]),
                address: "b:2".into(),
            },
        ],
        nodes: nodes(),
        renewed: vec![],
    }
}

/// A snapshot of the meta shard with two nodes.
fn nodes() -> Vec<u8> {
    let node = |id: u8| Node {
        node: NodeId(id.into()),
        incarnation: Incarnation([id; 16]),
        engines: 2,
        standing: Standing::In,
        address: format!("n{id}:7400"),
    };
    let mut bytes = Vec::new();
    Meta::with_initial_members(ClusterId([7; 16]), 12, [1, 2].map(node).into_iter())
        .snapshot(&mut bytes);
    bytes
}

/// Writes a manifest's text with a checksum that matches.
fn write_text(dir: &Path, body: &str) {
    let text =
        format!("{body}\n{CHECKSUM}\"{:08x}\"\n", wire::crc::sum(format!("{body}\n").as_bytes()));
    std::fs::write(dir.join(NAME), text).unwrap();
}

#[test]
fn a_manifest_reads_back_as_it_was_written() {
    let temp = TempDir::new();
    let dir = DataDir::take(&temp.path().join("a/b"), CODEC).unwrap();
    assert_eq!(dir.read(NodeId(2)).unwrap(), None);
    dir.write(&manifest()).unwrap();
    assert_eq!(dir.read(NodeId(2)).unwrap(), Some(manifest()));
    let empty =
        Manifest { cluster: ClusterId::NONE, initial_members: vec![], nodes: vec![], ..manifest() };
    dir.write(&empty).unwrap();
    let back = dir.read(NodeId(2)).unwrap().unwrap();
    assert!(!back.has_cluster());
    assert_eq!(back, empty);
    let renewed = Manifest { renewed: vec![0, 3], ..manifest() };
    dir.write(&renewed).unwrap();
    assert_eq!(dir.read(NodeId(2)).unwrap(), Some(renewed));
}

#[test]
fn a_manifest_without_a_member_list_is_read_and_a_damaged_list_is_refused() {
    let temp = TempDir::new();
    let dir = DataDir::take(temp.path(), CODEC).unwrap();
    let rewrite = |change: &dyn Fn(&str) -> String| {
        dir.write(&manifest()).unwrap();
        let text = std::fs::read_to_string(temp.path().join(NAME)).unwrap();
        let body = text[..text.rfind(CHECKSUM).unwrap()].to_owned();
        write_text(temp.path(), change(&body).trim_end());
        dir.read(NodeId(2))
    };
    let nodes = format!("nodes = \"{}\"\n", hex(&nodes()));
    let old = rewrite(&|body| body.replace(&nodes, "").replace("format = 2", "format = 1"));
    assert_eq!(old.unwrap(), Some(Manifest { nodes: vec![], ..manifest() }));
    for damaged in ["5", "xx", "54434d4d"] {
        let damaged = format!("nodes = \"{damaged}\"\n");
        let e = rewrite(&|body| body.replace(&nodes, &damaged)).unwrap_err().to_string();
        assert!(e.starts_with("E116 "), "{e}");
    }
}

#[test]
fn a_new_directory_is_for_its_user_alone() {
    let temp = TempDir::new();
    let dir = DataDir::take(&temp.path().join("d"), CODEC).unwrap();
    let mode = std::fs::metadata(dir.path()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn a_directory_in_use_is_refused_with_the_process() {
    let temp = TempDir::new();
    let held = DataDir::take(temp.path(), CODEC).unwrap();
    let e = DataDir::take(temp.path(), CODEC).unwrap_err().to_string();
    assert!(e.starts_with("E112 ") && e.contains(&format!("(pid {})", std::process::id())), "{e}");
    drop(held);
    DataDir::take(temp.path(), CODEC).unwrap();
}

#[test]
fn every_refusal_is_one_line_with_a_number() {
    let temp = TempDir::new();
    let file = temp.path().join("file");
    std::fs::write(&file, "x").unwrap();
    let e = DataDir::take(&file, CODEC).unwrap_err().to_string();
    assert!(e.starts_with("E110 "), "{e}");
    let e = DataDir::take(&file.join("below"), CODEC).unwrap_err().to_string();
    assert!(e.starts_with("E110 "), "{e}");

    let dir = DataDir::take(&temp.path().join("d"), CODEC).unwrap();
    dir.write(&manifest()).unwrap();
    let e = dir.read(NodeId(3)).unwrap_err().to_string();
    assert!(e.starts_with("E114 ") && e.contains("node 2") && e.contains("as 3"), "{e}");

    write_text(dir.path(), "format = 6\nshape = \"unknown\"");
    let e = dir.read(NodeId(2)).unwrap_err().to_string();
    assert!(e.starts_with("E113 ") && e.contains("format 6") && !e.contains('\n'), "{e}");

    write_text(dir.path(), "format = 1\nnode = 2");
    let e = dir.read(NodeId(2)).unwrap_err().to_string();
    assert!(e.starts_with("E116 ") && !e.contains('\n'), "{e}");
}

#[test]
fn a_manifest_that_lost_a_bit_is_refused() {
    let temp = TempDir::new();
    let dir = DataDir::take(temp.path(), CODEC).unwrap();
    dir.write(&manifest()).unwrap();
    let good = std::fs::read(temp.path().join(NAME)).unwrap();
    for at in 0..good.len() - 1 {
        let mut bad = good.clone();
        bad[at] ^= 1;
        std::fs::write(temp.path().join(NAME), &bad).unwrap();
        let e = dir.read(NodeId(2)).unwrap_err().to_string();
        assert!(e.starts_with("E116 "), "byte {at}: {e}");
    }
}

#[test]
fn a_missing_empty_zeroed_or_pre_bootstrap_manifest_is_no_fresh_start() {
    let temp = TempDir::new();
    let path = temp.path().join(NAME);
    let dir = DataDir::take(temp.path(), CODEC).unwrap();
    let unjoined =
        Manifest { cluster: ClusterId::NONE, initial_members: vec![], nodes: vec![], ..manifest() };
    dir.write(&unjoined).unwrap();
    assert_eq!(
        dir.read(NodeId(2)).unwrap(),
        Some(unjoined.clone()),
        "it is fresh before bootstrap"
    );
    let before = std::fs::read(&path).unwrap();
    dir.write(&manifest()).unwrap();
    let length = std::fs::metadata(&path).unwrap().len() as usize;
    std::fs::create_dir(engine_dir(temp.path(), 0)).unwrap();
    assert!(dir.read(NodeId(2)).unwrap().is_some_and(|manifest| manifest.has_cluster()));
    let lost = [(Some(vec![]), "E116"), (Some(vec![0; length]), "E116"), (Some(before), "E134")];
    for (bytes, code) in lost.into_iter().chain([(None, "E117")]) {
        match bytes {
            Some(bytes) => std::fs::write(&path, bytes).unwrap(),
            None => std::fs::remove_file(&path).unwrap(),
        }
        let e = dir.read(NodeId(2)).unwrap_err().to_string();
        assert!(e.starts_with(code) && !e.contains('\n'), "{e}");
    }
}

#[test]
fn strangers_files_stay_and_engines_without_a_manifest_are_refused() {
    let temp = TempDir::new();
    std::fs::write(temp.path().join("notes.txt"), "mine").unwrap();
    let dir = DataDir::take(temp.path(), CODEC).unwrap();
    assert_eq!(dir.read(NodeId(1)).unwrap(), None);
    dir.write(&manifest()).unwrap();
    assert_eq!(std::fs::read(temp.path().join("notes.txt")).unwrap(), b"mine");
    std::fs::remove_file(temp.path().join(NAME)).unwrap();
    std::fs::create_dir(engine_dir(temp.path(), 0)).unwrap();
    let e = dir.read(NodeId(1)).unwrap_err().to_string();
    assert!(e.starts_with("E117 "), "{e}");
}

#[test]
fn a_manifest_of_level_21_is_read_and_written_in_format_4() {
    let golden = include_str!("format-4.txt");
    let Ok(manifest) = parse(golden) else { panic!("it is not read") };
    assert_eq!(print(&manifest), golden);
}

/// A release reports a node list of an unknown version as damage, unless the format is unknown too.
#[test]
fn the_format_rises_with_the_version_of_the_node_list() {
    let mut meta = Meta::restore(&nodes()).unwrap();
    let versions_at = |level| {
        meta.apply(engine::entry::kind::LEVEL, &Level(level).encode());
        assert_eq!(meta.level(), Level(level));
        let mut nodes = Vec::new();
        meta.snapshot(&mut nodes);

        // The version follows the magic.
        let list_version = nodes[4..8].to_vec();
        let written: toml::Table = print(&Manifest { nodes, ..manifest() }).parse().unwrap();
        (list_version, written["format"].as_integer())
    };

    // The formats up to level 23 are released.
    let versions = Vec::from_iter((23..=Level::NEWEST.0).map(versions_at));
    for [older, newer] in versions.array_windows() {
        assert!(older.0 == newer.0 || older.1 < newer.1, "{older:?} and {newer:?}");
    }
}
