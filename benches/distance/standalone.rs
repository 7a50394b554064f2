//! The trial as a program of its own, to be built against an earlier commit.

mod ledger;
mod trial;

fn main() {
    trial::run();
}
