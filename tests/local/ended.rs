//! The future for the end of a term.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use crossbeam_channel::{bounded, unbounded};
use harness::CAP;
use harness::electors::{leads, steady};
use taskrunner::election::{Elector, Leadership, MemoryStore};

struct OnWake<F>(F);

impl<F: Fn()> Wake for OnWake<F> {
    fn wake(self: Arc<Self>) {
        self.0();
    }
}

fn is_ready(
    future: &mut (impl Future + Send + Unpin + 'static),
    on_wake: impl Fn() + Send + Sync + 'static,
) -> bool {
    Pin::new(future).poll(&mut Context::from_waker(&Waker::from(Arc::new(OnWake(on_wake))))).is_ready()
}

#[test]
fn each_end_of_a_term_wakes_the_latest_waker_even_if_another_panics() {
    let ends: [fn(&Elector); 3] = [|it| leads(it).step_down(), |it| leads(it).fail("oh"), |it| _ = it.stop()];
    for end in ends {
        let elector = steady(&MemoryStore::new()).start().expect("good options");
        let (leadership, (woken, wakes)) = (leads(&elector), unbounded());
        let (mut other, mut ended) = (leadership.ended(), leadership.ended());
        assert!(!is_ready(&mut other, || panic!("as planned")));
        for poll in 1..=2 {
            let (woken, leadership) = (woken.clone(), leadership.clone());
            assert!(!is_ready(&mut ended, move || _ = woken.send((poll, leadership.is_valid()))));
        }
        end(&elector);
        assert_eq!(wakes.recv_timeout(CAP), Ok((2, false)));
        assert!(is_ready(&mut ended, || {}) && is_ready(&mut leadership.ended(), || {}));
    }
}

#[test]
fn a_dropped_future_leaves_no_waker() {
    let (leadership, count) = (Leadership::for_test(1), Arc::new(()));
    let (mut ended, of_waker) = (leadership.ended(), Arc::clone(&count));
    assert!(!is_ready(&mut ended, move || drop(Arc::clone(&of_waker))));
    assert_eq!(Arc::strong_count(&count), 2);
    drop(ended);
    assert_eq!(Arc::strong_count(&count), 1);
}

#[test]
fn a_waker_that_blocks_delays_no_demotion_later_term_or_stop() {
    let (demoted, demotions) = unbounded();
    let elector =
        steady(&MemoryStore::new()).on_demote(move |it| _ = demoted.send(it)).start().expect("good options");
    let (mut ended, (_unblock, blocked)) = (leads(&elector).ended(), bounded::<()>(0));
    assert!(!is_ready(&mut ended, move || _ = blocked.recv()));
    leads(&elector).step_down();
    demotions.recv_timeout(CAP).expect("on_demote is called");
    leads(&elector);
    elector.stop().expect("a clean stop");
}
