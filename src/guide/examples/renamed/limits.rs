//! The example `cancellation`, under its former name.

#[path = "../cancellation.rs"]
mod cancellation;

use cancellation::main;
