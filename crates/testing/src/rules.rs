//! The harness of a contract's suite: one test for each rule, on any engine.

use std::{future::Future, pin::Pin, time::Duration};

/// The test of a rule. It need not be `Send`, so that its handlers can borrow.
pub type Test = Pin<Box<dyn Future<Output = ()>>>;

/// Longer than any test takes on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_mins(5);

/// Makes a `#[test]` of a function that several engines share, with the `#[ignore]` that this engine needs.
///
/// The first list describes the engine: it may need `postgres`, and may be a `slow` repeat of another set-up. The second list
/// describes the test, which may be `slow` or only `slow_on_postgres`.
#[doc(hidden)]
#[macro_export]
macro_rules! marked_test {
    ([] [$(slow_on_postgres)?] $test:item) => {
        #[test]
        $test
    };
    ([$(slow)?] [$(slow)? $(slow_on_postgres)?] $test:item) => {
        #[test]
        #[ignore = "slow"]
        $test
    };
    ([postgres] [] $test:item) => {
        #[test]
        #[ignore = "needs PostgreSQL"]
        $test
    };
    ([postgres $(slow)?] [$(slow)? $(slow_on_postgres)?] $test:item) => {
        #[test]
        #[ignore = "needs PostgreSQL; slow"]
        $test
    };
}

/// Makes one `#[test]` of each rule in a suite's list.
///
/// The suite has a function `run::<Engine>` that opens a store and passes its world to the rule, and the functions that
/// [`compiled!`](crate::compiled) makes. Worlds hide the engine's type, so that the rules are compiled once for all engines.
#[macro_export]
macro_rules! rules {
    ($suite:tt, $engine:ty, $engine_marks:tt, $($topic:ident: [$($(#[$mark:ident])? $rule:ident,)*],)*) => {
        $($(
            $crate::marked_test! { $engine_marks [$($mark)?]
                fn $rule() {
                    $suite::run::<$engine>($suite::$rule);
                }
            }
        )*)*
    };
    ($suite:tt, $engine:ty, $($topic:ident: $rules:tt,)*) => {
        $crate::rules! { $suite, $engine, [], $($topic: $rules,)* }
    };
}

/// Compiles the rules of a list in the suite's own crate. The compiler leaves the body of an async function to the crate that
/// awaits it, which would be each engine's tests.
#[macro_export]
macro_rules! compiled {
    ($world:ty, $($topic:ident: [$($(#[$mark:ident])? $rule:ident,)*],)*) => {
        $($(
            #[doc(hidden)]
            pub fn $rule(world: $world) -> $crate::rules::Test {
                Box::pin($topic::$rule(world))
            }
        )*)*
    };
}

/// Runs a test on a runtime of its own, with two workers. A test that hangs fails here, so that the report names it.
///
/// # Panics
///
/// If the test panics or does not end.
pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    let done = runtime.block_on(async { tokio::time::timeout(TEST_TIMEOUT, test).await });
    runtime.shutdown_background();
    done.expect("the test does not end: what it waits for did not come")
}

/// Reports that a part of the suite does not apply to this engine, with the reason.
pub fn skip(part: &str, reason: &str) {
    eprintln!("skipped: {part}: {reason}");
}

/// Checks that a suite's list names each `pub async fn` of these topics once. Topics are given by name and source.
///
/// # Panics
///
/// If a rule is missing or listed twice.
pub fn all_are_listed(list: &str, topics: &[(&str, &str)]) {
    for (topic, source) in topics {
        for line in source.lines() {
            let Some(function) = line.strip_prefix("pub async fn ") else {
                continue;
            };
            let name = function.split(['(', '<']).next().unwrap();
            let entries = list.lines().filter(|line| line.trim() == format!("{name},"));
            assert_eq!(entries.count(), 1, "{topic}::{name}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::all_are_listed;

    const TOPIC: &str =
        "pub async fn one(world: World) {\n}\n\npub async fn two<E: Engine>() {\n}\n\nfn helper() {}\n";

    #[test]
    fn a_complete_list_passes() {
        all_are_listed("topic: [\n    one,\n    two,\n],", &[("topic", TOPIC)]);
    }

    #[test]
    #[should_panic(expected = "topic::two")]
    fn a_missing_rule_is_named() {
        all_are_listed("topic: [\n    one,\n],", &[("topic", TOPIC)]);
    }

    #[test]
    #[should_panic(expected = "topic::one")]
    fn a_rule_that_is_listed_twice_is_named() {
        all_are_listed("one,\ntwo,\none,", &[("topic", TOPIC)]);
    }
}
