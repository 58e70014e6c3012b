//! `tercet cluster resp-layout`: shows the layout of the Redis databases, or asks for a conversion
//! and follows it.

use super::{Outcome, Tool, check_meta_majority, no_quiet_time};
use crate::args::growth::RespLayout as Command;
use crate::output::{Failure, exit};
use client::survey::{Growth, RespLayout, View};
use serde_json::json;
use wire::cluster::Change;
use wire::text::Readable;

impl Tool<'_> {
    pub(super) fn resp_layout(&mut self, command: &Command) -> Result<Outcome, Failure> {
        let failed = |text: String| Failure::Other(exit::FAILED, text);
        let (view, growth) = self.survey()?;
        let before = growth.resp_layout.ok_or_else(|| {
            failed("the nodes' release has only the spread layout. Upgrade them".into())
        })?;

        let Some(wanted) = command.layout else { return Ok(outcome(&before)) };
        if before.serving == Some(wanted) && before.wanted == wanted {
            return Ok(outcome(&before));
        }

        // If this layout was requested earlier, only follow that conversion.
        let mut version_min = before.version;
        if wanted != before.wanted {
            check_meta_majority(&view)?;
            let question = "Redis commands fail until all keys are renamed. Convert now?";
            let is_confirmed = command.yes || self.output.confirm(question)?;
            if !is_confirmed {
                return Err(failed("nothing was done".into()));
            }

            let change = [Change::RespLayout(wanted)];
            self.explained(self.transport.cluster_configure(&self.servers, &change))?;

            // The request raises the version of the settings. An older report does not show it.
            version_min += 1;
        }

        let what = format!("the conversion to the {wanted} layout was requested");
        let is_done = |_: &View, growth: &Growth| {
            let report = growth.resp_layout.as_ref().filter(|it| it.version >= version_min);
            match report {
                Some(report) if command.no_wait || report.serving == Some(report.wanted) => Ok(()),
                _ => Err(format!("converting the Redis databases to the {wanted} layout")),
            }
        };
        let (_, growth) = self.watch(&what, command.timeout, no_quiet_time, is_done)?;

        // The wait also ends if the request was refused or withdrawn.
        let after = growth.resp_layout.expect("the wait ends with a report");
        if after.wanted != wanted {
            let why = after.refusal.as_deref().unwrap_or("another command withdrew the request");
            return Err(failed(format!(
                "the Redis databases keep the {} layout: {}",
                after.wanted,
                why.readable()
            )));
        }
        Ok(outcome(&after))
    }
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
