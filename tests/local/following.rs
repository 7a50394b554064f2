//! Metadata, observers and draining, on the embedded store.

use crossbeam_channel::unbounded;
use harness::electors::{LONG, MS, follows, leads};
use harness::{CAP, eventually, wait_until};
use taskrunner::election::{Builder, Elector, ErrorKind, MemoryStore, inspect};

fn api(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "api").ttl(LONG).wait(LONG)
}

#[test]
fn leaders_followers_and_observers_hear_of_each_leader_once() {
    let store = MemoryStore::new();
    let mut heard = Vec::new();
    let mut listening = || {
        let (sender, leaders) = unbounded();
        heard.push(leaders);
        api(&store).on_new_leader(move |leader| _ = sender.send((leader.id, leader.metadata)))
    };
    let observer = listening().observe().expect("valid options");
    let one = listening().metadata("one:80").start().expect("valid options");
    leads(&one);
    let two = listening().start().expect("valid options");
    for (leader, metadata) in [(&one, Some("one:80".to_owned())), (&two, None)] {
        for leaders in &heard {
            assert_eq!(leaders.recv_timeout(CAP), Ok((leader.id().to_owned(), metadata.clone())));
        }
        leader.set_candidate(false).expect("drained");
    }
    eventually(CAP, || observer.leader().map_or(Ok(()), Err));
    assert_eq!(observer.status().counters.attempts, 0);
    drop((observer, one, two));
    assert!(heard.iter().all(|leaders| leaders.is_empty()));
}

#[test]
fn a_drained_elector_finishes_its_work_and_contends_again_only_when_asked() {
    let store = MemoryStore::new();
    let ((finish, finished), (begin, begun)) = (unbounded::<()>(), unbounded());
    let builder = api(&store).wait(10 * MS).lead(move |leadership| {
        begin.send(leadership.clone())?;
        finished.recv().ok();
        Ok(leadership.sleep(CAP)?)
    });
    let one = builder.start().expect("valid options");
    let leadership = begun.recv_timeout(CAP).expect("the work begins");
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| one.set_candidate(false));
        wait_until(|| !leadership.is_valid());
        // Requests are answered in order, so this comes after a premature release.
        assert!(one.current_leader().expect("it answers").remaining.is_some() && !drain.is_finished());
        drop(finish);
        drain.join().expect("no panic").expect("drained");
    });
    assert_eq!(inspect(&store, "api").expect("it answers").leader, None);

    let two = api(&store).start().expect("valid options");
    assert_eq!(follows(&one), two.id());
    two.stop().expect("a clean stop");
    eventually(CAP, || one.status().leader.map_or(Ok(()), Err));
    assert_eq!(one.status().counters.attempts, 1);
    one.set_candidate(true).expect("it runs");
    leads(&one);
    one.stop().expect("a clean stop");
    assert_eq!(one.set_candidate(true).expect_err("stopped").kind(), ErrorKind::Stopped);
}

#[test]
fn metadata_above_the_limit_is_refused() {
    let start = |length| api(&MemoryStore::new()).metadata("x".repeat(length)).start();
    drop(start(1024).expect("at the limit"));
    assert!(start(1025).expect_err("too long").to_string().contains("1025 bytes"));
}

#[test]
fn an_instance_that_never_leads_gets_no_on_demote() {
    let store = MemoryStore::new();
    let leader = api(&store).start().expect("valid options");
    leads(&leader);
    let (demoted, demotions) = unbounded();
    let builder = api(&store).on_demote(move |demotion| _ = demoted.send(demotion));
    let follower = builder.start().expect("valid options");
    follows(&follower);

    follower.step_down(LONG).expect("it holds nothing");
    follower.set_candidate(false).expect("it holds nothing");
    follower.stop().expect("a clean stop");
    assert!(demotions.is_empty() && follower.on_demote().is_empty());
}
