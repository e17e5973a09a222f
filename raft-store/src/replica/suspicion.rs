//! Suspects: replicas that may have forgotten what they acknowledged (hazard F6), what such a one may
//! still do, and how it becomes good again.
//!
//! Owns what a suspect knows of the end of the log that it had. Opening finds most of them
//! (`pool::open`); one that is told by its leader is made here.

use ballast_env::Env;
use ballast_env::planted::PlantedBug;
use prost::Message;

use super::core::ReplicaInner;
use super::record::LogPointV1;
use super::saved::SuspectV1;
use super::{ClearSuspectError, Health, Replica};
use crate::pool::PoolFailure;
use crate::stream::{AppendError, Appended, RecordKind, SpaceClass, StreamId};
use crate::types::{LogId, log_id, term_of};

impl Health {
    /// Whether a replica of that health may vote for a candidate whose log ends at `last`. The
    /// library demands besides that its own log, or what is left of it, ends no later.
    ///
    /// A suspect has its vote, which is in two places, so it still votes once in a term. With its whole
    /// log it would be free to vote for any log that ends no earlier, and by Raft's proof whoever wins
    /// so has all that was ever committed. `end` is where that log ended, or a later entry: asking
    /// for it is the same rule, by what the replica remembers instead of by what it can read. Who
    /// does not know its end could help a log to win that lacks what only it had acknowledged.
    pub fn may_vote_for(&self, last: Option<LogId>) -> bool {
        match self {
            Health::Good => true,
            Health::Suspect { vote_lost, end, .. } => !vote_lost && end.is_some() && last >= *end,
        }
    }
}

impl SuspectV1 {
    /// What is kept of a health; nothing of a good one.
    pub fn of(health: &Health) -> Option<Self> {
        match *health {
            Health::Good => None,
            Health::Suspect { vote_lost, term, end } => {
                Some(Self { vote_lost, term, end: end.map(Into::into) })
            }
        }
    }
}

impl<E: Env> Replica<E> {
    /// Whether it may vote for a candidate whose log ends at `last`, by its health. A suspect that has an entry of a
    /// term after those that it may have forgotten goes by its own log: before such an entry stands all that counts.
    pub fn may_vote_for(&self, last: Option<LogId>) -> bool {
        let own = self.durable();
        match self.health() {
            Health::Suspect { vote_lost: false, term, .. }
                if own.is_some_and(|own| term_of(&own) > term) =>
            {
                last >= own
            }
            health => health.may_vote_for(last),
        }
    }

    /// Whether an entry that its leader saw acknowledged by it is missing here, with all that could have
    /// taken its place: a newer leader puts only later ones there.
    pub fn lacks(&self, acknowledged: LogId) -> bool {
        let last = self.last().max(self.applied());
        last < Some(acknowledged)
    }

    /// Whether a restart would leave a suspect good that is cleared now: not before a checkpoint has left
    /// behind what opening found lost.
    pub fn may_be_cleared(&self) -> bool {
        !self.inner.shared.finds_again.get()
    }

    /// Makes it a suspect, because it lacks what it acknowledged to the leader of `term`: up to
    /// `acknowledged`, as far as that leader knows. At once in memory; durable when it returns.
    ///
    /// # Errors
    /// [`PoolFailure`].
    pub async fn suspect_of_forgetting(
        &self,
        term: u64,
        acknowledged: LogId,
    ) -> Result<(), PoolFailure> {
        let inner = &self.inner;
        let vote = inner.log.borrow().vote.map_or(0, |vote| vote.leader_id.term);
        // What it acknowledged to earlier leaders is in the log of this one, before its own first entry.
        // To a later one, of whom only the vote tells, it may have acknowledged more.
        let end = (vote == term).then(|| acknowledged.max(log_id(term, 0)));
        // It wrote that vote before it acknowledged anything in the term.
        let found = Health::Suspect { vote_lost: vote < term, term: term.max(vote), end };
        let both = found.and(&inner.health.borrow());
        inner.health.replace(both);
        inner.keep_suspicion().await
    }

    /// Hears from the leader of `term` that the leader's log ends at `last`. What a suspect acknowledged that
    /// does not know where its own ended, and what counts of it, is in there, unless it followed a later
    /// leader: who has as much may have its vote. Answers whether the replica votes for somebody; what that rests on
    /// is durable when it returns.
    ///
    /// # Errors
    /// [`PoolFailure`].
    pub async fn learn_end(&self, term: u64, last: LogId) -> Result<bool, PoolFailure> {
        let inner = &self.inner;
        let vote = inner.log.borrow().vote.map_or(0, |vote| vote.leader_id.term);
        match &mut *inner.health.borrow_mut() {
            Health::Good => return Ok(true),
            Health::Suspect { vote_lost: false, term: known, end: end @ None }
                if term >= vote.max(*known) =>
            {
                tracing::warn!(replica = %self.id(), term, %last,
                    "suspect: votes for who has what its last leader has");
                *end = Some(last.max(log_id(term, 0)));
            }
            Health::Suspect { vote_lost: false, end: Some(_), .. } => {}
            Health::Suspect { .. } => return Ok(false),
        }
        inner.keep_suspicion().await?;
        Ok(true)
    }

    /// Makes a suspect good again: the leader of `term` has brought its log up, and has committed up
    /// to `commit`. That must be an entry of its own term: a new leader does not know yet what of
    /// the log before is committed, and of what it says so far the replica may lack the rest.
    /// A record says that it is good; without it, after a crash, the replica is suspect again.
    ///
    /// # Errors
    /// [`ClearSuspectError`]; it stays suspect.
    pub fn clear_suspect(&self, term: u64, commit: LogId) -> Result<(), ClearSuspectError> {
        let mut health = self.inner.health.borrow_mut();
        let Health::Suspect { vote_lost, term: known, .. } = *health else { return Ok(()) };
        if vote_lost {
            return Err(ClearSuspectError::VoteLost(self.id()));
        }
        if term <= known {
            return Err(ClearSuspectError::OldTerm { term, known });
        }
        let env = self.inner.shared.streams.env();
        if term_of(&commit) != term && !env.is_planted(PlantedBug::EarlyClear) {
            return Err(ClearSuspectError::OldCommit { term, commit });
        }
        let durable = self.inner.durable.get();
        if durable < Some(commit) {
            return Err(ClearSuspectError::Behind { durable, commit });
        }
        *health = Health::Good;
        self.inner.append_cleared();
        Ok(())
    }
}

impl Health {
    /// What two suspicions say together.
    fn and(self, other: &Self) -> Self {
        let Self::Suspect { vote_lost, term, end } = *other else { return self };
        let Self::Suspect { vote_lost: lost, term: known, end: known_end } = self else {
            return other.clone();
        };
        let end = end.zip(known_end).map(|(one, other)| one.max(other));
        Self::Suspect { vote_lost: lost || vote_lost, term: known.max(term), end }
    }
}

impl<E: Env> ReplicaInner<E> {
    /// Writes down that it is suspect, and what it knows of its end; durable when it returns.
    async fn keep_suspicion(&self) -> Result<(), PoolFailure> {
        let appended = loop {
            self.alive()?;
            match self.append_suspicion() {
                Ok(appended) => break appended,
                Err(AppendError::PoolFailed(failed)) => return Err(failed.into()),
                Err(AppendError::OutOfSpace { .. }) => self.shared.wait_for_space().await,
            }
        };
        self.shared.streams.durable(StreamId::Hot, appended.at).await?;
        Ok(())
    }

    /// The next opening takes a known end for that of all records before this one. So it is no earlier than
    /// what the log has now: what was acknowledged since its leader named it, too.
    fn append_suspicion(&self) -> Result<Appended, AppendError> {
        let log = self.log.borrow();
        let last = log.last().max(self.applied.borrow().id);
        let mut health = self.health.borrow_mut();
        if let Health::Suspect { end: Some(end), .. } = &mut *health {
            *end = last.map_or(*end, |last| last.max(*end));
        }
        let suspect = SuspectV1::of(&health);
        let body = LogPointV1 { suspect, ..LogPointV1::of(log.committed) }.encode_to_vec();
        self.append(SpaceClass::Control, RecordKind::Committed, &body, None, &[])
    }
}
