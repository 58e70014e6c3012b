//! Tests of `tercet cluster backup --keep --every`, against a fake cluster that speaks the real
//! protocol.

use crate::fake::{Act, Fake, refuse};
use crate::tool::{code, json, run, tercet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::SystemTime;
use wire::Code;
use wire::message::BackupBegin;

/// The file name prefix of the fake cluster's backups.
pub const OURS: &str = "tercet-07070707070707070707070707070707";

/// A temporary directory for one test.
pub struct Dir(pub PathBuf);

impl Dir {
    pub fn new(test: &str) -> Dir {
        let name = format!("series-{test}-{}", std::process::id());
        let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::create_dir_all(&dir).unwrap();
        Dir(dir)
    }

    /// The path of a file in the directory.
    pub fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().into()
    }

    /// Creates a file with a very old modification time.
    pub fn plant(&self, name: &str) {
        File::create(self.0.join(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }

    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    }

    fn backup<'a>(&'a self, flags: &[&'a str]) -> Vec<&'a str> {
        [&["cluster", "backup", self.0.to_str().unwrap()], flags].concat()
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A running periodic backup, which is killed on drop.
struct Schedule(Child);

impl Schedule {
    fn start(fake: &Fake, arguments: &[&str]) -> Schedule {
        let mut command = tercet(fake, arguments);
        Schedule(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }
}

impl Drop for Schedule {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn lines(of: Option<impl std::io::Read>) -> impl Iterator<Item = String> {
    BufReader::new(of.unwrap()).lines().map(Result::unwrap)
}

#[test]
fn a_series_keeps_its_newest_backups_and_removes_nothing_that_is_not_its_own() {
    let (fake, dir) = (Fake::new(3, 2), Dir::new("keep"));
    let surplus = [
        format!("{OURS}-20010101T000000.000Z.backup"),
        format!("{OURS}-20020101T000000.000Z.backup.0123456789abcdef.tmp"),
    ];
    let mut kept = vec![
        format!("{OURS}-20030101T000000.000Z.backup"),
        format!("{OURS}-before-the-upgrade.backup"),
        format!("tercet-{}-20000101T000000.000Z.backup", "ab".repeat(16)),
        String::from("notes"),
    ];
    surplus.iter().chain(&kept).for_each(|name| dir.plant(name));
    let taken = json(&run(&fake, &dir.backup(&["--keep", "2", "--json"])));
    let file = taken["file"].as_str().unwrap();
    assert_eq!(code(&run(&fake, &["cluster", "backup", "--verify", file])), 0);
    assert_eq!(taken["removed"], serde_json::json!(surplus.map(|name| dir.0.join(name))));
    kept.push(file.rsplit('/').next().unwrap().to_owned());
    kept.sort();
    assert_eq!(dir.names(), kept);
}

#[test]
fn the_backup_that_was_just_taken_stays_although_the_clock_went_back() {
    let (fake, dir) = (Fake::new(3, 2), Dir::new("clock"));
    dir.plant(&format!("{OURS}-99990101T000000.000Z.backup"));
    let taken = json(&run(&fake, &dir.backup(&["--keep", "1", "--json"])));
    assert_eq!(
        Vec::from_iter(dir.names().iter().map(|it| dir.0.join(it))),
        [PathBuf::from(taken["file"].as_str().unwrap())]
    );
}

#[test]
fn runs_that_overlap_leave_a_backup() {
    let (fake, dir) = (Fake::new(3, 2), Dir::new("overlap"));
    for _ in 0..10 {
        let once = || assert_eq!(code(&run(&fake, &dir.backup(&["--keep", "1"]))), 0);
        std::thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(once))));
        assert!(!dir.names().is_empty());
    }
}

#[test]
fn a_schedule_removes_nothing_while_backups_fail_and_goes_on_afterwards() {
    let (fake, dir) = (Fake::new(3, 2), Dir::new("schedule"));
    let old = format!("{OURS}-20010101T000000.000Z.backup");
    dir.plant(&old);
    fake.rule(|seen| match seen.kind {
        BackupBegin::KIND => refuse(Code::UnknownKind),
        _ => Act::Serve,
    });
    let mut schedule =
        Schedule::start(&fake, &dir.backup(&["--keep", "1", "--every", "1s", "--json"]));
    let mut failures = lines(schedule.0.stderr.take());
    assert!(failures.next().unwrap().contains("unknown-kind"));
    assert_eq!(dir.names(), [old]);
    fake.rule(|_| Act::Serve);
    let mut taken = lines(schedule.0.stdout.take());
    let [first, second]: [serde_json::Value; 2] =
        std::array::from_fn(|_| taken.next().unwrap().parse().unwrap());
    assert_eq!(second["removed"][0], first["file"]);
}

#[test]
fn a_schedule_that_is_started_again_waits_until_the_next_backup_is_due() {
    let (fake, dir) = (Fake::new(3, 2), Dir::new("again"));
    assert_eq!(code(&run(&fake, &dir.backup(&["--keep", "1"]))), 0);
    let mut schedule = Schedule::start(&fake, &dir.backup(&["--keep", "1", "--every", "1h"]));
    let printed = lines(schedule.0.stderr.take()).next().unwrap();
    assert!(printed.starts_with("the next backup is due in 3"), "{printed}");
}
