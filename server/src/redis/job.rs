//! One transaction, and its run on an overlay.

use super::deadline::RETRY_FOR;
use super::login::Permit;
use super::scripts::Call;
use super::workers::Worker;
use bytes::Bytes;
use lua::Script;
use resp::{Key, Overlay, Part, Reply, errors};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// The time limit of a job with scripts. Once it has passed, the job fails instead of running its
/// next part.
const JOB_TIME_MAX: Duration = Duration::from_secs(1);

/// The result of a job: the replies to its parts, `Ok(None)` if a watched key has changed, or an
/// error reply for the whole job.
pub type Done = Result<Option<Vec<Reply>>, Reply>;

/// A watched key, with its state at the time of `WATCH`.
pub struct Watched {
    pub key: Bytes,
    pub version: u64,
    /// The watermark of the read that `WATCH` made: the point in the shard's history at which it
    /// read the key. Every later change in the shard has a higher watermark.
    pub mark: u64,
}

/// One transaction: command parts that run atomically.
pub struct Job {
    pub parts: Vec<Part>,
    /// The script of each [`Part::Script`] in order, or `None` for an unknown digest.
    pub scripts: Vec<Option<Script>>,
    /// The limit on the total size of the job's replies, in bytes. The job fails if it exceeds
    /// this.
    pub reply_bytes_max: usize,
    pub watched: Vec<Watched>,
    pub permit: Permit,
    /// True for a dry run, which checks the job's limits and writes nothing.
    pub is_dry: bool,
}

/// A job in progress, shared by its caller, its queue and a Lua thread.
pub struct Active {
    pub job: Arc<Job>,
    pub since: Instant,
    /// True from the start of a run until that attempt is known to have had no effect.
    pub may_commit: AtomicBool,
}

impl Job {
    /// The keys that the job declares or watches.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.parts
            .iter()
            .flat_map(Part::keys)
            .map(Key::name)
            .chain(self.watched.iter().map(|it| &it.key))
    }

    fn run(&self, overlay: &mut Overlay, mut worker: Option<&mut Worker<'_>>) -> Option<Done> {
        let (mut began, mut loaded) = (Instant::now(), self.scripts.iter());
        let (mut replies, mut bytes) = (Vec::with_capacity(self.parts.len()), 0);
        for part in &self.parts {
            if !self.scripts.is_empty() && began.elapsed() >= JOB_TIME_MAX {
                return Some(Err(errors::TRANSACTION_TOO_SLOW));
            }
            let reply = match part {
                Part::Script(eval) => {
                    let script = loaded.next().expect("each script was looked up").as_ref();
                    match (
                        script.map(|script| Call { script, eval, permit: &self.permit }),
                        &mut worker,
                    ) {
                        (None, _) => errors::NOSCRIPT,
                        (Some(call), None) => call.run_simple(overlay)?,
                        (Some(call), Some(worker)) => {
                            let (reply, lost) = worker.run(|lua| call.run(lua, overlay));
                            began += lost;
                            reply
                        }
                    }
                }
                _ => part.run(overlay),
            };
            bytes += reply.size();
            if bytes > self.reply_bytes_max {
                return Some(Err(errors::REPLY_TOO_LARGE));
            }
            if let Err(error) = overlay.check_size() {
                return Some(Err(error));
            }
            replies.push(reply);
        }
        Some(Ok(Some(replies)))
    }
}

impl Active {
    pub fn new(job: Arc<Job>) -> Arc<Active> {
        Arc::new(Active { job, since: Instant::now(), may_commit: false.into() })
    }

    pub fn is_overdue(&self) -> bool {
        self.since.elapsed() >= RETRY_FOR
    }

    /// Runs the job, unless it is overdue. Returns `None` if it needs a Lua thread and has no
    /// `worker`. Only a job that succeeds leaves writes in the overlay.
    pub fn run(&self, overlay: &mut Overlay, mut worker: Option<&mut Worker<'_>>) -> Option<Done> {
        if worker.is_none() && self.job.scripts.iter().flatten().any(|it| it.simple().is_none()) {
            return None;
        }
        // Set the flag before reading the clock. A caller that finds it unset after `RETRY_FOR`
        // then knows that the job will never run.
        self.may_commit.store(!self.job.is_dry, SeqCst);
        if self.is_overdue() {
            return Some(Err(errors::OVERDUE));
        }
        if !self.job.watched.iter().all(|it| overlay.is_unchanged(&it.key, it.version)) {
            return Some(Ok(None));
        }
        if let Some(worker) = &mut worker {
            // Each run of a job gets the same random numbers. Otherwise it could need other keys
            // every time.
            worker.set_seed(BuildHasherDefault::<DefaultHasher>::new().hash_one(self.since) as u32);
        }
        let (before, done) = (overlay.clone(), self.job.run(overlay, worker));
        if !matches!(done, Some(Ok(_))) {
            overlay.roll_back(before);
            self.may_commit.store(false, SeqCst);
        }
        done
    }
}
