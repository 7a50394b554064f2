//! The warning that all builders give when a second call of a setter replaces the user's function.

/// The calls of a builder's setters for callbacks and closures.
#[derive(Clone, Debug, Default)]
pub(crate) struct SetterCalls(Vec<&'static str>);

impl SetterCalls {
    pub(crate) fn note(&mut self, setter: &'static str) {
        self.0.push(setter);
        self.0.sort_unstable();
    }

    pub(crate) fn count(&self, setter: &str) -> usize {
        self.0.iter().filter(|called| **called == setter).count()
    }

    /// One warning for each setter that was called more than once.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.chunk_by(PartialEq::eq).filter(|calls| calls.len() > 1).map(|calls| set_twice(calls[0]))
    }
}

/// The warning for a setter of this name.
pub(crate) fn set_twice(setter: &str) -> String {
    format!("{setter}() is set more than once, and only the last function is called; combine them into one")
}
