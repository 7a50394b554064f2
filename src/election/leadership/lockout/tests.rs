use super::*;

#[test]
fn a_leader_asks_every_four_seconds_and_a_success_restarts_the_lockout() {
    let mut watch = LockoutWatch::default();
    let mut requests = Vec::new();
    for second in 0..16 {
        if second == 10 {
            watch.reset();
            continue;
        }
        watch.note_failure(Instant::from_millis(1000 * second), 0.5, |lasted| {
            requests.push((second, lasted.as_secs()));
            None
        });
    }
    assert_eq!(requests, [(4, 4), (8, 8), (15, 4)]);
}
