//! Frozen programs: what users of each release have written, compiled and run against the current code.
//!
//! Never edit a file in a `release_*` directory. If one fails, a change has broken users' programs: fix the change.
//! Besides the crate, the programs depend only on [`harness`], which may be edited.
//!
//! They assert nothing about text meant for people, ignore added fields and events, and do not measure time.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "some helpers serve only the tests for Linux"))]

mod checksums;
mod harness;

/// Declares the releases' modules, oldest first.
macro_rules! frozen {
    ($release:ident) => {
        // Frozen files cannot follow new lints or deprecations. Nor does rustfmt find a module that a macro declares.
        #[allow(warnings, deprecated, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery)]
        mod $release;
    };
    ($older:ident $($later:ident)+) => {
        // Older programs use GNU tools, /dev/full, and loopback addresses other than 127.0.0.1.
        #[cfg(target_os = "linux")]
        frozen!($older);
        frozen!($($later)+);
    };
}

frozen! {
    release_39bf2e0
    release_4f39bc6
    release_9215a0f
    release_e903b6a8
    release_aed8c8dc
    release_0_1_1
    release_0_1_2
    release_0_1_3
    release_0_1_4
    release_0_1_5
    release_0_1_6
    release_0_1_7
    release_0_1_8
    release_0_1_9
}
