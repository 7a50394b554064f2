//! What strict changes for the machine: holds, and a lease that is gone before its time.

use super::*;
use crate::election::model::Strictness;

const LONGEST: Duration = Duration::from_millis(3000);
const STRICT: Timing = Timing { strict: Some(Strictness { replicas: 2, longest: LONGEST }), ..TIMING };

fn held_by(holder: &str, token: Option<u64>, strict: Option<Strictness>) -> Result<Answer, CallError> {
    Ok(Answer::Held(HeldLease {
        holder: holder.into(),
        token,
        remaining: Some(400 * MS),
        ttl: Some(400 * MS),
        strict,
    }))
}

#[test]
fn a_parked_lease_is_waited_out_and_has_no_leader() {
    let mut scene = Scene::new(STRICT);
    scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).answer(10, held_by("hold/me", None, None), &[]);
    scene.wakes(401, &["acquire attempt 2 floor 0 by 901"]);
    scene.answer(410, won(7), &["promoted 7 until 1351", "leader me 7"]);
    scene.wakes(901, &["renew 7 by 1351"]);
    scene.answer(910, held_by("hold/other", None, None), &["demoted 7 lost", "leader none", "done"]);
    scene.wakes(1302, &["acquire attempt 3 floor 7 by 1802"]);
}

#[test]
fn a_lease_that_vanishes_early_is_restored() {
    let mut scene = leading(STRICT);
    scene.wakes(500, &["renew 7 by 950"]).answer(510, Ok(Answer::Vacant), &["restore 7 by 950"]);
}

#[test]
fn a_leader_with_incompatible_strict_settings_is_reported_once() {
    let strict = |replicas, longest| Some(Strictness { replicas, longest });
    let single: Timing = Timing { strict: strict(0, LONGEST), ..TIMING };
    for (timing, theirs, told) in [
        (STRICT, strict(2, LONGEST), None),
        (STRICT, strict(1, LONGEST * 2), None),
        (STRICT, strict(3, STRICT.ttl), None),
        (STRICT, strict(4, LONGEST), Some("strict mismatch: other with Some(4) replicas seen by acquire")),
        (
            STRICT,
            strict(2, STRICT.ttl / 2),
            Some("strict mismatch: other with Some(2) replicas seen by acquire"),
        ),
        (STRICT, None, Some("strict mismatch: other with None replicas seen by acquire")),
        (TIMING, strict(2, LONGEST), Some("strict mismatch: other with Some(2) replicas seen by acquire")),
        (TIMING, None, None),
        (single, strict(0, LONGEST * 2), None),
        (single, strict(1, LONGEST), Some("strict mismatch: other with Some(1) replicas seen by acquire")),
    ] {
        let mut scene = Scene::new(timing);
        let lines: Vec<_> = told.into_iter().chain(["leader other 5"]).collect();
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(10, held_by("other", Some(5), theirs), &lines);
        scene.wakes(401, &["acquire attempt 2 floor 5 by 901"]);
        scene.answer(410, held_by("other", Some(5), theirs), &[]);
    }
    // A Go instance keeps no term, and is waited out.
    let mut scene = Scene::new(STRICT);
    scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
    scene.answer(10, held_by("go", None, None), &["leader go"]);
}

#[test]
fn the_ttl_of_a_parking_is_not_taken_for_the_holders() {
    let mismatch = "strict mismatch: other with Some(2) replicas seen by acquire";
    // Both have a ttl of twice our longest on record. The first has only taken back a lease that was parked for so long.
    for (longest, told) in [(LONGEST, None), (LONGEST * 2, Some(mismatch))] {
        let Ok(Answer::Held(lease)) = held_by("other", Some(5), Some(Strictness { replicas: 2, longest }))
        else {
            unreachable!()
        };
        let lines: Vec<_> = told.into_iter().chain(["leader other 5"]).collect();
        let mut scene = Scene::new(STRICT);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(10, Ok(Answer::Held(HeldLease { ttl: Some(LONGEST * 2), ..lease })), &lines);
    }
}
