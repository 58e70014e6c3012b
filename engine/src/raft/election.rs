//! Leader election: pre-votes, votes and vote counting.

use super::output::{Body, Event, Hold, Output, Persist};
use super::role::{Candidate, Follower, Role, Tally};
use super::{Preference, Raft, VoterSet};
use crate::ids::{Incarnation, NodeId, Term};
use crate::time::Duration;
use wire::peer;
use wire::random::Random;

/// The value of the `pre` field in the messages of a pre-vote.
const PRE_VOTE: u8 = 1;
/// The value of the `pre` field in the messages of a real election.
const REAL_VOTE: u8 = 0;
/// The value of the `granted` field in a reply that grants the vote.
const GRANTED: u8 = 1;
/// The value of the `granted` field in a refusal.
const REFUSED: u8 = 0;

/// The initiator of an election: the leader, in a leadership transfer, or the candidate itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Initiator {
    /// An ordinary election, started because the node has not heard from a leader.
    Candidate,
    /// A leadership transfer, for which the leader has given up its lease.
    Leader,
}

impl Raft {
    /// Starts a pre-vote: asks the other voters whether they would elect this replica in the next
    /// term. A sole voter has nobody to ask, and starts the real election immediately.
    pub(super) fn start_pre_vote(&mut self, out: &mut Output) {
        assert!(self.installing.is_none(), "no campaign during a snapshot install");
        assert!(self.may_campaign() || self.is_learner(), "only an electable replica campaigns");
        assert!(!self.is_leader(), "a leader does not campaign");

        // The group may have been unable to serve since the election timer was last restarted.
        // Record that as a possible pause (see `pauses.rs`), before the timer restarts again.
        self.suspect_pause(self.now.saturating_sub(self.election_timer_age()));
        self.schedule_pre_vote_retry();

        self.role = Role::PreCandidate(Tally { granted: self.own_vote() });
        if self.is_sole_voter() {
            self.campaign(Initiator::Candidate, out);
        } else {
            self.ask_for_votes(self.term.next(), PRE_VOTE, Initiator::Candidate, out);
        }
    }

    /// An upper bound on the time since an expired election timer was last restarted. The timer ran
    /// for at most `campaign_delay`, and expired at `campaign_at`. A timer that still runs, as when
    /// a learner must campaign, counts as having just expired.
    fn election_timer_age(&self) -> Duration {
        self.now.since(self.campaign_at) + self.campaign_delay()
    }

    /// Restarts the election timer with a new random timeout, so that a failed pre-vote is retried.
    fn schedule_pre_vote_retry(&mut self) {
        self.draw_timeout();
        if self.preference == Preference::Preferred && self.never_led() {
            // The preferred leader of a new group retries after one heartbeat interval, so that it
            // wins before another node's election timeout expires. Its first request may be
            // dropped, because at bootstrap one end of a connection comes up before the other.
            self.campaign_at = self.now + self.heartbeat;
        }
    }

    /// Starts an election without a pre-vote, because the leader gave up its lease to transfer
    /// leadership to this node.
    pub(super) fn campaign_as_transferee(&mut self, out: &mut Output) {
        self.campaign(Initiator::Leader, out);
    }

    fn campaign(&mut self, initiator: Initiator, out: &mut Output) {
        self.draw_timeout();
        self.set_vote(self.term.next(), Some(self.node), out);

        // Start with no votes. The candidate's own vote, like any other, counts only once it is
        // durable.
        self.role = Role::Candidate(Candidate { tally: Tally::default() });
        out.events.push(Event::Campaign { term: self.term });
        self.ask_for_votes(self.term, REAL_VOTE, initiator, out);
    }

    fn ask_for_votes(&self, term: Term, pre: u8, initiator: Initiator, out: &mut Output) {
        let hold = if pre == PRE_VOTE { Hold::Now } else { Hold::AfterSync };
        let vote = peer::Vote {
            term: term.0,
            last_index: self.log.last_index().0,
            last_term: self.log.last_term().0,
            incarnation: self.incarnation.0,
            pre,
            transfer: u8::from(initiator == Initiator::Leader),
        };

        for to in self.configuration().voters().filter(|m| m.node != self.node) {
            out.send(to.node, hold, Body::Vote(vote));
        }
    }

    /// Grants, refuses or ignores a candidate's request for a vote or a pre-vote.
    ///
    /// A candidate outside this replica's configuration may get a vote too. It may have been added
    /// while this replica lagged, and may be the only survivor with the full log. Voting for it is
    /// safe, because the candidate's configuration decides which votes count. A vote only promises
    /// that this replica grants no other vote in the term.
    pub(super) fn on_vote(&mut self, from: NodeId, m: &peer::Vote, out: &mut Output) {
        // Refuse an outdated request instead of ignoring it, because the refusal carries the
        // current term. A candidate that is one term behind would otherwise never learn it, and
        // would repeat the same pre-vote for ever.
        let term = Term(m.term);
        if term < self.term {
            self.refuse_vote(from, m.pre, out);
            return;
        }

        // The stored vote names only a node, so it must not serve two incarnations of that node.
        if self.risks_vote_for_two_incarnations(from, m) {
            self.refuse_vote(from, m.pre, out);
            return;
        }

        // Ignore the request if a leader was active recently, because its read lease relies on this
        // node not voting. A request caused by a leadership transfer is exempt: that leader has
        // given up its lease for the rest of its term.
        let is_transfer = m.transfer != 0;
        if !is_transfer && self.is_sticky() {
            return;
        }

        if m.pre == PRE_VOTE {
            self.on_pre_vote(from, m, out);
            return;
        }

        let is_granted = self.cast_vote(from, m, out);
        if !is_granted {
            self.refuse_vote(from, REAL_VOTE, out);
            return;
        }

        // Restart the election timer, to give the candidate time to win.
        self.campaign_at = self.now + self.election_timeout;
        let body = self.vote_reply(term, REAL_VOTE, GRANTED);
        out.send(from, Hold::AfterSync, Body::VoteReply(body));
    }

    /// True if this replica has already voted in the request's term, and its configuration lists
    /// the candidate's node with another incarnation than the request's.
    ///
    /// The stored vote names a node but no incarnation, so it could be granted to two incarnations
    /// of one node. Refusing such a request is only a precaution. A new incarnation campaigns only
    /// after the entry that added it is committed, and the old incarnation lacks that entry and so
    /// cannot win.
    fn risks_vote_for_two_incarnations(&self, from: NodeId, m: &peer::Vote) -> bool {
        let listed = self.configuration().member(from);
        let is_other_incarnation =
            listed.is_some_and(|member| member.incarnation != Incarnation(m.incarnation));
        let has_voted_in_term = Term(m.term) == self.term && self.vote.is_some();
        is_other_incarnation && has_voted_in_term
    }

    /// Decides a request for a real vote in the current term or a higher one, and stores any change
    /// of the term or the vote. Returns true if the candidate has this replica's vote.
    fn cast_vote(&mut self, from: NodeId, m: &peer::Vote, out: &mut Output) -> bool {
        let term = Term(m.term);
        let is_up_to_date = self.is_up_to_date(m);

        // A higher term is adopted even if the candidate gets no vote.
        if term > self.term {
            let vote = is_up_to_date.then_some(from);
            self.become_follower(term, None);
            self.set_vote(term, vote, out);
            return self.has_vote(from);
        }

        if !is_up_to_date || !self.may_vote_for(from) {
            return false;
        }

        // For a repeated request, the vote is stored already.
        if self.vote.is_none() {
            self.set_vote(term, Some(from), out);
        }
        true
    }

    /// Answers whether the candidate would get this replica's vote. The term and the vote stay as
    /// they are.
    fn on_pre_vote(&mut self, from: NodeId, m: &peer::Vote, out: &mut Output) {
        let term = Term(m.term);
        let up_to_date = self.is_up_to_date(m);
        let is_vote_free = term > self.term || self.may_vote_for(from);
        if up_to_date && is_vote_free {
            let body = self.vote_reply(term, PRE_VOTE, GRANTED);
            out.send(from, Hold::Now, Body::VoteReply(body));
        } else {
            self.refuse_vote(from, PRE_VOTE, out);
        }

        if !up_to_date && self.must_campaign_as_learner(m) {
            self.start_pre_vote(out);
        }
    }

    /// True if the candidate's log is at least as new as this replica's, which is required for a
    /// vote (section 5.4.1 of the Raft paper).
    fn is_up_to_date(&self, m: &peer::Vote) -> bool {
        let theirs = (Term(m.last_term), m.last_index);
        let ours = (self.log.last_term(), self.log.last_index().0);
        theirs >= ours
    }

    /// True if this replica is a learner that must campaign, after it has refused the pre-vote `m`
    /// because the candidate's log is older.
    ///
    /// Only voters are asked for votes. So the candidate's log has an entry that promotes this
    /// learner, and the learner lacks that entry. In that situation, the learner may be the only
    /// replica that can be elected:
    ///
    /// 1. Nodes 1, 2 and 3 vote. Node 2 leads term 1 and appends the promotion of node 4. Nobody
    ///    else gets it.
    /// 2. Node 3 leads term 2. Only node 4 gets its first entry. Then node 3 is lost for good.
    /// 3. Node 2 needs node 4's vote, and node 1 needs node 2's. Both are refused, because the
    ///    voter has the newer log.
    /// 4. Node 4 is elected by nodes 1 and 2. It commits an entry, which overwrites the promotion,
    ///    and steps down.
    ///
    /// This is safe like any election: it takes a majority of the voters in the candidate's own
    /// log, and the learner does not count itself. A voter needs no knowledge of this rule.
    fn must_campaign_as_learner(&self, m: &peer::Vote) -> bool {
        let idle = matches!(self.role, Role::Follower(_)) && self.installing.is_none();
        idle && !self.is_barred && self.is_learner() && self.is_admission_committed(m)
    }

    /// True if the entry that added this learner is known to be committed. Until then, the learner
    /// must not campaign. An earlier incarnation of this node may already have won the term in
    /// which the learner would campaign. A stored vote names only the node, so the same voters
    /// could elect the learner too, giving that term two leaders.
    ///
    /// A configuration is appended only after the previous one is committed. So any of these proves
    /// that the entry is committed:
    /// - The newest configuration is committed.
    /// - The previous configuration already lists this replica.
    /// - The log of the candidate that sent `m`, which has this learner's promotion, goes past the
    ///   entry that added the learner.
    fn is_admission_committed(&self, m: &peer::Vote) -> bool {
        let at = self.log.configuration_index();
        let is_passed = |term| (Term(m.last_term), m.last_index) > (term, at.0);
        at <= self.commit
            || self.log.configuration_before().has_replica(self.node, self.incarnation)
            || self.log.term_at(at).is_some_and(is_passed)
    }

    pub(super) fn is_learner(&self) -> bool {
        self.configuration().has_replica(self.node, self.incarnation) && !self.is_voter()
    }

    /// True if this replica has voted for `candidate` in the current term.
    fn has_vote(&self, candidate: NodeId) -> bool {
        self.vote == Some(candidate)
    }

    /// Returns true while this node must ignore vote requests (leader stickiness), because a
    /// leader's lease may depend on it not voting.
    pub(super) fn is_sticky(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => self.heard_majority_at(leader) + self.stickiness() > self.now,
            _ => self.now < self.sticky_until,
        }
    }

    fn may_vote_for(&self, candidate: NodeId) -> bool {
        let led = match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => follower.leader.is_some(),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        };
        self.has_vote(candidate) || (self.vote.is_none() && !led)
    }

    fn refuse_vote(&self, to: NodeId, pre: u8, out: &mut Output) {
        let body = self.vote_reply(self.term, pre, REFUSED);
        out.send(to, Hold::Now, Body::VoteReply(body));
    }

    fn vote_reply(&self, term: Term, pre: u8, granted: u8) -> peer::VoteReply {
        peer::VoteReply { term: term.0, incarnation: self.incarnation.0, pre, granted }
    }

    /// Counts a granted vote or pre-vote, or learns a higher term from a refusal.
    pub(super) fn on_vote_reply(&mut self, from: NodeId, m: &peer::VoteReply, out: &mut Output) {
        // Count only the incarnation in the configuration. Otherwise one node could vote once per
        // incarnation.
        let incarnation = Incarnation(m.incarnation);
        let Some(slot) = self.configuration().slot_of(from, incarnation) else { return };

        let term = Term(m.term);
        if m.granted == REFUSED {
            if term > self.term {
                self.adopt_term(term, out);
            }
            return;
        }

        // Only a reply to the current round counts. A pre-vote asks about the next term.
        let majority = self.configuration().majority();
        match &mut self.role {
            Role::PreCandidate(tally) if m.pre == PRE_VOTE && term == self.term.next() => {
                tally.granted.insert(slot);
                if tally.granted.count() >= majority {
                    // The pre-vote is won, so start the real election.
                    self.campaign(Initiator::Candidate, out);
                }
            }
            Role::Candidate(candidate) if m.pre == REAL_VOTE && term == self.term => {
                candidate.tally.granted.insert(slot);
                self.count_votes(out);
            }
            _ => {}
        }
    }

    /// Counts the candidate's own vote if a sync has made it durable.
    pub(super) fn count_own_vote(&mut self, out: &mut Output) {
        let own = self.own_vote();
        let durable = self.durability.vote_is_durable();
        if let Role::Candidate(candidate) = &mut self.role
            && durable
        {
            candidate.tally.granted.insert_all(own);
            self.count_votes(out);
        }
    }

    fn count_votes(&mut self, _out: &mut Output) {
        let Role::Candidate(candidate) = &self.role else { return };
        let votes = candidate.tally.granted.count();
        assert!(votes <= self.configuration().voters().count(), "only voters are counted");

        // Even with a majority of other votes, wait until the candidate's own term and vote are
        // durable. Otherwise it could lead, forget the term in a crash, and be elected in the same
        // term again.
        if votes >= self.configuration().majority() && self.durability.vote_is_durable() {
            self.become_leader();
        }
    }

    pub(super) fn on_timeout_now(&mut self, from: NodeId, m: &peer::TimeoutNow, out: &mut Output) {
        let asked = matches!(&self.role, Role::Follower(f) if f.leader == Some(from));
        let may = self.may_campaign() && self.installing.is_none();
        if asked && Term(m.term) == self.term && may {
            self.campaign_as_transferee(out);
        }
    }

    /// Becomes a follower in a higher term whose leader is not yet known.
    pub(super) fn adopt_term(&mut self, term: Term, out: &mut Output) {
        assert!(term > self.term, "a term is adopted once");
        self.become_follower(term, None);
        self.set_vote(term, None, out);
    }

    /// Becomes a follower in `term`. If the term is new, the caller must persist it.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.term, "terms never fall");
        if let Role::Leader(_) = self.role {
            // Discard unflushed proposals. They have reached neither the WAL nor a follower.
            let emitted = self.durability.emitted();
            if emitted < self.log.last_index() {
                self.log.truncate(emitted.next());
            }
            self.draw_timeout();
        }

        self.role = Role::Follower(Follower::new(leader, self.commit));
    }

    pub(super) fn set_vote(&mut self, term: Term, vote: Option<NodeId>, out: &mut Output) {
        assert!(term >= self.term, "terms never fall");
        assert!(term > self.term || self.vote.is_none(), "one vote a term");

        self.term = term;
        self.vote = vote;
        self.durability.on_vote_emitted();
        out.persist.push(Persist::Vote { term, vote });
    }

    fn draw_timeout(&mut self) {
        self.election_timeout =
            draw_timeout(&mut self.random, self.election_timeout_min, self.election_timeout_max);
        self.campaign_at = self.now + self.election_timeout;
    }

    fn own_vote(&self) -> VoterSet {
        let mut slots = VoterSet::default();
        if let Some(slot) = self.configuration().slot_of(self.node, self.incarnation) {
            slots.insert(slot);
        }
        slots
    }

    /// Whether this replica may campaign: it is a voter, or was one before a change that is still
    /// uncommitted. The second case is needed because it may be the only replica that has the
    /// change, and thus the only one that can be elected:
    ///
    /// 1. Nodes 1 and 2 are voters. Node 1 leads, appends its own removal, and crashes before node
    ///    2 receives the entry.
    /// 2. Node 2 asks node 1 for a vote, and does not get it: node 1's log is longer.
    /// 3. So node 1 must campaign. In its configuration, only node 2's vote counts.
    ///
    /// A learner never campaigns because of its election timeout: see
    /// [`Raft::must_campaign_as_learner`].
    pub(super) fn may_campaign(&self) -> bool {
        let is_changing = self.log.configuration_index() > self.commit;
        let was_voter =
            is_changing && self.log.configuration_before().is_voter(self.node, self.incarnation);
        (self.is_voter() || was_voter) && !self.is_barred
    }
}

/// A random duration in `min..=max`.
pub(super) fn draw_timeout(random: &mut Random, min: Duration, max: Duration) -> Duration {
    assert!(min <= max, "a range of durations is not empty");
    let span = u64::try_from((max - min).as_nanos()).expect("timeouts are far below 584 years");
    min + Duration::from_nanos(random.draw() % (span + 1))
}
