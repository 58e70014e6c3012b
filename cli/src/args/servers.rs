//! Resolves `--servers` or `TERCET_SERVERS` into addresses and credentials.
//!
//! This happens after clap, because clap's errors repeat the value, which may contain a token.

use super::Common;
use client::ConnectionString;

/// The origin of the value of `--servers`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Source {
    #[default]
    Default,
    Environment,
    CommandLine,
}

/// The raw value of one `--servers` option. `Debug` hides it, because it may contain a token.
#[derive(Clone)]
pub struct Given(String);

impl From<String> for Given {
    fn from(text: String) -> Given {
        Given(text)
    }
}

impl std::fmt::Debug for Given {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl Common {
    /// Fails if the command line contains a token, which other users can read in the process list.
    pub fn check_no_token(&self) -> Result<(), String> {
        // In a connection string, an `@` appears before the hosts only if there is a token. Search
        // for the `@` instead of parsing, so that a token in a malformed string is also detected.
        let has_token = |Given(text): &Given| {
            let before_parameters = text.split('?').next().unwrap_or_default();
            !text.trim_start().starts_with('@') && before_parameters.contains('@')
        };

        match self.source == Source::CommandLine && self.given.iter().any(has_token) {
            true => Err(String::from(
                "--servers contains a token, which other users can read in the process list. Put the connection string in a file and pass --servers @FILE, or set TERCET_SERVERS",
            )),
            false => Ok(()),
        }
    }

    /// Parses the value of `--servers`. A value of the form `@FILE` is read from that file.
    pub fn parse_servers(&self) -> Result<ConnectionString, String> {
        let given: Vec<&str> = self.given.iter().map(|Given(text)| text.trim()).collect();
        let is_whole = |text: &&str| text.starts_with('@') || text.starts_with("tercets://");
        if given.len() > 1 && given.iter().any(is_whole) {
            return Err(self.invalid("a connection string or @FILE must be the only --servers"));
        }
        if given.iter().any(|text| wire::text::items(text).next().is_none()) {
            return Err(self.invalid("the list is empty. Name at least one node as HOST:PORT"));
        }

        ConnectionString::parse(&given.join(",")).map_err(|error| self.invalid(reason(error)))
    }

    /// Sets the addresses and the transport from `--servers`. An `@FILE` is read only once, because
    /// it may be a pipe.
    pub fn resolve(&mut self) -> Result<(), String> {
        let connection = self.parse_servers()?;
        self.transport = connection.transport().map_err(|error| self.invalid(reason(error)))?;
        self.servers = connection.addresses().to_vec();
        self.connection = Some(connection);
        Ok(())
    }

    fn invalid(&self, why: impl std::fmt::Display) -> String {
        match self.source {
            Source::Environment => format!("invalid TERCET_SERVERS (--servers): {why}"),
            Source::CommandLine | Source::Default => format!("invalid --servers: {why}"),
        }
    }
}

fn reason(error: client::Error) -> String {
    match error {
        client::Error::Invalid { what, .. } => what,
        other => other.to_string(),
    }
}
