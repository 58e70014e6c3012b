//! Nodes whose engines commit in groups, after a power failure and after the loss of the journal.

use super::{restore, tercetd};
use crate::common::written::WrittenKeys;
use engine::wal::batch::PAGE_BYTES;
use engine::wal::high_water_mark::{self, HighWaterMark};
use engine::wal::journal::{self, Missing};
use fixture::{Nodes, Setup};
use node::storage::wal::{self, high_water, segments};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const ENGINES: u32 = 3;

fn setup() -> Setup {
    Setup::one_node().cores(ENGINES).shards(6).flags(&["--group-commit", "on"])
}

/// Starts a node, and kills it while the journal has batches after the high-water marks. Then
/// erases those from the segments, which is the worst that a power failure can do.
fn lose_power() -> (Nodes, PathBuf, WrittenKeys) {
    let mut cluster = setup().start();
    let dir = cluster.nodes()[0].data_dir.clone();

    // The marks rise every few seconds, which may happen just before the kill.
    let written_keys = wait::until_ok("the journal has the last writes", || {
        let client = cluster.client();
        let mut written_keys = WrittenKeys::put_many(&client, 1);
        wait::until("every engine uses the journal", || {
            (0..30).for_each(|key| written_keys.put(&client, key, vec![key as u8; 100]));
            (0..ENGINES).all(|engine| uses_journal(&dir, engine))
        });
        cluster.kill_all();

        let erased: usize = (0..ENGINES).map(|engine| erase_journaled_batches(&dir, engine)).sum();
        if erased == 0 {
            cluster.restart_all();
            return Err("it has none");
        }
        Ok(written_keys)
    });
    (cluster, dir, written_keys)
}

fn mark_of(dir: &Path, engine: u32) -> Option<HighWaterMark> {
    let marks = high_water::load(dir, engine).expect("the files can be read");
    high_water_mark::read(marks.copies()).ok()?
}

fn uses_journal(dir: &Path, engine: u32) -> bool {
    mark_of(dir, engine).is_some_and(|mark| mark.journal.is_some())
}

/// Zeroes the batches in an engine's segments that a replay would restore. Returns their number.
fn erase_journaled_batches(dir: &Path, engine: u32) -> usize {
    let file = fs::read(wal::journal::path(dir)).expect("the journal exists");
    let mark = mark_of(dir, engine).expect("the engine has a mark");
    let batches = journal::read(&file, engine, mark).expect("it names that journal");

    for (slot, path) in segments::list(&segments::engine_dir(dir, engine)).expect("it has a WAL") {
        let mut blank = fs::read(&path).expect("the file is there");
        blank[PAGE_BYTES..].fill(0);
        let all = journal::missing_from(&batches, slot, &blank).expect("it is their segment");

        let segment = fs::File::options().write(true).open(&path).expect("the file is there");
        for Missing { offset, pages } in all {
            segment.write_all_at(&vec![0; pages.len()], offset as u64).expect("it is written");
        }
    }
    batches.len()
}

#[test]
fn a_start_replays_the_journal_even_without_group_commit_and_with_other_engines() {
    let (mut cluster, dir, written_keys) = lose_power();

    cluster.restart(1, &["--group-commit", "off", "--engines", "2"]).expect("it starts");

    let status = cluster.status_of(1);
    assert_eq!((&status["group_commit"], &status["engines"]), (&false.into(), &2.into()));
    assert!(!wal::journal::path(&dir).exists());
    written_keys.assert_present(&cluster.client());
}

#[test]
fn an_offline_recovery_reads_the_journal() {
    let (mut cluster, dir, written_keys) = lose_power();

    let file = cluster.data_dir().join("recovered");
    let report = tercetd("recover", &file, &dir, &["--accept-loss", "--others-are-gone"]);

    assert!(!report.contains("DAMAGED"), "{report}");
    restore(&mut cluster, &file);
    written_keys.assert_present(&cluster.client());
}

#[test]
fn the_journal_is_needed_after_a_crash_but_not_after_an_orderly_stop() {
    let (mut cluster, dir, written_keys) = lose_power();
    cluster.restart_all();
    cluster.await_status(1, "it commits in groups", |status| status["group_commit"] == true);
    cluster.stop_node(1).expect("it stops");
    fs::remove_file(wal::journal::path(&dir)).unwrap();
    cluster.restart(1, &[]).expect("it starts");
    written_keys.assert_present(&cluster.client());

    wait::until("an engine uses the new journal", || {
        WrittenKeys::put_many(&cluster.client(), 10);
        uses_journal(&dir, 0)
    });
    cluster.kill_all();
    fs::remove_file(wal::journal::path(&dir)).unwrap();
    for _ in 0..2 {
        let refused = cluster.restart(1, &[]).expect_err("it does not start").to_string();
        assert!(refused.contains("E139 ") && refused.contains("tercetd recover"), "{refused}");
    }
}

#[test]
fn a_node_that_may_be_rolled_back_has_no_journal() {
    let cluster = setup().level_max(23).start();
    let status = cluster.status_of(1);
    assert_eq!(status["group_commit"], false);
    assert_eq!(status["group_commit_why"], "--level-max is below 24");
    assert!(!wal::journal::path(&cluster.nodes()[0].data_dir).exists());
}
