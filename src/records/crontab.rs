//! What the machines of a crontab share, besides its jobs' records.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use super::entries::{encode_time, parse_time};
use crate::election::Group;
use crate::election::store::record::{RawRecord, RecordSession};

/// A machine renews its entry three times as often.
const ENTRY_LASTS: Duration = Duration::from_secs(30);
/// For how long the files may differ.
const DEPLOY: Duration = Duration::from_secs(60);

/// For the command line: the record of a crontab.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct CrontabRecord {
    pub now: SystemTime,
    /// When one of its jobs last got a request.
    pub requested: Option<SystemTime>,
    /// Changes with the catalog. Empty if there is none.
    pub edition: String,
    /// It is large, so it is read and written only on demand.
    pub catalog: Option<String>,
    /// The live ones.
    pub machines: Vec<CrontabMachine>,
    pub(crate) revision: String,
}

/// Stored as a line `SEEN LOADED FILE STATE ID`.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct CrontabMachine {
    pub id: String,
    /// A digest of its jobs.
    pub file: String,
    pub loaded_at: SystemTime,
    pub seen_at: SystemTime,
    pub state: MachineState,
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineState {
    Running,
    /// Its runs fail, and the same jobs succeed on other machines.
    Failing,
    /// It gets no reload, so its file may be out of date.
    Stopping,
}

impl MachineState {
    fn parse(word: &str) -> Self {
        [Self::Failing, Self::Stopping].into_iter().find(|it| it.as_str() == word).unwrap_or(Self::Running)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Failing => "failing",
            Self::Stopping => "stopping",
        }
    }
}

impl CrontabRecord {
    /// Since when the machines have had different files, and which, if that has outlasted a deploy.
    #[must_use]
    pub fn disagreement(&self) -> Option<(SystemTime, String)> {
        let staying = self.machines.iter().filter(|machine| machine.state != MachineState::Stopping);
        let latest = &staying.clone().max_by_key(|machine| machine.loaded_at)?.file;
        let [old, new] =
            [false, true].map(|is_new| staying.clone().filter(move |it| (it.file == *latest) == is_new));
        let since = old.clone().map(|it| it.loaded_at).min()?.max(new.clone().map(|it| it.loaded_at).min()?);
        // The entry of a stopped machine stays for a while.
        let [old, new] = [old, new].map(|side| {
            let ids = side.filter(|it| it.seen_at >= since + DEPLOY).map(|it| &*it.id);
            Vec::from_iter(BTreeSet::from_iter(
                ids.map(|id| id.rsplit_once('/').map_or(id, |(name, _)| name)),
            ))
            .join(", ")
        });
        (!old.is_empty() && !new.is_empty())
            .then(|| (since, format!("the crontab on {old} has differed from the one loaded later on {new}")))
    }

    pub(crate) fn field_names(with_catalog: bool) -> Vec<String> {
        let names = ["requested", "edition", "machines", "revision"].into_iter();
        names.chain(with_catalog.then_some("catalog")).map(str::to_owned).collect()
    }

    pub(crate) fn parse(record: &RawRecord) -> Self {
        let (now, text) = (record.now(), |name| record.field(name).unwrap_or_default());
        let machine = |line: &str| {
            let [seen, loaded, file, state, id] = Vec::from_iter(line.splitn(5, ' '))[..] else {
                return None;
            };
            let seen_at =
                parse_time(seen).filter(|at| now.duration_since(*at).is_ok_and(|age| age < ENTRY_LASTS))?;
            Some(CrontabMachine {
                id: id.to_owned(),
                file: file.to_owned(),
                loaded_at: parse_time(loaded)?,
                seen_at,
                state: MachineState::parse(state),
            })
        };
        Self {
            now,
            requested: record.time_in("requested"),
            edition: text("edition").to_owned(),
            catalog: record.field("catalog").map(str::to_owned),
            machines: text("machines").lines().filter_map(machine).collect(),
            revision: text("revision").to_owned(),
        }
    }

    pub(crate) fn encode(&self) -> Vec<(String, String)> {
        let line = |it: &CrontabMachine| {
            format!(
                "{} {} {} {} {}\n",
                encode_time(Some(it.seen_at)),
                encode_time(Some(it.loaded_at)),
                it.file,
                it.state.as_str(),
                it.id
            )
        };
        let fields =
            [("edition", self.edition.clone()), ("machines", self.machines.iter().map(line).collect())];
        let fields = fields.into_iter().chain(self.catalog.clone().map(|catalog| ("catalog", catalog)));
        fields.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// What a crontab's catalog says about the names of one job.
pub(crate) struct JobNames {
    pub(crate) others: Vec<String>,
    /// Whether all of them have left the file.
    pub(crate) is_removed: bool,
}

impl JobNames {
    /// `None` if the catalog lacks this name, or cannot be read.
    pub(crate) fn read(session: &mut dyn RecordSession, crontab: &Group, name: &str) -> Option<Self> {
        let record: RawRecord =
            session.read_one(&Group::crontab_of(crontab.lease()), &["catalog".to_owned()], false).ok()?;
        let entries = record.field("catalog")?.lines().filter_map(|line| {
            let [name, job, _, _, _, removed, ..] = Vec::from_iter(line.split(' '))[..] else { return None };
            Some((name, job, removed != "-"))
        });
        let (_, own_job, _) = entries.clone().find(|(other, ..)| *other == name)?;
        let mut entries = entries.filter(|(_, job, _)| *job == own_job);
        Some(Self {
            others: entries.clone().map(|(other, ..)| other.to_owned()).filter(|it| it != name).collect(),
            is_removed: entries.all(|(.., is_removed)| is_removed),
        })
    }
}
