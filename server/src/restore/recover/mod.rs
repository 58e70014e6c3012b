//! `tercetd recover`: turns a survivor's data directory into a backup, after the cluster has
//! permanently lost its majority.
//!
//! The command does not revive the old cluster. The operator must [restore](super) the backup,
//! which creates a cluster with a new id. The lost nodes therefore cannot return and vote, new
//! fencing tokens exceed all that were ever issued, and the old data stays available for inspection
//! or another attempt.
//!
//! # How it works
//!
//! 1. The directory is locked and read as at startup. Of damaged files it reads what is left, and
//!    it also reads the directories that a repair has set aside.
//! 2. The other known nodes are contacted. If those that respond form a majority of any group with
//!    this node, the cluster is not lost, and recovery is refused.
//! 3. The data found for each group is reported. Nothing is written without `--accept-loss`, or
//!    while two sources have [`conflicts`].
//! 4. All log entries are applied, including those not known to be committed
//!    ([`salvage`](engine::shard::salvage)), and the resulting states are written as a backup. If
//!    another survivor's file (`--with`) has a more recent state of a group, that state is used.
//!    Message bodies are taken from any survivor that has them ([`merge`](engine::restore::merge)).
//!    Step 3 reports the bodies that no survivor has.
//!
//! # Invariants
//!
//! - No data directory is changed, except that an interrupted change of the engine count is
//!   finished first.
//! - The backup is written under a temporary name, and renamed only once it is complete and
//!   durable.

mod conflicts;
mod directories;
mod lineage;
mod output;
mod survivor;

use super::RestoreError;
use crate::config::RecoverArguments;
use crate::manifest::CODEC;
use conflicts::Conflicts;
use directories::Directory;
use engine::engine::OpenError;
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::raft::Suffrage;
use engine::restore::merge::{Merged, SurvivorState, merge};
use engine::shard::salvage::Salvaged;
use lineage::{Candidate, Origin, unreadable};
use node::bootstrap;
use node::data_plane::MakeConfig;
use node::storage::data_dir::{DataDir, DirError, Manifest};
use node::storage::files::sync_dir;
use node::storage::pages;
use output::BackupOutput;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use survivor::OtherSurvivor;
use wire::backup::{Head, Section, version_of_level};
use wire::layout::Layout;

/// The time allowed for another node to answer a probe.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// An error of `tercetd recover`.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// The directory does not contain a cluster member's data.
    #[error(
        "E150 {path:?} has no data of a cluster member, so there is nothing to recover. Correct --data-dir, or restore a backup"
    )]
    Nothing {
        /// The data directory.
        path: PathBuf,
    },
    /// This node and the responding nodes still form a majority, so quorum is not lost.
    #[error(
        "E151 recovery refused: {groups} still have a majority, because {answer}. Start this node instead, or skip this check with --others-are-gone"
    )]
    NotLost {
        /// The Raft groups in which a majority of the voters is still available.
        groups: String,
        /// The nodes that respond.
        answer: String,
    },
    /// `--accept-loss` was not given.
    #[error(
        "E152 no file was written, because recovery may lose data. Read the report, then run the command again with --accept-loss"
    )]
    Unconfirmed,
    /// Two sources have different writes that may have been acknowledged.
    #[error(
        "E155 no file was written, because these sources have conflicting histories: {sources}. Each may have acknowledged writes that the other lacks. Pass the one to keep with --prefer"
    )]
    Conflict {
        /// The pairs of sources, each with its groups.
        sources: String,
    },
    /// This version cannot use an engine's data.
    #[error("engine {engine}: {error}")]
    Open {
        /// The index of the engine.
        engine: u32,
        /// The cause.
        error: OpenError,
    },
    /// A file operation failed.
    #[error("E153 {what}: {why}")]
    Io {
        /// The failed operation.
        what: String,
        /// The operating system's error.
        why: io::Error,
    },
    /// A file recovered from another node cannot be used.
    #[error(transparent)]
    With(#[from] RestoreError),
    /// A file in `--with` is from another cluster.
    #[error("E154 {file:?} is from a different cluster, {cluster}. Omit it from --with")]
    OtherCluster {
        /// The path given in `--with`.
        file: PathBuf,
        /// The ID of the cluster that the file is from.
        cluster: ClusterId,
    },
}

/// The data of this surviving node, and of any other survivors that were added.
pub struct Survivor {
    data_dir: PathBuf,
    manifest: Manifest,
    /// The latest shard layout found in any survivor's state.
    layout: Layout,
    /// This node's recovered state of each group in the layout, and of any child shard of an
    /// unfinished split.
    groups: BTreeMap<GroupId, Salvaged>,
    /// The directory from which each group's state was read.
    sources: BTreeMap<GroupId, PathBuf>,
    /// The damaged directories, each with a description of the damage.
    damage: Vec<(PathBuf, String)>,
    /// The other survivors, from `--with`.
    others: Vec<OtherSurvivor>,
    conflicts: Conflicts,
    /// The timestamp of the backup that will be written, in Unix microseconds. It is the time of
    /// the last write to this node's WALs, or the timestamp of the oldest `--with` file if that is
    /// earlier.
    written_us: u64,
}

/// The result of a dry run of the recovery, for each group.
pub struct Plan(BTreeMap<GroupId, GroupPlan>);

struct GroupPlan {
    /// The outcome of merging the survivors' data.
    merged: Merged,
    /// The state that was chosen.
    chosen: Candidate,
    /// The total size of the group's page files.
    page_bytes: u64,
}

/// Runs `tercetd recover`, which writes a backup from the data of a node whose cluster has lost its
/// quorum. Passes the text of its report to `print`.
///
/// # Errors
/// A [`RecoverError`] if any step fails. In that case nothing was written.
pub fn recover(
    data_dir: &Path,
    arguments: &RecoverArguments,
    security: Option<&tls::Security>,
    make_config: impl FnOnce(&Manifest) -> Box<MakeConfig>,
    print: &mut dyn FnMut(&str),
) -> Result<(), RecoverError> {
    let nothing_to_recover = || RecoverError::Nothing { path: data_dir.to_owned() };
    if !data_dir.is_dir() {
        return Err(nothing_to_recover());
    }
    let output_path = resolve_output_path(&arguments.file)
        .map_err(|why| RecoverError::Io { what: format!("writing {:?}", arguments.file), why })?;

    let dir = DataDir::take_to_read(data_dir, CODEC)?;
    let manifest = dir.read_any()?.filter(Manifest::has_cluster).ok_or_else(nothing_to_recover)?;
    let config = make_config(&manifest);
    let mut survivor = Survivor::open(&dir, manifest, &config, arguments.prefer.as_deref())?;
    if !arguments.others_are_gone {
        survivor.check_quorum_lost(&survivor.probe_members(security))?;
    }

    // Merge in the files from other survivors, and earlier backups.
    for file in &arguments.with {
        survivor.add_file(file)?;
    }
    if survivor.groups.is_empty() && survivor.others.is_empty() {
        return Err(nothing_to_recover());
    }

    // Print the report before the last checks, because the operator needs it in order to choose
    // between conflicting sources, and to accept the loss.
    let plan = survivor.plan()?;
    print(&survivor.report(&plan));
    survivor.conflicts.check()?;
    if !arguments.accept_loss {
        return Err(RecoverError::Unconfirmed);
    }

    let bytes = survivor.write(&plan, &output_path)?;
    let file = arguments.file.display();
    print(&format!(
        "\nwrote {file} ({bytes} bytes). Next, restore it into an empty data directory: tercetd restore {file}\n"
    ));
    Ok(())
}

impl Survivor {
    /// Reads the state of every replica in a data directory. `preferred` is the source that wins a
    /// conflict.
    ///
    /// # Errors
    /// [`RecoverError::Open`] if this version cannot use an engine's data. [`RecoverError::Io`] if
    /// a file operation fails.
    pub fn open(
        dir: &DataDir,
        manifest: Manifest,
        config: &MakeConfig,
        preferred: Option<&Path>,
    ) -> Result<Survivor, RecoverError> {
        let mut survivor = Survivor {
            data_dir: dir.path().to_owned(),
            layout: Layout::even(manifest.shards),
            manifest,
            groups: BTreeMap::new(),
            sources: BTreeMap::new(),
            damage: Vec::new(),
            others: Vec::new(),
            conflicts: Conflicts::new(preferred)?,
            written_us: 0,
        };

        for source in directories::list(dir, &survivor.manifest)? {
            survivor.read(&source, config)?;
        }
        survivor.adopt_latest_layout()?;
        Ok(survivor)
    }

    /// Reads one engine's directory, and keeps each state that is newer than those found so far.
    fn read(&mut self, source: &Directory, config: &MakeConfig) -> Result<(), RecoverError> {
        let (mut engine, damage) = source.open(&self.manifest, config)?;
        self.written_us = self.written_us.max(source.written_us()?);
        self.layout = self.layout.max(engine.layout());
        self.damage.extend(damage.map(|damage| (source.path.clone(), damage)));
        self.conflicts.ahead.extend(source.groups_in_conflict()?);

        engine.salvage(&mut |kept| {
            let is_best = self.is_best(&kept, &source.path);
            if is_best {
                self.sources.insert(kept.group, source.path.clone());
                self.groups.insert(kept.group, kept);
            }
        });
        Ok(())
    }

    /// True if a state from `source` is to replace the one found so far.
    fn is_best(&mut self, kept: &Salvaged, source: &Path) -> bool {
        let Some(best) = self.groups.get(&kept.group) else { return true };
        let sources = [self.sources[&kept.group].as_path(), source];
        if best.history().conflicts_with(&kept.history())
            && let Some(chosen) = self.conflicts.choose(kept.group, sources)
        {
            return chosen == 1;
        }

        let rank = |it: &Salvaged| (!it.members.is_empty(), it.index_term, it.index);
        rank(best) < rank(kept)
    }

    /// Probes the other known nodes, and returns those that respond as members of this cluster.
    fn probe_members(&self, security: Option<&tls::Security>) -> BTreeSet<NodeId> {
        let manifest = &self.manifest;
        let members: Vec<(NodeId, String)> = match manifest.known_nodes() {
            Some(nodes) => nodes.nodes().map(|node| (node.node, node.address.clone())).collect(),
            None => {
                manifest.initial_members.iter().map(|it| (it.node, it.address.clone())).collect()
            }
        };

        std::thread::scope(|scope| {
            let others = members.iter().filter(|(node, _)| *node != manifest.node);
            let probes = others.map(|(node, address)| {
                let probe = || bootstrap::is_member_at(manifest, address, ANSWER_WITHIN, security);
                (*node, scope.spawn(probe))
            });
            // Start all probes before waiting for any, so that they run concurrently.
            let probes: Vec<_> = probes.collect();

            let mut answering = BTreeSet::new();
            for (node, probe) in probes {
                let is_member = probe.join().unwrap_or(false);
                if is_member {
                    answering.insert(node);
                }
            }
            answering
        })
    }

    /// Checks that quorum is really lost: fails if this node and the `answering` nodes form a
    /// majority of any Raft group, unless this node is damaged and no other answers.
    fn check_quorum_lost(&self, answering: &BTreeSet<NodeId>) -> Result<(), RecoverError> {
        let is_alive = |node: NodeId| node == self.manifest.node || answering.contains(&node);
        let with_quorum = self.local_states().filter(|replica| has_quorum(replica, is_alive));
        let groups_with_quorum: Vec<u32> = with_quorum.map(|replica| replica.group.0).collect();

        // A damaged node that is alone does not start. So it needs a recovery even if it is the
        // only voter.
        let is_damaged_and_alone = answering.is_empty() && !self.damage.is_empty();
        if groups_with_quorum.is_empty() || is_damaged_and_alone {
            return Ok(());
        }

        let nodes: Vec<u32> = answering.iter().map(|node| node.0).collect();
        let why_not_lost = if nodes.is_empty() {
            String::from("this node is their only voter")
        } else {
            format!("nodes {} answer (to abandon those nodes, stop them first)", list(&nodes))
        };
        let groups = format!("groups {}", list(&groups_with_quorum));
        Err(RecoverError::NotLost { groups, answer: why_not_lost })
    }

    /// Adds a file to merge: one recovered from another surviving node, or a backup of the same
    /// cluster.
    ///
    /// # Errors
    /// [`RecoverError::With`] if the file is unusable. [`RecoverError::OtherCluster`] if it is from
    /// another cluster.
    pub fn add_file(&mut self, file: &Path) -> Result<(), RecoverError> {
        let other = OtherSurvivor::open(file)?;
        let head = other.head;
        let cluster = ClusterId(head.cluster);
        let is_ours = cluster == self.manifest.cluster
            && head.cache_bytes_max == self.manifest.cache_bytes_max;
        let layout = Layout::with_count(self.manifest.shards, head.shards);
        let Some(layout) = layout.filter(|_| is_ours) else {
            return Err(RecoverError::OtherCluster { file: file.to_owned(), cluster });
        };

        self.written_us = self.written_us.min(head.taken_us);
        self.others.push(other);
        self.record_forks_of_last_file();

        self.layout = self.layout.max(layout);
        self.adopt_latest_layout()
    }

    /// Does a dry run of the merge of the survivors' data. The result says which state each group
    /// will use, and which messages are lost. Nothing is written.
    ///
    /// # Errors
    /// [`RecoverError::With`] if another survivor's file is unusable. [`RecoverError::Io`] if a
    /// file operation fails.
    pub fn plan(&self) -> Result<Plan, RecoverError> {
        let mut groups = BTreeMap::new();
        for kept in self.local_states() {
            let mut page_bytes = 0;
            let (merged, chosen) =
                self.merge_group(kept.group, &mut |file| page_bytes += file.len() as u64)?;
            groups.insert(kept.group, GroupPlan { merged, chosen, page_bytes });
        }
        Ok(Plan(groups))
    }

    /// Merges the survivors' data for a group, and passes each page file to `each`. Returns the
    /// outcome, and the state that was chosen.
    fn merge_group(
        &self,
        group: GroupId,
        each: &mut dyn FnMut(&[u8]),
    ) -> Result<(Merged, Candidate), RecoverError> {
        let candidates = self.candidates(group)?;
        let states: Vec<_> = candidates
            .iter()
            .map(|(candidate, snapshot)| SurvivorState {
                group: candidate.group,
                last: candidate.last,
                snapshot,
            })
            .collect();

        // `merge` refers to a candidate by its position in `states`, and calls `load_page` for the
        // pages that it needs. That callback cannot fail, so it stores an error in `load_error` and
        // reports the page as missing.
        let mut load_error = None;
        let mut load_page = |position: usize, page| {
            let (candidate, _snapshot) = &candidates[position];
            self.page_of(*candidate, page).unwrap_or_else(|error| {
                load_error = Some(error);
                None
            })
        };
        let merged = merge(group, self.machine(), &states, &mut load_page, each);
        if let Some(error) = load_error {
            return Err(error);
        }

        let merged = merged.map_err(|why| unreadable(group, why))?;
        let (chosen, _snapshot) = &candidates[merged.newest];
        Ok((merged, *chosen))
    }

    /// Reads a candidate's file of a page, from this node or from another survivor's file. Returns
    /// `None` if the candidate lacks the page.
    fn page_of(&self, candidate: Candidate, page: u64) -> Result<Option<Vec<u8>>, RecoverError> {
        let group = candidate.group;
        match candidate.origin {
            Origin::ThisNode => self.local_page(&self.groups[&group], page),
            Origin::File(position) => {
                self.others[position].page(group, page).map_err(RecoverError::With)
            }
        }
    }

    /// Reads this node's file of a page. Returns `None` if the file is lost.
    fn local_page(&self, kept: &Salvaged, page: u64) -> Result<Option<Vec<u8>>, RecoverError> {
        if let Some(file) = kept.sealed.get(&page) {
            return Ok(Some(file.clone()));
        }

        let Some(dir) = self.sources.get(&kept.group) else { return Ok(None) };
        match pages::load(dir, kept.group, page) {
            Ok(file) => Ok(Some(file)),
            Err(why) if pages::is_damage(&why) => Ok(None),
            Err(why) => {
                let what = format!("reading page {page} of group {} in {dir:?}", kept.group);
                Err(RecoverError::Io { what, why })
            }
        }
    }

    /// Renders the recovery report, which lists the data that was found and the possible losses.
    pub fn report(&self, plan: &Plan) -> String {
        let Manifest { node, cluster, .. } = &self.manifest;
        let mut out = format!("cluster {cluster}, as stored on node {node}:\n\n");
        out.push_str("group  shard  term      index     of term   known committed  voters\n");

        // Each row compares this node's state of a group with the state that the plan has chosen.
        let Plan(group_plans) = plan;
        let mut without_replica = Vec::new();
        for local in self.local_states() {
            let group = local.group;
            let shard = group.shard().map_or(String::from("-"), |shard| shard.to_string());
            let chosen = group_plans[&group].chosen;
            let columns = if self.is_placeholder(chosen) {
                without_replica.push(group);
                String::from("no replica on this node")
            } else {
                self.state_columns(local, chosen)
            };
            let _ = writeln!(out, "{group:<5}  {shard:<5}  {columns}");
        }

        out.push_str(
            "\nWrites that other nodes acknowledged after `index` are lost. Entries after `known committed` are kept, although\n\
             they may never have been acknowledged. If several nodes survive, prefer the one with the higher `of term`, then\n\
             the higher `index`; --with makes this choice for each group.\n",
        );

        out += &describe_missing_replicas(&without_replica);
        out + &self.describe_damage() + &plan.describe_messages()
    }

    /// True if `state` is the empty state that stands for a replica that this node lacks.
    fn is_placeholder(&self, state: Candidate) -> bool {
        state.origin == Origin::ThisNode && self.groups[&state.group].members.is_empty()
    }

    /// Renders a group's columns of the report from `term` on. `local` is this node's state of the
    /// group, and `chosen` is the state that the recovery uses.
    fn state_columns(&self, local: &Salvaged, chosen: Candidate) -> String {
        // A state that is not this node's own replica shows its origin in the last two columns.
        let last_columns = match chosen.origin {
            Origin::File(position) => format!("from {}", self.others[position].path.display()),
            Origin::ThisNode if chosen.group != local.group => {
                format!("from group {}, before its split", chosen.group)
            }
            Origin::ThisNode => {
                let voters = local.members.iter().filter(|it| it.suffrage == Suffrage::Voter);
                let voters: Vec<String> = voters.map(|member| member.node.to_string()).collect();
                format!("{:<15}  {}", local.commit, voters.join(", "))
            }
        };

        let (last_term, index) = chosen.last;
        let term = local.term.max(last_term);
        format!("{term:<8}  {index:<8}  {last_term:<8}  {last_columns}")
    }

    fn describe_damage(&self) -> String {
        let mut out = String::new();
        for (dir, damage) in &self.damage {
            let _ = writeln!(
                out,
                "DAMAGED: {dir:?}: {damage}.\nIts shards were read up to the first entry that is lost, so they may lack acknowledged writes, unless another source has them."
            );
        }
        out
    }

    /// Writes the backup to a temporary file, then renames it to `file`. Returns the backup's size
    /// in bytes.
    ///
    /// # Errors
    /// [`RecoverError::Io`] if a file operation fails. [`RecoverError::With`] if another survivor's
    /// file is unusable. An error never leaves a partial backup at `file`.
    pub fn write(&self, plan: &Plan, file: &Path) -> Result<u64, RecoverError> {
        let failed = |why| RecoverError::Io { what: format!("writing {file:?}"), why };
        let mut temporary = file.as_os_str().to_owned();
        temporary.push(".tmp");
        let temporary = PathBuf::from(temporary);

        // Remove any temporary file of an earlier run. If that fails, the open below reports the
        // error.
        let _ = std::fs::remove_file(&temporary);
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut out = options.open(&temporary).map_err(failed)?;

        let bytes = self.write_to(plan, &mut out, &failed)?;
        out.sync_all().map_err(failed)?;

        std::fs::rename(&temporary, file).map_err(failed)?;
        let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_dir(parent.unwrap_or(".".as_ref())).map_err(failed)?;
        Ok(bytes)
    }

    /// Writes the backup's content, and returns its size in bytes.
    fn write_to(
        &self,
        plan: &Plan,
        file: &mut File,
        failed: &dyn Fn(io::Error) -> RecoverError,
    ) -> Result<u64, RecoverError> {
        let head = Head {
            cluster: self.manifest.cluster.0,
            shards: self.layout.count(),
            cache_bytes_max: self.manifest.cache_bytes_max,
            taken_us: self.written_us,
        };

        // The highest feature level of any group determines the format version.
        let Plan(group_plans) = plan;
        let level = group_plans.values().map(|it| it.merged.level).max().unwrap_or_default();

        let mut output = BackupOutput::begin(file, &head, version_of_level(level.0));
        for (group, group_plan) in group_plans {
            self.write_section(*group, group_plan, &mut output, failed)?;
        }
        output.finish().map_err(failed)
    }

    /// Writes a group's section of the backup: its pages, followed by its snapshot. `plan` does not
    /// keep the pages, so that only one is in memory at a time. This therefore repeats the merge
    /// that produced `plan`, and writes each page as it is merged.
    fn write_section(
        &self,
        group: GroupId,
        plan: &GroupPlan,
        output: &mut BackupOutput<'_>,
        failed: &dyn Fn(io::Error) -> RecoverError,
    ) -> Result<(), RecoverError> {
        let (term, index) = plan.chosen.last;
        let snapshot = self.snapshot(plan.chosen)?;
        let length = plan.page_bytes + snapshot.len() as u64;
        output.begin_section(&Section { group: group.0, index: index.0, term: term.0, length });

        // The callback cannot fail, so it keeps the first error and skips the later pages.
        let mut write_result = Ok(());
        let (merged, _) = self.merge_group(group, &mut |page| {
            if write_result.is_ok() {
                write_result = output.write_page(page);
            }
        })?;
        write_result.map_err(failed)?;

        // The report and the section's length are valid only if both merges had the same outcome.
        if merged != plan.merged {
            let why =
                format!("a page of group {group} changed between two reads. Run the command again");
            return Err(failed(io::Error::other(why)));
        }

        output.end_section(&snapshot).map_err(failed)
    }
}

/// True if a majority of the voters that `replica` knows are alive.
fn has_quorum(replica: &Salvaged, is_alive: impl Fn(NodeId) -> bool) -> bool {
    let voters = || replica.members.iter().filter(|member| member.suffrage == Suffrage::Voter);
    let alive_voters = voters().filter(|voter| is_alive(voter.node)).count();
    alive_voters > voters().count() / 2
}

/// Explains what it means for a restore that this node has no replica of `groups`.
fn describe_missing_replicas(groups: &[GroupId]) -> String {
    let mut out = String::new();
    if groups.contains(&GroupId::META) {
        out.push_str(
            "Group 0 is the meta shard. It stores the list of nodes, which a restore resets anyway.\n",
        );
    }

    let data_groups = groups.iter().filter(|group| **group != GroupId::META);
    let data_groups: Vec<u32> = data_groups.map(|group| group.0).collect();
    if !data_groups.is_empty() {
        let _ = writeln!(
            out,
            "GONE: groups {} have no replica on this node. Their shards start empty, unless another survivor has them: run\n`tercetd recover` there too, and pass its file with --with.",
            list(&data_groups)
        );
    }
    out
}

impl Plan {
    /// Reports which messages came from other survivors, and which are lost.
    fn describe_messages(&self) -> String {
        let mut out = String::new();
        let Plan(group_plans) = self;
        for (group, plan) in group_plans {
            let Merged {
                borrowed: from_other_survivors,
                incomplete: lost_pages,
                lost: lost_messages,
                ..
            } = &plan.merged;
            if *from_other_survivors > 0 {
                let _ = writeln!(
                    out,
                    "Group {group}: {from_other_survivors} messages in missing or damaged pages are taken from another survivor."
                );
            }

            if !lost_messages.is_empty() {
                let pages: Vec<String> = lost_pages.iter().map(u64::to_string).collect();
                let pages = pages.join(", ");
                let _ = writeln!(
                    out,
                    "LOST: group {group} has no intact copy of pages {pages}. A restore omits:"
                );
                for messages in lost_messages {
                    let _ = writeln!(out, "  {messages}");
                }
                out.push_str(
                    "Another survivor's file or a backup may have them: pass it with --with.\n",
                );
            }
        }
        out
    }
}

/// Resolves the path to write the backup to. A symbolic link is followed; an existing path that is
/// not a regular file is refused rather than replaced.
fn resolve_output_path(file: &Path) -> io::Result<PathBuf> {
    let refused = || io::Error::other("it is not a regular file. Give the path of a file on disk");
    match std::fs::metadata(file) {
        _ if file == Path::new("-") => Err(refused()),
        Ok(found) if found.is_file() => file.canonicalize(),
        Ok(_) => Err(refused()),
        Err(why) if why.kind() == io::ErrorKind::NotFound && !file.is_symlink() => {
            Ok(file.to_owned())
        }
        Err(why) => Err(why),
    }
}

fn list(numbers: &[u32]) -> String {
    numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
