//! No task is lost, runs out of turn or gets another's result, and no batch finishes early.

use std::collections::BTreeMap;

use super::Verdict;
use super::exceptions::{self, Exception};
use super::losses::Losses;
use crate::chaos::instance::{MEMBERS, QUEUES};
use crate::chaos::record::{Event, Kind, Line, Payload, Span};
use crate::chaos::servers::Topology;

/// What the history has about one task.
#[derive(Default)]
struct Life<'a> {
    /// The call that returned `Ok`.
    dispatch: Option<Span>,
    is_refused: bool,
    is_miscounted: bool,
    /// When it first started under each id.
    ids: BTreeMap<&'a str, u64>,
    first_start: Option<u64>,
    first_success: Option<u64>,
}

pub(super) fn judge(lines: &[Line], losses: &Losses, verdict: &mut Verdict) {
    let (mut lives, mut ids) = (BTreeMap::<&Payload, Life<'_>>::new(), BTreeMap::new());
    for Line { at, by, event } in lines {
        match event {
            Event::Dispatched { task, since, id } => {
                lives.entry(task).or_default().dispatch = Some(Span { from: *since, to: *at });
                if let Some(other) = ids.insert(id, task) {
                    verdict.broken(None, format!("repeated id: {id} names {other:?} and {task:?}"));
                }
            }
            Event::Refused { task } => lives.entry(task).or_default().is_refused = true,
            Event::Counted { task, total, succeeded } => {
                lives.entry(task).or_default().is_miscounted |=
                    [*total, *succeeded] != [u64::from(MEMBERS); 2];
            }
            Event::Started { task, id } => {
                let life = lives.entry(task).or_default();
                life.first_start.get_or_insert(*at);
                life.ids.entry(id).or_insert(*at);
            }
            Event::Succeeded { task } => _ = lives.entry(task).or_default().first_success.get_or_insert(*at),
            Event::Result { task, value } if value.as_ref() != Ok(task) => {
                verdict.broken(None, format!("wrong result: {by} got {value:?} for {task:?}"));
            }
            _ => {}
        }
    }
    if lives.values().all(|life| life.first_success.is_none()) {
        verdict.broken(None, "no progress: no task has succeeded".to_owned());
    }
    for (&task, life) in &lives {
        if life.is_refused && life.first_start.is_some() {
            verdict.broken(None, format!("refused task has run: {task:?}"));
        }
        if life.ids.len() > 1 {
            verdict
                .broken(added_again(task, life, losses), format!("enqueued twice: {task:?}: {:?}", life.ids));
        }
        let Some(dispatch) = life.dispatch else { continue };
        let mut broken = |wrong: &str, until: u64, exception: Option<Exception>| {
            let exception = exception.or_else(|| damage(task, Span { to: until, ..dispatch }, losses));
            verdict.broken(exception, format!("{wrong}: {task:?}, dispatched at {}", dispatch.to));
        };
        // This task, and the later ones of its key.
        let rest = || {
            let same_key = lives.range::<&Payload, _>(task..).take_while(|(other, _)| other.key == task.key);
            same_key.filter(|(other, _)| other.kind == task.kind).map(|(_, life)| life)
        };
        let is_at_risk = |name: &&str| losses.failovers(name).any(|it| it.writes.meets(dispatch));
        let unconfirmed =
            (!task.is_durable && places(task).iter().any(is_at_risk)).then_some(exceptions::OUT_OF_SYNC);

        let stand_ins = if task.kind == Kind::Coalescing { usize::MAX } else { 1 };
        if rest().take(stand_ins).all(|life| life.first_success.is_none()) {
            broken(if task.is_durable { "lost durable task" } else { "lost task" }, u64::MAX, unconfirmed);
        }
        if task.kind == Kind::Ordered
            && let Some(next) = rest().skip(1).filter_map(|life| life.first_start).min()
            && life.first_success.is_some_and(|success| next < success)
        {
            broken("overtaken task", next, unconfirmed);
        }
        if let (Kind::Final | Kind::DistantFinal, Some(start)) = (task.kind, life.first_start) {
            let success =
                |number| lives.get(&Payload { kind: Kind::Member, number, ..task.clone() })?.first_success;
            if !(0..MEMBERS).all(|number| success(number).is_some_and(|success| success < start)) {
                broken("early batch", start, None);
            } else if life.is_miscounted {
                broken("miscounted batch", u64::MAX, None);
            }
        }
    }
}

/// Why a task may have run under several ids.
fn added_again(task: &Payload, life: &Life<'_>, losses: &Losses) -> Option<Exception> {
    let exception = match task.kind {
        Kind::Idempotent => exceptions::LOST_KEY,
        Kind::Member if task.number == MEMBERS - 1 => exceptions::REPEATED_FOLLOW_UP,
        Kind::Final | Kind::DistantFinal => exceptions::REPEATED_FINAL_TASK,
        _ => return None,
    };
    let runs = Span { from: life.first_start?, to: *life.ids.values().max()? };
    let has_failed_over =
        places(task).iter().flat_map(|name| losses.failovers(name)).any(|it| it.writes.meets(runs));
    has_failed_over.then_some(exception).or_else(|| damage(task, runs, losses))
}

/// Where a task has its keys.
fn places(task: &Payload) -> &'static [&'static str] {
    match task.kind {
        Kind::Delayed => &[QUEUES[0], "the delayed tasks"],
        Kind::DistantFinal => &QUEUES,
        _ => &[QUEUES[0]],
    }
}

/// Why Redis may have lost a part of the task in this span, although all replicas had it.
fn damage(task: &Payload, life: Span, losses: &Losses) -> Option<Exception> {
    let places = || places(task).iter();
    let has_failed_over = |name: &&str| {
        losses.topology == Topology::Cluster && losses.failovers(name).any(|it| it.writes.meets(life))
    };
    if places().flat_map(|name| losses.erasures(name)).any(|it| it.meets(life)) {
        Some(exceptions::ERASED_TASK)
    } else if places().flat_map(|name| losses.interrupted_moves(name)).any(|it| it.meets(life)) {
        Some(exceptions::INTERRUPTED_MOVE)
    } else {
        // A move between nodes waits only for the replicas that are in sync.
        let was_moving = match task.kind {
            Kind::Delayed => has_failed_over(&QUEUES[0]),
            Kind::DistantFinal => places().any(has_failed_over),
            _ => false,
        };
        was_moving.then_some(exceptions::OUT_OF_SYNC)
    }
}
