//! Network addresses, and lists of them.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The default port for clients and nodes.
pub const PORT: u16 = 7400;
/// The default port for HTTP.
pub const HTTP_PORT: u16 = 7480;

/// A host with an optional port. Parsing checks the syntax and resolves no name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Address<'a> {
    text: &'a str,
    host: &'a str,
    port: Option<u16>,
}

impl<'a> Address<'a> {
    /// Parses `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`.
    ///
    /// The brackets around an IPv6 address are optional. Without them, the last group is taken as
    /// the port if the groups before it form a valid address. For example, `::1:7400` is host `::1`
    /// with port 7400.
    ///
    /// # Errors
    /// A message that quotes the text and says what is wrong.
    pub fn parse(text: &'a str) -> Result<Address<'a>, String> {
        let text = text.trim();
        let wrong = |why: &str| format!("{text:?} is not an address: {why}");
        if text.contains("://") {
            return Err(wrong("it is a URL. Write HOST:PORT, without a scheme or a path"));
        }
        if items(text).nth(1).is_some() {
            return Err(wrong("it is a list. Write one HOST:PORT"));
        }

        let (host, port) = split_port(text);
        let is_bare_port = port.is_none() && host.bytes().all(|b| b.is_ascii_digit());
        if host.is_empty() || is_bare_port {
            return Err(wrong("the host is missing. Write HOST:PORT"));
        }

        // A form such as 127.1 needs a port, because without one it is more likely a typing error.
        let is_valid_host =
            is_ipv6(host) || is_name_or_ipv4(host) || (is_loose_ipv4(host) && port.is_some());
        if !is_valid_host {
            return Err(wrong("the host is neither a name nor an IP address. Write HOST:PORT"));
        }

        let port = port.map(str::parse).transpose();
        let port = port.map_err(|_| wrong("the port must be a number up to 65535"))?;
        Ok(Address { text, host: unbracketed(host), port })
    }

    /// The host, without brackets.
    pub fn host(&self) -> &'a str {
        self.host
    }

    /// The host, if it is an IP address.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Returns the port, if the parsed text included one.
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    /// Returns the address as `HOST:PORT`, adding `port` if it has none. An address that already
    /// has a port is returned exactly as it was written, because clusters store and compare
    /// addresses as text.
    pub fn with_default_port(&self, port: u16) -> String {
        match self.port {
            Some(_) => String::from(self.text),
            None if self.host.contains(':') => format!("[{}]:{port}", self.host),
            None => format!("{}:{port}", self.host),
        }
    }
}

/// Parses an address to connect to, and returns it as `HOST:PORT`.
///
/// # Errors
/// Fails if [`Address::parse`] rejects the text, or if the port is 0.
pub fn address(text: &str, default_port: u16) -> Result<String, String> {
    let address = Address::parse(text)?;
    match address.port {
        Some(0) => Err(format!("{text:?} has port 0, where nothing listens. Write HOST:PORT")),
        _ => Ok(address.with_default_port(default_port)),
    }
}

/// Parses a list of node addresses. The port defaults to [`PORT`].
///
/// # Errors
/// The error of [`address`] for the first invalid item.
pub fn addresses(text: &str) -> Result<Vec<String>, String> {
    items(text).map(|item| address(item, PORT)).collect()
}

/// Splits a list into its items, at commas, semicolons and white space.
pub fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c == ';' || c.is_whitespace()).filter(|it| !it.is_empty())
}

/// Splits `text` at its last colon into a host and a port, unless that colon is part of an IPv6
/// address. Validates neither part.
fn split_port(text: &str) -> (&str, Option<&str>) {
    let Some((host, port)) = text.rsplit_once(':') else { return (text, None) };

    // `::1` and `[::1]` are addresses only as a whole. In `::1:7400`, the host is one as well.
    let is_colon_in_address = is_ipv6(text) && !is_ipv6(host);
    if is_colon_in_address { (text, None) } else { (host, Some(port)) }
}

fn unbracketed(host: &str) -> &str {
    host.strip_circumfix('[', ']').unwrap_or(host)
}

/// True for an IPv6 address, with or without brackets and a zone: `[fe80::1%eth0]`.
fn is_ipv6(host: &str) -> bool {
    let host = unbracketed(host);
    let (ip, zone) = host.split_once('%').unwrap_or((host, "0"));
    ip.parse::<Ipv6Addr>().is_ok() && is_name(zone)
}

fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_alphanumeric() || c == '-' || c == '_')
    };
    text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}

fn is_name_or_ipv4(host: &str) -> bool {
    if is_digits_and_dots(host) { host.parse::<Ipv4Addr>().is_ok() } else { is_name(host) }
}

/// True for the short and zero-padded IPv4 forms that the system resolver accepts, such as 127.1.
fn is_loose_ipv4(host: &str) -> bool {
    if !is_digits_and_dots(host) {
        return false;
    }

    match host.split('.').count() {
        ..4 => is_name(host),
        4 => host.split('.').all(|part| part.parse::<u8>().is_ok()),
        _ => false,
    }
}

fn is_digits_and_dots(host: &str) -> bool {
    host.bytes().all(|b| b.is_ascii_digit() || b == b'.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_with_a_port_keeps_its_spelling() {
        let names = ["a:1", "Node_1.example.:7400", "10.0.0.1:65535", "127.1:80"];
        let ipv6 = ["[::1]:7400", "::1:7400", "[fe80::1%2]:1", "fe80::1%eth0:7400"];
        for text in names.into_iter().chain(ipv6) {
            assert_eq!(address(text, 9).as_deref(), Ok(text));
        }
        assert_eq!(Address::parse("::1:7400").unwrap().ip(), Some(Ipv6Addr::LOCALHOST.into()));
    }

    #[test]
    fn a_missing_port_is_the_default() {
        for (text, full) in [
            ("localhost", "localhost:9"),
            (" 10.0.0.1\r\n", "10.0.0.1:9"),
            ("::1", "[::1]:9"),
            ("[::1]", "[::1]:9"),
            ("2001:db8::7", "[2001:db8::7]:9"),
        ] {
            assert_eq!(address(text, 9).as_deref(), Ok(full));
        }
    }

    #[test]
    fn a_malformed_address_is_refused_with_its_cause() {
        for (text, cause) in [
            ("http://a:1", "URL"),
            ("a:1 b:2", "list"),
            ("", "host is missing"),
            (":1", "host is missing"),
            ("7400", "host is missing"),
            ("a:", "the port"),
            ("a:65536", "the port"),
            ("a:1/", "the port"),
            ("a:0", "port 0"),
            ("1=a:1", "neither"),
            ("a:1:2", "neither"),
            ("${HOST}:1", "neither"),
            ("\"a:1\"", "neither"),
            (".svc:1", "neither"),
            ("[a]:1", "neither"),
            ("10.0.0.256:1", "neither"),
            ("10.0.0.1.7400", "neither"),
            ("10.0.0", "neither"),
        ] {
            let error = address(text, 9).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn any_separator_gives_the_same_list() {
        for text in ["a:1,b,c:3", "a:1, b, c:3,", "a:1 b\tc:3", "a:1\r\nb\r\nc:3\r\n", "a:1;b;c:3"]
        {
            assert_eq!(addresses(text).unwrap(), ["a:1", "b:7400", "c:3"], "{text}");
        }
    }
}
