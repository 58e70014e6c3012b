use super::fake::backups::snapshot;
use super::fake::{Act, Fake, refuse};
use crate::admin::backup::{Failure, take, verify};
use crate::{Code, Error};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use wait::TIMEOUT;
use wire::backup::{Parser, Part};
use wire::message::{BackupBegin, BackupRead};

/// The path of a file in a temporary directory. Dropping this value removes the directory.
struct Temp(PathBuf);

impl Temp {
    fn new() -> Temp {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("tercet-backup-test-{}-{count}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir).unwrap();
        Temp(dir.join("backup"))
    }

    fn beside(&self) -> Vec<String> {
        let rows = std::fs::read_dir(self.0.parent().unwrap()).unwrap();
        rows.map(|row| row.unwrap().file_name().into_string().unwrap()).collect()
    }
}

impl Drop for Temp {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(self.0.parent().unwrap());
    }
}

fn three_nodes() -> Arc<Fake> {
    let fake = Fake::new(3, 2);
    let mut memory = fake.memory.lock().unwrap();
    memory.nodes.meta_leader = 2;
    memory.leaders = vec![1, 3];
    drop(memory);
    fake
}

/// Reads each Raft group's snapshot from a backup file.
fn groups(file: &Path) -> Vec<(u32, Vec<u8>)> {
    let (mut groups, mut parser) = (Vec::new(), Parser::default());
    let fed = parser.feed(&std::fs::read(file).unwrap(), &mut |part| match part {
        Part::Section(section) => groups.push((section.group, Vec::new())),
        Part::Bytes(bytes) => groups.last_mut().unwrap().1.extend_from_slice(bytes),
        Part::Head(_) | Part::SectionEnd => {}
    });
    fed.unwrap();
    parser.finish().unwrap();
    groups
}

fn assert_whole(temp: &Temp) {
    let whole: Vec<_> = (0..3).map(|group| (group, snapshot(group))).collect();
    assert!(groups(&temp.0) == whole);
    assert_eq!(temp.beside(), ["backup"]);
}

#[test]
fn each_group_is_read_from_its_leader_into_one_file() {
    let (fake, temp) = (three_nodes(), Temp::new());
    let mut reported = Vec::new();
    let taken = take(&fake.addresses()[..1], &temp.0, TIMEOUT, &mut |p| reported.push(p)).unwrap();
    assert_whole(&temp);
    assert_eq!(verify(&temp.0).unwrap(), taken);
    assert_eq!((taken.head.cluster, taken.head.shards), ([7; 16], 2));
    assert_eq!(taken.head.cache_bytes_max, 1 << 20);
    assert!(taken.head.taken_us > 1_600_000_000_000_000, "microseconds of Unix time");
    let pieces: Vec<_> = reported.iter().map(|p| (p.group, p.bytes)).collect();
    assert_eq!(pieces[..4], [(0, 1000), (0, 2000), (0, 2500), (1, 1000)]);
    assert!(reported.iter().all(|p| p.groups == 3 && p.bytes <= p.total));
    take(&fake.addresses(), &temp.0, TIMEOUT, &mut |_| {}).unwrap();
    assert_whole(&temp);
}

#[test]
fn a_group_whose_reading_breaks_off_is_begun_again() {
    let acts = [Act::Close, Act::ApplyAndClose, refuse(Code::BackupGone), refuse(Code::Busy)];
    for act in acts {
        for nth in [1, 3, 5] {
            let (fake, temp) = (three_nodes(), Temp::new());
            let mut reads = 0;
            fake.rule(move |seen| {
                reads += u32::from(seen.kind == BackupRead::KIND);
                if seen.kind == BackupRead::KIND && reads == nth { act } else { Act::Serve }
            });
            take(&fake.addresses(), &temp.0, TIMEOUT, &mut |_| {}).unwrap();
            assert_whole(&temp);
        }
    }
}

#[test]
fn a_backup_survives_a_leader_change() {
    let (fake, temp) = (three_nodes(), Temp::new());
    let (memory, mut reads) = (Arc::clone(&fake.memory), 0);
    fake.rule(move |seen| {
        reads += u32::from(seen.kind == BackupRead::KIND);
        if seen.kind == BackupRead::KIND && reads == 5 {
            memory.lock().unwrap().leaders = vec![2, 2];
            return Act::Close;
        }
        Act::Serve
    });
    take(&fake.addresses(), &temp.0, TIMEOUT, &mut |_| {}).unwrap();
    assert_whole(&temp);
}

#[test]
fn a_backup_waits_for_a_conversion_and_then_starts_over() {
    use wire::cache::redis::{Epoch, KeyLayout::Single, Phase};
    let (fake, temp, mut groups) = (three_nodes(), Temp::new(), Vec::new());
    let (memory, moving, mut steps) =
        (Arc::clone(&fake.memory), Epoch::FIRST.next(Phase::Moving, Single), 0);
    memory.lock().unwrap().resp_epoch = Some(Epoch::FIRST);
    fake.rule(move |seen| {
        // The conversion lasts for the third and the fourth look at the epoch.
        steps += u32::from(seen.kind == wire::message::CacheUsage::KIND);
        if steps >= 3 {
            memory.lock().unwrap().resp_epoch =
                Some(if steps < 5 { moving } else { moving.next(Phase::Serving, Single) });
        }
        Act::Serve
    });
    take(&fake.addresses(), &temp.0, TIMEOUT, &mut |it| groups.push(it.group)).unwrap();
    groups.dedup();
    assert_eq!(groups, [0, 1, 0, 1, 2]);
    assert_whole(&temp);
}

#[test]
fn a_backup_that_fails_leaves_the_old_file_and_nothing_else() {
    let (fake, temp) = (three_nodes(), Temp::new());
    std::fs::write(&temp.0, "the last one").unwrap();
    fake.rule(|seen| match seen.kind {
        BackupRead::KIND => refuse(Code::BackupGone),
        _ => Act::Serve,
    });
    let timeout = Duration::from_millis(600);
    let failed = take(&fake.addresses(), &temp.0, timeout, &mut |_| {}).unwrap_err();
    assert!(matches!(failed, Failure::Cluster(Error::Deadline { .. })), "{failed}");
    assert_eq!(std::fs::read(&temp.0).unwrap(), b"the last one");
    assert_eq!(temp.beside(), ["backup"]);
    assert!(matches!(verify(&temp.0), Err(Failure::Damaged { .. })));
    assert!(matches!(verify(&temp.0.with_extension("not")), Err(Failure::File { .. })));
    let nowhere = temp.0.join("below/a/file");
    let failed = take(&fake.addresses(), &nowhere, timeout, &mut |_| {}).unwrap_err();
    assert!(matches!(failed, Failure::File { .. }), "{failed}");
}

#[test]
fn a_cluster_that_is_too_old_for_backups_is_reported_at_once() {
    let (fake, temp) = (three_nodes(), Temp::new());
    fake.rule(|seen| match seen.kind {
        BackupBegin::KIND => refuse(Code::UnknownKind),
        _ => Act::Serve,
    });
    let failed = take(&fake.addresses(), &temp.0, TIMEOUT, &mut |_| {}).unwrap_err();
    let Failure::Cluster(error) = failed else { panic!("{failed}") };
    assert_eq!(error.code(), Some(Code::UnknownKind));
}

#[test]
fn two_backups_to_one_file_at_once_are_never_mixed() {
    let (fake, temp) = (three_nodes(), Temp::new());
    // Delay the first backup's first read, so that the second backup runs while the first is
    // unfinished.
    let mut left = 1;
    fake.rule(move |seen| {
        if seen.kind == BackupRead::KIND && left > 0 {
            left -= 1;
            return Act::Late(Duration::from_millis(400));
        }
        Act::Serve
    });
    let addresses = fake.addresses();
    std::thread::scope(|scope| {
        let first = scope.spawn(|| take(&addresses, &temp.0, TIMEOUT, &mut |_| ()));
        wait::until("the first backup reads", || !fake.seen(BackupRead::KIND).is_empty());
        take(&addresses, &temp.0, TIMEOUT, &mut |_| ()).unwrap();
        let second = std::fs::read(&temp.0).unwrap();
        first.join().unwrap().unwrap();
        assert_eq!(temp.beside(), ["backup"], "nothing is left beside it");
        verify(&temp.0).unwrap();
        drop(second);
    });
    assert_eq!(groups(&temp.0).len(), 3);
}

#[test]
fn what_another_backup_left_behind_is_not_written_to() {
    let (fake, temp) = (three_nodes(), Temp::new());
    let (mut left, mut beside) = (temp.0.clone().into_os_string(), temp.0.clone());
    left.push(".tmp");
    beside.set_file_name("of somebody else");
    std::fs::write(&beside, "kept").unwrap();
    std::os::unix::fs::symlink(&beside, &left).unwrap();
    take(&fake.addresses(), &temp.0, TIMEOUT, &mut |_| ()).unwrap();
    assert_eq!(std::fs::read(&beside).unwrap(), b"kept");
}

#[test]
fn a_backup_that_is_damaged_while_it_is_written_does_not_replace_a_good_one() {
    use std::os::unix::fs::FileExt;
    let (fake, temp) = (three_nodes(), Temp::new());
    let good = take(&fake.addresses(), &temp.0, TIMEOUT, &mut |_| ()).unwrap();
    let damage = &mut |_| {
        let partial = temp.beside().into_iter().find(|name| name.ends_with(".tmp")).unwrap();
        let file = std::fs::File::options().write(true).open(temp.0.with_file_name(partial));
        file.unwrap().write_all_at(b"damage", 200).unwrap();
    };
    let failed = take(&fake.addresses(), &temp.0, TIMEOUT, damage).unwrap_err();
    assert!(matches!(failed, Failure::Damaged { .. }), "{failed}");
    assert_eq!(verify(&temp.0).unwrap(), good);
    assert_whole(&temp);
}

#[test]
fn a_backup_to_a_link_replaces_its_target_and_leaves_the_link() {
    let (fake, file) = (three_nodes(), Temp::new());
    let link = file.0.with_file_name("link");
    std::os::unix::fs::symlink("backup", &link).unwrap();
    // The link's target is missing in the first iteration, and is an existing file in the second.
    for _ in 0..2 {
        let taken = take(&fake.addresses(), &link, TIMEOUT, &mut |_| {}).unwrap();
        assert!(link.is_symlink());
        assert_eq!(verify(&file.0).unwrap(), taken);
        std::fs::write(&file.0, b"old").unwrap();
    }
    assert_eq!(file.beside().len(), 2);
}

#[test]
fn a_backup_to_a_pipe_goes_through_it() {
    let (fake, file) = (three_nodes(), Temp::new());
    assert!(std::process::Command::new("mkfifo").arg(&file.0).status().unwrap().success());
    let unread = take(&fake.addresses(), &file.0, Duration::ZERO, &mut |_| {}).unwrap_err();
    assert!(unread.to_string().contains("nobody reads this pipe"), "{unread}");
    let path = file.0.clone();
    let reader = std::thread::spawn(move || verify(&path).unwrap());
    let taken = take(&fake.addresses(), &file.0, TIMEOUT, &mut |_| {}).unwrap();
    assert!(!file.0.is_file(), "the pipe stays");
    assert_eq!(reader.join().unwrap(), taken);
}

#[cfg(target_os = "linux")]
#[test]
fn a_backup_to_an_open_descriptor_reaches_its_owner() {
    use std::os::fd::AsRawFd;
    let (fake, file) = (three_nodes(), Temp::new());
    let open = std::fs::File::create(&file.0).unwrap();
    let path = PathBuf::from(format!("/dev/fd/{}", open.as_raw_fd()));
    let taken = take(&fake.addresses(), &path, TIMEOUT, &mut |_| {}).unwrap();
    assert_eq!(open.metadata().unwrap().len(), taken.bytes);
    assert_eq!(verify(&file.0).unwrap(), taken);
}

#[test]
fn a_backup_to_a_directory_a_socket_or_a_loop_of_links_is_refused() {
    let (fake, file) = (three_nodes(), Temp::new());
    let (socket, looped) = (file.0.with_file_name("socket"), file.0.with_file_name("loop"));
    let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    std::os::unix::fs::symlink("loop", &looped).unwrap();
    for path in [file.0.parent().unwrap(), &socket, &looped] {
        let refused = take(&fake.addresses(), path, TIMEOUT, &mut |_| {});
        assert!(matches!(refused, Err(Failure::File { .. })), "{path:?}: {refused:?}");
    }
    assert_eq!(file.beside().len(), 2);
}
