//! Moving delayed tasks that were read before they were due.

use super::*;
use crate::runner::leader::upcoming::UpcomingTasks;

#[test]
#[ignore = "needs a server"]
fn the_server_leaves_a_task_whose_move_arrives_early() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let now: u64 = server.command(&["TIME"]).list()[0].text().parse().expect("seconds");
    let members = [1, 2, 3].map(|number| member(number, "plain", &number.to_string()));
    for (member, score) in members.iter().zip([now - 1, now + 100, now + 10_000]) {
        add(&server, &score.to_string(), member);
    }
    let due = leader.with(|term| {
        let moves = members.clone().map(|member| plan(term.chores, member.into_bytes()));
        term.session.delayed().move_and_read(&term.fence, &moves, FIRST_DUE, Duration::from_secs(1000))
    });
    assert_eq!(payloads(&server), ["1"]);
    let upcoming = Vec::from_iter(due.expect("a reply").upcoming.into_iter().map(|(_, entry)| entry));
    assert_eq!(upcoming, [members[1].as_bytes()]);
}

#[test]
#[ignore = "needs a server"]
fn the_shortcut_skips_a_cancelled_task_and_ends_at_one_with_a_lock() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let members = [
        member(1, "plain", "1"),
        member(2, "plain", "2"),
        member(3, "unique", "\"a\""),
        member(4, "plain", "4"),
    ];
    members.iter().skip(1).for_each(|member| add(&server, "1", member));
    let reading = leader.with(|term| {
        let router = planner::Router::of(term.chores, term.store(), DelayedSet::Shared);
        let mut upcoming = UpcomingTasks::due_now(router, &members);
        upcoming.move_and_read(term, FIRST_DUE).expect("a reply")
    });
    assert_eq!(payloads(&server), ["2"]);
    assert_eq!(reading.entries, [members[2].as_bytes(), members[3].as_bytes()]);
}
