//! `tercet profile` asks a node for a CPU profile, and saves it.
//!
//! The profile comes from the node's HTTP port, whose address is in the node's status.

use crate::Done;
use crate::args::Common;
use crate::args::profile::{Format, Profile};
use crate::files;
use crate::http::{Endpoint, Limits};
use crate::output::{Failure, Output, exit};
use serde_json::{Value, json};
use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use wire::text::Readable;

/// The maximum size of a profile, in bytes.
const PROFILE_BYTES_MAX: u64 = 256 << 20;
/// The time that a busy node may take to render and send a profile, in addition to `--deadline`.
const RENDERING_MAX: Duration = Duration::from_secs(30);

pub fn profile(common: &Common, asked: &Profile, output: &Output) -> Done {
    let Profile { node, seconds, .. } = *asked;
    let implied = || asked.output.as_deref().and_then(Format::of_file);
    let format = asked.format.or_else(implied).unwrap_or(Format::Svg);
    let file = asked.output.clone().unwrap_or_else(|| default_file(node, format));
    let is_piped = file == Path::new("-");
    match is_piped {
        true => check_standard_output(format, output)?,
        false => check_file(&file)?,
    }

    let (endpoint, prefix) = match &asked.http {
        Some(url) => Endpoint::parse(url, &common.transport)
            .map_err(|why| Failure::Usage(format!("invalid --http: {why}")))?,
        None => (find_endpoint(common, node)?, ""),
    };
    output.progress(&format!("profiling node {node} for {seconds} s"));
    let fetched = fetch(common, &endpoint, prefix, asked, format);
    output.progress("");
    let bytes = fetched?;
    if bytes.is_empty() {
        output.note(&format!("the profile has no samples, because node {node} was idle"))?;
    }

    if is_piped {
        output.bytes(&Value::Null, &bytes, "")?;
        return Ok(ExitCode::SUCCESS);
    }

    std::fs::write(&file, &bytes).map_err(|why| files::failed(&file, &why))?;
    let document = json!({
        "node": node,
        "seconds": seconds,
        "format": format.name(),
        "file": file.to_string_lossy(),
        "bytes": bytes.len(),
    });
    let text = format!("wrote a {seconds} s profile of node {node} to {}", file.display());
    output.result(&document, &text)?;
    Ok(ExitCode::SUCCESS)
}

impl Format {
    fn of_file(path: &Path) -> Option<Format> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        match name.trim_end_matches(".gz").rsplit_once('.')? {
            (_, "svg") => Some(Format::Svg),
            (_, "pb" | "pprof" | "prof") => Some(Format::Pprof),
            (_, "folded" | "txt") => Some(Format::Folded),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Format::Svg => "svg",
            Format::Pprof => "pprof",
            Format::Folded => "folded",
        }
    }
}

fn default_file(node: u32, format: Format) -> PathBuf {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = jiff::Timestamp::from_second(since_epoch.as_secs().cast_signed()).unwrap_or_default();
    let extension = if format == Format::Pprof { "pb" } else { format.name() };
    format!("tercet-node-{node}-{}.{extension}", now.strftime("%Y%m%dT%H%M%SZ")).into()
}

fn check_standard_output(format: Format, output: &Output) -> Result<(), Failure> {
    if output.json {
        let why = "--json and --output - both use standard output. Specify a file";
        return Err(Failure::Usage(why.into()));
    }
    if format == Format::Pprof && io::stdout().is_terminal() {
        let why = "cannot write a binary profile to a terminal. Redirect standard output, or specify a file";
        return Err(Failure::Usage(why.into()));
    }
    Ok(())
}

/// Fails if `file` cannot be written, so that the user does not wait for a profile in vain.
fn check_file(file: &Path) -> Result<(), Failure> {
    if file.is_dir() {
        let why = format!("{} is a directory. Give --output the path of a file", file.display());
        return Err(Failure::Usage(why));
    }

    let extension = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    if matches!(&*extension, "png" | "jpg" | "jpeg" | "pdf") {
        let why = format!("a profile cannot be saved as .{extension}. For a picture, use .svg");
        return Err(Failure::Usage(why));
    }

    let directory = file.parent().filter(|it| !it.as_os_str().is_empty());
    let changed = if file.exists() { file } else { directory.unwrap_or(Path::new(".")) };
    rustix::fs::access(changed, rustix::fs::Access::WRITE_OK)
        .map_err(|why| files::failed(file, &why.into()))
}

/// Returns the HTTP port that a node reports in its status.
fn find_endpoint(common: &Common, id: u32) -> Result<Endpoint, Failure> {
    let nodes = common.transport.topology(&common.servers)?.nodes;
    let Some(node) = nodes.iter().find(|node| node.id == id) else {
        let ids = Vec::from_iter(nodes.iter().map(|node| node.id.to_string())).join(", ");
        let why = format!("the cluster has no node {id}. Its nodes are {ids}");
        return Err(Failure::Other(exit::FAILED, why));
    };

    let probed = common.transport.probe(&node.address).map_err(|why| match Failure::from(why) {
        failure if failure.status() == exit::UNAVAILABLE => {
            let address = node.address.readable();
            let why = format!("node {id} does not answer at {address}. Check `tercet status`");
            Failure::Other(exit::UNAVAILABLE, why)
        }
        failure => failure,
    })?;
    let status = probed.status.unwrap_or_default();
    let status: Value = serde_json::from_str(&status).unwrap_or_default();
    let Some(listen) = status["http"].as_str().and_then(|it| it.parse::<SocketAddr>().ok()) else {
        let why = format!("node {id} does not report its HTTP address. Specify it with --http");
        return Err(Failure::Other(exit::FAILED, why));
    };

    // Verify the certificate against the advertised host, as on the node's native port.
    let parsed = Endpoint::parse(&node.address, &common.transport);
    let (mut endpoint, _) = parsed.map_err(|why| Failure::Other(exit::FAILED, why))?;
    endpoint.address = match endpoint.address.rsplit_once(':') {
        Some((host, _)) if listen.ip().is_unspecified() => format!("{host}:{}", listen.port()),
        _ => listen.to_string(),
    };
    Ok(endpoint)
}

/// Requests the profile. `prefix` is the path under which a proxy serves the node, or empty.
fn fetch(
    common: &Common,
    endpoint: &Endpoint,
    prefix: &str,
    asked: &Profile,
    format: Format,
) -> Result<Vec<u8>, Failure> {
    let Profile { node, seconds, .. } = *asked;
    let address = &endpoint.address;
    let path = |rest: &str| {
        format!("{}/{rest}", prefix.trim_end_matches('/')).trim_start_matches('/').to_owned()
    };

    // Try a quick request first, so that a wrong address fails before the profile's long deadline.
    let limits = Limits { deadline: common.deadline, bytes_max: PROFILE_BYTES_MAX };
    endpoint.get(&path("livez"), limits).map_err(|why| {
        let why = format!(
            "cannot reach the HTTP port of node {node} at {address}: {why}. Run this command on the node's host, or give --http an address that leads to that port"
        );
        Failure::Other(exit::UNAVAILABLE, why)
    })?;

    let query = format!("node={node}&seconds={seconds}&format={}", format.name());
    let deadline = common.deadline.saturating_add(Duration::from_secs(seconds) + RENDERING_MAX);
    let failed = |status, why| Failure::Other(status, format!("{address}: {why}"));
    let response = endpoint
        .get(&path(&format!("v1/cluster/profile?{query}")), Limits { deadline, ..limits })
        .map_err(|why| failed(exit::UNAVAILABLE, why))?;

    match response.status() {
        404 => {
            let why = format!("node {node} has no profiler. Upgrade it, or profile it with perf");
            Err(failed(exit::FAILED, why))
        }
        503 => response.into_body().map_err(|why| failed(exit::UNAVAILABLE, why)),
        _ => response.into_body().map_err(|why| failed(exit::FAILED, why)),
    }
}
