//! The security settings: their validation, and the loading of the files that they name.

use super::{Config, ConfigError, SecurityMode, Settings, invalid};
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use wire::text::{self, Address};

/// The validated security settings. They contain the paths of secret files, but not the secrets
/// themselves.
#[derive(Clone, PartialEq, Debug)]
pub struct SecurityConfig {
    /// The security mode. Open mode ignores all the files below except the audit log.
    pub mode: SecurityMode,
    /// True if the operator set the mode. Otherwise the mode is `Required` with a node secret, and
    /// `Open` without one.
    pub is_explicit: bool,
    /// The path of the node secret. It is set unless the mode is open.
    pub node_secret: Option<PathBuf>,
    /// Further host names and addresses for the node's own certificate.
    pub names: Vec<String>,
    /// The operator's certificate chain, and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The CAs that issue client certificates.
    pub client_ca: Option<PathBuf>,
    /// The JWKS file, the issuer and the audience of accepted JWTs.
    pub jwt: Option<(PathBuf, String, String)>,
    /// The audit log's file.
    pub audit_log: Option<PathBuf>,
}

impl SecurityConfig {
    /// Collects the security settings, and checks that those which belong together are all set.
    pub(super) fn resolve(s: &Settings) -> Result<SecurityConfig, ConfigError> {
        let names = names(s.tls_names.as_deref().unwrap_or_default())?;
        let certificate = certificate_settings(s)?;
        let jwt = jwt_settings(s)?;
        check_node_secret(s)?;

        let default_mode =
            if s.node_secret.is_some() { SecurityMode::Required } else { SecurityMode::Open };
        Ok(SecurityConfig {
            mode: s.security.unwrap_or(default_mode),
            is_explicit: s.security.is_some(),
            node_secret: s.node_secret.clone(),
            names,
            certificate,
            client_ca: s.client_ca.clone(),
            jwt,
            audit_log: s.audit_log.clone(),
        })
    }

    /// Returns a warning if TLS settings are given but ignored because the security mode is open.
    pub(super) fn ignored(&self) -> Option<String> {
        let settings = [
            ("node-secret", self.node_secret.is_some()),
            ("tls-names", !self.names.is_empty()),
            ("tls-cert", self.certificate.is_some()),
            ("client-ca", self.client_ca.is_some()),
            ("jwt-keys", self.jwt.is_some()),
        ];
        let given = settings.iter().filter(|(_, is_set)| *is_set);
        let given: Vec<_> = given.map(|(key, _)| *key).collect();

        (self.mode == SecurityMode::Open && !given.is_empty()).then(|| {
            format!(
                "security is open, so the node uses no TLS and ignores {}. To use TLS, set --node-secret, and --security optional or required",
                given.join(", ")
            )
        })
    }

    /// Refuses private keys inside the data directory, where a copy of the disk would include them.
    pub(super) fn check_outside(&self, data_dir: &Path) -> Result<(), ConfigError> {
        let tls_key = self.certificate.as_ref().map(|(_, key)| key);
        for (key, file) in [("node-secret", self.node_secret.as_ref()), ("tls-key", tls_key)] {
            if let Some(file) = file
                && self.mode != SecurityMode::Open
                && resolved(file).starts_with(resolved(data_dir))
            {
                let why = format!(
                    "{key} {file:?} is inside the data directory {data_dir:?}, so every copy of the data would include a private key. Move the file elsewhere, such as to /etc/tercet"
                );
                return Err(invalid(key, why));
            }
        }
        Ok(())
    }

    /// Converts this configuration back to `Settings`, leaving all non-security settings unset.
    pub(super) fn settings(&self) -> Settings {
        let (tls_cert, tls_key) = self.certificate.clone().unzip();
        Settings {
            security: Some(self.mode),
            node_secret: self.node_secret.clone(),
            tls_names: (!self.names.is_empty()).then(|| self.names.join(",")),
            tls_cert,
            tls_key,
            client_ca: self.client_ca.clone(),
            jwt_keys: self.jwt.clone().map(|(keys, ..)| keys),
            jwt_issuer: self.jwt.clone().map(|(_, issuer, _)| issuer),
            jwt_audience: self.jwt.clone().map(|(.., audience)| audience),
            audit_log: self.audit_log.clone(),
            ..Settings::default()
        }
    }
}

impl Config {
    /// Loads the node secret, certificates and keys. Returns `None` in open mode.
    ///
    /// # Errors
    /// [`ConfigError::Security`] if a file is unreadable or invalid.
    pub fn load_security(&self) -> Result<Option<Arc<tls::Security>>, ConfigError> {
        let config = &self.security;
        let secret = config.node_secret.clone().filter(|_| config.mode != SecurityMode::Open);
        let Some(node_secret) = secret else { return Ok(None) };

        let jwt = |(keys, issuer, audience)| tls::JwtSettings { keys, issuer, audience };
        let settings = tls::Settings {
            required: config.mode == SecurityMode::Required,
            node_secret,
            names: self.certificate_names(),
            certificate: config.certificate.clone(),
            client_ca: config.client_ca.clone(),
            jwt: config.jwt.clone().map(jwt),
        };

        let security = tls::Security::load(settings, self.node.0).map_err(ConfigError::Security)?;
        Ok(Some(Arc::new(security)))
    }

    /// Returns a warning if anonymous callers can access the node from other hosts.
    pub fn exposure(&self) -> Option<String> {
        let mode = self.security.mode;
        let ports = [self.listen, self.http];
        let exposed =
            ports.iter().chain(&self.resp).filter(|it| !it.ip().to_canonical().is_loopback());
        let exposed = exposed.map(SocketAddr::to_string).collect::<Vec<_>>().join(" or ");

        let remedy = match mode {
            SecurityMode::Open => "Run `tercet init`, and start each node with --node-secret",
            SecurityMode::Optional => "Once every client has a token, set --security required",
            SecurityMode::Required => return None,
        };
        (!exposed.is_empty()).then(|| {
            format!(
                "security is {mode}: anyone who can reach {exposed} can read and change all data without a credential. {remedy}"
            )
        })
    }

    /// The names under which clients may reach this node.
    fn certificate_names(&self) -> Vec<String> {
        let advertised = self.advertised(self.listen);
        let host = Address::parse(&advertised).ok().map(|it| it.host().to_owned());
        let bound = [self.listen, self.http].into_iter().chain(self.resp).map(|it| it.ip());
        let bound = bound.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
        let local = ["localhost", "127.0.0.1", "::1"].map(String::from);

        let mut names = Vec::new();
        for name in host.into_iter().chain(bound).chain(local).chain(self.security.names.clone()) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }
}

fn names(list: &str) -> Result<Vec<String>, ConfigError> {
    let name = |name: &str| {
        let labels = name.strip_prefix("*.").unwrap_or(name);
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|it| it.is_ascii_alphanumeric() || matches!(it, b'-' | b'_'))
        };

        if name.parse::<std::net::IpAddr>().is_ok() || labels.split('.').all(is_label) {
            return Ok(name.to_owned());
        }

        let why = format!(
            "tls-names lists {name:?}, which is neither a host name nor an IP address. Write it without a scheme or a port"
        );
        Err(invalid("tls-names", why))
    };

    text::items(list).map(name).collect()
}

/// Checks that the settings in `group` are either all set or all unset.
fn all_or_none(group: &[(&'static str, bool)]) -> Result<(), ConfigError> {
    let first = |wanted: bool| group.iter().find(|(_, is_set)| *is_set == wanted);
    match (first(true), first(false)) {
        (Some((set, _)), Some((unset, _))) => {
            Err(invalid(set, format!("{set} is set, but {unset} is not. Pass --{unset} too")))
        }
        _ => Ok(()),
    }
}

/// Returns the operator's certificate chain and key, which must be set together or not at all.
fn certificate_settings(s: &Settings) -> Result<Option<(PathBuf, PathBuf)>, ConfigError> {
    all_or_none(&[("tls-cert", s.tls_cert.is_some()), ("tls-key", s.tls_key.is_some())])?;
    Ok(s.tls_cert.clone().zip(s.tls_key.clone()))
}

/// Returns the JWKS file, the issuer and the audience, which must be set together or not at all.
fn jwt_settings(s: &Settings) -> Result<Option<(PathBuf, String, String)>, ConfigError> {
    all_or_none(&[
        ("jwt-keys", s.jwt_keys.is_some()),
        ("jwt-issuer", s.jwt_issuer.is_some()),
        ("jwt-audience", s.jwt_audience.is_some()),
    ])?;
    Ok(match (&s.jwt_keys, &s.jwt_issuer, &s.jwt_audience) {
        (Some(keys), Some(issuer), Some(audience)) => {
            Some((keys.clone(), issuer.clone(), audience.clone()))
        }
        _ => None,
    })
}

/// Refuses a secure mode, or a certificate or JWT keys, without a node secret. Otherwise a
/// forgotten secret would silently switch TLS off. An explicit `--security open` needs no secret.
fn check_node_secret(s: &Settings) -> Result<(), ConfigError> {
    if s.node_secret.is_some() || s.security == Some(SecurityMode::Open) {
        return Ok(());
    }

    let needs_secret = [
        ("security", s.security.is_some()),
        ("client-ca", s.client_ca.is_some()),
        ("tls-cert", s.tls_cert.is_some()),
        ("jwt-keys", s.jwt_keys.is_some()),
    ];
    let Some((key, _)) = needs_secret.into_iter().find(|(_, is_set)| *is_set) else {
        return Ok(());
    };
    let why = format!(
        "{key} needs a node secret, with which the nodes authenticate each other. Run `tercet init` once for the cluster, and pass --node-secret FILE"
    );
    Err(invalid(key, why))
}

/// Makes `path` absolute, and resolves symbolic links in the part of it that exists.
fn resolved(path: &Path) -> PathBuf {
    let mut real = PathBuf::new();
    for part in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        if part == Component::ParentDir {
            real.pop();
        } else {
            real.push(part);
            real = real.canonicalize().unwrap_or(real);
        }
    }
    real
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Arguments;
    use clap::Parser;
    use node::testing::TempDir;

    fn resolve(flags: &str) -> Result<Config, String> {
        let line = format!("tercetd {flags}");
        let settings = Arguments::try_parse_from(line.split_whitespace()).unwrap().settings;
        Config::resolve(settings).map_err(|why| why.to_string())
    }

    #[test]
    fn a_node_secret_makes_security_required_unless_a_mode_is_given() {
        for (flags, mode) in [
            ("", SecurityMode::Open),
            ("--node-secret /s", SecurityMode::Required),
            ("--node-secret /s --security optional", SecurityMode::Optional),
            ("--node-secret /s --security open", SecurityMode::Open),
        ] {
            assert_eq!(resolve(flags).unwrap().security.mode, mode, "{flags}");
        }
    }

    #[test]
    fn tls_settings_that_open_mode_ignores_are_warned_of() {
        let warnings = |flags| resolve(flags).unwrap().warnings.concat();
        assert!(warnings("--tls-names a.example").contains("ignores tls-names."));
        let open = warnings("--security open --node-secret /s --client-ca /c");
        assert!(open.contains("ignores node-secret, client-ca."), "{open}");
        assert_eq!(warnings("--node-secret /s --tls-names a.example") + &warnings(""), "");
    }

    #[test]
    fn an_incomplete_set_of_settings_is_refused_with_the_missing_one() {
        for (flags, missing) in [
            ("--security required", "--node-secret"),
            ("--tls-cert /c --tls-key /k", "--node-secret"),
            ("--client-ca /c", "--node-secret"),
            ("--node-secret /s --tls-cert /c", "--tls-key"),
            ("--node-secret /s --jwt-keys /k --jwt-issuer i", "--jwt-audience"),
            ("--node-secret /s --tls-names a.example:7400", "without a scheme or a port"),
        ] {
            let why = resolve(flags).unwrap_err();
            assert!(why.contains(missing), "{flags}: {why}");
        }
    }

    #[test]
    fn a_node_secret_inside_the_data_directory_is_refused_however_it_is_spelt() {
        let dir = TempDir::new();
        std::fs::create_dir(dir.path().join("data")).unwrap();
        std::os::unix::fs::symlink("data", dir.path().join("link")).unwrap();
        let at = dir.path().display();
        let with = |file| resolve(&format!("--data-dir {at}/data --node-secret {at}/{file}"));
        for file in ["data/s.pem", "link/s.pem", "other/../data/new/s.pem"] {
            assert!(with(file).unwrap_err().contains("inside the data directory"), "{file}");
        }
        for file in ["s.pem", "data-keys/s.pem", "data/../s.pem"] {
            assert!(with(file).is_ok(), "{file}");
        }
    }

    #[test]
    fn only_anonymous_access_from_other_hosts_is_warned_of() {
        let warning = |flags: &str| resolve(flags).unwrap().exposure();
        assert_eq!(warning(""), None);
        assert_eq!(warning("--http 0.0.0.0 --node-secret /s"), None);
        assert!(warning("--http 0.0.0.0").unwrap().contains("0.0.0.0:7480"));
        let optional = warning("--advertise a --node-secret /s --security optional").unwrap();
        assert!(optional.contains("0.0.0.0:7400") && optional.contains("--security required"));
    }

    #[test]
    fn the_certificate_names_the_advertised_host_and_loopback_once_each() {
        let config = resolve("--advertise a.example --tls-names lb.example,a.example").unwrap();
        let names = ["a.example", "127.0.0.1", "localhost", "::1", "lb.example"];
        assert_eq!(config.certificate_names(), names);
    }
}
