//! `tercet init`: creates and changes the node secret, without contacting a node. The `provision`
//! module does the same for Docker Compose.

mod provision;

pub use provision::provision;

use crate::Done;
use crate::args::init::Init;
use crate::args::{Common, Source};
use crate::files::{self, PRIVATE, PUBLIC, failed};
use crate::output::{Failure, Output, exit};
use client::ConnectionString;
use serde_json::json;
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tls::NodeSecret;
use wire::text::shell_word;

/// Creates a node secret and its files, or changes the existing ones if an option asks for that.
pub fn init(common: &Common, init: &Init, output: &Output) -> Done {
    let is_rotation = init.add_ca || init.promote_ca || init.retire_ca;
    if init.reset_admin || is_rotation {
        let dir = Directory::open(&init.dir)?;
        let mut secret = dir.read_secret()?;
        let instructions = match init.reset_admin {
            true => reset_admin(common, &dir, &mut secret)?,
            false => rotate_ca(init, &dir, &mut secret)?,
        };
        return print_result(&dir, &secret, &instructions, output);
    }

    let addresses = addresses(common)?;
    let dir = Directory::create(&init.dir)?;
    let secret = dir.generate(&addresses, PRIVATE)?;
    print_result(&dir, &secret, &first_steps(&dir), output)
}

/// Prints the files' paths and the CA fingerprints as JSON, or else `instructions`.
fn print_result(dir: &Directory, secret: &NodeSecret, instructions: &str, output: &Output) -> Done {
    let document = json!({
        "node_secret": dir.secret.to_string_lossy(),
        "ca": dir.ca.to_string_lossy(),
        "admin": dir.admin.to_string_lossy(),
        "fingerprints": fingerprints(secret),
    });
    output.result(&document, instructions)?;
    Ok(ExitCode::SUCCESS)
}

fn first_steps(dir: &Directory) -> String {
    let word = |path: &Path| shell_word(path.as_os_str().as_bytes());
    let secret = word(&dir.secret);
    let admin = word(&dir.admin);
    let ca = word(&dir.ca);

    format!(
        "wrote {secret} (secret), {admin} (secret) and {ca}\n\
         1. Copy the node secret to every node, outside its data directory, and start the node with it:\n     \
         tercetd --node-secret {secret} ...\n\
         2. Connect as the administrator:\n     \
         tercet --servers @{admin} status"
    )
}

fn reset_admin(
    common: &Common,
    dir: &Directory,
    secret: &mut NodeSecret,
) -> Result<String, Failure> {
    // Tolerate an unreadable `admin.tercet`: its loss may be the reason for the reset.
    let addresses = match dir.read_admin() {
        Ok(Some(old)) if common.source != Source::CommandLine => old.addresses().to_vec(),
        _ => addresses(common)?,
    };

    let token = secret.reset_admin();
    files::replace(&dir.secret, &secret.to_pem(), PRIVATE)?;
    files::replace(&dir.admin, &admin_line(&addresses, secret, token), PRIVATE)?;

    Ok(format!(
        "wrote a new admin token to {}. Copy {} to every node, which then accepts the new token instead of the old one",
        dir.admin.display(),
        dir.secret.display()
    ))
}

/// Performs one step of a CA rotation: `--add-ca`, `--promote-ca` or `--retire-ca`. Returns the
/// instructions to print.
fn rotate_ca(init: &Init, dir: &Directory, secret: &mut NodeSecret) -> Result<String, Failure> {
    let admin = dir.read_admin()?;

    // The instructions are a numbered list. Step 1 is always to copy the files, and `later_steps`
    // follow it.
    let (headline, later_steps): (&str, &[&str]) = if init.add_ca {
        let has_second_ca = secret.fingerprints().len() > 1;
        if has_second_ca {
            let why = "a rotation is already under way. Continue with --promote-ca, or finish with --retire-ca";
            return Err(Failure::Other(exit::FAILED, why.into()));
        }
        secret.add_ca();
        (
            "added a CA",
            &[
                "Running clients reread @FILE and ca-file. Restart those with a literal string, which needs both fingerprints",
                "When all nodes and clients have the CA, run `tercet init --promote-ca`",
            ],
        )
    } else if init.promote_ca {
        secret.promote_ca()?;
        (
            "the other CA now issues certificates; repeating this command switches back",
            &["When all nodes have it, run `tercet init --retire-ca`"],
        )
    } else {
        secret.retire_ca()?;
        ("retired the CA that did not issue certificates", &["Check `tercet status`"])
    };

    write_rotated_files(dir, secret, admin)?;

    let mut text = format!(
        "{headline}\n1. Copy {} to every node. Clients need {}, or this in their connection string:\n     ca={}",
        dir.secret.display(),
        dir.ca.display(),
        fingerprints(secret).join(",")
    );
    for (number, step) in (2..).zip(later_steps) {
        text += &format!("\n{number}. {step}.");
    }
    Ok(text)
}

/// Writes the files after a change of the CAs. `admin` is the connection string in `admin.tercet`,
/// if that file exists.
fn write_rotated_files(
    dir: &Directory,
    secret: &NodeSecret,
    admin: Option<ConnectionString>,
) -> Result<(), Failure> {
    // Write the node secret last. An interrupted command then leaves it unchanged, so running the
    // command again rewrites all three files consistently.
    files::replace(&dir.ca, &secret.ca_pem(), PUBLIC)?;
    if let Some(admin) = admin
        && !admin.fingerprints().is_empty()
    {
        // This connection string pins the CAs by their fingerprints, so it needs the new ones.
        let admin = admin.with_fingerprints(secret.fingerprints().iter().map(|it| it.0));
        files::replace(&dir.admin, &(admin.reveal() + "\n"), PRIVATE)?;
    }
    files::replace(&dir.secret, &secret.to_pem(), PRIVATE)?;
    Ok(())
}

fn addresses(common: &Common) -> Result<Vec<String>, Failure> {
    let advice =
        |why| format!("{why}. `init` needs the nodes' addresses: --servers HOST,HOST,HOST");
    let connection = common.parse_servers().map_err(|why| Failure::Usage(advice(why)))?;
    Ok(connection.addresses().to_vec())
}

fn fingerprints(secret: &NodeSecret) -> Vec<String> {
    secret.fingerprints().iter().map(ToString::to_string).collect()
}

fn admin_line(addresses: &[String], secret: &NodeSecret, token: String) -> String {
    let pinned = ConnectionString::pinned(addresses, secret.fingerprints().iter().map(|it| it.0));
    pinned.with_token(token).reveal() + "\n"
}

impl From<tls::Error> for Failure {
    fn from(error: tls::Error) -> Failure {
        Failure::Other(exit::FAILED, error.to_string())
    }
}

/// The directory of `node-secret.pem`, `admin.tercet` and `ca.pem`, locked against a concurrent
/// `tercet init`.
struct Directory {
    secret: PathBuf,
    admin: PathBuf,
    ca: PathBuf,
    _lock: File,
}

impl Directory {
    fn create(path: &Path) -> Result<Directory, Failure> {
        let created = DirBuilder::new().recursive(true).mode(0o755).create(path);
        created.map_err(|why| failed(path, &why))?;
        Directory::open(path)
    }

    fn open(path: &Path) -> Result<Directory, Failure> {
        let lock = File::open(path).map_err(|why| failed(path, &why))?;

        // Continue if locking fails, because some network file systems cannot lock a directory.
        // Each file is still written atomically.
        let _unsupported = lock.lock();

        let file = |name: &str| path.strip_prefix(".").unwrap_or(path).join(name);
        Ok(Directory {
            secret: file("node-secret.pem"),
            admin: file("admin.tercet"),
            ca: file("ca.pem"),
            _lock: lock,
        })
    }

    /// Writes all three files or none. `mode` sets the permissions of the node secret and of
    /// `admin.tercet`.
    fn generate(&self, addresses: &[String], mode: u32) -> Result<NodeSecret, Failure> {
        let paths = [&self.secret, &self.admin, &self.ca];
        if let Some(path) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
            let why = format!(
                "{} already exists, and nothing was written. Choose another --dir, or use --reset-admin if the admin token is lost",
                path.display()
            );
            return Err(Failure::Other(exit::FAILED, why));
        }

        let (secret, token) = NodeSecret::generate();

        // Write the node secret last, so that no node starts with a secret whose admin token was
        // never saved.
        let contents = [
            (&self.admin, admin_line(addresses, &secret, token), mode),
            (&self.ca, secret.ca_pem(), PUBLIC),
            (&self.secret, secret.to_pem(), mode),
        ];
        for (index, (path, text, mode)) in contents.iter().enumerate() {
            if let Err(failure) = files::create(path, text, *mode) {
                // Remove the files that were already written.
                for (written, ..) in &contents[..index] {
                    drop(fs::remove_file(written));
                }
                return Err(failure);
            }
        }
        Ok(secret)
    }

    fn read_secret(&self) -> Result<NodeSecret, Failure> {
        let path = self.secret.display();
        let bytes = fs::read(&self.secret).map_err(|why| {
            Failure::Other(
                exit::FAILED,
                format!("{path}: {why}. Pass --dir with a copy of the nodes' secret"),
            )
        })?;
        NodeSecret::from_bytes(&bytes)
            .map_err(|why| Failure::Other(exit::FAILED, format!("{path}: {why}")))
    }

    fn read_admin(&self) -> Result<Option<ConnectionString>, Failure> {
        match fs::read_to_string(&self.admin) {
            Ok(text) => ConnectionString::parse(text.trim()).map(Some).map_err(|why| {
                Failure::Other(exit::FAILED, format!("{}: {why}", self.admin.display()))
            }),
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
            Err(why) => Err(failed(&self.admin, &why)),
        }
    }
}
