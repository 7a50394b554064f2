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
    /// While a Sentinel's server keeps failing, its address is asked for a second opinion.
    AsksAgain,
    /// A second opinion with a lower epoch is ignored.
    NewerVoteStays,
    /// So is one with the same epoch, if the present Sentinel has named a server that worked.
    ProvenVoteStays,
}

impl Rule {
    #[cfg(not(test))]
    pub(super) fn applies(self) -> bool {
        true
    }
}
