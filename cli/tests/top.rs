//! Tests of `tercet top` on a terminal.

use crate::fake::Fake;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::tcgetattr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

#[test]
fn the_terminal_is_given_back_after_q_and_after_a_signal() {
    for signal in [None, Some(Signal::TERM)] {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC);
        let mut terminal = File::from(terminal.unwrap());
        grantpt(&terminal).and_then(|()| unlockpt(&terminal)).unwrap();
        let path = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
        let side = || File::options().read(true).write(true).open(&path).unwrap();
        let modes = |terminal: &File| tcgetattr(terminal).unwrap().local_modes;
        let (fake, before) = (Fake::new(1, 1), modes(&terminal));
        let mut tool = Command::new(env!("CARGO_BIN_EXE_tercet"))
            .args(["--servers", &fake.addresses().join(","), "top", "--every", "1h"])
            .env("TERM", "xterm")
            .stdin(side())
            .stdout(side())
            .spawn()
            .unwrap();

        assert!(read_until(&mut terminal, "q quits").contains("\x1b[?1049h"));
        assert_ne!(modes(&terminal), before);
        match signal {
            None => terminal.write_all(b"q").unwrap(),
            Some(signal) => kill_process(Pid::from_child(&tool), signal).unwrap(),
        }
        read_until(&mut terminal, "\x1b[?25h\x1b[?1049l");
        let status = tool.wait().unwrap();
        assert_eq!(status.signal(), signal.map(Signal::as_raw));
        assert_eq!(status.success(), signal.is_none());
        assert_eq!(modes(&terminal), before);
    }
}

/// Reads the terminal's output up to `end`. Panics if the tool exits first.
fn read_until(terminal: &mut File, end: &str) -> String {
    let mut shown = String::new();
    while !shown.ends_with(end) {
        let mut byte = [0];
        terminal.read_exact(&mut byte).unwrap_or_else(|e| panic!("{e} after {shown:?}"));
        shown.push(char::from(byte[0]));
    }
    shown
}
