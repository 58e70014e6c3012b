//! Checks that locks give mutual exclusion between the threads of one client, on a cluster pinned
//! to feature level 2. At that level a grant belongs to the whole session, so the client library
//! must make its own threads take turns. The program's argument is a node's address.

use client::{Code, Config, Error, LockGuard};
use std::sync::Mutex;
use std::time::Duration;

const LONG: Duration = Duration::from_secs(60);

fn code(result: Result<LockGuard, Error>) -> Option<Code> {
    result.err().and_then(|error| error.code())
}

fn main() -> Result<(), Error> {
    let config = Config::new(std::env::args().nth(1)).deadline(LONG).session_ttl(LONG);
    let (client, other) = (config.clone().connect()?, config.connect()?);

    let guard = client.lock("a").acquire().wait()?;
    assert_eq!(code(client.lock("a").try_once().acquire().wait()), Some(Code::LockHeld));
    let briefly = client.lock("a").shared().wait(Duration::from_millis(20));
    assert_eq!(code(briefly.acquire().wait()), Some(Code::LockTimeout));
    guard.release().wait()?;

    let read = || client.lock("a").shared().try_once().acquire().wait();
    let (first, second) = (read()?, read()?);
    first.release().wait()?;
    assert_eq!(code(other.lock("a").try_once().acquire().wait()), Some(Code::LockHeld));
    second.release().wait()?;

    let fences = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for client in [&client, &client, &client, &other] {
            scope.spawn(|| {
                for _ in 0..10 {
                    let guard = client.lock("a").wait(LONG).acquire().wait().expect("its turn");
                    let mut fences = fences.try_lock().expect("nobody else holds the lock");
                    fences.push(guard.fence());
                    std::thread::sleep(Duration::from_millis(2));
                }
            });
        }
    });
    let fences = fences.into_inner().expect("no thread panicked");
    assert!(fences.len() == 40 && fences.is_sorted_by(|a, b| a < b), "{fences:?}");

    let semaphore = client.semaphore("b", 2).acquire().wait();
    assert!(matches!(code(semaphore), Some(Code::LevelTooLow | Code::UnknownKind)));
    Ok(())
}
