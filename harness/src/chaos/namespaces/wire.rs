//! A link that delays, reorders and loses packets, in both directions.
//!
//! ```text
//!   node's port -- a bridge -- tap A -- vde_switch -- wirefilter -- tap B -- the network's bridge
//! ```
//!
//! User-space programs emulate the link, because not every kernel has netem.
//! Debian's packages are `vde-switch` and `vde-wirefilter`.

use crate::chaos::ChaosError;
use crate::chaos::tool::tool;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

/// The time limit for a program to attach to its tap device.
const START_MAX: Duration = Duration::from_secs(30);
/// The interval for polling the tap device.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The delay and loss of a link.
#[derive(Clone, Copy, Debug)]
pub struct Impairment {
    /// The mean delay.
    pub delay_ms: f64,
    /// The maximum deviation from the mean delay.
    pub jitter_ms: f64,
    /// The percentage of packets that are lost.
    pub loss_percent: f64,
}

impl Impairment {
    /// Halves the delay, jitter and loss, so that two such links in series add up to `self`.
    pub(super) fn half(self) -> Impairment {
        let Impairment { delay_ms, jitter_ms, loss_percent } = self;
        Impairment {
            delay_ms: delay_ms / 2.0,
            jitter_ms: jitter_ms / 2.0,
            loss_percent: loss_percent / 2.0,
        }
    }
}

/// The helper processes that emulate one network link. They end when this value is dropped, or when
/// this process exits and so closes their standard input.
#[derive(Debug)]
pub(super) struct Wire {
    programs: Vec<Child>,
    sockets: PathBuf,
}

impl Wire {
    /// Inserts a link with delay and packet loss between a port and its bridge, in the network
    /// namespace `switch`.
    pub(super) fn insert(
        switch: &str,
        port: &str,
        impairment: Impairment,
    ) -> Result<Wire, ChaosError> {
        let link = |words: &[&str]| tool(&[&["ip", "-n", switch, "link"], words].concat());
        let [a, b, bridge] = ["a", "b", "bridge"].map(|end| format!("{port}{end}"));
        link(&["add", &bridge, "up", "type", "bridge"])?;
        for (tap, bridge) in [(&a, bridge.as_str()), (&b, "bridge0")] {
            tool(&["ip", "-n", switch, "tuntap", "add", tap, "mode", "tap"])?;
            link(&["set", tap, "master", bridge, "up"])?;
        }
        let sockets = std::env::temp_dir().join(format!("{switch}-{port}"));
        let mut wire = Wire { programs: Vec::new(), sockets };
        let sockets = wire.sockets.to_string_lossy().into_owned();
        wire.start(switch, &a, &["vde_switch", "--hub", "--tap", &a, "--sock", &sockets])?;
        let ends = format!("{sockets}:tap://{b}");
        let (delay, loss) = (
            format!("{}+{}", impairment.delay_ms, impairment.jitter_ms),
            impairment.loss_percent.to_string(),
        );
        wire.start(
            switch,
            &b,
            &["wirefilter", "-v", &ends, "--nofifo", "-d", &delay, "-l", &loss],
        )?;
        link(&["set", port, "master", &bridge])?;
        Ok(wire)
    }

    /// Starts a helper program, and waits until the program has attached to its tap device and the
    /// virtual switch is listening.
    fn start(&mut self, switch: &str, tap: &str, words: &[&str]) -> Result<(), ChaosError> {
        let failed = |why| ChaosError::Tool { what: words.join(" "), why };
        let mut command = Command::new("ip");
        command.args(["netns", "exec", switch]).args(words);
        self.programs
            .push(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().map_err(failed)?);
        let carrier = format!("/sys/class/net/{tap}/carrier");
        let is_taken =
            || tool(&["ip", "netns", "exec", switch, "grep", "-q", "1", &carrier]).is_ok();
        let begun = Instant::now();
        while !(self.sockets.join("ctl").exists() && is_taken()) {
            let has_ended = self.programs.iter_mut().any(|it| !matches!(it.try_wait(), Ok(None)));
            if has_ended || begun.elapsed() > START_MAX {
                let why = "it did not take its tap. It comes with vde-switch or vde-wirefilter";
                return Err(failed(io::Error::other(why)));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        // Ignore errors, because a program may already have exited.
        for program in self.programs.iter_mut().rev() {
            let _ = program.kill().and_then(|()| program.wait());
        }
        let _ = fs::remove_dir_all(&self.sockets);
    }
}
