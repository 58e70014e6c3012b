//! `tercet cluster resp-layout`: shows the layout of the Redis databases, or asks for a conversion
//! and follows it.

use super::{Outcome, PollTerms, Tool, check_meta_majority};
use crate::args::growth::RespLayout as Command;
use crate::output::{Failure, exit};
use client::survey::{Growth, RespLayout, View};
use serde_json::json;
use std::time::Duration;
use wire::cache::redis::KeyLayout;
use wire::cluster::Change;
use wire::text::Readable;

impl Tool<'_> {
    /// Shows the layout of the Redis databases, after converting them if `command` names another.
    pub(super) fn resp_layout(&mut self, command: &Command) -> Result<Outcome, Failure> {
        let (view, growth) = self.survey()?;
        let Some(before) = growth.resp_layout else {
            let text = "the nodes' release has only the spread layout. Upgrade them";
            return Err(Failure::Other(exit::FAILED, text.into()));
        };
        let Some(target) = command.layout else { return Ok(outcome(&before)) };

        let is_requested = before.wanted == target;
        let is_served = before.serving == Some(target);
        let after = match (is_requested, is_served) {
            (true, true) => before,
            // An earlier command has requested the conversion, so only follow it.
            (true, false) => self.await_conversion(command, target, before.version)?,
            (false, _) => {
                check_meta_majority(&view)?;
                self.request_conversion(command, target)?;
                // The request has raised the version of the cluster's settings.
                self.await_conversion(command, target, before.version + 1)?
            }
        };
        Ok(outcome(&after))
    }

    /// Asks the cluster to convert the databases to `target`, unless the user declines.
    fn request_conversion(&mut self, command: &Command, target: KeyLayout) -> Result<(), Failure> {
        let question = "Redis commands fail until all keys are renamed. Convert now?";
        let is_confirmed = command.yes || self.output.confirm(question)?;
        if !is_confirmed {
            return Err(Failure::Other(exit::FAILED, "nothing was done".into()));
        }

        let change = [Change::RespLayout(target)];
        self.add_cause_to_error(self.transport.cluster_configure(&self.servers, &change))
    }

    /// Waits until no conversion is in progress, or with `--no-wait` only until the nodes know of
    /// the request, and returns their report. Ignores reports whose version is below `version_min`,
    /// because they predate the request. Fails if the request was refused or withdrawn.
    fn await_conversion(
        &mut self,
        command: &Command,
        target: KeyLayout,
        version_min: u64,
    ) -> Result<RespLayout, Failure> {
        let terms = PollTerms {
            timeout: command.timeout,
            timeout_error_prefix: format!("the conversion to the {target} layout was requested"),
            must_stay_done_for: &|_| Duration::ZERO,
        };
        let is_done = |_: &View, growth: &Growth| {
            let keep_waiting =
                || Err(format!("converting the Redis databases to the {target} layout"));
            let Some(report) = &growth.resp_layout else { return keep_waiting() };

            let knows_of_request = report.version >= version_min;
            if !knows_of_request {
                return keep_waiting();
            }

            let is_conversion_over = report.serving == Some(report.wanted);
            if is_conversion_over || command.no_wait { Ok(()) } else { keep_waiting() }
        };
        let (_, growth) = self.poll_until(&terms, is_done)?;

        // After a refusal or a withdrawal, the layout that the cluster wants is not `target`.
        let report = growth.resp_layout.expect("the wait ends with a report");
        if report.wanted != target {
            return Err(not_converted(&report));
        }
        Ok(report)
    }
}

/// Returns the error for a request that the cluster refused or another command withdrew.
fn not_converted(report: &RespLayout) -> Failure {
    let why = report.refusal.as_deref().unwrap_or("another command withdrew the request");
    let text = format!("the Redis databases keep the {} layout: {}", report.wanted, why.readable());
    Failure::Other(exit::FAILED, text)
}

fn outcome(state: &RespLayout) -> Outcome {
    let RespLayout { serving, wanted, refusal, .. } = state;
    let mut text = match *serving == Some(*wanted) {
        true => format!("the Redis databases have the {wanted} layout"),
        false => format!("the Redis databases are being converted to the {wanted} layout"),
    };
    if let Some(why) = refusal {
        text += &format!(". The last conversion was refused: {}", why.readable());
    }

    let layout = serving.map(|it| it.name());
    let document = json!({ "layout": layout, "wanted": wanted.name(), "refusal": refusal });
    Outcome { document, text }
}
