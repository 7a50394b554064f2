//! Turns the list of checks into tests, such as `format_3::cluster::a_migration_is_finished`.
//!
//! A check marked `quick` has one quick test: the newest format on a single server. All other tests are slow.

/// Takes the formats, oldest first, each as `MODULE = NUMBER SCOPE [CHECKS]`. With the scope `own`, a format gets only the checks
/// that are listed under it. With `all`, it also gets those of the earlier formats.
macro_rules! formats {
    ($($name:ident = $format:literal $scope:ident $checks:tt)*) => {
        formats!(@next [] $(($name $format $scope $checks))*);
    };

    // `@next` takes the checks of all earlier formats, and the remaining formats. Here, only the newest remains.
    (@next [$($earlier:tt)*] ($name:ident $format:literal all [$($new:tt)*])) => {
        formats!(@topologies $name newest $format [$($earlier)* $($new)*]);
    };
    (@next [$($earlier:tt)*] ($name:ident $format:literal all [$($new:tt)*]) $($later:tt)+) => {
        formats!(@topologies $name older $format [$($earlier)* $($new)*]);
        formats!(@next [$($earlier)* $($new)*] $($later)+);
    };
    (@next [$($earlier:tt)*] ($name:ident $format:literal own [$($new:tt)+]) $($later:tt)+) => {
        formats!(@topologies $name older $format [$($new)+]);
        formats!(@next [$($earlier)* $($new)+] $($later)+);
    };

    (@topologies $name:ident $age:ident $format:literal $checks:tt) => {
        mod $name {
            formats!(@tests $age server $format $checks);
            formats!(@tests $age cluster $format $checks);
        }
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
