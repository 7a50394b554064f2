//! Any options at all, and what a machine does with those that are taken when anything happens to it.
//!
//! `servers::cases` says how often each is tried, and how to try more.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use servers::cases;

use super::tests::CANDIDATE;
use super::*;
use crate::election::model::{HeldLease, Hold, LONGEST_TOKEN, Options, RenewErrorPolicy};
use crate::redis::{ErrorClass, Outcome};

const MS: Duration = Duration::from_millis(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A duration of any size, often one at an edge.
fn duration() -> impl Strategy<Value = Duration> {
    let edges: Vec<Duration> = [Duration::ZERO, 10 * MS, 100 * MS, DAY, Duration::from_secs(u64::MAX)]
        .into_iter()
        .flat_map(|edge| {
            let step = Duration::from_nanos(1);
            [edge.saturating_sub(step), edge, edge.saturating_add(step), edge.saturating_add(MS)]
        })
        .chain([Duration::MAX])
        .collect();
    prop_oneof![
        select(edges),
        (0..100_000_u64).prop_map(Duration::from_millis),
        any::<u64>().prop_map(Duration::from_nanos),
        (any::<u64>(), 0..1_000_000_000_u32).prop_map(|(secs, nanos)| Duration::new(secs, nanos)),
    ]
}

/// Options that may break every rule, and half of the time none.
fn options() -> impl Strategy<Value = Options> {
    let policy = select(&[RenewErrorPolicy::Demote, RenewErrorPolicy::Retry][..]);
    let good = (100..=86_400_000_u64, 0..=1_000_u32, 0..=1_000_u32).prop_map(|(ttl, margin, jitter)| {
        let ttl = Duration::from_millis(ttl);
        let margin = ttl / 50 + (ttl / 4 - ttl / 50) / 1_000 * margin;
        (ttl, Some(margin), (ttl / 4 - margin) / 1_000 * jitter)
    });
    let any = (duration(), proptest::option::of(duration()), duration());
    let max_silence = proptest::option::weighted(0.2, duration());
    (prop_oneof![good, any], duration(), policy, proptest::option::of(duration()), max_silence).prop_map(
        |((ttl, safety_margin, jitter), wait, renew_error, grace_period, max_silence)| Options {
            strict: None,
            ttl,
            safety_margin,
            jitter,
            wait,
            renew_error,
            grace_period,
            max_silence,
        },
    )
}

fn timing() -> impl Strategy<Value = Timing> {
    options().prop_filter_map("refused", |options| options.check().ok())
}

/// The first instant of a machine: early, late, or too late for any sum.
fn start() -> impl Strategy<Value = Instant> {
    let end = Instant::NEVER;
    prop_oneof![
        4 => (0..1_000_000_u64).prop_map(Instant::from_millis),
        1 => duration().prop_map(|since| Instant::from_millis(0) + since),
        1 => duration().prop_map(move |before| end.saturating_sub(before)),
    ]
}

/// What happens next, and how much later.
#[derive(Clone, Debug)]
struct RandomStep {
    after: After,
    dice: f64,
    happens: Happens,
}

#[derive(Clone, Debug)]
enum After {
    /// So long after the last.
    Pause(Duration),
    /// When the machine wants to be called.
    Wanted,
}

#[derive(Clone, Debug)]
enum Happens {
    Input(Input),
    /// The answer to the operation in flight, if there is one.
    Answer(Result<Answer, CallError>),
    /// The user's code takes or drops a guard.
    Hold(Option<Hold>),
}

fn token() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0..20_u64, 1 => select(&[LONGEST_TOKEN, u64::MAX][..]), 1 => any::<u64>()]
}

fn answer() -> impl Strategy<Value = Result<Answer, CallError>> {
    let outcome = select(&[Outcome::NotSent, Outcome::Refused, Outcome::Unknown][..]);
    let class = select(&[ErrorClass::Transient, ErrorClass::WrongNode, ErrorClass::Permanent][..]);
    let holder = select(&["me", "you", ""][..]);
    let remaining = proptest::option::of(duration());
    prop_oneof![
        3 => (token(), duration()).prop_map(|(token, ahead)| Ok(Answer::Won { token, ahead })),
        3 => (duration(), prop::bool::weighted(0.1)).prop_map(|(left, resign)| Ok(Answer::Renewed { left, resign, proved_at: None, parked_at: None })),
        1 => Just(Ok(Answer::Released)),
        3 => (holder, proptest::option::of(token()), remaining).prop_map(|(holder, token, remaining)| {
            Ok(Answer::Held(HeldLease { holder: holder.into(), token, remaining, ttl: None, strict: None }))
        }),
        1 => Just(Ok(Answer::Vacant)),
        1 => Just(Ok(Answer::Outdated)),
        3 => (outcome, class).prop_map(|(outcome, class)| Err(CallError::new(outcome, class, "as drawn"))),
    ]
}

const HOLDS: [Option<Hold>; 5] =
    [None, Some(Hold::LeaderWork), Some(Hold::Callbacks), Some(Hold::Reader), Some(Hold::UnreadDemotion)];

fn step() -> impl Strategy<Value = RandomStep> {
    let input = prop_oneof![
        4 => Just(Input::Tick),
        1 => any::<bool>().prop_map(Input::SetCandidate),
        2 => token().prop_map(|token| Input::ReleaseNotified { token }),
        1 => Just(Input::NotificationsLost),
        1 => Just(Input::RenewNow),
        1 => (0..30_u64).prop_map(|highest| Input::FenceAhead { highest }),
        1 => Just(Input::NotificationsRestored),
        1 => token().prop_map(|token| Input::JobFailed { token }),
        1 => token().prop_map(|token| Input::WorkReturned { token }),
        1 => Just(Input::RenewedTooLate),
        1 => duration().prop_map(|pause| Input::StepDown { pause }),
        1 => Just(Input::Stop),
        1 => (0..20_u64, answer()).prop_map(|(op, result)| Input::Answer { op, result }),
    ];
    let happens = prop_oneof![
        4 => input.prop_map(Happens::Input),
        5 => answer().prop_map(Happens::Answer),
        3 => select(&HOLDS[..]).prop_map(Happens::Hold),
    ];
    let after = prop_oneof![
        2 => (0..500_u64).prop_map(|millis| After::Pause(Duration::from_millis(millis))),
        1 => Just(After::Pause(Duration::ZERO)),
        1 => duration().prop_map(After::Pause),
        4 => Just(After::Wanted),
    ];
    // Uniform in 0..1, its edges more often than that.
    let dice = prop_oneof![1 => Just(0.0), 1 => Just(1.0 - f64::EPSILON), 4 => 0.0..1.0];
    (after, dice, happens).prop_map(|(after, dice, happens)| RandomStep { after, dice, happens })
}

proptest! {
    #![proptest_config(cases(8))]

    #[test]
    fn options_are_refused_or_keep_every_rule(options in options()) {
        let Ok(timing) = options.check() else { return Ok(()) };
        let Timing { ttl, wait, jitter, safety_margin, call_limit, grace_period, .. } = timing;
        prop_assert!(ttl >= 100 * MS && ttl <= DAY && ttl.subsec_nanos() % 1_000_000 == 0);
        prop_assert!(options.ttl - ttl < MS);
        let proved = ttl - safety_margin;
        prop_assert!(proved > Duration::ZERO && proved < ttl);
        prop_assert!(safety_margin >= ttl / 50 && jitter + safety_margin <= ttl / 4);
        // The latest renewal comes before the deadline, and so does one that is tried again.
        prop_assert!(timing.renewal_interval() + jitter < proved);
        prop_assert!(timing.renewal_interval() + jitter + timing.retry_limit() + timing.retry_pause() < proved);
        for limit in [call_limit, timing.retry_limit(), timing.look_limit(), timing.retry_pause(), wait] {
            prop_assert!(limit > Duration::ZERO);
        }
        prop_assert!(call_limit <= ttl / 2 && call_limit <= Duration::from_secs(2));
        // Sums of these stay clear of every overflow.
        prop_assert!(wait >= 10 * MS && wait <= options.wait);
        prop_assert!((wait + grace_period + call_limit * 2).checked_add(DAY).is_some());
    }

}

proptest! {
    #![proptest_config(cases(1))]

    #[test]
    fn a_machine_neither_panics_nor_wants_to_be_called_at_once_again(
        timing in timing(),
        start in start(),
        steps in vec(step(), 0..60),
    ) {
        let mut now = Moment { at: start, dice: 0.5 };
        let mut machine = Machine::new("me".into(), timing, CANDIDATE, now);
        let mut job = UserCodeState { alive_at: start, idle_since: None, hold: None, starting_until: None, knows_progress: false };
        let mut leads = None;
        for step in steps {
            now = Moment {
                at: match step.after {
                    After::Pause(pause) => now.at + pause,
                    After::Wanted => now.at.max(machine.wake_at()),
                },
                dice: step.dice,
            };
            // The job gives no sign of life after its term has begun.
            if !machine.is_leading() {
                job.alive_at = now.at;
            }
            let input = match step.happens {
                Happens::Input(input) => input,
                Happens::Answer(result) => Input::Answer { op: machine.requests.last_op, result },
                Happens::Hold(hold) => {
                    job.hold = hold;
                    Input::Tick
                }
            };
            let (mut out, shown) = (Vec::new(), format!("{input:?}"));
            machine.handle(now, job, input, &mut out);
            for output in &out {
                match output {
                    Effect::Promoted { token, deadline, .. } => {
                        prop_assert_eq!(leads.replace(*token), None, "promoted twice");
                        let latest = now.at + (timing.ttl - timing.safety_margin);
                        prop_assert!(*deadline > now.at && *deadline <= latest);
                    }
                    Effect::Renewed { deadline, .. } => prop_assert!(leads.is_some() && *deadline > now.at),
                    Effect::Demoted { token, .. } => prop_assert_eq!(leads.take(), Some(*token)),
                    Effect::Send { until, .. } => {
                        prop_assert!(*until > now.at || now.at == Instant::NEVER, "no time: {:?}", output);
                        prop_assert!(*until <= now.at + timing.ttl);
                    }
                    _ => {}
                }
            }
            prop_assert!(out.len() < 10, "{:?}", out);
            // What is due now is done now: a driver that calls at once again would do nothing else.
            out.clear();
            machine.handle(now, job, Input::Tick, &mut out);
            let wanted = machine.wake_at();
            prop_assert!(
                wanted > now.at || now.at == Instant::NEVER,
                "at {:?} after {} wanted at {:?}: {:?}", now.at, shown, wanted, machine
            );
            // Time alone has done all of it already, but for what time ends.
            prop_assert!(out.is_empty() || now.at == Instant::NEVER, "{} left {:?}", shown, out);
        }
        // However it was left, it ends.
        let mut out = Vec::new();
        machine.handle(now, job, Input::Stop, &mut out);
        let bound = timing.grace_period + timing.call_limit * 2;
        now.at = now.at + bound;
        machine.handle(now, job, Input::Tick, &mut out);
        prop_assert!(matches!(machine.phase, Phase::Stopped), "{:?}", machine);
        prop_assert_eq!(machine.wake_at(), Instant::NEVER);
        prop_assert!(matches!(out.last(), Some(Effect::Stopped)) || out.is_empty());
    }
}
