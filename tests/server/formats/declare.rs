//! Turns the list of checks into tests, such as `format_3::cluster::a_migration_is_finished`.
//!
//! CI runs each check on its first format and on the newest two. Its tests on the formats in between are in modules named
//! `rechecks`, which `tests/run.sh` leaves to `tests/soak.sh released`.
//!
//! A check marked `quick` has one quick test: the newest format on a single server. All other tests are slow.

/// Takes the formats, oldest first, each as `MODULE = NUMBER [CHECKS]`.
macro_rules! formats {
    ($($name:ident = $format:literal $checks:tt)*) => {
        formats!(@next [] $(($name $format $checks))*);
    };

    // `@next` takes the checks of all earlier formats, and the remaining formats. Here, only the newest remains.
    (@next [$($earlier:tt)*] ($name:ident $format:literal [$($new:tt)*])) => {
        mod $name {
            formats!(@topologies newest $format [$($earlier)* $($new)*]);
        }
    };
    // One format follows this one.
    (@next [$($earlier:tt)*] ($name:ident $format:literal [$($new:tt)*]) $newest:tt) => {
        mod $name {
            formats!(@topologies older $format [$($earlier)* $($new)*]);
        }
        formats!(@next [$($earlier)* $($new)*] $newest);
    };
    // At least two formats follow this one.
    (@next [$($earlier:tt)*] ($name:ident $format:literal [$($new:tt)*]) $($later:tt)+) => {
        mod $name {
            formats!(@topologies older $format [$($new)*]);
            mod rechecks {
                formats!(@topologies older $format [$($earlier)*]);
            }
        }
        formats!(@next [$($earlier)* $($new)*] $($later)+);
    };

    (@topologies $age:ident $format:literal $checks:tt) => {
        formats!(@tests $age server $format $checks);
        formats!(@tests $age cluster $format $checks);
    };
    (@tests $age:ident $topology:ident $format:literal [$($module:ident::$check:ident $(: $quick:ident)?,)*]) => {
        mod $topology {
            $(formats!(@test [$age $topology $($quick)?] fn $check() {
                $crate::formats::$module::$check($crate::formats::Fixture::$topology($format));
            });)*
        }
    };
    (@test [newest server quick] $test:item) => { #[test] $test };
    (@test $other:tt $test:item) => { #[test] #[ignore = "slow"] $test };
}
