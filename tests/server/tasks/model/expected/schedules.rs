//! The model of stored schedules.

use std::collections::BTreeMap;

use super::{Event, Model, Outcome};
use crate::tasks::model::app::{SHARED_NAME, StoredDefinition};
use crate::tasks::model::operation::ScheduleStep;

#[derive(Debug)]
pub(super) struct ModelSchedule {
    definition: StoredDefinition,
    is_paused: bool,
    is_due: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) struct StoredSnapshot {
    /// Each name's timing, its payload, and whether it is paused.
    pub(crate) listed: BTreeMap<String, (String, String, bool)>,
    /// How many wait for a leader.
    pub(crate) due: usize,
}

impl Model {
    pub(crate) fn is_stored(&self, name: &str) -> bool {
        self.stored.contains_key(name)
    }

    /// Without a leader, a declaration can outlast its instance.
    pub(crate) fn can_predict_schedule(&self, name: &str) -> bool {
        name != SHARED_NAME || !self.instances.is_empty()
    }

    pub(crate) fn stored_snapshot(&self) -> StoredSnapshot {
        let mut listed = BTreeMap::new();
        for (name, ModelSchedule { definition, is_paused, .. }) in &self.stored {
            if self.can_predict_schedule(name) && !self.declared().contains_key(name) {
                let payload = serde_json::to_string(&definition.payload(name)).expect("JSON");
                listed
                    .insert((*name).to_owned(), (format!("every {}d", definition.days), payload, *is_paused));
            }
        }
        StoredSnapshot { listed, due: self.stored.values().filter(|schedule| schedule.is_due).count() }
    }

    pub(super) fn change_schedule(&mut self, name: &'static str, step: ScheduleStep) -> Outcome {
        let is_declared = self.declared().contains_key(name);
        match step {
            ScheduleStep::Set(_) if is_declared => return Outcome::Refused,
            ScheduleStep::Set(definition) => {
                let new = ModelSchedule { definition, is_paused: false, is_due: false };
                let schedule = self.stored.entry(name).or_insert(new);
                schedule.is_due &= schedule.definition.days == definition.days;
                schedule.definition = definition;
            }
            ScheduleStep::Remove if is_declared && !self.is_stored(name) => return Outcome::Refused,
            ScheduleStep::Remove => return Outcome::Count(self.stored.remove(name).is_some().into()),
            ScheduleStep::SetPaused(is_paused) => {
                let schedule = self.stored.get_mut(name).expect("it is stored");
                schedule.is_paused = is_paused;
                schedule.is_due &= !is_paused;
            }
            ScheduleStep::MakeDue => self.stored.get_mut(name).expect("it is stored").make_due(),
        }
        Outcome::Done
    }

    pub(super) fn run_stored_schedules(&mut self) {
        if self.instances.is_empty() {
            return;
        }
        let declared = self.declared();
        for (name, schedule) in self.stored.iter_mut().filter(|(_, schedule)| schedule.is_due) {
            schedule.is_due = false;
            if !declared.contains_key(name) {
                let (label, version) = schedule.definition.payload(name);
                self.awaited.push(Event::Fired(label, version));
                // A retired schedule of this name does not repeat the occurrence when it returns.
                self.schedules.entry(name).and_modify(|is_due| *is_due = false);
            }
        }
    }
}

impl ModelSchedule {
    pub(super) fn make_due(&mut self) {
        self.is_due = !self.is_paused;
    }
}
