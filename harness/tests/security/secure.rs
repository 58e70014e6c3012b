//! A secure cluster for a test, and the ways in which tests talk to it.

use client::{Client, ConnectionString};
use fixture::{Nodes, Setup, program};
use harness::cluster::ask::{Ask, AskError};
use harness::cluster::http::{Answer, Http};
use harness::cluster::{Credentials, Secret, Servers};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;
use wait::TIMEOUT;
use wire::Code;
use wire::auth::{Permission, Quota, Token, TokenHash, Verb};

pub fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_millis() as u64
}

/// Returns every permission on the names under `prefix`.
pub fn everything_under(prefix: &str) -> Vec<Permission> {
    let verbs = Verb::ALL.iter().filter(|verb| verb.takes_prefix());
    verbs.map(|verb| Permission::new(*verb, prefix)).collect()
}

pub fn hash(token: &str) -> TokenHash {
    TokenHash(tls::sha256(token.as_bytes()))
}

pub fn credentials(string: &str) -> Credentials {
    let string = ConnectionString::parse(string).expect("the connection string is valid");
    Credentials::of(&string).expect("its files are valid")
}

/// Replaces a file atomically, as an operator should.
pub fn replace(file: &Path, content: impl AsRef<[u8]>) {
    let new = file.with_extension("new");
    std::fs::write(&new, content)
        .and_then(|()| std::fs::rename(&new, file))
        .expect("the file is written");
}

/// Writes a certificate and its key to `NAME.pem` and `NAME.key`.
pub fn write_pair(dir: &Path, name: &str, (certificate, key): (Vec<u8>, Vec<u8>)) {
    replace(&dir.join(format!("{name}.pem")), certificate);
    replace(&dir.join(format!("{name}.key")), key);
}

/// Returns the standard output and the standard error of a program.
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs `tercet` in `dir`, with `servers` in its environment. The words of `line` are separated by
/// spaces.
pub fn tercet(dir: &Path, servers: &str, line: &str) -> Output {
    let mut command = Command::new(program("tercet"));
    command.current_dir(dir).args(line.split(' ')).env_remove(Servers::VARIABLE);
    command.envs((!servers.is_empty()).then_some((Servers::VARIABLE, servers)));
    command.output().expect("tercet starts")
}

/// Like [`tercet`], but asserts that the command succeeds. Returns its standard output.
#[track_caller]
pub fn tercet_ok(dir: &Path, servers: &str, line: &str) -> String {
    let output = tercet(dir, servers, line);
    assert!(output.status.success(), "tercet {line}: {}", printed(&output));
    String::from_utf8_lossy(&output.stdout).trim().into()
}

/// Returns the node secret's path and the admin credentials that `tercet init` has written into
/// `dir`.
pub fn secret_in(dir: &Path) -> Secret {
    let admin = credentials(&format!("@{}", dir.join("admin.tercet").display()));
    Secret { file: dir.join("node-secret.pem"), admin }
}

/// A cluster that requires TLS and credentials, and was set up with `tercet init`.
pub struct Secure {
    pub cluster: Nodes,
    /// The directory that contains the files written by `tercet init`, and the nodes' logs.
    pub dir: PathBuf,
}

impl Secure {
    pub fn start(mut setup: Setup) -> Secure {
        tercet_ok(setup.dir(), "", "init --dir .");
        setup.config.secret = Some(secret_in(setup.dir()));
        Secure::of(setup.start())
    }

    /// Wraps a running cluster.
    pub fn of(cluster: Nodes) -> Secure {
        Secure { dir: cluster.data_dir().to_owned(), cluster }
    }

    pub fn admin(&self) -> &Credentials {
        self.cluster.credentials()
    }

    /// Adds a principal that may do everything with the names under `NAME/`.
    pub fn tenant(&self, name: &str) -> Credentials {
        self.principal(name, &everything_under(&format!("{name}/")), Quota::default())
    }

    pub fn principal(&self, name: &str, permissions: &[Permission], quota: Quota) -> Credentials {
        self.cluster.add_tenant(name, permissions, quota).expect("it is added")
    }

    /// Gives a principal another token.
    pub fn add_token(&self, name: &str, expires_unix_ms: u64) -> Credentials {
        let token = tls::new_token();
        let stored = Token { hash: hash(&token), expires_unix_ms };
        let changed = self.cluster.change_policy(|policy| {
            policy.named_mut(name).expect("the principal exists").tokens.push(stored);
        });
        changed.expect("the token is added");
        self.admin().with_token(&token)
    }

    /// Revokes a token by running `tercet auth token revoke`.
    pub fn revoke(&self, credentials: &Credentials) {
        self.tool(&format!("auth token revoke {}", hash(credentials.token())));
    }

    pub fn servers(&self, credentials: &Credentials) -> Servers {
        Servers { addresses: self.cluster.addresses(), credentials: credentials.clone() }
    }

    #[track_caller]
    pub fn client(&self, credentials: &Credentials) -> Client {
        self.servers(credentials)
            .config()
            .deadline(TIMEOUT)
            .session_ttl(TIMEOUT)
            .connect()
            .expect("a client connects")
    }

    /// Runs `tercet` as the administrator. The command must succeed.
    #[track_caller]
    pub fn tool(&self, line: &str) -> String {
        tercet_ok(&self.dir, &self.cluster.servers().connection_string(), line)
    }

    /// Connects to a node's client port, and says hello.
    pub fn hello(&self, node: u32, credentials: &Credentials) -> Result<Ask, AskError> {
        let address = self.cluster.addresses()[node as usize - 1];
        let mut ask = Ask::without_hello(address, credentials, TIMEOUT)?;
        ask.greet(credentials, 0, [0; 16], wire::header::PROTOCOL_MAX).map(|_| ask)
    }

    /// Connects to node 1 with these credentials. Returns the error code if the node refuses the
    /// hello, or `None` if it accepts.
    #[track_caller]
    pub fn refusal(&self, credentials: &Credentials) -> Option<Code> {
        code_of(self.hello(1, credentials))
    }

    pub fn http(&self, node: u32, credentials: &Credentials) -> Http {
        let port = self.cluster.nodes()[node as usize - 1].http;
        Http::connect_as(port, credentials, TIMEOUT).expect("the node listens")
    }

    /// Sends one HTTP request to node 1.
    #[track_caller]
    pub fn ask(&self, credentials: &Credentials, line: &str, body: &str) -> Answer {
        self.http(1, credentials).ask(line, body.as_bytes()).expect("the node answers")
    }

    /// Like [`Secure::ask`], but asserts that the response has this status.
    #[track_caller]
    pub fn is(&self, status: u16, credentials: &Credentials, line: &str, body: &str) -> Answer {
        let answer = self.ask(credentials, line, body);
        assert_eq!(answer.status, status, "{line}: {}", answer.body.escape_ascii());
        answer
    }

    /// Writes a CA file, and returns credentials that trust that CA and use the same token as
    /// `credentials`.
    pub fn trusting(&self, name: &str, ca_pem: &[u8], credentials: &Credentials) -> Credentials {
        let file = self.dir.join(name);
        replace(&file, ca_pem);
        let trust = self::credentials(&format!("tercets://localhost?ca-file={}", file.display()));
        trust.with_token(credentials.token())
    }

    /// Returns the `security` object of a node's status.
    pub fn security(&self, node: u32) -> Value {
        self.cluster.status_of(node)["security"].take()
    }

    /// Stops a node gracefully, and starts it with further flags.
    #[track_caller]
    pub fn restart(&mut self, node: u32, flags: &[&str]) {
        let stopped = self.cluster.stop_node(node).expect("the node stops");
        assert!(stopped.is_some_and(|status| status.success()), "node {node}: {stopped:?}");
        self.cluster.restart(node, flags).expect("the node starts");
    }
}

/// Returns the code of an error frame, or `None` for a success. Any other failure fails the test.
#[track_caller]
pub fn code_of<T>(result: Result<T, AskError>) -> Option<Code> {
    match result {
        Ok(_) => None,
        Err(AskError::Refused { code: Some(code), .. }) => Some(code),
        Err(other) => panic!("{other}"),
    }
}
