//! The setting `otlp`: the URL of an OpenTelemetry collector.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The default port of OTLP over HTTP.
const PORT: u16 = 4318;
/// The default URL path to which trace spans are sent.
const PATH: &str = "/v1/traces";

/// A collector's URL.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Collector {
    /// The collector's address, as `host:port`.
    pub address: String,
    /// The URL path to which spans are posted.
    pub path: String,
}

impl FromStr for Collector {
    type Err = String;

    /// Parses `http://HOST[:PORT][/PATH]`. A missing port or path gets OTLP's default.
    fn from_str(url: &str) -> Result<Collector, String> {
        let wrong = |why: &str| format!("{url:?} {why}; write http://HOST:{PORT}");
        let uri: hyper::Uri = url.parse().map_err(|_| wrong("is not a URL"))?;
        let (Some("http"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(wrong("is not a plain HTTP URL, the only kind supported"));
        };

        let host = authority.host();
        let port = authority.port_u16();
        let address = format!("{host}:{}", port.unwrap_or(PORT));

        // With credentials or an invalid port, the authority is neither `HOST` nor `HOST:PORT`.
        let is_plain_authority = authority.as_str() == host || authority.as_str() == address;
        if host.is_empty() || !is_plain_authority {
            return Err(wrong("must have a host, an optional valid port and no credentials"));
        }
        if uri.query().is_some() {
            return Err(wrong(
                "has a query string, which would be exposed in the status and the log",
            ));
        }

        let path = if uri.path() == "/" { PATH } else { uri.path() };
        Ok(Collector { address, path: path.to_owned() })
    }
}

impl fmt::Display for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}{}", self.address, self.path)
    }
}

impl TryFrom<String> for Collector {
    type Error = String;

    fn try_from(url: String) -> Result<Collector, String> {
        url.parse()
    }
}

impl From<Collector> for String {
    fn from(collector: Collector) -> String {
        collector.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gets_the_usual_port_and_path_or_is_refused() {
        let read = |url: &str| url.parse::<Collector>().map(String::from);
        assert_eq!(read("http://jaeger").unwrap(), "http://jaeger:4318/v1/traces");
        assert_eq!(read("http://[::1]:9/").unwrap(), "http://[::1]:9/v1/traces");
        assert_eq!(read("http://a:80/otlp/v1/traces").unwrap(), "http://a:80/otlp/v1/traces");
        for url in [
            "",
            "a:4318",
            "https://a",
            "http://me:word@a",
            "http://a:99999",
            "http://:1",
            "http://a/?key=b",
        ] {
            assert!(read(url).unwrap_err().contains("write http://HOST:4318"), "{url}");
        }
    }
}
