//! The rules of the choice. They have names so that the model can switch each one off, and show that it is needed.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// A server is never used while more Sentinels name better ones.
    OutvotedIsBarred,
    /// Another address of a better server, known by its run id, is an *alias*. That server's votes do not count against it,
    /// since a client may reach only the alias.
    AliasIsNotOutvoted,
    /// A connection to an alias must confirm the run id. An address such as 127.0.0.1 can lead it elsewhere.
    AliasIsConfirmed,
    /// Any other server may be used once the better ones have failed. That is a *fallback*.
    FallsBack,
    /// A fallback ends when a better server works.
    FallbackEnds,
    /// A Sentinel that stops answering keeps its vote.
    VoteStands,
    /// It loses that vote after a few minutes.
    VoteLapses,
    /// Meanwhile, that vote follows a Sentinel that agreed with it and announces a failover.
    VoteFollowsFailover,
    /// It also follows if most Sentinels move from its server to one other in any way, as when they are rebuilt.
    VoteFollowsMajority,
    /// A new connection waits for all Sentinels, since at first only one knows of a failover.
    HearsAll,
    /// The first connection waits longer while its server lacks a majority, since no earlier votes protect it.
    FirstWaitsLonger,
    /// While the server keeps failing, a URL's only address is asked for a second opinion.
    AsksAgain,
    /// A second opinion with a lower epoch is ignored.
    NewerVoteStays,
    /// Once a server has worked, so is one for another server, unless its epoch is higher than that one's.
    ProvenVoteStays,
    /// If the Sentinel announces a failover from the server that has worked, the promoted one takes that place.
    ProofFollowsFailover,
}

impl Rule {
    #[cfg(not(test))]
    pub(super) fn applies(self) -> bool {
        true
    }
}
