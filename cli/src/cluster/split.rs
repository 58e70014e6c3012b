//! `tercet cluster split`: sets the target number of shards, and reports progress while the shards
//! split.

use super::table::shard_count;
use super::{Outcome, PollTerms, STABLE_FOR, Tool, all_healthy, check_meta_majority, table};
use crate::args::Common;
use crate::args::growth::Split;
use crate::output::{Failure, exit};
use client::admin::Planned;
use client::survey::{Growth, OldClient, View};
use serde_json::{Value, json};
use wire::cache::redis::{self, KeyLayout};
use wire::cluster::State;
use wire::text::Readable;

/// The point that a split has reached when the command ends.
struct Progress {
    /// The number of shards that the cluster has.
    shards: u32,
    text: String,
}

impl Tool<'_> {
    /// Starts, pauses or resumes a split, and follows it unless `--no-wait` is given.
    pub(super) fn split(&mut self, common: &Common, command: &Split) -> Result<Outcome, Failure> {
        let (view, growth) = self.survey()?;
        let state = self.state()?;
        let shards_before = state.layout.count();
        let target = command.shards.unwrap_or(default_target(&state));

        if command.dry_run {
            return self.dry_run(Planned::Split(target));
        }

        let warning = if command.pause || command.resume {
            self.pause_or_resume(command, &state)?;
            None
        } else if target == state.target_shards {
            // This split was already requested, so the command only follows it.
            None
        } else {
            let warning = warning_for_split(common, &state, &growth, target);
            check_may_split(command, &state, &view, &growth)?;
            self.request_split(command, target, warning.as_deref())?;
            warning
        };

        // Advise an explicit --shards. Without it, a rerun after the split would begin a new one.
        self.resume_advice = format!("run `tercet cluster split --shards {target}`");

        let Progress { shards, text } = self.announce_and_follow(command, shards_before, target)?;
        let document = json!({
            "before": shards_before,
            "shards": shards,
            "target": target,
            "settled": shards >= target,
            "old_clients": growth.old_clients.iter().map(document_of).collect::<Vec<_>>(),
            "warning": warning,
        });
        Ok(Outcome { document, text })
    }

    /// Carries out `--pause` or `--resume`. Fails if no split is in progress.
    fn pause_or_resume(&mut self, command: &Split, state: &State) -> Result<(), Failure> {
        if !is_splitting(state) {
            return Err(Failure::Other(exit::FAILED, "no split is in progress".into()));
        }
        self.add_cause_to_error(self.transport.cluster_pause_split(&self.servers, command.pause))
    }

    /// Sets the cluster's target number of shards. The user must first accept `warning`, if any.
    fn request_split(
        &mut self,
        command: &Split,
        target: u32,
        warning: Option<&str>,
    ) -> Result<(), Failure> {
        if let Some(warning) = warning {
            self.confirm_despite(warning, command)?;
        }
        self.add_cause_to_error(self.transport.cluster_split(&self.servers, target))?;
        Ok(())
    }

    /// Prints a warning, and fails if the user then declines the split.
    fn confirm_despite(&self, warning: &str, command: &Split) -> Result<(), Failure> {
        self.output.note(&format!("warning: {warning}"))?;

        let is_confirmed =
            command.yes || self.output.confirm("Split anyway? It cannot be undone.")?;
        if !is_confirmed {
            return Err(Failure::Other(exit::FAILED, "nothing was done".into()));
        }
        Ok(())
    }

    /// Announces the split to `target` shards, and follows it unless `--no-wait` is given. If no
    /// shard is left to split, there is no announcement, and `--no-wait` has no effect.
    fn announce_and_follow(
        &mut self,
        command: &Split,
        shards_before: u32,
        target: u32,
    ) -> Result<Progress, Failure> {
        let has_shards_to_split = shards_before < target;
        if has_shards_to_split {
            let announcement = match command.pause {
                true => "the split pauses once its current shard is done".into(),
                false => format!(
                    "splitting from {shards_before} to {target} shards. This continues in the background; {} to follow it",
                    self.resume_advice
                ),
            };
            if command.no_wait {
                return Ok(Progress { shards: shards_before, text: announcement });
            }
            self.output.note(&announcement)?;
        }

        self.follow_split(command, shards_before, target)
    }

    /// Waits until the split has finished or is paused.
    fn follow_split(
        &mut self,
        command: &Split,
        shards_before: u32,
        target: u32,
    ) -> Result<Progress, Failure> {
        let terms = PollTerms {
            timeout: command.timeout,
            timeout_error_prefix: format!("the split to {target} shards has begun"),
            must_stay_done_for: &|_| STABLE_FOR,
        };
        let (view, growth) =
            self.poll_until(&terms, |view, growth| is_finished_or_paused(view, growth, target))?;

        // Old clients cannot follow a split, and get errors until they are restarted.
        let adds_shards = shards_before < target;
        if adds_shards && !growth.old_clients.is_empty() {
            self.output
                .note(&format!("restart these clients now: {}", describe(&growth.old_clients)))?;
        }

        let shards = shard_count(&view);
        let Some(paused_split) = &growth.split else {
            let text = format!(
                "the cluster has {shards} shards. `tercet cluster plan` shows what to do next"
            );
            return Ok(Progress { shards, text });
        };

        // The split is paused, which is a success only if this command has asked for the pause.
        let text = table::progress(&view, paused_split);
        if command.pause {
            Ok(Progress { shards, text })
        } else {
            Err(Failure::Other(exit::UNFINISHED, text))
        }
    }
}

fn is_splitting(state: &State) -> bool {
    state.layout.count() < state.target_shards
}

/// Returns the target without `--shards`: that of the split in progress, or else twice the number
/// of shards.
fn default_target(state: &State) -> u32 {
    if is_splitting(state) { state.target_shards } else { 2 * state.layout.count() }
}

/// Returns the warning that the user must accept before a split to `target` shards, if any.
fn warning_for_split(
    common: &Common,
    state: &State,
    growth: &Growth,
    target: u32,
) -> Option<String> {
    // More shards affect Redis commands only if the databases are spread over the shards.
    let adds_shards = target > state.target_shards;
    if adds_shards && is_redis_spread(growth) { redis_warning(common) } else { None }
}

/// True unless the nodes report that they serve the Redis databases in the single layout.
fn is_redis_spread(growth: &Growth) -> bool {
    growth.resp_layout.as_ref().is_none_or(|it| it.serving != Some(KeyLayout::Single))
}

/// Succeeds if the split is paused, or if it has reached `target` shards and all of them are
/// healthy. The error describes the remaining work.
fn is_finished_or_paused(view: &View, growth: &Growth, target: u32) -> Result<(), String> {
    match &growth.split {
        Some(split) if split.is_paused => Ok(()),
        Some(split) => Err(table::progress(view, split)),
        None if shard_count(view) < target => Err("the nodes do not know of the split yet".into()),
        None => all_healthy(view),
    }
}

/// Fails if the meta shard has no majority, or if a new split would leave old clients behind and
/// `--ignore-old-clients` is not given.
fn check_may_split(
    command: &Split,
    state: &State,
    view: &View,
    growth: &Growth,
) -> Result<(), Failure> {
    check_meta_majority(view)?;
    if !command.ignore_old_clients && !is_splitting(state) {
        check_no_old_clients(&growth.old_clients)?;
    }
    Ok(())
}

fn check_no_old_clients(clients: &[OldClient]) -> Result<(), Failure> {
    if clients.is_empty() {
        return Ok(());
    }

    let text = format!(
        "nothing was done: these clients cannot follow a split: {}. Upgrade them. Or pass --ignore-old-clients, and restart them afterwards; until then they get retryable errors and lose their locks",
        describe(clients)
    );
    Err(Failure::Other(exit::FAILED, text))
}

/// Returns a warning that multi-key Redis commands can fail after a split, if any Redis database
/// contains keys. The warning is only advice, so any error, such as a missing permission to list
/// namespaces, returns `None`.
fn redis_warning(common: &Common) -> Option<String> {
    let namespaces = common.connect().ok()?.cache().namespaces().list().wait().ok()?;
    let used = namespaces.iter().filter(|it| it.bytes > 0 && redis::is_database(&it.name));
    let names = Vec::from_iter(used.map(|it| String::from_utf8_lossy(&it.name))).join(", ");
    (!names.is_empty()).then(|| format!(
        "Redis databases contain keys ({names}). After the split, WATCH, MSETNX, RENAME and scripts can fail with CROSSSLOT. Give the keys that they use together a common {{tag}}, or first run `tercet cluster resp-layout single`"
    ))
}

fn document_of(client: &OldClient) -> Value {
    json!({ "name": client.name, "address": client.address, "connections": client.connections })
}

fn describe(clients: &[OldClient]) -> String {
    let one = |client: &OldClient| {
        let at = if client.address.is_empty() {
            String::new()
        } else {
            format!(" at {}", client.address)
        };
        format!("\"{}\"{at} ({} connections)", client.name.readable(), client.connections)
    };
    clients.iter().map(one).collect::<Vec<_>>().join(", ")
}
