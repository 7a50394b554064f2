//! Users' unit tests of tasks are fast.

use std::time::{Duration, Instant};

use harness::median;
use taskrunner::runner::{Context, Task, TestClient};

#[test]
fn a_hundred_unit_tests_of_tasks_take_less_than_a_second() {
    let mail = || Task::<u32>::new("mail").retries(2);
    let send = |context: &Context, _: u32| context.sleep(Duration::ZERO);
    let unit_test = |number: u32| {
        let client = TestClient::new();
        mail().dispatch(&client, &number).expect("it is dispatched");
        client.assert_dispatched(mail(), &number);
        client.run(mail(), send).expect("it succeeds");
        send(&Context::for_test("mail").with_attempt(2), number).expect("it succeeds");
    };
    let took = [(); 21].map(|()| {
        let began = Instant::now();
        (0..100).for_each(unit_test);
        began.elapsed()
    });
    assert!(median(&took) < Duration::from_secs(1), "{took:?}");
}
