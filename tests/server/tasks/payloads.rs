//! A payload arrives unchanged or is refused, and no message quotes it.

use serde::Deserialize;
use serde_json::json;
use taskrunner::runner::{Completion, Task};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const CARD: &str = "4111 1111";

#[derive(Deserialize)]
struct Order {
    card: u64,
}

#[test]
fn a_number_that_json_lacks_fails_its_dispatch() {
    let fixture = QueueFixture::new("infinite");
    let client = fixture.client().connect().expect("it connects");
    let plain = Task::<Option<f64>>::new("measure");
    let unique = plain.clone().unique(HOUR);
    for number in [Some(f64::INFINITY), Some(f64::NAN)] {
        let errors = [
            plain.dispatch(&client, &number).err(),
            plain.dispatch_after(&client, &number, HOUR).err(),
            unique.dispatch(&client, &number).err(),
        ];
        assert_eq!(errors.map(|error| error.map(|it| it.kind())), [Some(ErrorKind::Payload); 3]);
    }
    assert_eq!(client.stats().expect("a reply").waiting, 0);
}

#[test]
fn a_result_that_json_lacks_fails_its_task() {
    let fixture = QueueFixture::new("infinite-result");
    let ratio = Task::<f64>::new("ratio").returning::<Option<f64>>(HOUR);
    let divide = |_: &Context, divisor: f64| Ok::<_, Error>(Some(1.0 / divisor));
    let runner = fixture.builder().task_with_result(&ratio, divide).start().expect("it starts");

    let id = ratio.dispatch(runner.client(), &0.0).expect("it is dispatched");
    let outcome = ratio.wait(runner.client(), &id, CAP).expect("a reply");
    assert!(matches!(&outcome, Some(Completion::Failed(why)) if why.contains("infinite")), "{outcome:?}");
}

#[test]
fn the_error_of_an_unreadable_payload_names_the_field_without_its_value() {
    let fixture = QueueFixture::new("wrong-type");
    let runner = fixture.builder().task("charge", noting::<Order>().0).start().expect("it starts");
    runner.dispatch("charge", &json!({"card": CARD})).expect("it is dispatched");
    let of_worker = fixture.wait_for_error(ErrorKind::Payload, "could not read the payload");

    let by_card = Task::new("charge").unique_by(HOUR, |order: &Order| order.card.to_string());
    let by_name = fixture.builder().declare(by_card).for_test().expect("good options");
    let of_producer = by_name.dispatch("charge", &json!({"card": CARD})).expect_err("it has no key");

    for error in [of_worker, of_producer.to_string()] {
        assert!(error.ends_with("field card: invalid type: string, expected u64"), "{error}");
    }
}

#[test]
fn the_error_of_a_duplicate_has_neither_its_key_nor_its_payload() {
    let fixture = QueueFixture::new("duplicate");
    let charge = Task::new("charge").unique_by(HOUR, String::clone);
    let hold = |context: &Context, _: String| context.sleep(HOUR);
    let runner = fixture.builder().task(&charge, hold).start().expect("it starts");
    charge.dispatch(runner.client(), CARD).expect("it is dispatched");

    let at_once = charge.dispatch(runner.client(), CARD).expect_err("a duplicate").to_string();
    let delayed = charge.dispatch_after(runner.client(), CARD, Duration::ZERO).expect("it is dispatched");
    let when_due = fixture.wait_for_error(ErrorKind::Duplicate, delayed.id());
    for error in [at_once, when_due] {
        assert!(error.contains("\"charge\"") && !error.contains(CARD), "{error}");
    }
}
