//! A file with many readers or one writer, across hosts:
//! `cargo run -p client --example files -- rates.txt`, with a node at 127.0.0.1:7400.
//!
//! A process may pause beyond the end of its lock and then write. So a companion file records the
//! highest fencing token seen, and a write with a lower token is refused. The companion file is
//! locked with `flock` for each single step, and the operating system unlocks it if the process is
//! killed.

use client::Client;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Reads the file under a shared lock, which excludes writers.
pub fn read(client: &Client, path: &Path) -> Result<String, Box<dyn Error>> {
    let guard = client.lock(lock_of(path)).shared().acquire().wait()?;
    enter(path, guard.fence())?;
    let text = fs::read_to_string(path)?;
    // Return the text only if the lock is still held, which proves that it was held during the
    // whole read.
    guard.lost().map_or(Ok(text), |lost| Err(lost.into()))
}

/// Changes the file under an exclusive lock, which excludes readers and other writers.
pub fn change(
    client: &Client,
    path: &Path,
    change: impl FnOnce(String) -> String,
) -> Result<(), Box<dyn Error>> {
    let guard = client.lock(lock_of(path)).acquire().wait()?;
    // Fence off all earlier holders of the lock.
    enter(path, guard.fence())?;
    let text = change(fs::read_to_string(path)?);
    Ok(write(path, guard.fence(), &text)?)
}

/// Replaces the file, unless a higher fencing token has been recorded. A crash leaves either the
/// old or the new text.
pub fn write(path: &Path, fence: u64, text: &str) -> io::Result<()> {
    let (_fence_file, highest) = enter(path, fence)?;
    if fence < highest {
        let why = format!("fence {fence} comes too late: {highest} was here");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    }
    let new = beside(path, ".new");
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(new, path)
}

/// Locks the `.fence` file beside `path` until the returned file is dropped, and records `fence` in
/// it. Also returns the highest fencing token seen, including `fence`.
fn enter(path: &Path, fence: u64) -> io::Result<(File, u64)> {
    let mut fence_file = File::options();
    fence_file.read(true).write(true).create(true).truncate(false);
    let fence_file = fence_file.open(beside(path, ".fence"))?;
    fence_file.lock()?;
    let mut highest = [0; 8];
    if fence_file.metadata()?.len() > 0 {
        fence_file.read_exact_at(&mut highest, 0)?;
    }
    let highest = fence.max(u64::from_be_bytes(highest));
    fence_file.write_all_at(&highest.to_be_bytes(), 0)?;
    fence_file.sync_data()?;
    Ok((fence_file, highest))
}

fn beside(path: &Path, end: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(end);
    name.into()
}

/// Returns the name of the file's lock, which is the file's path. The path must therefore be the
/// same on all hosts.
fn lock_of(path: &Path) -> &[u8] {
    path.as_os_str().as_encoded_bytes()
}

fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(["127.0.0.1:7400"])?;
    let path = std::env::args().nth(1).expect("name a file that is there: files rates.txt");
    let path = PathBuf::from(path).canonicalize()?;
    change(&client, &path, |text| text + "one more line\n")?;
    print!("{}", read(&client, &path)?);
    Ok(())
}
