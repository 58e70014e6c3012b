//! The execution of the commands that a script calls.

use super::overlay::{Overlay, Refusal};
use crate::{Command, Context, Flag, Plan, Reply, Shape, Spec, errors, key};
use bytes::Bytes;
use keyspace::{Budget, Halt};
use wire::auth::{Denial, Need, Rights, Scope, rules};
use wire::bytes::Reader;
use wire::cache::redis::KeyLayout;
use wire::cache::steps::{Action, Key, Script, Step};
use wire::limits::VALUE_BYTES_MAX;
use wire::name::tag;

/// Runs the commands of one script on its job's overlay.
pub struct ScriptHost<'a, 'f> {
    overlay: &'a mut Overlay<'f>,
    plan: &'a mut Plan,
    rights: &'a Rights,
    /// The caller's database, and the time, which stands still while the script runs.
    context: Context,
    /// The database that the script has selected.
    database: u8,
    /// The sorted hash tags of the declared keys, in the spread layout.
    tags: Vec<&'a [u8]>,
    savepoint: usize,
    results: Vec<u8>,
    /// True if the script may not write, because of the command (such as `EVAL_RO`) or the shebang
    /// flag `no-writes`.
    pub is_read_only: bool,
    /// The first permission that a command lacked.
    pub(super) denial: Option<String>,
    /// The reason why the script's group must fail, whatever the script does next.
    pub(super) refusal: Option<Refusal>,
}

impl<'a, 'f> ScriptHost<'a, 'f> {
    pub(super) fn new(
        overlay: &'a mut Overlay<'f>,
        plan: &'a mut Plan,
        rights: &'a Rights,
        context: Context,
        script: &Script<'_>,
        declared: &'a [Step<'a>],
    ) -> Self {
        let mut tags = Vec::new();
        if context.layout == KeyLayout::Spread {
            tags.extend(declared.iter().map(|it| tag(it.key.name)));
            tags.sort_unstable();
        }

        ScriptHost {
            savepoint: overlay.savepoint(),
            overlay,
            plan,
            rights,
            context,
            database: context.database,
            tags,
            results: Vec::new(),
            is_read_only: script.is_read_only,
            denial: None,
            refusal: None,
        }
    }

    /// Undoes all that the script has done, so that it can run again.
    pub fn restart(&mut self) {
        self.overlay.roll_back(self.savepoint);
        self.database = self.context.database;
    }

    /// Runs a command.
    pub fn call(&mut self, words: &[Bytes]) -> Reply {
        let words = Vec::from_iter(words.iter().map(|it| &it[..]));
        self.try_call(&words).unwrap_or_else(|error| error)
    }

    fn try_call(&mut self, words: &[&[u8]]) -> Result<Reply, Reply> {
        let forbidden = || Reply::error("ERR This Redis command is not allowed from script");
        let name = words.first().copied().unwrap_or_default();
        let Some(spec) = Spec::find(name) else {
            let name = errors::quote(name);
            let text = format!("ERR Unknown Redis command called from script: '{name}'");
            return Err(Reply::error(text));
        };

        if !spec.takes(words.len()) {
            return Err(Reply::error("ERR Wrong number of args calling Redis command from script"));
        }
        if words.iter().any(|word| word.len() > VALUE_BYTES_MAX) {
            return Err(errors::VALUE_TOO_LARGE);
        }
        if spec.has(Flag::NoScript) {
            return Err(forbidden());
        }
        if self.is_read_only && spec.has(Flag::Write) {
            return Err(Reply::error("ERR Write commands are not allowed from read-only scripts."));
        }

        self.plan.reset(Context { database: self.database, ..self.context });
        match spec.parse(words, self.plan)? {
            Command::Reply(reply) | Command::Probe(reply) => Ok(reply),
            Command::Select(database) => {
                self.database = database;
                Ok(Reply::OK)
            }
            Command::Data(shape) => self.run_plan(shape),
            _ => Err(forbidden()),
        }
    }

    fn run_plan(&mut self, shape: Shape) -> Result<Reply, Reply> {
        let steps = Vec::from_iter(self.plan.steps());
        for step in &steps {
            self.check_place(step.key)?;
            if let Action::Rename(to, _) = step.action {
                self.check_place(to)?;
            }

            // The effects may check each key, so a script must be allowed to read it.
            let to_read =
                step.names().map(|it| Need { verbs: rules::CACHE_READ, scope: Scope::Name(it) });
            if let Some(need) =
                to_read.chain(step.requirements()).find(|it| !self.rights.meets(*it))
            {
                let denial = Denial::Lacks(need).to_string();
                let error = errors::denied(&denial);
                self.denial.get_or_insert(denial);
                return Err(error);
            }
        }

        self.results.clear();
        let budget = &mut Budget { results_bytes: super::GROUP_BYTES_MAX, ..Budget::UNLIMITED };
        match self.overlay.run(&steps, budget, &mut self.results) {
            Ok(()) => Ok(shape.reply(&mut Reader::new(&self.results))),
            Err(Halt::Unavailable(refusal)) => {
                self.refusal = Some(refusal);
                Err(errors::OVERDUE)
            }
            Err(_) => Err(errors::REPLY_TOO_LARGE),
        }
    }

    /// Checks that a key stays in the script's shard through any split. It must have the hash tag
    /// of a declared key, or that of the script's database.
    fn check_place(&self, key: Key<'_>) -> Result<(), Reply> {
        let is_near = match self.context.layout {
            KeyLayout::Single => key.name.starts_with(self.context.prefix()),
            KeyLayout::Spread => self.tags.binary_search(&tag(key.name)).is_ok(),
        };
        if is_near {
            return Ok(());
        }

        let key = errors::quote(key::original(self.plan.context.prefix(), key));
        Err(Reply::error(match self.context.layout {
            KeyLayout::Single => {
                format!("ERR Script attempted to access the key '{key}' of another database")
            }
            KeyLayout::Spread => format!(
                "ERR Script attempted to access the undeclared key '{key}'. Pass it in KEYS, or give it the {{tag}} of a key in KEYS"
            ),
        }))
    }
}
