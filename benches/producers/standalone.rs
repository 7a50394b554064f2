//! The trial as a program of its own, to be built against an earlier commit.

mod trial;

fn main() {
    trial::run();
}
