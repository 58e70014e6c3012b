//! The execution of the commands that a script calls.

use super::overlay::{Overlay, Refusal, Savepoint};
use crate::{
    Blocking, Command, Context, Flag, Form, Keyspace, Pattern, Plan, Reply, Shape, Spec, errors,
    key,
};
use bytes::Bytes;
use keyspace::{Budget, Entries, Halt};
use wire::auth::{Denial, Need, Rights, Scope, rules};
use wire::bytes::Reader;
use wire::cache::redis::KeyLayout;
use wire::cache::steps::{Action, Key, Script, Step};
use wire::limits::VALUE_BYTES_MAX;
use wire::name::tag;

const KEYS_NEEDS_SINGLE: &str =
    "ERR KEYS in a script needs the single layout: tercet cluster resp-layout single";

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
    /// The key that selects the script's shard.
    home: &'a [u8],
    savepoint: Savepoint,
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
        home: &'a [u8],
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
            home,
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
            let note = errors::left_out(name);
            let name = errors::quote(name);
            let text = format!("ERR Unknown Redis command called from script: '{name}' {note}");
            return Err(Reply::error(text.trim_end().to_owned()));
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
        if self.is_read_only && (spec.has(Flag::Write) || spec.name == "publish") {
            return Err(Reply::error("ERR Write commands are not allowed from read-only scripts."));
        }

        self.plan.reset(Context { database: self.database, ..self.context });
        match spec.parse(words, self.plan)? {
            Command::Reply(reply) | Command::Probe(reply) => Ok(reply),
            Command::Select(database) => {
                self.database = database;
                Ok(Reply::OK)
            }
            Command::Data(shape) | Command::Blocking(Blocking { shape, .. }) => {
                self.run_plan(shape)
            }
            Command::Publish => self.run_plan(Shape::of_one(Form::Constant(0))),
            Command::Keyspace(Keyspace::Keys(_)) if self.context.layout == KeyLayout::Spread => {
                Err(Reply::error(KEYS_NEEDS_SINGLE))
            }
            Command::Keyspace(Keyspace::Keys(pattern)) => {
                self.keys(&pattern).map_err(|refusal| self.refuse(refusal))
            }
            _ => Err(forbidden()),
        }
    }

    /// Runs `KEYS`, which returns only the keys that the caller may read.
    fn keys(&mut self, pattern: &Pattern) -> Result<Reply, Refusal> {
        let prefix = self.context.layout.prefix(self.database);
        let names = self.overlay.list(&key::narrowed(prefix, pattern))?;

        let mut found = Vec::new();
        for name in names.iter().filter(|it| self.rights.allows(rules::CACHE_READ, it)) {
            // A long key is whole only in its entry.
            let key = if key::may_be_abbreviated(name) {
                let at = self.overlay.find(name, false)?;
                self.overlay.get(at).map(|entry| key::of_entry(prefix, name, entry.value))
            } else {
                Some(&name[prefix.len()..])
            };
            found.extend(key.filter(|it| pattern.matches(it)).map(|it| Reply::bulk(it.to_vec())));
        }
        Ok(Reply::Array(found))
    }

    /// Notes why the script cannot go on. Returns an error that its caller never sees.
    fn refuse(&mut self, refusal: Refusal) -> Reply {
        self.refusal = Some(refusal);
        errors::OVERDUE
    }

    fn run_plan(&mut self, shape: Shape) -> Result<Reply, Reply> {
        let mut steps = Vec::from_iter(self.plan.steps());
        for step in &mut steps {
            let is_message = matches!(step.action, Action::Publish { .. });
            if is_message {
                step.key = Key::named(self.home);
            } else {
                self.check_place(step.key)?;
            }
            if let Action::Rename(to, _) = step.action {
                self.check_place(to)?;
            }

            // The effects may check each key, so a script must be allowed to read it.
            let keys = step.names().filter(|_| !is_message);
            let to_read = keys.map(|it| Need { verbs: rules::CACHE_READ, scope: Scope::Name(it) });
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
        let budget = &mut Budget {
            results_bytes: super::GROUP_BYTES_MAX,
            effort: super::COMMAND_EFFORT_MAX,
            ..Budget::UNLIMITED
        };
        match self.overlay.run(&steps, budget, &mut self.results) {
            Ok(()) => Ok(shape.reply(&mut Reader::new(&self.results))),
            Err(Halt::Unavailable(refusal)) => Err(self.refuse(refusal)),
            Err(_) if steps[0].action.needs_shard() => Err(errors::COLLECTIONS_TOO_LARGE),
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
