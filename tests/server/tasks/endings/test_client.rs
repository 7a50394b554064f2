//! The same cases on a `TestClient`. It has no purge and no callback for failed tasks, and hands nothing back. A
//! delayed task runs as soon as it is due, so nothing can replace it.

use std::cell::{Cell, RefCell};

use taskrunner::runner::{Context, Error, TaskResult, TestClient};

use super::{ALL, Case, Ending, LIMIT, State, Subject, UNIQUE, cases};

#[test]
fn on_the_test_client() {
    for case in cases(&Vec::from_iter(0..=ALL)) {
        let is_missing = matches!(
            (case.state, case.ending),
            (_, Ending::Purge | Ending::Callback)
                | (State::HandedBack, _)
                | (State::Delayed, Ending::Replaced(_))
        );
        if !is_missing {
            for &features in &case.features {
                run(&case, features).unwrap_or_else(|error| panic!("{case:?}: {features}: {error}"));
            }
        }
    }
}

fn run(case: &Case, features: u16) -> TaskResult {
    let (client, subject) = (TestClient::new(), RefCell::new(Subject::new(case, features)));
    let (task, runs, next_runs) = (subject.borrow().task.clone(), Cell::new(0), Cell::new(0));
    let successors = Cell::new(0);
    let cancel = || {
        subject.borrow_mut().cancel(case, &client)?;
        client.run("parent", |context: &Context, features| case.run_parent(context, features))?;
        Ok(())
    };
    let work =
        |context: &Context, payload: String| match &*payload {
            "subject" => {
                runs.set(runs.get() + 1);
                case.run_subject(context, features, || {
                    if case.state == State::Running { cancel() } else { Ok(()) }
                })
            }
            // It keeps its lock while the subject becomes due.
            "twin" if case.ending == Ending::Duplicate && context.attempt() == 1 => {
                client.run(&task, |_: &Context, _| Err("a duplicate has run")).map(drop).map_err(Into::into)
            }
            _ => {
                next_runs.set(next_runs.get() + usize::from(payload == "next"));
                successors.set(successors.get() + usize::from(payload == "successor"));
                Ok(())
            }
        };
    if case.ending == Ending::Duplicate {
        task.dispatch(&client, "twin")?;
    } else if case.state == State::Limited {
        task.dispatch(&client, "blocker")?;
    }
    subject.borrow_mut().dispatch(case, &client)?;
    if case.state == State::Failing {
        assert!(client.run(&task, work).is_err());
    }
    if case.state != State::Running {
        cancel()?;
    }
    // The first call can end with the subject's error.
    client.run(&task, work).ok();
    if features & LIMIT != 0 {
        task.dispatch(&client, "next")?;
    }
    client.run(&task, work)?;
    subject.borrow().repeat(case, &client)?;
    assert_eq!(client.run(&task, work)?, 0, "{case:?}: {features}");
    assert_eq!(successors.get(), usize::from(case.is_replaced()), "{case:?}: {features}");
    let follow_ups = client.run("follow-up", |_: &Context, _: u16| Ok::<_, Error>(()))?;
    subject.borrow().check_answers(case, &client)?;
    if features & UNIQUE != 0 {
        task.dispatch(&client, "twin")?;
    }
    let last_run = case.runs_to_the_end() || case.state == State::Running;
    assert_eq!(
        runs.get(),
        usize::from(case.state == State::Failing) + usize::from(last_run),
        "{case:?}: {features}"
    );
    assert_eq!(
        (follow_ups, next_runs.get()),
        (usize::from(case.ending == Ending::Success), usize::from(features & LIMIT != 0))
    );
    Ok(())
}
