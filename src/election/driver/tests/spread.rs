//! A store whose groups are spread over servers, one of which hangs.

use std::io;

use super::*;
use crate::panics::locked;

/// A memory store in which each group has a server of its own.
#[derive(Clone)]
struct Spread {
    memory: MemoryStore,
    hanging: Arc<Mutex<Option<Hanging>>>,
}

/// The lease key whose server hangs, and what disconnects when it no longer does.
type Hanging = (String, Receiver<()>);

struct SpreadSession {
    store: Spread,
    memory: Box<dyn Session>,
}

impl LeaseStore for Spread {}

impl Open for Spread {
    fn open(&self) -> io::Result<Box<dyn Session>> {
        Ok(Box::new(SpreadSession { store: self.clone(), memory: self.memory.open()? }))
    }

    fn open_with_listener(&self) -> io::Result<(Box<dyn Session>, Box<dyn Listener>)> {
        Ok((self.open()?, self.memory.open_with_listener()?.1))
    }

    fn spreads_groups(&self) -> bool {
        true
    }
}

impl Session for SpreadSession {
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>> {
        let hanging = locked(&self.store.hanging).clone();
        if let Some((lease, freed)) = hanging
            && batch.iter().any(|operation| operation.group.lease() == lease)
        {
            freed.recv().expect_err("nothing is sent");
        }
        self.memory.execute(batch, deadline)
    }

    fn waker(&self) -> Waker {
        Waker::default()
    }
}

#[test]
fn a_server_that_hangs_delays_only_its_own_groups() {
    let store = Spread { memory: MemoryStore::new(), hanging: Arc::default() };
    let driver = start_driver(&store);
    assert_eq!(driver.threads(), 3);
    let timing = Options { ttl: 4 * CAP, ..Options::default() }.check().expect("good options");
    let (free, freed) = bounded(0);
    let lease = Group::new("1").expect("a good name").lease().to_owned();
    *locked(&store.hanging) = Some((lease, freed));
    let states = [0, 1, 2].map(|number: u64| {
        let group = Group::new(&number.to_string()).expect("a good name");
        let (election, shared, _) = election(&driver, number, group, timing);
        driver.add(election).expect("a thread");
        wait_until(|| shared.status().counters.attempts > 0);
        shared
    });
    driver.close();
    assert_eq!(driver.threads(), 3 + 2, "each further group has an I/O thread");

    // The groups before and after the one that hangs acquire and release their leases.
    for number in [0, 2] {
        states[number].wait(Some(CAP)).expect("leads");
        driver.commands(number as u64).send(Command::Stop);
        wait_until(|| states[number].outcome().is_some());
        states[number].outcome().expect("stopped").expect("released");
    }
    assert!(!states[1].is_leader());

    *locked(&store.hanging) = None;
    drop(free);
    driver.commands(1).send(Command::Stop);
    driver.ended().recv_timeout(CAP).expect_err("nothing is sent");
    driver.join();
}
