//! `tercet top`: a live view of the cluster.
//!
//! Each round takes a [`sample`] of the nodes' counters. Two samples yield a [`frame`], a JSON
//! document. It is rendered as [`text`], either on the full [`screen`] or as consecutive reports.
//! Only the nodes' client ports are used.

mod frame;
mod sample;
mod screen;
mod text;

use crate::Done;
use crate::args::{Common, Rounds, Top};
use crate::output::Output;
use sample::Sampler;
use std::process::ExitCode;

pub fn top(common: &Common, top: Top, output: &Output) -> Done {
    let rounds = Rounds { count: top.rounds.count.or(top.once.then_some(1)), ..top.rounds };

    let mut sampler = Sampler::connect(common)?;
    let mut before = sampler.take();

    // The frames are computed lazily: each one waits for its round, and takes a sample.
    let frames = rounds.each().map(move |_| {
        let now = sampler.take();
        let frame = frame::between(&before, &now, top.rows);
        before = now;
        frame
    });

    // The full screen is only for an endless run with text output.
    if rounds.count.is_none() && !output.json && screen::is_available() {
        screen::show(frames, output)?;
        return Ok(ExitCode::SUCCESS);
    }

    for frame in frames {
        let text = text::lines(&frame, usize::MAX, output).join("\n") + "\n";
        output.result(&frame, &text)?;
    }
    Ok(ExitCode::SUCCESS)
}
