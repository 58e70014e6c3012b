//! Full-screen display. The terminal is restored when the user presses `q`, before a signal
//! terminates the process, and while the process is suspended.

use super::text;
use crate::output::{Failure, Output};
use crate::signals::{ENDING, end_by, not_ignored};
use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use serde_json::Value;
use signal_hook::consts::{SIGTSTP, SIGWINCH};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::io::{self, IsTerminal, Read, Write};
use std::sync::mpsc::{SyncSender, sync_channel};

/// Switches to the alternate screen, hides the cursor and disables line wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
/// Undoes [`ENTER`].
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// The assumed height of a terminal that does not report its size.
const HEIGHT: usize = 24;

enum Event {
    Frame(Value),
    Signal(i32),
    Quit,
}

/// True if standard input and output are a terminal that supports a full-screen display.
pub fn is_available() -> bool {
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    io::stdin().is_terminal() && io::stdout().is_terminal() && !is_dumb
}

/// Displays frames until q is pressed. A separate thread computes them, so that an unresponsive
/// node does not delay key presses.
pub fn show(
    frames: impl Iterator<Item = Value> + Send + 'static,
    output: &Output,
) -> Result<(), Failure> {
    let mut signals = Signals::new(not_ignored(&[&ENDING[..], &[SIGTSTP, SIGWINCH]].concat())?)?;
    let mut screen = Screen::enter()?;

    // Frames, signals and the keyboard each have a thread that sends to this channel.
    let (sender, events) = sync_channel(0);
    forward(&sender, frames.map(Event::Frame));
    forward(&sender, std::iter::from_fn(move || signals.forever().next()).map(Event::Signal));
    forward(&sender, std::iter::once_with(await_quit));

    let mut frame = None;
    loop {
        screen.draw(frame.as_ref(), output)?;
        match events.recv().expect("a sender is kept here") {
            Event::Frame(newer) => frame = Some(newer),
            Event::Quit => return Ok(()),
            // The next iteration draws the frame at the terminal's new size.
            Event::Signal(SIGWINCH) => {}
            // Restore the terminal, suspend this process, and continue here when it is resumed.
            Event::Signal(SIGTSTP) => {
                drop(screen);
                emulate_default_handler(SIGTSTP)?;
                screen = Screen::enter()?;
            }
            Event::Signal(signal) => {
                drop(screen);
                end_by(signal);
            }
        }
    }
}

/// Forwards events from a new thread, until the receiver is dropped.
fn forward(to: &SyncSender<Event>, mut events: impl Iterator<Item = Event> + Send + 'static) {
    let to = to.clone();
    std::thread::spawn(move || events.try_for_each(|event| to.send(event)));
}

/// Blocks until the user presses `q` or the terminal closes.
fn await_quit() -> Event {
    let mut keys = io::stdin().lock().bytes().map_while(Result::ok);
    keys.find(|key| key.eq_ignore_ascii_case(&b'q'));
    Event::Quit
}

/// A guard that keeps the terminal in full-screen mode.
struct Screen {
    before: Termios,
}

impl Screen {
    /// Disables line buffering and echo. Ctrl-C and Ctrl-Z still send signals.
    fn enter() -> io::Result<Screen> {
        let screen = Screen { before: termios::tcgetattr(io::stdin())? };

        let mut modes = screen.before.clone();
        modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        modes.special_codes[SpecialCodeIndex::VMIN] = 1;
        modes.special_codes[SpecialCodeIndex::VTIME] = 0;
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;

        put(ENTER)?;
        Ok(screen)
    }

    /// Overwrites the previous frame without clearing the screen, to avoid flicker.
    fn draw(&self, frame: Option<&Value>, output: &Output) -> io::Result<()> {
        let reported =
            termios::tcgetwinsize(io::stdout()).map_or(0, |size| usize::from(size.ws_row));
        let height = if reported == 0 { HEIGHT } else { reported };

        let mut lines = match frame {
            Some(frame) => text::lines(frame, height - 1, output),
            None => vec![String::from("measuring the first interval")],
        };
        lines.resize(height - 1, String::new());
        lines.push(String::from("q quits"));

        put(&format!("\x1b[H{}\x1b[K", lines.join("\x1b[K\r\n")))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // These fail if the terminal has closed, and then there is nothing to restore.
        let _gone = put(LEAVE);
        let _gone = termios::tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

fn put(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush())
}
