//! `COMMAND`, which describes the table of commands to libraries and tools.

use super::table::COMMANDS;
use super::{Args, Command, Flag, Parsed, Spec, is, owned};
use crate::{Plan, Reply, errors, key};
use wire::cache::steps::Action;

pub(super) fn command(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let name = args.first().map_or(b"info".to_vec(), |it| it.to_ascii_lowercase());
    let names = |keep: &dyn Fn(&Spec) -> bool| {
        Reply::Array(COMMANDS.iter().filter(|it| keep(it)).map(|it| Reply::bulk(it.name)).collect())
    };
    Ok(Command::Reply(match (&name[..], args.get(1..).unwrap_or_default()) {
        (b"info", []) => Reply::Array(COMMANDS.iter().map(info).collect()),
        (b"info", asked) if asked.len() <= ASKED_MAX => {
            Reply::Array(asked.iter().map(|it| Spec::find(it).map_or(Reply::Null, info)).collect())
        }
        (b"count", []) => Reply::Integer(COMMANDS.len() as i64),
        // `COMMAND DOCS` returns an empty map, which makes tools fall back to their own help texts.
        (b"docs", _) => Reply::Map(Vec::new()),
        (b"list", []) => names(&|_| true),
        (b"list", [option, by, value]) if is(option, "filterby") => {
            let pattern = crate::pattern(&value.to_ascii_lowercase())?;
            names(&|spec| match &by.to_ascii_lowercase()[..] {
                b"pattern" => pattern.matches(spec.name.as_bytes()),
                b"aclcat" => categories(spec).any(|it| is(value, &it[1..])),
                _ => false,
            })
        }
        (b"getkeys", frame @ [_, ..]) => keys(frame, plan)?,
        (b"info" | b"count" | b"list" | b"getkeys", _) => return Err(errors::SYNTAX),
        _ => return Err(errors::subcommand("command", args[0])),
    }))
}

/// The maximum number of names in `COMMAND INFO`.
const ASKED_MAX: usize = 1024;

fn info(spec: &Spec) -> Reply {
    let (mut flags, mut keys) = (Vec::new(), [0; 3]);
    for flag in spec.flags {
        match *flag {
            Flag::Write => flags.push(Reply::status("write")),
            Flag::ReadOnly => flags.push(Reply::status("readonly")),
            Flag::NoScript => flags.push(Reply::status("noscript")),
            Flag::NoAuth => flags.push(Reply::status("no_auth")),
            Flag::Blocks => flags.push(Reply::status("blocking")),
            Flag::NoMulti => {}
            Flag::Keyed(first, last, step) => keys = [first, last, step],
        }
    }
    let mut fields = vec![Reply::bulk(spec.name), Reply::Integer(spec.arity.into())];
    fields.push(Reply::Set(flags));
    fields.extend(keys.map(|it| Reply::Integer(it.into())));
    fields.push(Reply::Set(categories(spec).map(Reply::status).collect()));
    // The remaining fields (tips, key specifications and subcommands) are empty.
    fields.resize(10, Reply::Array(Vec::new()));
    Reply::Array(fields)
}

fn categories(spec: &Spec) -> impl Iterator<Item = &'static str> {
    let known = [(Flag::Write, "@write"), (Flag::ReadOnly, "@read")];
    known.into_iter().filter(|(flag, _)| spec.has(*flag)).map(|(_, name)| name)
}

fn keys(frame: Args<'_>, plan: &Plan) -> Result<Reply, Reply> {
    let spec = Spec::find(frame[0]).ok_or(Reply::error("ERR Invalid command specified"))?;
    if !spec.takes(frame.len()) {
        return Err(Reply::error("ERR Invalid number of arguments specified for command"));
    }

    // Do not parse `frame` if it is itself a `COMMAND`, which has no keys anyway. Otherwise the
    // input `COMMAND GETKEYS COMMAND GETKEYS ...` would recurse once per repetition.
    let mut scratch = Plan::default();
    scratch.reset(plan.context);
    let parsed = (spec.name != "command").then(|| spec.parse(frame, &mut scratch)).transpose()?;

    let keys = match (parsed, spec.key_positions()) {
        (Some(Command::Eval(eval)), _) => eval.keys_and_args(frame).0.to_vec(),
        (_, Some((first, last, step))) => {
            let last =
                usize::try_from(last).unwrap_or(frame.len() - usize::from(last.unsigned_abs()));
            frame[first..=last].iter().step_by(step).copied().collect()
        }
        // The positions of these commands' keys depend on their other arguments.
        (Some(Command::Data(_) | Command::Blocking(_)), None) => {
            let first = scratch.steps().next().expect("the command has a step");
            let mut keys = vec![first.key];
            if let Action::Collection(call) = first.action {
                keys.extend(call.other_keys());
            }
            keys.into_iter().map(|it| key::original(plan.context.prefix(), it)).collect()
        }
        _ => return Err(Reply::error("ERR The command has no key arguments")),
    };
    Ok(Reply::Array(owned(&keys).into_iter().map(Reply::Bulk).collect()))
}
