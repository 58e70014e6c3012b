//! TLS for the client: reads certificate files, and creates TLS sessions from them with the `tls`
//! crate.

use super::files::{check_no_pipe, is_pipe, read_text};
use std::path::PathBuf;
use tls::{Connector, ErrorKind, Fingerprint, Trust};
use wire::text::Address;

/// The PEM files that a connection string names.
pub(crate) struct Files {
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// The contents of [`Files`], in the order of its fields.
type Contents = [Option<String>; 3];

/// A factory of TLS sessions that reloads its certificate files when they change.
pub(crate) struct Dialer {
    fingerprints: Vec<[u8; 32]>,
    /// The PEM files to reload, or `None` if they cannot be read again.
    files: Option<Files>,
    contents: Contents,
    connector: Connector,
}

/// The TLS state of one connection.
pub(crate) struct Session {
    tls: tls::Session,
    /// Whether the node has sent anything that looks like TLS.
    pub has_answered: bool,
}

impl Files {
    fn paths(&self) -> [Option<&PathBuf>; 3] {
        [self.ca.as_ref(), self.cert.as_ref(), self.key.as_ref()]
    }

    fn read(&self) -> Result<Contents, String> {
        let [ca, cert, key] = self.paths().map(|path| path.map(|it| read_text(it)).transpose());
        Ok([ca?, cert?, key?])
    }

    fn unusable(&self, why: &tls::Error) -> String {
        let paths = self.paths().into_iter().flatten().map(|it| it.display().to_string());
        format!("cannot use {}: {why}", paths.collect::<Vec<_>>().join(", "))
    }

    /// Makes the paths absolute, so that they stay valid if the working directory changes.
    fn absolute(self) -> Files {
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        let [ca, cert, key] = [self.ca, self.cert, self.key].map(|path| path.map(absolute));
        Files { ca, cert, key }
    }
}

impl Dialer {
    pub fn fixed(connector: Connector) -> Dialer {
        Dialer { fingerprints: Vec::new(), files: None, contents: Contents::default(), connector }
    }

    pub fn load(fingerprints: &[[u8; 32]], files: Files) -> Result<Dialer, String> {
        let has_pipe = files.paths().into_iter().flatten().any(|path| is_pipe(path));
        let contents = files.read()?;
        let connector = connector(fingerprints, &contents).map_err(|why| files.unusable(&why))?;
        let files = (!has_pipe).then(|| files.absolute());
        Ok(Dialer { fingerprints: fingerprints.to_vec(), files, contents, connector })
    }

    /// Starts a TLS session with the node at `address`, given as "host:port".
    pub fn connect(&self, address: &str) -> Result<Session, String> {
        let tls =
            self.connector.connect(Address::parse(address)?.host()).map_err(|e| e.to_string())?;
        Ok(Session { tls, has_answered: false })
    }

    pub fn connector(&self) -> Connector {
        self.connector.clone()
    }

    /// Reloads the certificate and key files. Keeps the current TLS configuration if they are
    /// unreadable or do not match each other.
    pub fn refresh(&mut self) -> Result<(), String> {
        let Some(files) = &self.files else { return Ok(()) };
        for path in files.paths().into_iter().flatten() {
            check_no_pipe(path)?;
        }

        let contents = files.read()?;
        if contents != self.contents {
            self.connector =
                connector(&self.fingerprints, &contents).map_err(|why| files.unusable(&why))?;
            self.contents = contents;
        }
        Ok(())
    }
}

fn connector(fingerprints: &[[u8; 32]], contents: &Contents) -> Result<Connector, tls::Error> {
    let [ca, cert, key] = contents;
    let trust = match ca {
        Some(pem) => Trust::CaPem(pem.clone().into_bytes()),
        None => Trust::Fingerprints(fingerprints.iter().copied().map(Fingerprint).collect()),
    };
    let identity = cert.clone().map(String::into_bytes).zip(key.clone().map(String::into_bytes));
    Connector::new(trust, identity)
}

impl Session {
    /// Encrypts `bytes` in place. The result includes any other output that the TLS session has
    /// pending.
    pub fn seal(&mut self, bytes: &mut Vec<u8>) {
        self.tls.send(bytes);
        bytes.clear();
        self.tls.take_output(bytes);
    }

    /// Decrypts received bytes, and appends the plain text of all complete records to `plaintext`.
    pub fn open(&mut self, ciphertext: &[u8], plaintext: &mut Vec<u8>) -> Result<(), String> {
        let received = self.tls.receive(ciphertext, plaintext);
        self.has_answered |= !received.as_ref().is_err_and(|it| it.kind() == ErrorKind::PlainText);
        received.map_err(|error| error.to_string())
    }

    pub fn wants_write(&self) -> bool {
        self.tls.wants_write()
    }
}
