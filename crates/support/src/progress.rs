//! Progress bars on standard error, if it is a terminal and the output is not JSON.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A bar for bytes of input, or a spinner without a total.
pub fn bytes(total: Option<u64>, json: bool) -> ProgressBar {
    start(
        total,
        json,
        "{bar:30} {bytes}/{total_bytes} {eta} {msg}",
        "{spinner} {bytes} {msg}",
    )
}

/// A bar for a number of items, or a spinner without a total.
pub fn count(total: Option<u64>, json: bool) -> ProgressBar {
    start(
        total,
        json,
        "{bar:30} {human_pos}/{human_len} {eta} {msg}",
        "{spinner} {human_pos} {msg}",
    )
}

fn start(total: Option<u64>, json: bool, with_total: &str, without: &str) -> ProgressBar {
    if json {
        return ProgressBar::hidden();
    }
    // This target draws only on a terminal.
    let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr_with_hz(8));
    let template = if total.is_some() { with_total } else { without };
    bar.set_style(ProgressStyle::with_template(template).expect("the templates above are valid"));
    if !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(200));
    }
    bar
}
