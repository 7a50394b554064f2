//! Random numbers for code that may run on a user's thread.
//!
//! `rand::random` is only for our own threads. It panics in `atexit` and in the destructor of a thread-local,
//! and a forked child draws the same numbers as its parent.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};

use rand::distr::{Distribution, StandardUniform};
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};

use super::fork::process_id;
use super::os::read_clock;

thread_local! {
    /// The thread's generator, and the process that has seeded it.
    static GENERATOR: RefCell<Option<(u32, StdRng)>> = const { RefCell::new(None) };
}

pub(crate) fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    let process = process_id();
    let drawn = GENERATOR.try_with(|generator| {
        let mut generator = generator.borrow_mut();
        generator.take_if(|(seeded_in, _)| *seeded_in != process);
        let (_, generator) = generator.get_or_insert_with(|| (process, new_generator()));
        generator.random()
    });
    // The thread is ending, and has dropped its generator.
    drawn.unwrap_or_else(|_| new_generator().random())
}

fn new_generator() -> StdRng {
    StdRng::try_from_rng(&mut SysRng).unwrap_or_else(|_| {
        // These numbers must differ between threads and processes, but need not be secret.
        StdRng::seed_from_u64(RandomState::new().hash_one((process_id(), read_clock())))
    })
}
