//! Random replies and messages.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use redis::{PushKind, Value};
use servers::cases;

use super::super::codec::parse_reply;
use super::super::listener::read_notification;
use super::{example, operation};
use crate::election::model::{Action, Answer, Group, LONGEST_TOKEN, LeaseOperation, Rank};
use crate::election::store::ListenerEvent;
use crate::redis::tests::values::value;
use crate::redis::tests::{bulk, message as read_message};

/// Words of the scripts, similar words, and numbers at the limits.
const WORDS: &[&str] = &[
    "won",
    "renewed",
    "released",
    "held",
    "vacant",
    "ghost",
    "WON",
    "won ",
    "wo",
    "",
    "me",
    "you",
    "0",
    "1",
    "41",
    "42",
    "43",
    "042",
    "+42",
    "-42",
    " 42",
    "42.0",
    "4e1",
    "9007199254740990",
    "9007199254740991",
    "18446744073709551616",
    "nan",
];

/// Replies of the scripts, and wins with a token that is too small.
const SHAPES: &[&[&str]] = &[
    &["won", "42", "40"],
    &["won", "41", "40"],
    &["won", "0", "40"],
    &["won", "9007199254740990", "0"],
    &["renewed", "900"],
    &["renewed", "-1"],
    &["released"],
    &["vacant"],
    &["ghost"],
    &["held", "you", "900", "41"],
    &["held", "me", "-1", ""],
];

/// A valid reply, or a similar value.
fn reply() -> impl Strategy<Value = Value> {
    let word = || {
        prop_oneof![
            16 => select(WORDS).prop_map(bulk),
            2 => select(WORDS).prop_map(|word| Value::SimpleString(word.to_owned())),
            4 => select(&[-2, -1, 0, 1, 900, i64::MIN, i64::MAX][..]).prop_map(Value::Int),
            1 => value(),
        ]
    };
    let shape = select(SHAPES);
    // The remaining time is a number, everything else is a string.
    let shaped = shape.prop_map(|words| {
        let number = |at| at == if words[0] == "held" { 2 } else { 1 } && words[0] != "won";
        let item = |(at, word): (usize, &&str)| match word.parse() {
            Ok(left) if number(at) => Value::Int(left),
            _ => bulk(word),
        };
        words.iter().enumerate().map(item).collect::<Vec<_>>()
    });
    let changed = (shaped.clone(), any::<prop::sample::Index>(), 0..3, word()).prop_map(
        |(mut items, at, how, word)| {
            let at = at.index(items.len());
            match how {
                0 => items[at] = word,
                1 => items.insert(at, word),
                _ => drop(items.remove(at)),
            }
            Value::Array(items)
        },
    );
    prop_oneof![
        2 => shaped.prop_map(Value::Array),
        4 => changed,
        4 => vec(word(), 0..5).prop_map(Value::Array),
        1 => vec(word(), 0..5).prop_map(Value::Set),
        1 => vec(word(), 0..5).prop_map(|data| Value::Push { kind: PushKind::Message, data }),
        2 => value(),
    ]
}

const FLOOR: u64 = 41;

fn action() -> impl Strategy<Value = Action> {
    select(
        &[
            Action::Acquire {
                attempt: 7,
                floor: FLOOR,
                wait: Duration::ZERO,
                rank: Rank::DEFAULT,
                after_outage: false,
                seen_ttl: Duration::ZERO,
                late_after: None,
            },
            Action::Renew { token: 42 },
            Action::Release { token: 42 },
            Action::Look,
        ][..],
    )
}

/// Parses a token.
fn token(value: &Value) -> Option<u64> {
    let Value::BulkString(digits) = value else { return None };
    let digits = std::str::from_utf8(digits).ok()?;
    let is_token = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|token| is_token && *token <= LONGEST_TOKEN)
}

/// Whether this is the reply of a script that has succeeded, and the answer agrees with it.
fn is_exact(action: Action, reply: &Value, answer: &Answer, ttl: Duration) -> bool {
    let Value::Array(items) = reply else { return false };
    match (action, &items[..], answer) {
        (Action::Acquire { .. }, [word, won, time], Answer::Won { token: parsed, .. }) => {
            *word == bulk("won") && token(won) == Some(*parsed) && *parsed > FLOOR && token(time).is_some()
        }
        (
            Action::Renew { .. },
            [word, Value::Int(left)],
            Answer::Renewed { left: parsed, resign: false, proved_at: None, parked_at: None },
        ) => {
            let expected = if *left == -1 { ttl.as_millis() } else { left.unsigned_abs().into() };
            *word == bulk("renewed") && *left >= -1 && parsed.as_millis() == expected
        }
        // The second item is the error of PUBLISH.
        (
            Action::Release { .. },
            [word] | [word, Value::BulkString(_) | Value::SimpleString(_)],
            Answer::Released,
        ) => *word == bulk("released"),
        _ => false,
    }
}

proptest! {
    #![proptest_config(cases(16))]

    #[test]
    fn an_operation_succeeds_only_with_the_exact_reply(reply in reply(), action in action()) {
        let ttl = Duration::from_secs(5);
        let operation = LeaseOperation { ttl, ..operation(action) };
        let answer = |reply: &Value| parse_reply(&operation, reply).map(|reply| reply.answer);
        let is_success = |answer: &Answer| {
            matches!(answer, Answer::Won { .. } | Answer::Renewed { .. } | Answer::Released)
        };
        if let Some(answer) = answer(&reply).filter(is_success) {
            let is_exact = is_exact(action, &reply, &answer, ttl);
            prop_assert!(is_exact, "{:?} to {:?} counts as {:?}", reply, action, answer);
        }
        // The exact reply must succeed. Otherwise the check above would prove nothing.
        let exact = match action {
            Action::Acquire { .. } => vec![bulk("won"), bulk("42"), bulk("42")],
            Action::Renew { .. } => vec![bulk("renewed"), Value::Int(0)],
            Action::Release { .. } => vec![bulk("released")],
            Action::Look => vec![bulk("vacant")],
            _ => unreachable!("no case has these"),
        };
        let answer = answer(&Value::Array(exact));
        prop_assert!(action == Action::Look || answer.as_ref().is_some_and(is_success));
    }

    #[test]
    fn only_a_token_on_the_channel_of_a_group_is_a_notification(message in message()) {
        let group = example();
        let data = match &message {
            Value::Push { kind: PushKind::Message, data } => &data[..],
            Value::Array(items) if items.first().is_some_and(|word| is_text(word, "message")) => &items[1..],
            _ => &[],
        };
        let channel = format!("{}:wake", group.lease());
        let expected = data.first().filter(|name| is_text(name, &channel)).and_then(|_| {
            let payload = match data.get(1)? {
                Value::SimpleString(text) => &bulk(text),
                payload => payload,
            };
            Some(ListenerEvent::Released(token(payload)?))
        });
        let event =
            read_message(&message).and_then(|(channel, payload)| read_notification(channel, payload, &group));
        prop_assert_eq!(event, expected);
    }
}

fn is_text(value: &Value, text: &str) -> bool {
    *value == bulk(text) || *value == Value::SimpleString(text.to_owned())
}

/// A random message, often a release notification.
fn message() -> impl Strategy<Value = Value> {
    let channel = |name: &str| format!("{}:wake", Group::new(name).expect("a good name").lease());
    let group = example();
    let others = [group.lease(), &channel("foreign"), ":wake", "message", ""].map(str::to_owned);
    let names: Vec<_> = std::iter::repeat_n(channel("example"), 5).chain(others).collect();
    let name = select(names).prop_map(|name| bulk(&name));
    let payload = prop_oneof![4 => select(WORDS).prop_map(bulk), 1 => value()];
    let simple = payload.prop_map(|payload| match payload {
        Value::BulkString(bytes) if bytes.len() == 1 => {
            Value::SimpleString(String::from_utf8_lossy(&bytes).into_owned())
        }
        payload => payload,
    });
    let kind = select(&["message", "message", "message", "subscribe", "smessage", "pmessage", ""][..]);
    let data = (kind, name, vec(simple, 0..3));
    prop_oneof![
        4 => (data, any::<bool>()).prop_map(|((kind, name, rest), pushed)| {
            let data: Vec<_> = [name].into_iter().chain(rest).collect();
            match (pushed, kind) {
                (false, kind) => Value::Array([bulk(kind)].into_iter().chain(data).collect()),
                (true, "message") => Value::Push { kind: PushKind::Message, data },
                (true, "subscribe") => Value::Push { kind: PushKind::Subscribe, data },
                (true, kind) => Value::Push { kind: PushKind::Other(kind.to_owned()), data },
            }
        }),
        1 => value(),
    ]
}
