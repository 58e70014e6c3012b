//! The cache keys in which the Redis port stores its data.

/// The number of Redis databases.
pub const DATABASES: u8 = 16;

/// The prefix of the keys that hold loaded scripts. The permission `script:run` includes reading and writing them.
pub const SCRIPTS: &[u8] = b"redis-scripts/";

const PREFIXES: [&str; DATABASES as usize] = [
    "redis0/", "redis1/", "redis2/", "redis3/", "redis4/", "redis5/", "redis6/", "redis7/",
    "redis8/", "redis9/", "redis10/", "redis11/", "redis12/", "redis13/", "redis14/", "redis15/",
];

/// The prefix of a database's keys.
///
/// # Panics
/// If there is no such database.
#[inline]
pub fn prefix(database: u8) -> &'static [u8] {
    PREFIXES[usize::from(database)].as_bytes()
}

/// True if the namespace stores one of the Redis databases.
pub fn is_database(namespace: &[u8]) -> bool {
    (0..DATABASES).any(|database| prefix(database).strip_suffix(b"/") == Some(namespace))
}
