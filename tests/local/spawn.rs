//! The threads of `Leadership::spawn`. `contract/spawn.rs` has what it promises about terms.

use std::fs;

use crossbeam_channel::unbounded;
use harness::electors::{LONG, leads, slow};
use harness::own_process::{in_own_process_with_large_stacks, leave_room_for_threads};
use harness::procfs::{expect_no_threads_of_ours, our_threads};
use harness::{CAP, in_own_process, wait_until};
use rustix::process::{Resource, getrlimit, setrlimit};
use taskrunner::election::{ErrorKind, Leadership, MemoryStore, Reason};

#[test]
fn a_term_that_was_made_for_a_test_runs_a_job_and_ends_if_that_fails() {
    let (leadership, (sender, names)) = (Leadership::for_test(7), unbounded());
    leadership
        .spawn(move |it| Ok(sender.send((it.token(), std::thread::current().name().map(str::to_owned)))?));
    assert_eq!(names.recv_timeout(CAP), Ok((7, Some("tr-spawn".to_owned()))));
    assert!(leadership.is_valid());

    leadership.spawn(|_| Err("as planned".into()));
    leadership.sleep(CAP).expect_err("the term ends");
}

#[test]
#[cfg(target_os = "linux")]
fn finished_jobs_keep_no_stacks_and_a_stop_leaves_no_thread() {
    in_own_process(|| {
        let elector = slow(&MemoryStore::new()).start().expect("valid options");
        let leadership = leads(&elector);
        let run = |jobs: usize| {
            for _ in 0..jobs {
                let (done, job) = unbounded();
                leadership.spawn(move |_| Ok(done.send(())?));
                job.recv_timeout(CAP).expect("it runs");
            }
            wait_until(|| !our_threads().contains(&"tr-spawn".to_owned()));
            fs::read_to_string("/proc/self/maps").expect("Linux has it").lines().count()
        };
        let (before, after) = (run(100), run(1000));
        assert!(after < before + 500, "{before} mappings have become {after}");

        leadership.spawn(|it| Ok(it.sleep(LONG)?));
        elector.stop().expect("a clean stop");
        expect_no_threads_of_ours();
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_thread_that_the_system_refuses_hands_over() {
    in_own_process_with_large_stacks(|| {
        let elector = slow(&MemoryStore::new()).start().expect("valid options");
        let leadership = leads(&elector);
        let limit = getrlimit(Resource::As);
        leave_room_for_threads(4);
        let (unblock, blocked) = unbounded::<()>();
        for _ in 0..1000 {
            let blocked = blocked.clone();
            leadership.spawn(move |_| blocked.recv().or(Ok(())));
        }
        setrlimit(Resource::As, limit).expect("the limit can be raised again");
        drop(unblock);

        assert_eq!(elector.on_error().recv_timeout(CAP).expect("an error").kind(), ErrorKind::System);
        assert_eq!(elector.on_demote().recv_timeout(CAP).expect("a demotion").reason, Reason::WorkFailed);
        elector.stop().expect("a clean stop");
    });
}
