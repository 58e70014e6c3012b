//! `tercet cluster split`: sets the target number of shards, and reports progress while the shards
//! split.

use super::{Outcome, QUIET_FOR, Tool, all_healthy, check_meta_majority, table};
use crate::args::Common;
use crate::args::growth::Split;
use crate::output::{Failure, exit};
use client::admin::Planned;
use client::survey::{OldClient, View};
use serde_json::{Value, json};
use wire::cache::redis::{self, KeyLayout};
use wire::text::Readable;

impl Tool<'_> {
    /// Starts, pauses or resumes a split, and follows it unless `--no-wait` is given.
    pub(super) fn split(&mut self, common: &Common, command: &Split) -> Result<Outcome, Failure> {
        let (view, growth) = self.survey()?;
        let state = self.state()?;
        let before = state.layout.count();
        let old_clients = growth.old_clients;
        let is_splitting = before < state.target_shards;

        // Without --shards, continue the split in progress, or else double the number of shards.
        let default_target = if is_splitting { state.target_shards } else { 2 * before };
        let target = command.shards.unwrap_or(default_target);

        if command.dry_run {
            return self.dry_run(Planned::Split(target));
        }
        if command.pause || command.resume {
            if !is_splitting {
                return Err(Failure::Other(exit::FAILED, "no split is in progress".into()));
            }
            self.explained(self.transport.cluster_pause_split(&self.servers, command.pause))?;
        }

        // More shards affect Redis commands only if the databases are spread over the shards.
        let is_spread = growth.resp_layout.is_none_or(|it| it.serving != Some(KeyLayout::Single));
        let adds_shards = target > state.target_shards;
        let warning = if adds_shards && is_spread { redis_warning(common) } else { None };

        // Request the split, unless the cluster already has this target.
        if target != state.target_shards {
            check_meta_majority(&view)?;
            if !command.ignore_old_clients && !is_splitting {
                check_no_old_clients(&old_clients)?;
            }
            if let Some(warning) = &warning {
                self.confirm_despite(warning, command)?;
            }
            self.explained(self.transport.cluster_split(&self.servers, target))?;
        }

        let outcome = |shards: u32, is_settled: bool, text: String| {
            let old_clients: Vec<Value> = old_clients.iter().map(document_of).collect();
            let document = json!({
                "before": before,
                "shards": shards,
                "target": target,
                "settled": is_settled,
                "old_clients": old_clients,
                "warning": warning,
            });
            Outcome { document, text }
        };

        // Include --shards in the advice for resuming. Without it, repeating the command after this
        // split has finished would begin another split.
        self.resume = format!("run `tercet cluster split --shards {target}`");
        if before < target {
            let text = match command.pause {
                true => "the split pauses once its current shard is done".into(),
                false => format!(
                    "splitting from {before} to {target} shards. This continues in the background; {} to follow it",
                    self.resume
                ),
            };
            if command.no_wait {
                return Ok(outcome(before, false, text));
            }
            self.output.note(&text)?;
        }

        let (shards, text) = self.follow_split(command, before, target)?;
        Ok(outcome(shards, shards >= target, text))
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

    /// Waits until the split has finished or is paused. Returns the number of shards, and the text
    /// to print.
    fn follow_split(
        &mut self,
        command: &Split,
        before: u32,
        target: u32,
    ) -> Result<(u32, String), Failure> {
        let what = format!("the split to {target} shards has begun");
        let (view, growth) = self.watch(
            &what,
            command.timeout,
            |_| QUIET_FOR,
            |view, growth| match &growth.split {
                Some(split) if split.is_paused => Ok(()),
                Some(split) => Err(table::progress(view, split)),
                None if shard_count(view) < target => {
                    Err("the nodes do not know of the split yet".into())
                }
                None => all_healthy(view),
            },
        )?;

        if before < target && !growth.old_clients.is_empty() {
            self.output
                .note(&format!("restart these clients now: {}", describe(&growth.old_clients)))?;
        }

        // A split that is still reported is paused. That is a success only with --pause.
        let shards = shard_count(&view);
        match growth.split.map(|split| table::progress(&view, &split)) {
            Some(text) if command.pause => Ok((shards, text)),
            Some(text) => Err(Failure::Other(exit::UNFINISHED, text)),
            None => Ok((
                shards,
                format!(
                    "the cluster has {shards} shards. `tercet cluster plan` shows what to do next"
                ),
            )),
        }
    }
}

/// Returns the number of data shards: all Raft groups except the meta shard.
fn shard_count(view: &View) -> u32 {
    u32::try_from(view.groups.len() - 1).expect("shards are limited")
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
