//! Progress bars on standard error. They are drawn only on a terminal, and cleared when dropped.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::output::Output;

/// A progress bar. Does nothing if standard error is not a terminal or the output is JSON.
pub(crate) struct Progress(Option<ProgressBar>);

impl Progress {
    /// Creates a bar for `total` steps, labelled `label`.
    pub(crate) fn new(output: Output, label: &'static str, total: u64) -> Self {
        let template = "{msg:>12} [{bar:32}] {human_pos}/{human_len} {per_sec} {eta}";
        // A bar of length zero would be drawn as complete.
        Self::with(output, label, Some(total.max(1)), template)
    }

    /// Creates a spinner for work of unknown length.
    pub(crate) fn spinner(output: Output, label: &'static str) -> Self {
        Self::with(output, label, None, "{msg:>12} {spinner} {elapsed}")
    }

    fn with(output: Output, label: &'static str, total: Option<u64>, template: &str) -> Self {
        if !output.is_interactive() {
            return Self(None);
        }
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr_with_hz(10));
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_message(label);
        bar.enable_steady_tick(std::time::Duration::from_millis(120));
        Self(Some(bar))
    }

    pub(crate) fn advance(&self, steps: u64) {
        if let Some(bar) = &self.0 {
            bar.inc(steps);
        }
    }

    pub(crate) fn set(&self, done: u64, total: u64) {
        if let Some(bar) = &self.0 {
            bar.set_length(total);
            bar.set_position(done);
        }
    }

    pub(crate) fn message(&self, label: &'static str) {
        if let Some(bar) = &self.0 {
            bar.set_message(label);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}
