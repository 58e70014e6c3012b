//! Decides whether a connection visits a data thread, and prepares the visit.

use super::Session;
use crate::redis::clients::Replies;
use crate::redis::host::visit::{Return, Stamp, Visit};
use front::Profile;
use resp::hot::{self, Hot, WORDS_MAX};
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// The maximum number of scripts that a connection takes along. A call is compared with each.
const SCRIPTS_MAX: usize = 8;
/// The maximum size of a script that can have a shortcut, with its first line, in bytes.
const SOURCE_BYTES_MAX: usize = 8 << 10;

/// The scripts with a shortcut that a connection has used since the scripts were last flushed.
#[derive(Default)]
pub struct Shortcuts {
    scripts: Vec<front::Script>,
    generation: u64,
    /// True if a visit has just ended, perhaps at a script that is not here yet.
    may_lack_one: bool,
}

impl Session<'_> {
    /// Returns the connection's profile if it should visit now. No command may be pending.
    pub(super) fn visitor(&mut self) -> Option<(Profile, Stamp)> {
        let is_plain = self.multi.is_none()
            && self.watches.keys.is_empty()
            && matches!(self.replies, Replies::On);
        let has_returned = std::mem::take(&mut self.shortcuts.may_lack_one);
        if !(self.patience.is_over() || has_returned)
            || !is_plain
            || self.breaker.is_tripped()
            || self.port.hosts.count() == 0
        {
            return None;
        }
        let mut words = [&[][..]; WORDS_MAX];
        let (count, _) = hot::split(&self.link.input, &mut words).ok()?;
        let hot = Hot::parse(&words[..count])?;
        // Take the stamp first, so that any later change ends the visit.
        let stamp = self.port.stamp();
        let has_learned = self.shortcuts.learn(&self.port.scripts, hot);
        self.login.refresh();
        if !(self.patience.is_over() || has_learned)
            || !stamp.view.is_current
            || stamp.view.is_converting
            || self.login.check_command().is_err()
        {
            return None;
        }
        let rights = self.login.permit.caller.identity().map(|it| it.rights.clone());
        let profile = Profile {
            database: self.database,
            protocol: self.protocol,
            rights,
            scripts: self.shortcuts.scripts.clone(),
        };
        if !profile.is_hot(&words[..count], stamp.view.epoch.layout()) {
            self.patience.on_return(0);
            return None;
        }
        Some((profile, stamp))
    }

    /// Lets a data thread serve the connection, until that gives it back.
    pub(super) async fn visit(&mut self, (profile, stamp): (Profile, Stamp)) -> io::Result<()> {
        self.note_login();
        self.publish();
        let (caller, (socket, input)) = (&self.login.permit.caller, self.link.lend()?);
        let (principal, expires_unix_ms) =
            (caller.principal(), caller.identity().map_or(u64::MAX, |it| it.expires_unix_ms));
        let thread =
            self.port.thread_for(self.client.id(), self.database, stamp.view.epoch.layout());
        let visit = |back| Visit {
            socket,
            input,
            profile,
            principal,
            expires_unix_ms,
            stamp,
            counter: self.client.counter(),
            back,
        };
        let Return { socket, input, commands, has_timed_out } =
            self.port.visit(thread, visit).await.ok_or(io::ErrorKind::ConnectionAborted)?;
        self.patience.on_return(commands);
        self.shortcuts.may_lack_one = true;
        self.link.take_back(socket, input)?;
        if has_timed_out && !self.link.input.is_empty() {
            self.breaker.trip(Instant::now());
        }
        Ok(())
    }
}

impl Shortcuts {
    /// Adds the script of a call. Returns true if it is new and has a shortcut.
    fn learn(&mut self, scripts: &crate::redis::scripts::Scripts, call: Hot<'_>) -> bool {
        let generation = scripts.generation();
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.scripts.clear();
        }
        let script = match call {
            _ if self.scripts.len() == SCRIPTS_MAX => None,
            Hot::Script { script, is_digest: true, .. } => scripts.cached(script),
            Hot::Script { script, .. }
                if script.len() <= SOURCE_BYTES_MAX
                    && self.scripts.iter().all(|it| *it.source != *script) =>
            {
                Some(scripts.remember(script))
            }
            _ => None,
        };
        let new =
            script.filter(|new| self.scripts.iter().all(|it| *it.digest != *new.sha().as_bytes()));
        let Some((script, shortcut)) = new.as_ref().and_then(|it| Some((it, it.shortcut()?)))
        else {
            return false;
        };
        let (digest, source) = (script.sha().as_bytes().into(), script.source()[..].into());
        self.scripts.push(front::Script { digest, source, shortcut: Arc::clone(shortcut) });
        true
    }
}
