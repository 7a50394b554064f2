//! Turns the list of checks into tests, such as `format_3::cluster::a_migration_is_finished`.
//!
//! CI runs each check on its first format and on the newest two. Its tests on the formats in between are in modules named
//! `rechecks`, which `tests/run.sh` leaves to `tests/soak.sh released`.

/// Takes the formats, oldest first, each as `MODULE = NUMBER [CHECKS]`.
macro_rules! formats {
    ($($name:ident = $format:literal $checks:tt)*) => {
        formats!(@next [] $(($name $format $checks))*);
    };

    // `@next` takes the checks of all earlier formats, and the remaining formats.
    (@next $earlier:tt) => {};
    // At least two formats follow this one.
    (@next [$($earlier:tt)*] ($name:ident $format:literal [$($new:tt)*]) $next:tt $($later:tt)+) => {
        mod $name {
            formats!(@topologies $format [$($new)*]);
            mod rechecks {
                formats!(@topologies $format [$($earlier)*]);
            }
        }
        formats!(@next [$($earlier)* $($new)*] $next $($later)+);
    };
    // This is one of the newest two.
    (@next [$($earlier:tt)*] ($name:ident $format:literal [$($new:tt)*]) $($next:tt)?) => {
        mod $name {
            formats!(@topologies $format [$($earlier)* $($new)*]);
        }
        formats!(@next [$($earlier)* $($new)*] $($next)?);
    };

    (@topologies $format:literal $checks:tt) => {
        formats!(@tests server $format $checks);
        formats!(@tests cluster $format $checks);
    };
    (@tests $topology:ident $format:literal [$($module:ident::$check:ident,)*]) => {
        mod $topology {
            $(#[test]
            fn $check() {
                $crate::formats::$module::$check($crate::formats::Fixture::$topology($format));
            })*
        }
    };
}
