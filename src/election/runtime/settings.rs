//! The settings that the builders of an elector and of shards have in common.

use super::callbacks::Callbacks;
use super::callbacks::reports::ReportCallbacks;
use super::work::{WorkFunction, WorkKind};
use crate::base::{SetterCalls, log};
use crate::election::model::names::refuse_controls;
use crate::election::model::{Error, Group, Identity, Options};
use crate::election::store::{LeaseStore, lease_prefix_of};

/// What a builder has collected. Setters cannot fail, so an invalid store or job is kept as an `Err` until the start.
pub(crate) struct Settings {
    pub(crate) store: Result<Box<dyn LeaseStore>, Error>,
    pub(crate) group: String,
    pub(crate) identity: Identity,
    pub(crate) options: Options,
    pub(crate) is_candidate: bool,
    pub(crate) callbacks: Callbacks,
    pub(crate) report_callbacks: ReportCallbacks,
    /// See [`ElectionHandle::ignores_late_work`](super::ElectionHandle::ignores_late_work).
    pub(crate) ignores_late_work: bool,
    /// The leader work. More than one is an error.
    works: Vec<(WorkKind, Result<WorkFunction, Error>)>,
    /// The calls of `on_promote` and the like. A second call replaces the function.
    setters: SetterCalls,
}

impl Settings {
    pub(crate) fn new(store: Result<Box<dyn LeaseStore>, Error>, group: String) -> Self {
        Self {
            store,
            group,
            identity: Identity::default(),
            options: Options::default(),
            is_candidate: true,
            callbacks: Callbacks::default(),
            report_callbacks: ReportCallbacks::default(),
            ignores_late_work: false,
            works: Vec::new(),
            setters: SetterCalls::default(),
        }
    }

    /// The group with its keys. Fails if its name or its lease key is unusable.
    ///
    /// Only an instance refuses control characters, so that the record of such a group can still be read and forgotten.
    pub(crate) fn checked_group(&self) -> Result<Group, Error> {
        let prefix = self.store.as_deref().ok().and_then(lease_prefix_of);
        refuse_controls("group's name", &self.group)?;
        refuse_controls("lease prefix", prefix.unwrap_or_default())?;
        Group::under(prefix, &self.group)
    }

    /// Adds leader work. Setters cannot fail, so [`work`](Self::work) reports any conflict later.
    pub(crate) fn add_work(&mut self, kind: WorkKind, work: Result<WorkFunction, Error>) {
        self.works.push((kind, work));
        // Sorted, so that a conflict gives the same error in whichever order the setters were called.
        self.works.sort_by_key(|(kind, _)| *kind);
    }

    /// Counts a call of `on_promote` or the like, so that the start can warn if it was repeated.
    pub(crate) fn note_setter(&mut self, setter: &'static str) {
        self.setters.note(setter);
    }

    /// The kind of the leader work, if there is any.
    pub(crate) fn work_kind(&self) -> Option<WorkKind> {
        self.works.first().map(|(kind, _)| *kind)
    }

    /// The leader work, if there is any. Fails if it is invalid, or if more than one is set.
    pub(crate) fn work(&self) -> Result<Option<WorkFunction>, Error> {
        match self.works.as_slice() {
            [] => Ok(None),
            [(_, work)] => work.clone().map(Some),
            [(first, _), (second, _), ..] => Err(conflict_error(*first, *second)),
        }
    }

    /// Warns of each setter that was called more than once, since only its last function is used.
    pub(super) fn log_replaced_functions(&self) {
        for warning in self.setters.warnings() {
            log::warn!("group {:?}: {warning}", self.group);
        }
    }

    /// Warns of each function that only a leader calls, for an instance that never leads.
    pub(crate) fn log_functions_of_observer(&self) {
        let work = self.work_kind().map(WorkKind::name);
        let on_promote = self.callbacks.on_promote.is_some().then_some("on_promote()");
        let on_demote = self.callbacks.on_demote.is_some().then_some("on_demote()");
        for setter in [work, on_promote, on_demote].into_iter().flatten() {
            log::warn!(
                "group {:?}: {setter} is set, but an observer never leads; remove it, or use start() instead of observe()",
                self.group
            );
        }
    }
}

/// The error for a builder that was given two jobs. The arguments must be sorted: the choice of the remedy relies on
/// `Every` coming last.
fn conflict_error(first: WorkKind, second: WorkKind) -> Error {
    let conflict = if first == second {
        format!("{} is set more than once", first.name())
    } else {
        format!("{} and {} are both set", first.name(), second.name())
    };
    let remedy = match (first, second) {
        (WorkKind::Lead, WorkKind::Lead) | (_, WorkKind::Every) => {
            "give each job an elector and a group of its own"
        }
        (WorkKind::Service, WorkKind::Service) => "let one call start and stop all services",
        _ => "start the work of one from the other",
    };
    Error::options(format!("{conflict}, but a term has only one job; {remedy}"))
}
