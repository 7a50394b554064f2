//! The program `taskrunner`. Its code is in `src/cli`.

use std::process::ExitCode;

fn main() -> ExitCode {
    taskrunner::cli::main()
}
