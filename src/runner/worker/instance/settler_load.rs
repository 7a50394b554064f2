//! What a queue's settler tells intake about its backlog.

/// Whether a queue's settler keeps up with its workers, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SettlerLoad {
    #[default]
    Normal,
    /// Too many outcomes wait, and the server is storing them.
    CatchingUp,
    /// Too many outcomes wait, and the server is out of memory or the calls keep failing.
    Stuck,
}
