//! Backups encrypted in the [age](https://age-encryption.org/v1) format. The plaintext exists only
//! in memory.
//!
//! When taking a backup, the tool has only public keys, so it cannot decrypt the file to verify it.
//! Instead, it verifies the plaintext just before encrypting it.

use crate::args::Common;
use crate::files::{self, PRIVATE, Staged, failed};
use crate::output::{Failure, exit};
use age::{Decryptor, EncryptError, Encryptor, Identity, IdentityFile, Recipient};
use client::backup::{self, Head, Summary};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use wire::backup::{BackupError, Parser, Part};

/// The magic bytes at the start of every binary file in the `age` encryption format.
const MAGIC: &[u8] = b"age-encryption.org/";
/// The maximum number of attempts at a backup to a file. If a shard's leader changes, that shard
/// must be read again. The encrypted stream cannot be rewound to the start of the shard, so the
/// whole backup restarts.
const TRIES_MAX: u32 = 3;
/// The size above which the library refuses an identity file.
const IDENTITY_BYTES_MAX: u64 = 16 << 20;

/// Parses the values of `--encrypt-to`. Errors do not quote the value, because the user may have
/// passed a secret key by mistake.
pub fn recipients(texts: &[String]) -> Result<Vec<Box<dyn Recipient>>, Failure> {
    let recipients: Option<Vec<_>> = texts.iter().map(|text| recipient(text.trim())).collect();
    let why = "--encrypt-to needs an age public key, which starts with age1. `age-keygen -y FILE` prints it";
    let recipients = recipients.ok_or_else(|| Failure::Usage(why.into()))?;

    if let Err(EncryptError::IncompatibleRecipients { .. }) = encryptor(&recipients) {
        let why = "--encrypt-to cannot mix post-quantum keys (age1pq1...) with others. Pass keys of one kind";
        return Err(Failure::Usage(why.into()));
    }
    Ok(recipients)
}

/// Parses a post-quantum or an X25519 public key.
#[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
fn recipient(text: &str) -> Option<Box<dyn Recipient>> {
    // A key may be written in either case, but the library reads only lower case.
    let text = text.to_ascii_lowercase();

    match text.parse::<age::pq::Recipient>() {
        Ok(key) => Some(Box::new(key)),
        Err(_) => Some(Box::new(text.parse::<age::x25519::Recipient>().ok()?)),
    }
}

fn encryptor(recipients: &[Box<dyn Recipient>]) -> Result<Encryptor, EncryptError> {
    Encryptor::with_recipients(recipients.iter().map(Box::as_ref))
}

/// An encrypted backup that is about to be taken.
pub struct Encrypted<'a> {
    pub common: &'a Common,
    pub recipients: &'a [Box<dyn Recipient>],
    pub timeout: Duration,
}

impl Encrypted<'_> {
    /// Writes the backup to `path`. A pipe or device is written directly. A regular file is
    /// replaced only once the backup is complete.
    pub fn take(&self, path: &Path, progress: &mut dyn FnMut(u64)) -> Result<Summary, Failure> {
        let is_special_file = path.metadata().is_ok_and(|it| !it.is_file());
        if is_special_file {
            let mut out = open_in_place(path, self.timeout).map_err(|why| failed(path, &why))?;
            self.write(&mut out, progress)
        } else {
            self.replace_file(path, progress)
        }
    }

    /// Writes the backup to a temporary file, which then replaces the file at `path`. Makes up to
    /// [`TRIES_MAX`] attempts, each with a new temporary file.
    fn replace_file(&self, path: &Path, progress: &mut dyn FnMut(u64)) -> Result<Summary, Failure> {
        let failed = |why| failed(path, &why);
        let mut tries = 1;
        loop {
            let mut staged = Staged::new(&files::followed(path), PRIVATE).map_err(failed)?;
            match self.write_once(&mut staged, progress) {
                Ok(summary) => {
                    staged.replace().map_err(failed)?;
                    return Ok(summary);
                }
                // An OS error means that writing the file failed, so give up.
                Err(backup::Failure::Stream(why)) if why.raw_os_error().is_some() => {
                    return Err(failed(why));
                }
                // After any other stream error a shard must be read again, so restart the backup.
                Err(backup::Failure::Stream(_)) if tries < TRIES_MAX => tries += 1,
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Writes the backup to a stream.
    pub fn write(
        &self,
        out: &mut dyn Write,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Summary, Failure> {
        Ok(self.write_once(out, progress)?)
    }

    /// Streams a backup from the cluster to `out`, encrypted, without a retry. Its integrity is
    /// checked on the way, because it cannot be read back without a private key. `progress` gets
    /// the number of unencrypted bytes so far.
    fn write_once(
        &self,
        out: &mut dyn Write,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Summary, backup::Failure> {
        let encryptor = encryptor(self.recipients).expect("there are recipients, of one kind");
        let mut cipher = encryptor.wrap_output(out).map_err(backup::Failure::Stream)?;

        let mut checker = Checker::default();
        let check_and_encrypt = &mut |bytes: &[u8]| {
            checker.feed(bytes).map_err(|why| io::Error::other(why.to_string()))?;
            progress(checker.bytes);
            cipher.write_all(bytes)
        };
        self.common.transport.stream_backup(
            &self.common.servers,
            check_and_encrypt,
            self.timeout,
        )?;

        // Write the end of the ciphertext only if the backup is complete and intact.
        let checked = checker.finish().map_err(|why| io::Error::other(why.to_string()));
        let summary = checked.map_err(backup::Failure::Stream)?;
        cipher.finish().map_err(backup::Failure::Stream)?;
        Ok(summary)
    }
}

/// Opens a pipe or a character device for writing. For a pipe, waits up to `timeout` for a reader
/// to open it.
fn open_in_place(path: &Path, timeout: Duration) -> io::Result<File> {
    let kind = path.metadata()?.file_type();
    if !kind.is_fifo() && !kind.is_char_device() {
        let why = "it is a directory, a socket or a block device. Name a file or a pipe";
        return Err(io::Error::other(why));
    }

    // Opening a pipe blocks until it has a reader, so open it on another thread.
    let path = path.to_owned();
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(File::options().write(true).open(path)));

    let late = |_| io::Error::other("nobody reads this pipe. Start its reader");
    receiver.recv_timeout(timeout).map_err(late)?
}

/// Reads a whole backup and checks its integrity. An encrypted backup requires `identity_files`,
/// and an unencrypted one must be given none.
pub fn verify(path: &Path, identity_files: &[PathBuf]) -> Result<Summary, Failure> {
    let refused = |why: String| Failure::Other(exit::FAILED, format!("{}: {why}", path.display()));
    let identities = identities(identity_files)?;

    // The file may be a pipe, so put the first bytes back with `chain` instead of seeking.
    let mut file = File::open(path).map_err(|why| failed(path, &why))?;
    let mut first_bytes = Vec::new();
    let read = (&mut file).take(MAGIC.len() as u64).read_to_end(&mut first_bytes);
    read.map_err(|why| failed(path, &why))?;
    let input = BufReader::new(first_bytes.as_slice().chain(file));

    let is_encrypted = first_bytes == MAGIC;
    let has_identity = !identity_files.is_empty();
    match (is_encrypted, has_identity) {
        (false, false) => check(input, path),
        (false, true) => Err(refused("the file is not encrypted. Omit --identity".into())),
        (true, false) => {
            Err(refused("the backup is encrypted. Pass its key as --identity FILE".into()))
        }
        (true, true) => {
            let identities = identities.iter().map(|it| it.as_ref() as &dyn Identity);
            let plain = Decryptor::new_buffered(input).and_then(|it| it.decrypt(identities));
            let plain =
                plain.map_err(|why| refused(format!("cannot decrypt the backup: {why}")))?;
            check(plain, path)
        }
    }
}

fn identities(files: &[PathBuf]) -> Result<Vec<Box<dyn Identity>>, Failure> {
    let mut identities: Vec<Box<dyn Identity>> = Vec::new();
    for path in files {
        let mut text = Vec::new();
        let read =
            File::open(path).and_then(|it| it.take(IDENTITY_BYTES_MAX + 1).read_to_end(&mut text));
        read.map_err(|why| failed(path, &why))?;

        // A key may be written in either case, but the library reads only upper case.
        text.make_ascii_uppercase();

        let file = IdentityFile::from_buffer(&text[..]);
        let read = file.map_err(|why| failed(path, &why))?.into_identities();
        for identity in read.map_err(|why| failed(path, &io::Error::other(why.to_string())))? {
            identities.push(identity);
        }
    }
    Ok(identities)
}

fn check(mut input: impl Read, path: &Path) -> Result<Summary, Failure> {
    let damaged = |why| Failure::from(backup::Failure::Damaged { file: path.into(), why });

    let mut checker = Checker::default();
    let mut piece = vec![0; 1 << 20];
    loop {
        match input.read(&mut piece) {
            Ok(0) => return checker.finish().map_err(damaged),
            Ok(count) => checker.feed(&piece[..count]).map_err(damaged)?,
            Err(why) if why.kind() == io::ErrorKind::Interrupted => {}
            Err(why) => return Err(failed(path, &why)),
        }
    }
}

/// An incremental integrity checker for a backup's plaintext.
#[derive(Default)]
struct Checker {
    parser: Parser,
    head: Option<Head>,
    bytes: u64,
}

impl Checker {
    fn feed(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.bytes += bytes.len() as u64;
        self.parser.feed(bytes, &mut |part| {
            if let Part::Head(head) = part {
                self.head = Some(head);
            }
        })
    }

    fn finish(self) -> Result<Summary, BackupError> {
        self.parser.finish()?;
        Ok(Summary { head: self.head.expect("a complete backup has a head"), bytes: self.bytes })
    }
}
