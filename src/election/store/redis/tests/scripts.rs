//! The commands that call the scripts, and the scripts' replies.

use super::*;
use crate::election::model::{Action, LONGEST_TOKEN, Rank};

const WAIT: Duration = Duration::from_secs(6);
const RANK: &str = "6553509223372036854775808";
const ACQUIRES: Action = Action::Acquire {
    attempt: 7,
    floor: 41,
    wait: WAIT,
    rank: Rank::DEFAULT,
    after_outage: false,
    seen_ttl: Duration::ZERO,
    late_after: None,
};
const RENEWS: Action = Action::Renew { token: 42 };
const RELEASES: Action = Action::Release { token: 42 };

fn strict(script: impl Into<LeaseScript>) -> LeaseOperation {
    let strict = Some(Strictness { replicas: 3, longest: Duration::from_millis(7_000) });
    LeaseOperation { strict, ..operation(script) }
}

fn read_call(operation: &LeaseOperation, reply: &str) -> Option<ScriptReply> {
    let reply = redis::parse_redis_value(reply.as_bytes()).expect("a well-formed reply");
    parse_reply(operation, &reply)
}

fn read(action: Action, reply: &str) -> Option<Answer> {
    let operation = operation(action);
    let parsed = read_call(&operation, reply)?;
    assert_eq!(parsed.data_set, None, "only strict mode needs it");
    Some(parsed.answer)
}

#[test]
fn the_arguments_are_in_the_order_of_the_scripts() {
    let job = |script| operation(LeaseScript::Job(script));
    let follow_up = |script| strict(LeaseScript::FollowUp(script));
    let seek = |key: Option<&str>| {
        job(JobScript::SeekVolunteer { token: 42, lasted: WAIT, unreachable_key: key.map(Box::from) })
    };
    for (operation, script, arguments) in [
        (
            operation(ACQUIRES),
            script!("acquire.lua"),
            &["me", "5000", "41", "7", RANK, "6000", "", "example", "election", "5000", "", "", ""][..],
        ),
        (operation(RENEWS), script!("renew.lua"), &["me", "42", "5000"]),
        (operation(RELEASES), script!("release.lua"), &["me", "42", "1", "unused"]),
        (operation(Action::Look), script!("look.lua"), &[]),
        (
            strict(ACQUIRES),
            script!("acquire.lua"),
            &["me", "5000", "41", "7", RANK, "6000", "", "example", "election", "7000", "7000", "3", ""],
        ),
        (strict(RENEWS), script!("renew.lua"), &["me", "42", "5000", "7000", "3"]),
        (strict(RELEASES), script!("release.lua"), &["me", "42", "1", "unused"]),
        (follow_up(FollowUpScript::Withdraw { token: 42 }), script!("withdraw.lua"), &["me", "42"]),
        (
            follow_up(FollowUpScript::ConfirmDataSet { data_set: "abc".into() }),
            script!("confirm_data_set.lua"),
            &["abc", "3"],
        ),
        (
            follow_up(FollowUpScript::ForgetReplica { missing_since: WAIT }),
            script!("forget_replica.lua"),
            &["6000", "3"],
        ),
        (follow_up(FollowUpScript::Announce { token: 42 }), script!("announce.lua"), &["42"]),
        (operation(Action::RaiseFloor { floor: 41 }), script!("raise_floor.lua"), &["41"]),
        (operation(LeaseScript::Resign { successor: None, only_term: None }), script!("resign.lua"), &[""]),
        (
            operation(LeaseScript::Resign { successor: Some("you".into()), only_term: None }),
            script!("resign.lua"),
            &["you"],
        ),
        (
            job(JobScript::RecordFailure { token: 42, reason: "silent", error: "why".into() }),
            script!("record_failure.lua"),
            &["me", "42", "silent", "why"],
        ),
        (
            job(JobScript::RecordRejection { token: 42, error: "why".into() }),
            script!("record_rejection.lua"),
            &["me", "42", "why"],
        ),
        (seek(None), script!("seek_volunteer.lua"), &["42", "6000", ""]),
        (seek(Some("key")), script!("seek_volunteer.lua"), &["42", "6000", "key"]),
        (job(JobScript::RecordOverrun { token: 42 }), script!("record_overrun.lua"), &["me", "42"]),
        (
            job(JobScript::Relay { text: "return 1", arguments: vec!["a".into(), "bc".into()] }),
            "return 1",
            &["a", "bc"],
        ),
    ] {
        let packed = command(&operation).get_packed_command();
        let keys = [operation.group.lease(), operation.group.term()];
        let expected = [&["EVAL", script, "2"][..], &keys, arguments].concat();
        let value = redis::parse_redis_value(&packed).expect("a packed command");
        let Value::Array(parts) = value else { panic!("{value:?}") };
        let parts: Vec<_> = parts.iter().map(|part| text(part).expect("text")).collect();
        assert_eq!(parts, expected);
    }
}

#[test]
fn every_reply_that_a_script_gives_is_read() {
    let held = |token, remaining| {
        let holder = InstanceId::from("you");
        Some(Answer::Held(HeldLease { holder, token, remaining, ttl: None, strict: None }))
    };
    let millis = Duration::from_millis;
    for (action, reply, expected) in [
        (
            ACQUIRES,
            "*3\r\n$3\r\nwon\r\n$2\r\n42\r\n$2\r\n42\r\n",
            Some(Answer::Won { token: 42, ahead: Duration::ZERO }),
        ),
        (
            ACQUIRES,
            "*3\r\n$3\r\nwon\r\n$2\r\n42\r\n$2\r\n40\r\n",
            Some(Answer::Won { token: 42, ahead: Duration::from_micros(2) }),
        ),
        (ACQUIRES, "*1\r\n$5\r\nghost\r\n", Some(Answer::Outdated)),
        (
            ACQUIRES,
            "*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:900\r\n$2\r\n41\r\n",
            held(Some(41), Some(millis(900))),
        ),
        (ACQUIRES, "*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:0\r\n$0\r\n\r\n", held(None, Some(millis(0)))),
        (RENEWS, "*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:-1\r\n$0\r\n\r\n", held(None, None)),
        (RELEASES, "*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:5\r\n$5\r\n1e+15\r\n", held(None, Some(millis(5)))),
        (
            Action::Look,
            "*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:5\r\n$16\r\n9007199254740991\r\n",
            held(None, Some(millis(5))),
        ),
        (
            Action::Look,
            "*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:5\r\n$16\r\n9007199254740990\r\n",
            held(Some(LONGEST_TOKEN), Some(millis(5))),
        ),
        (
            RENEWS,
            "*2\r\n$7\r\nrenewed\r\n:1200\r\n",
            Some(Answer::Renewed { left: millis(1_200), resign: false, proved_at: None, parked_at: None }),
        ),
        (
            RENEWS,
            "*2\r\n$7\r\nrenewed\r\n:-1\r\n",
            Some(Answer::Renewed { left: millis(5_000), resign: false, proved_at: None, parked_at: None }),
        ),
        (
            RENEWS,
            "*2\r\n$6\r\nresign\r\n:1200\r\n",
            Some(Answer::Renewed { left: millis(1_200), resign: true, proved_at: None, parked_at: None }),
        ),
        (RENEWS, "*1\r\n$6\r\nvacant\r\n", Some(Answer::Vacant)),
        (RELEASES, "*1\r\n$6\r\nvacant\r\n", Some(Answer::Vacant)),
        (RELEASES, "*1\r\n$8\r\nreleased\r\n", Some(Answer::Released)),
        (RELEASES, "*2\r\n$8\r\nreleased\r\n$8\r\nERR no p\r\n", Some(Answer::Released)),
        (Action::Look, "*1\r\n$6\r\nvacant\r\n", Some(Answer::Vacant)),
    ] {
        assert_eq!(read(action, reply), expected, "{action:?} {reply:?}");
    }
}

#[test]
fn in_strict_mode_a_reply_names_the_data_set() {
    let held = |holder: &str, token, millis, strict: Option<Strictness>| {
        let (remaining, ttl) =
            (Some(Duration::from_millis(millis)), strict.and(Some(Duration::from_millis(8))));
        Answer::Held(HeldLease { holder: holder.into(), token, remaining, ttl, strict })
    };
    let known = Strictness { replicas: 3, longest: Duration::from_millis(9) };
    let parked = || Answer::Held(HeldLease::lost(Duration::from_millis(7)));
    let won = Answer::Won { token: 42, ahead: Duration::ZERO };
    let abc = Some(DataSetId::from("abc"));
    let renewed =
        Answer::Renewed { left: Duration::from_millis(9), resign: false, proved_at: None, parked_at: None };
    for (action, reply, expected) in [
        (ACQUIRES, "*4\r\n$3\r\nwon\r\n$2\r\n42\r\n$2\r\n42\r\n*1\r\n$3\r\nabc\r\n", Some((won, &abc))),
        (ACQUIRES, "*3\r\n$3\r\nwon\r\n$2\r\n42\r\n$2\r\n42\r\n", None),
        (ACQUIRES, "*4\r\n$3\r\nwon\r\n$2\r\n42\r\n$2\r\n42\r\n*1\r\n$0\r\n\r\n", None),
        (ACQUIRES, "*3\r\n$4\r\nlost\r\n:7\r\n*1\r\n$3\r\nabc\r\n", Some((parked(), &abc))),
        (ACQUIRES, "*3\r\n$4\r\nlost\r\n:7\r\n*1\r\n$0\r\n\r\n", Some((parked(), &None))),
        (RENEWS, "*3\r\n$7\r\nrenewed\r\n:9\r\n*1\r\n$3\r\nabc\r\n", Some((renewed, &abc))),
        (RENEWS, "*2\r\n$7\r\nrenewed\r\n:9\r\n", None),
        (
            RENEWS,
            "*7\r\n$4\r\nheld\r\n$3\r\nyou\r\n:5\r\n$2\r\n41\r\n$1\r\n3\r\n$1\r\n9\r\n$1\r\n8\r\n",
            Some((held("you", Some(41), 5, Some(known)), &None)),
        ),
        (
            ACQUIRES,
            "*4\r\n$4\r\nheld\r\n$8\r\nhold/you\r\n:5\r\n$0\r\n\r\n",
            Some((held("hold/you", None, 5, None), &None)),
        ),
    ] {
        let operation = strict(action);
        let parsed = read_call(&operation, reply);
        let expected = expected.map(|(answer, data_set)| ScriptReply {
            answer,
            data_set: data_set.clone(),
            counted: None,
            is_new_group: false,
        });
        assert_eq!(parsed, expected, "{action:?} {reply:?}");
    }
    // Without strict mode, a reply that names a data set is invalid.
    assert_eq!(read(RENEWS, "*3\r\n$7\r\nrenewed\r\n:9\r\n*1\r\n$3\r\nabc\r\n"), None);
}

#[test]
fn any_other_reply_is_invalid() {
    for (action, reply) in [
        (ACQUIRES, "+OK\r\n"),
        (ACQUIRES, ":1\r\n"),
        (ACQUIRES, "$-1\r\n"),
        (ACQUIRES, "*0\r\n"),
        (ACQUIRES, "*1\r\n+won\r\n"),
        (ACQUIRES, "*2\r\n$3\r\nwon\r\n$2\r\n42\r\n"),
        (ACQUIRES, "*3\r\n$3\r\nwon\r\n:42\r\n:42\r\n"),
        (ACQUIRES, "*3\r\n$3\r\nwon\r\n$16\r\n9007199254740991\r\n$2\r\n42\r\n"),
        (ACQUIRES, "*3\r\n$3\r\nwon\r\n$2\r\n42\r\n$3\r\n+42\r\n"),
        // Not larger than the floor.
        (ACQUIRES, "*3\r\n$3\r\nwon\r\n$2\r\n41\r\n$2\r\n41\r\n"),
        (ACQUIRES, "*3\r\n$3\r\nwon\r\n$1\r\n0\r\n$2\r\n42\r\n"),
        (ACQUIRES, "*1\r\n$6\r\nvacant\r\n"),
        (ACQUIRES, "*1\r\n$8\r\nreleased\r\n"),
        (RENEWS, "*1\r\n$5\r\nghost\r\n"),
        (RENEWS, "*2\r\n$7\r\nrenewed\r\n:-2\r\n"),
        (RENEWS, "*2\r\n$7\r\nrenewed\r\n$1\r\n1\r\n"),
        (RELEASES, "*2\r\n$7\r\nrenewed\r\n:1\r\n"),
        (Action::Look, "*4\r\n$4\r\nheld\r\n$3\r\nyou\r\n:-2\r\n$0\r\n\r\n"),
        (Action::Look, "*3\r\n$4\r\nheld\r\n$3\r\nyou\r\n:5\r\n"),
        (Action::Look, "*4\r\n$4\r\nheld\r\n:1\r\n:5\r\n$0\r\n\r\n"),
    ] {
        assert_eq!(read(action, reply), None, "{action:?} {reply:?}");
    }
}

/// Seen elsewhere: a reply of an unexpected type counted as a success, or caused a panic.
#[test]
fn a_reply_of_another_type_is_invalid() {
    let own = ["$3\r\nwon\r\n", "$2\r\n42\r\n"].concat();
    for reply in [
        "+OK\r\n",
        "+QUEUED\r\n",
        "$2\r\nOK\r\n",
        "$-1\r\n",
        "*-1\r\n",
        "_\r\n",
        "#t\r\n",
        "#f\r\n",
        ":0\r\n",
        ":1\r\n",
        ":9223372036854775807\r\n",
        ",1.5\r\n",
        ",inf\r\n",
        "(3492890328409238509324850943850943825024385\r\n",
        "=7\r\ntxt:won\r\n",
        "-ERR won\r\n",
        "*0\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n:1\r\n",
        "*1\r\n*1\r\n$3\r\nwon\r\n",
        &format!("%1\r\n{own}"),
        &format!("~2\r\n{own}"),
        &format!(">2\r\n{own}"),
    ] {
        for action in [ACQUIRES, RENEWS, RELEASES, Action::Look] {
            assert_eq!(read(action, reply), None, "{action:?} {reply:?}");
        }
    }
}

#[test]
fn a_long_holder_is_shortened_but_the_longest_id_stays_complete() {
    let read_holder = |holder: &str| {
        let reply = format!("*4\r\n$4\r\nheld\r\n${}\r\n{holder}\r\n:5\r\n$0\r\n\r\n", holder.len());
        let Some(Answer::Held(lease)) = read(Action::Look, &reply) else { panic!("it is held") };
        lease.holder
    };
    let id_with_name_of = |bytes| Identity { name: Some("x".repeat(bytes)), metadata: None }.new_id().ok();
    let longest = (1..).map_while(id_with_name_of).last().expect("a short name is valid");
    for holder in [longest.to_string(), format!("{PARKED_PREFIX}{longest}")] {
        assert_eq!(read_holder(&holder).as_str(), holder);
    }
    assert!(read_holder(&"x".repeat(30_000)).as_str().len() < 2_000);
}

#[test]
fn whole_commands_stay_small() {
    for (action, limit) in [(ACQUIRES, 30_000), (RENEWS, 7100), (RELEASES, 13_500), (Action::Look, 2200)] {
        let bytes = command(&operation(action)).get_packed_command().len();
        assert!(bytes <= limit, "{action:?} sends {bytes} bytes");
    }
}
