//! The execution of the commands that a script calls.

use crate::{Command, Context, Eval, Flag, Overlay, Part, Reply, Spec, errors};
use bytes::Bytes;
use wire::cache::redis::KeyLayout;
use wire::limits::VALUE_BYTES_MAX;
use wire::name::tag;

/// Runs the commands of one script on an `Overlay`, a local copy of the entries that were fetched
/// for the script.
pub struct ScriptHost<'a> {
    /// The `EVAL` command that started the script.
    pub eval: &'a Eval,
    /// The script's database and the current time. The time is frozen while the script runs.
    pub context: Context,
    /// True if the script may not write, because of the command (such as `EVAL_RO`) or the shebang
    /// flag `no-writes`.
    pub is_read_only: bool,
    /// The fetched entries, which include every key that the script declared.
    pub overlay: &'a mut Overlay,
    /// A callback that checks the caller's permissions, and returns an error reply if access is
    /// denied.
    pub permit: &'a dyn Fn(&Part) -> Result<(), Reply>,
}

impl ScriptHost<'_> {
    /// Runs a command.
    pub fn call(&mut self, args: &[Bytes]) -> Reply {
        self.try_call(args).unwrap_or_else(|error| error)
    }

    fn try_call(&mut self, args: &[Bytes]) -> Result<Reply, Reply> {
        let name = args.first().map_or(&[][..], |name| name);
        let unknown = || {
            let name = errors::quote(name);
            Reply::error(format!("ERR Unknown Redis command called from script: '{name}'"))
        };
        let forbidden = || Reply::error("ERR This Redis command is not allowed from script");
        let spec = Spec::find(name).ok_or_else(unknown)?;
        if !spec.takes(args.len()) {
            return Err(Reply::error("ERR Wrong number of args calling Redis command from script"));
        }
        if args.iter().any(|arg| arg.len() > VALUE_BYTES_MAX) {
            return Err(errors::VALUE_TOO_LARGE);
        }
        if spec.has(Flag::NoScript) {
            return Err(forbidden());
        }
        if self.is_read_only && spec.has(Flag::Write) {
            return Err(Reply::error("ERR Write commands are not allowed from read-only scripts."));
        }
        match spec.parse(args, self.context)? {
            Command::Reply(reply) | Command::Probe(reply) => Ok(reply),
            Command::Select(database) => {
                self.context.database = database;
                Ok(Reply::OK)
            }
            Command::Data(data) => {
                data.parts.iter().try_for_each(|part| self.admit(part))?;
                Ok(data.combine.of(data.parts.iter().map(|part| part.run(self.overlay))))
            }
            _ => Err(forbidden()),
        }
    }

    /// Checks that the script may use a part's keys. An undeclared key needs the hash tag of a
    /// declared one, or that of the script's database, which keeps it in the script's shard through
    /// any split.
    fn admit(&mut self, part: &Part) -> Result<(), Reply> {
        let Eval { stored_keys: declared, layout, database, .. } = self.eval;
        for key in part.keys() {
            let is_near = match layout {
                KeyLayout::Single => key.starts_with(layout.prefix(*database)),
                KeyLayout::Spread if declared.contains(key) => continue,
                KeyLayout::Spread => declared.iter().any(|it| tag(it) == tag(key)),
            };
            if !is_near {
                let key = errors::quote(&key.original(self.context.prefix()));
                return Err(Reply::error(match layout {
                    KeyLayout::Single => format!(
                        "ERR Script attempted to access the key '{key}' of another database"
                    ),
                    KeyLayout::Spread => format!(
                        "ERR Script attempted to access the undeclared key '{key}'. Pass it in KEYS, or give it the {{tag}} of a key in KEYS"
                    ),
                }));
            }
            // The key will be fetched, as the declared ones were.
            (self.permit)(&Part::get(key.name().clone()))?;
            self.overlay.assume(key)?;
        }
        self.overlay.check_size()?;
        (self.permit)(part)
    }
}
