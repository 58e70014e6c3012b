//! The input file of a restore: a backup, either unencrypted or encrypted to an `age` key.
//!
//! An encrypted backup is decrypted as it is read, so its plain text is never stored outside the
//! data directory.

use super::RestoreError;
use age::{DecryptError, Decryptor, Identity, IdentityFile};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

/// The first bytes of a file in age's binary format.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";
/// The first bytes of a file in age's text format.
const ARMOR_MAGIC: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";

/// Opens a backup, and decrypts it while it is read if it is encrypted with age. `identities` are
/// the files with the private keys that may decrypt it.
pub(super) fn open(path: &Path, identities: &[PathBuf]) -> Result<Box<dyn Read>, RestoreError> {
    let unreadable = |why| RestoreError::Unreadable { file: path.to_owned(), why };
    let cannot_decrypt = |what: String| RestoreError::Encrypted { file: path.to_owned(), what };

    if !std::fs::metadata(path).map_err(unreadable)?.is_file() {
        let why = "it is not a regular file, and a restore reads the backup twice. Save it to a file first";
        return Err(unreadable(io::Error::other(why)));
    }

    let mut file = BufReader::new(File::open(path).map_err(unreadable)?);
    let first_bytes = file.fill_buf().map_err(unreadable)?;
    if first_bytes.starts_with(ARMOR_MAGIC) {
        return Err(cannot_decrypt(
            "it is in age's text format. Decrypt it with `age -d` first".into(),
        ));
    }
    if !first_bytes.starts_with(AGE_MAGIC) {
        return Ok(Box::new(file));
    }

    if identities.is_empty() {
        let what = "no key was given. Pass `tercetd restore` the file with the private key as --identity FILE, or decrypt the backup with `age -d` first";
        return Err(cannot_decrypt(what.into()));
    }
    let mut keys = Vec::new();
    for identity in identities {
        keys.extend(read_identities(identity).map_err(cannot_decrypt)?);
    }

    let keys = keys.iter().map(|key| &**key as &dyn Identity);
    match Decryptor::new_buffered(file).and_then(|file| file.decrypt(keys)) {
        Ok(plain) => Ok(Box::new(plain)),
        Err(DecryptError::NoMatchingKeys) => Err(cannot_decrypt(format!(
            "it is encrypted to none of the keys in {identities:?}. Pass the private key of one of its recipients as --identity FILE"
        ))),
        Err(DecryptError::Io(why)) => Err(failed(path, why)),
        Err(why) => {
            let what = format!("its encryption header is damaged: {why}");
            Err(RestoreError::Damaged { file: path.to_owned(), what })
        }
    }
}

/// Converts a read error into a `RestoreError`. `InvalidData` and `UnexpectedEof` become `Damaged`,
/// because decryption reports an altered or truncated file with those error kinds.
pub(super) fn failed(path: &Path, why: io::Error) -> RestoreError {
    let file = path.to_owned();
    match why.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            let what = "its encrypted content was altered or truncated".into();
            RestoreError::Damaged { file, what }
        }
        _ => RestoreError::Unreadable { file, why },
    }
}

/// Reads an identity file. The error never quotes the file's content.
fn read_identities(path: &Path) -> Result<Vec<Box<dyn Identity>>, String> {
    let text = std::fs::read(path).map_err(|why| {
        format!("the identity file {path:?} cannot be read: {why}. Check its path and permissions")
    })?;

    // A key may be written in either case, but the library reads only upper case.
    let text = text.to_ascii_uppercase();

    let keys = IdentityFile::from_buffer(&text[..]).ok().and_then(|it| it.into_identities().ok());
    let keys = keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
        format!("{path:?} is not an identity file. Pass the file that `age-keygen` wrote, whose key begins with AGE-SECRET-KEY-")
    })?;
    Ok(keys.into_iter().map(|key| key as Box<dyn Identity>).collect())
}
