//! A stub that replaces the `secure` module in a build without the feature `tls`. No TLS session
//! can be created.

use std::path::PathBuf;

/// The PEM files that a connection string names.
#[expect(dead_code, reason = "only a build with TLS reads the files")]
pub(crate) struct Files {
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

pub(crate) struct Dialer(!);

pub(crate) struct Session {
    never: !,
    pub has_answered: bool,
}

impl Dialer {
    pub fn load(_: &[[u8; 32]], _: Files) -> Result<Dialer, String> {
        Err(String::from(
            "tercets:// needs TLS, but this program was built without it. Enable the cargo feature `tls` of the client library",
        ))
    }

    pub fn refresh(&mut self) -> Result<(), String> {
        match self.0 {}
    }

    pub fn connect(&self, _: &str) -> Result<Session, String> {
        match self.0 {}
    }
}

impl Session {
    pub fn seal(&mut self, _: &mut Vec<u8>) {
        match self.never {}
    }

    pub fn open(&mut self, _: &[u8], _: &mut Vec<u8>) -> Result<(), String> {
        match self.never {}
    }

    pub fn wants_write(&self) -> bool {
        match self.never {}
    }
}
