//! The steps that cause a warning before a dead workflow is redriven (CI-16).

use esker_coord::{Joined, Step};
use esker_coord_runtime::{COMPENSATION_NOTE, RESULT_STEP, RetryWarning};

fn saved(name: &str, value: &'static str) -> Step {
    let mut step = Step::default();
    step.name = name.into();
    step.value = Some(value.into());
    step
}

fn result(name: &str) -> Step {
    saved(name, "1")
}

/// An attempt after which the step has none left.
fn final_error(name: &str) -> Step {
    saved(name, r#"{"(failed)": "down", "retry_in": null}"#)
}

/// The note that an attempt's error has ended the job.
fn fatal(name: &str) -> Step {
    saved(&format!("{name} (fatal)"), "true")
}

/// Returns the warning for steps that have begun in this order.
fn warning(mut steps: Vec<Step>) -> Option<String> {
    for (order, step) in (1..).zip(&mut steps) {
        step.begin_order = Some(order);
    }
    steps.push(saved(COMPENSATION_NOTE, "true"));
    RetryWarning::of_steps(&steps, None).map(|warning| warning.to_string())
}

#[test]
fn ci_16_only_results_and_spawns_count_as_later_steps() {
    let mut spawn = result("later");
    spawn.value = None;
    spawn.children = Some((Joined::default(), 1));
    let mut timed_out_wait = saved("later", "");
    timed_out_wait.deadline = Some(1);
    let mut signal = result("later");
    signal.signal_order = Some(1);

    for (later, counts) in [
        (result("later"), true),
        (spawn, true),
        (timed_out_wait, false),
        (signal, false),
        (final_error("later"), false),
        (result(RESULT_STEP), false),
    ] {
        let steps = vec![
            result("charge"),
            final_error("ship"),
            later.clone(),
            fatal("ship"),
        ];
        let expected = r#"The step "later" finished after "ship" had failed."#;
        assert_eq!(warning(steps).as_deref(), counts.then_some(expected), "{later:?}");
    }
}

#[test]
fn ci_16_the_first_final_error_of_a_step_that_ended_the_job_counts() {
    let two_failures = vec![
        final_error("b"),
        result("refund"),
        final_error("a"),
        fatal("a"),
        fatal("b"),
    ];
    assert!(
        warning(two_failures)
            .unwrap()
            .ends_with(r#"after "b" had failed."#)
    );

    let retried = saved("ship", r#"{"(failed)": "down", "retry_in": 5}"#);
    let last = "ship (attempt 2)";
    assert_eq!(
        warning(vec![retried, result("mail"), final_error(last), fatal(last)]),
        None
    );
}

#[test]
fn cp_23_only_a_redrive_from_the_first_work_starts_over_unless_that_is_a_spawn() {
    let mut spawn = result("first");
    spawn.value = None;
    spawn.children = Some((Joined::default(), 1));
    let mut timed_out_wait = saved("first", "");
    timed_out_wait.deadline = Some(1);

    for (first, from, is_compensated, is_refused) in [
        (result("first"), Some("first"), true, false),
        (result("first"), Some("charge"), true, true),
        (result("first"), Some("refund"), true, true),
        (spawn, Some("first"), true, true),
        (timed_out_wait, Some("charge"), true, false),
        // The final error of the step to redrive from counts even if it has not ended the job.
        (result("first"), Some("ship"), false, true),
        (result("first"), Some("charge"), false, false),
        (result("first"), None, false, false),
    ] {
        let mut steps = vec![
            first,
            result("charge"),
            final_error("ship"),
            result("refund"),
            fatal("ship"),
        ];
        for (order, step) in (1..).zip(&mut steps) {
            step.begin_order = Some(order);
        }
        steps.extend(is_compensated.then(|| saved(COMPENSATION_NOTE, "true")));
        let warning = RetryWarning::of_steps(&steps, from);
        assert_eq!(warning.is_some(), is_refused, "from {from:?} in {steps:?}");
    }
}

#[test]
fn cp_23_the_later_steps_are_named_in_their_order_and_a_patch_is_none_of_them() {
    let steps = vec![
        final_error("ship"),
        result("refund"),
        saved("v2 (patch)", "true"),
        result("apologise"),
        fatal("ship"),
    ];
    let expected = r#"The steps "refund", "apologise" finished after "ship" had failed."#;
    assert_eq!(warning(steps).as_deref(), Some(expected));
}
