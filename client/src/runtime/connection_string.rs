//! The connection string: a cluster's addresses, the CAs to trust and the client's credential.

use super::error::Error;
use super::net::files::{check_no_pipe, is_pipe, read_text, unwrapped};
use super::net::secure::Files;
use super::net::transport::{Access, Reload, Token, Transport};
use crate::limits::IO_THREADS_MAX;
use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use wire::text::{PORT, address, items};

const SCHEME: &str = "tercets://";
const FORM: &str = "Write tercets://TOKEN@HOST:PORT,HOST:PORT?ca=FINGERPRINT";
/// The text that is displayed in place of a token.
const HIDDEN: &str = "***";

/// Everything that a client needs to reach a cluster, in one of three forms.
///
/// | form | meaning |
/// |---|---|
/// | `host1:7400,host2` | plain text, without a credential |
/// | `tercets://TOKEN@host1:7400,host2?ca=HEX` | TLS. `TOKEN@` is optional |
/// | `@FILE` | a file that contains one of the other forms |
///
/// | parameter | value |
/// |---|---|
/// | `ca` | the SHA-256 fingerprints of the trusted CAs, separated by commas. Host names are not checked |
/// | `ca-file` | a PEM file of trusted CAs, in place of `ca`. Host names are checked |
/// | `token-file` | a file with the token, or with a connection string that has it, in place of `TOKEN@` |
/// | `cert`, `key` | the PEM files of a client certificate |
/// | `io-threads` | the [number of I/O threads](crate::Config::io_threads). It needs no TLS: `host1,host2?io-threads=4` |
///
/// With TLS, `@FILE` and the parameters' files are read again for each new connection, so CAs and
/// credentials can be replaced while the client runs. A reload never changes the client's addresses
/// or turns TLS off. [`Transport::file_error`] reports a file that has become unusable.
///
/// In `@FILE`, relative paths start at that file's directory. Values may be
/// percent-encoded. `Display`, `Debug` and errors never show the token.
///
/// ```
/// let text = format!("tercets://secret@db1,db2:7401?ca={}", "ab".repeat(32));
/// let servers = client::ConnectionString::parse(&text)?;
/// assert_eq!(servers.addresses(), ["db1:7400", "db2:7401"]);
/// assert!(!servers.to_string().contains("secret") && servers.reveal().contains("secret"));
/// # Ok::<(), client::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct ConnectionString {
    addresses: Vec<String>,
    is_tls: bool,
    token: Option<String>,
    token_file: Option<PathBuf>,
    fingerprints: Vec<[u8; 32]>,
    ca_file: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    io_threads: Option<u32>,
    origin: Origin,
}

/// The path of the `@FILE` from which a connection string is reloaded. Methods such as `with_token`
/// clear it, so that a reload does not undo their change to the CAs or credentials. All `Origin`
/// values compare equal, so the path does not affect the equality of connection strings.
#[derive(Clone, Default)]
struct Origin(Option<PathBuf>);

impl PartialEq for Origin {
    fn eq(&self, _: &Origin) -> bool {
        true
    }
}

impl Eq for Origin {}

impl ConnectionString {
    /// Parses a list of addresses, a `tercets://` URL or `@FILE`. It reads the file of `@FILE`, but
    /// not the files that parameters such as `ca-file` name.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the text is malformed or `@FILE` cannot be read.
    pub fn parse(text: &str) -> Result<ConnectionString, Error> {
        let text = unwrapped(text);
        let parsed = match text.strip_prefix('@') {
            Some(path) if path.is_empty() || path.contains("://") || has_token(path) => {
                Err(String::from("@ must be followed by the path of a file"))
            }
            Some(path) => ConnectionString::from_file(Path::new(path)),
            None => ConnectionString::from_text(text),
        };
        parsed.map_err(invalid)
    }

    /// Returns a TLS connection string that trusts the CAs with these fingerprints, and has no
    /// credential.
    pub fn pinned<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        fingerprints: impl IntoIterator<Item = [u8; 32]>,
    ) -> ConnectionString {
        ConnectionString::plain(Vec::new())
            .with_addresses(addresses)
            .with_fingerprints(fingerprints)
    }

    /// Returns the nodes' addresses, as `host:port`.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns whether connections use TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns the token, if the connection string contains it directly rather than naming a token
    /// file.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Returns the fingerprints of the trusted CAs. The list is empty if the connection string uses
    /// `ca-file`.
    pub fn fingerprints(&self) -> &[[u8; 32]] {
        &self.fingerprints
    }

    /// Returns the number of I/O threads, which is 1 unless the string has `io-threads`.
    pub fn io_threads(&self) -> u32 {
        self.io_threads.unwrap_or(1)
    }

    /// Replaces the addresses. An address without a port gets port 7400.
    #[must_use]
    pub fn with_addresses<A: Into<String>>(
        mut self,
        addresses: impl IntoIterator<Item = A>,
    ) -> ConnectionString {
        // Keep a malformed address as written. The error is reported when the client connects.
        let complete = |item: &str| address(item, PORT).unwrap_or_else(|_| String::from(item));
        self.addresses = items(&joined(addresses)).map(complete).collect();
        self
    }

    /// Replaces all credentials with a token. A token requires TLS, so a plain list of addresses
    /// also needs [`ConnectionString::with_fingerprints`].
    #[must_use]
    pub fn with_token(self, token: impl Into<String>) -> ConnectionString {
        ConnectionString { is_tls: true, token: Some(token.into()), ..self.without_credentials() }
    }

    /// Removes the token, the token file and the client certificate.
    #[must_use]
    pub fn without_credentials(self) -> ConnectionString {
        let origin = Origin::default();
        ConnectionString { token: None, token_file: None, cert: None, key: None, origin, ..self }
    }

    /// Turns TLS on, and trusts only the CAs with these fingerprints.
    #[must_use]
    pub fn with_fingerprints(
        self,
        fingerprints: impl IntoIterator<Item = [u8; 32]>,
    ) -> ConnectionString {
        let fingerprints = fingerprints.into_iter().collect();
        let origin = Origin::default();
        ConnectionString { is_tls: true, fingerprints, ca_file: None, origin, ..self }
    }

    /// Returns the connection string with its token unmasked. Treat the result as a secret.
    pub fn reveal(&self) -> String {
        self.format(self.token.as_deref().map(encoded).as_deref())
    }

    /// Reads the files that the parameters name, and returns the transport for connecting to any
    /// node of the cluster.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a file is unreadable or malformed, or if the string asks for TLS and
    /// the crate was built without the feature `tls`.
    pub fn transport(&self) -> Result<Transport, Error> {
        if !self.is_tls {
            return Ok(Transport::plain());
        }
        Ok(Transport::secure(self.access().map_err(invalid)?, self.reload()))
    }

    fn access(&self) -> Result<Access, String> {
        self.check_parameters()?;
        let token = match &self.token_file {
            Some(path) => Token::from_file(path, read_token)?,
            None => Token::fixed(self.token.clone().unwrap_or_default().into_bytes()),
        };
        let files =
            Files { ca: self.ca_file.clone(), cert: self.cert.clone(), key: self.key.clone() };
        Access::load(&self.fingerprints, files, token)
    }

    /// Returns the function that rereads `@FILE` for each new connection, or `None` if there is no
    /// such file. That function returns the new CAs and credentials, or `None` if they are
    /// unchanged.
    fn reload(&self) -> Option<Reload> {
        let path = self.origin.0.clone()?;
        let mut last = self.clone();

        Some(Box::new(move || {
            check_no_pipe(&path)?;
            let new = ConnectionString::from_file(&path)?;
            last.check_successor(&new).map_err(|why| {
                format!("{} {why}. Correct the file, or restart the client", path.display())
            })?;

            // A reload never changes the client's addresses, so they are not compared.
            if new.clone().with_addresses(&last.addresses) == last {
                return Ok(None);
            }

            let access = new.access()?;
            last = new;
            Ok(Some(access))
        }))
    }

    /// Checks that a running client may take its CAs and credentials from `new`.
    fn check_successor(&self, new: &ConnectionString) -> Result<(), &'static str> {
        // Refuse to drop TLS or the credential, because that could increase the client's rights.
        // The client would become anonymous, and a node on which security is optional gives
        // anonymous clients every right.
        if !new.is_tls || (self.has_credential() && !new.has_credential()) {
            return Err("no longer has TLS or a credential, which a running client never drops");
        }

        let is_related = new.addresses.iter().any(|it| self.addresses.contains(it))
            || new.fingerprints.iter().any(|it| self.fingerprints.contains(it));
        if !is_related {
            return Err(
                "has none of the client's addresses or fingerprints, so it may name another cluster",
            );
        }
        Ok(())
    }

    fn has_credential(&self) -> bool {
        self.token.is_some() || self.token_file.is_some() || self.cert.is_some()
    }

    fn plain(addresses: Vec<String>) -> ConnectionString {
        ConnectionString {
            addresses,
            is_tls: false,
            token: None,
            token_file: None,
            fingerprints: Vec::new(),
            ca_file: None,
            cert: None,
            key: None,
            io_threads: None,
            origin: Origin::default(),
        }
    }

    /// Reads the connection string in the file of `@FILE`.
    fn from_file(path: &Path) -> Result<ConnectionString, String> {
        let text = read_text(path)?;
        let text = unwrapped(&text);

        let parsed = ConnectionString::from_text(text).map_err(|why| {
            if strip_scheme(text).is_some() {
                return why;
            }
            // A file without the scheme may contain a key or another secret, so replace the
            // message with one that quotes no part of it.
            format!("it contains neither a connection string nor a list of addresses. {FORM}")
        });
        let mut parsed = parsed.map_err(|why| format!("{}: {why}", path.display()))?;

        // Relative paths start at the file's directory.
        let absolute = std::path::absolute(path).unwrap_or_default();
        let directory = absolute.with_file_name("");
        let ConnectionString { token_file, ca_file, cert, key, .. } = &mut parsed;
        for file in [token_file, ca_file, cert, key].into_iter().flatten() {
            *file = directory.join(&*file);
        }

        // Remember the file for reloads, unless it is a pipe, which can be read only once.
        parsed.origin = Origin((!is_pipe(path)).then_some(absolute));
        Ok(parsed)
    }

    fn from_text(text: &str) -> Result<ConnectionString, String> {
        match strip_scheme(text) {
            Some(rest) => ConnectionString::from_url(rest),
            None => ConnectionString::from_address_list(text),
        }
    }

    /// Parses the plain-text form.
    fn from_address_list(text: &str) -> Result<ConnectionString, String> {
        let (hosts, threads) = text.split_once("?io-threads=").unzip();
        let hosts = hosts.unwrap_or(text);
        if hosts.contains(['@', '?']) || has_token(text) {
            return Err(format!("a token or a parameter needs TLS and an address. {FORM}"));
        }

        let addresses = wire::text::addresses(hosts).and_then(some_addresses)?;
        let io_threads = threads.map(parse_io_threads).transpose()?;
        Ok(ConnectionString { io_threads, ..Self::plain(addresses) })
    }

    /// Parses the text that follows `tercets://`.
    fn from_url(rest: &str) -> Result<ConnectionString, String> {
        let (authority, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (token, hosts) = match authority.rsplit_once('@') {
            Some((token, hosts)) => (Some(parse_token(token)?), hosts),
            None => (None, authority),
        };
        let addresses = parse_hosts(hosts.strip_suffix('/').unwrap_or(hosts))?;

        let mut parsed = ConnectionString { is_tls: true, token, ..Self::plain(addresses) };
        for parameter in parameters.split('&').filter(|it| !it.is_empty()) {
            parsed.set(parameter)?;
        }
        parsed.check_parameters()?;
        Ok(parsed)
    }

    /// Applies one `name=value` parameter of the URL. Only `ca` may be repeated.
    fn set(&mut self, parameter: &str) -> Result<(), String> {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let twice = || Err(format!("the connection string has {name}= twice. Remove one"));

        // All parameters but the first two name a file, which is stored below.
        let file = match name {
            "io-threads" => {
                let earlier = self.io_threads.replace(parse_io_threads(value)?);
                return if earlier.is_some() { twice() } else { Ok(()) };
            }
            "ca" => {
                for item in decoded(value)?.split(',') {
                    self.fingerprints.push(parse_fingerprint(item)?);
                }
                return Ok(());
            }
            "ca-file" => &mut self.ca_file,
            "token-file" => &mut self.token_file,
            "cert" => &mut self.cert,
            "key" => &mut self.key,
            _ => {
                return Err(String::from(
                    "the connection string has an unknown parameter. The parameters are ca, ca-file, token-file, cert, key and io-threads",
                ));
            }
        };

        // Refuse a misplaced token, which could leak into an error message about the file.
        if value.is_empty() || has_token(value) {
            return Err(format!("{name}= must be followed by the path of a file"));
        }
        let earlier = file.replace(PathBuf::from(decoded(value)?));
        if earlier.is_some() { twice() } else { Ok(()) }
    }

    fn check_parameters(&self) -> Result<(), String> {
        let problem = if self.fingerprints.is_empty() && self.ca_file.is_none() {
            "names no CA to trust. Add ?ca=FINGERPRINT, which `tercet init` prints, or ?ca-file=PATH"
        } else if !self.fingerprints.is_empty() && self.ca_file.is_some() {
            "has both ca= and ca-file=. Remove one"
        } else if self.token.is_some() && self.token_file.is_some() {
            "has both a token and token-file=. Remove one"
        } else if self.cert.is_some() != self.key.is_some() {
            "has only one of cert= and key=. A client certificate needs both"
        } else {
            return Ok(());
        };
        Err(format!("the connection string {problem}"))
    }

    /// Returns the text form, with `token` in place of the real token.
    fn format(&self, token: Option<&str>) -> String {
        let hosts = self.addresses.join(",");
        let threads = self.io_threads.map(|threads| format!("io-threads={threads}"));
        if !self.is_tls {
            return match threads {
                Some(threads) => format!("{hosts}?{threads}"),
                None => hosts,
            };
        }

        let hex = |pin: &[u8; 32]| pin.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let pins: Vec<String> = self.fingerprints.iter().map(hex).collect();
        let mut parameters = Vec::new();
        if !pins.is_empty() {
            parameters.push(format!("ca={}", pins.join(",")));
        }
        for (name, file) in [
            ("ca-file", &self.ca_file),
            ("token-file", &self.token_file),
            ("cert", &self.cert),
            ("key", &self.key),
        ] {
            if let Some(file) = file {
                parameters.push(format!("{name}={}", encoded(&file.to_string_lossy())));
            }
        }
        parameters.extend(threads);

        let token = token.map(|token| format!("{token}@")).unwrap_or_default();
        format!("{SCHEME}{token}{hosts}?{}", parameters.join("&"))
    }
}

impl FromStr for ConnectionString {
    type Err = Error;

    fn from_str(text: &str) -> Result<ConnectionString, Error> {
        ConnectionString::parse(text)
    }
}

impl fmt::Display for ConnectionString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format(self.token.as_ref().map(|_| HIDDEN)))
    }
}

impl fmt::Debug for ConnectionString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ConnectionString").field(&self.to_string()).finish()
    }
}

/// Joins items with commas. If the application split a `tercets://` URL at its commas, as it would
/// an address list, this restores the URL.
pub(super) fn joined<A: Into<String>>(items: impl IntoIterator<Item = A>) -> String {
    items.into_iter().map(Into::into).collect::<Vec<String>>().join(",")
}

pub(super) fn invalid(what: String) -> Error {
    Error::Invalid { subject: String::from("connect"), what }
}

/// Reads a token from a file that contains either the bare token or the connection string printed
/// by `tercet auth token create`.
fn read_token(path: &Path) -> Result<String, String> {
    let text = read_text(path)?;
    let token = match unwrapped(&text) {
        text if text.contains("://") => {
            ConnectionString::from_text(text).ok().and_then(|it| it.token)
        }
        text if text.is_empty() || text.contains(char::is_whitespace) => None,
        text => Some(text.to_owned()),
    };
    token.ok_or_else(|| {
        format!("{} must contain one token, or a connection string with a token", path.display())
    })
}

fn strip_scheme(text: &str) -> Option<&str> {
    let (scheme, rest) = text.split_at_checked(SCHEME.len())?;
    scheme.eq_ignore_ascii_case(SCHEME).then_some(rest)
}

/// Returns whether the text seems to contain a Tercet token or a JWT. A misplaced token would parse
/// as a host name or a path, and could then leak to a DNS server or into an error message.
fn has_token(text: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let is_random = |word: &str| word.contains(|c: char| c.is_ascii_uppercase());
    text.split(|c| !is_part(c)).any(|word| {
        (word.starts_with("tercet_") && word.len() >= 50 && is_random(word))
            || (word.starts_with("eyJ") && word.len() >= 20)
    })
}

fn parse_token(text: &str) -> Result<String, String> {
    match decoded(text)? {
        token if token == HIDDEN => Err(String::from(
            "the token is ***, so this string was copied from output that hides it. Use the original",
        )),
        token if token.is_empty() => Err(format!("the token before @ is empty. {FORM}")),
        token if token.contains(char::is_whitespace) => {
            Err(String::from("the token contains white space. Copy it again, as one line"))
        }
        token => Ok(token),
    }
}

/// Parses the addresses after the scheme. Errors never quote an address, because it may be a
/// misplaced token.
fn parse_hosts(hosts: &str) -> Result<Vec<String>, String> {
    let parse = |(number, item): (u32, &str)| {
        let parsed = address(item, PORT).ok().filter(|_| !has_token(item));
        parsed.ok_or_else(|| {
            format!("address {number} of the connection string is malformed. {FORM}")
        })
    };
    (1..).zip(items(hosts)).map(parse).collect::<Result<_, _>>().and_then(some_addresses)
}

fn some_addresses(addresses: Vec<String>) -> Result<Vec<String>, String> {
    if addresses.is_empty() {
        return Err(String::from("no address given. Name at least one node as host:port"));
    }
    Ok(addresses)
}

fn parse_io_threads(text: &str) -> Result<u32, String> {
    let threads = text.parse().ok().filter(|threads| (1..=IO_THREADS_MAX).contains(threads));
    threads.ok_or_else(|| {
        format!("io-threads= must be followed by a number from 1 to {IO_THREADS_MAX}")
    })
}

/// Parses 64 hexadecimal digits. Colons are ignored, because `openssl x509 -fingerprint` prints
/// them.
fn parse_fingerprint(text: &str) -> Result<[u8; 32], String> {
    let digits: Vec<u8> = text.bytes().filter(|digit| *digit != b':').collect();
    let bytes: Option<Vec<u8>> = digits.chunks(2).map(hex_byte).collect();
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| {
        let count = digits.len();
        format!("a fingerprint in ca= must be 64 hexadecimal digits; got {count} characters")
    })
}

fn hex_byte(digits: &[u8]) -> Option<u8> {
    let [high, low] = digits else { return None };
    u8::try_from(char::from(*high).to_digit(16)? * 16 + char::from(*low).to_digit(16)?).ok()
}

fn decoded(text: &str) -> Result<String, String> {
    let wrong = || String::from("the connection string has a malformed % escape. Write % as %25");
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('%') {
        let (digits, after) = after.split_at_checked(2).ok_or_else(wrong)?;
        bytes.extend_from_slice(before.as_bytes());
        bytes.push(hex_byte(digits.as_bytes()).ok_or_else(wrong)?);
        rest = after;
    }

    bytes.extend_from_slice(rest.as_bytes());
    String::from_utf8(bytes).map_err(|_| wrong())
}

fn encoded(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte) {
            out.push(char::from(byte));
        } else {
            write!(out, "%{byte:02X}").expect("writing to a string cannot fail");
        }
    }
    out
}
