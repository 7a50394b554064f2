//! Terms that a fence has rejected.

use taskrunner::election::Elector;
use taskrunner::runner::ProblemKind;

use super::{CAP, Fixture};

pub(super) fn rejected_terms_are_still_a_problem_and_their_count_continues(fixture: Fixture) {
    // The problem lasts a minute.
    let redis = fixture.load_just_after("rejected until");
    for (group, kind) in [("rejected", ProblemKind::Failing), ("rejected-shards", ProblemKind::FailingShards)]
    {
        redis.problem(group, |it| it.kind == kind && it.cause.contains("rejected 5 terms"));
    }

    let elector = Elector::builder(redis.store(), "rejected").ttl(CAP).start().expect("valid options");
    let term = elector.wait_for_leadership(CAP).expect("a free lease");
    term.check_token(term.token() + 1).expect_err("a larger token");
    redis.problem("rejected", |it| it.cause.contains("rejected 6 terms"));
}
