//! The times at which the supervisor sends SIGTERM and SIGKILL.

use super::Moment;
use crate::args::OnLost;
use std::time::Duration;

/// The rules for terminating a command.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The time from SIGTERM to SIGKILL.
    pub grace: Duration,
    pub on_lost: OnLost,
    /// The time for which descendants may outlive the command before they are terminated. With
    /// `None`, they are left running if the command exits normally, and terminated at once if a
    /// signal kills it.
    pub linger: Option<Duration>,
}

impl Terms {
    /// Returns the time at which termination begins, unless the deadline `until` is advanced.
    pub(super) fn sigterm_at(&self, until: Moment) -> Moment {
        match self.on_lost {
            OnLost::Term => until.before(self.grace),
            OnLost::Kill => until,
            OnLost::Warn => Moment::NEVER,
        }
    }

    /// Returns the time at which to send SIGKILL, given that termination began at `since`.
    pub(super) fn sigkill_at(&self, until: Moment, since: Moment) -> Moment {
        match self.on_lost {
            OnLost::Term | OnLost::Kill => until.min(since.after(self.grace)),
            OnLost::Warn => since.after(self.grace),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNTIL: Moment = Moment(1_000);

    fn terms(on_lost: OnLost) -> Terms {
        Terms { grace: Duration::from_nanos(300), on_lost, linger: None }
    }

    #[test]
    fn a_command_has_its_whole_grace_before_the_deadline() {
        let terms = terms(OnLost::Term);
        assert_eq!(terms.sigterm_at(UNTIL), Moment(700));
        assert_eq!(terms.sigkill_at(UNTIL, Moment(700)), UNTIL);
    }

    #[test]
    fn a_command_is_killed_by_the_deadline_however_late_its_termination_began() {
        for terms in [terms(OnLost::Term), terms(OnLost::Kill)] {
            assert!(terms.sigterm_at(UNTIL) <= UNTIL);
            for since in [701, 1_000, 5_000] {
                assert_eq!(terms.sigkill_at(UNTIL, Moment(since)), UNTIL);
            }
        }
    }

    #[test]
    fn a_termination_long_before_the_deadline_takes_only_the_grace() {
        assert_eq!(terms(OnLost::Term).sigkill_at(UNTIL, Moment(100)), Moment(400));
    }

    #[test]
    fn a_command_that_is_only_warned_has_no_deadline() {
        let terms = terms(OnLost::Warn);
        assert_eq!(terms.sigterm_at(UNTIL), Moment::NEVER);
        assert_eq!(terms.sigkill_at(UNTIL, Moment(5_000)), Moment(5_300));
    }
}
