//! Progress on standard error: a bar on a terminal, otherwise a line every few seconds. `--json`
//! disables both.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::sync::watch;

use super::{
    print_remark,
    text::{escape, size},
};

/// Interval between two lines without a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// Interval between two updates of the progress.
pub(super) const REFRESH: Duration = Duration::from_millis(200);

/// Template for progress. On a terminal of less than 74 columns, it may take several lines.
const PROGRESS: &str = "{msg:10} [{wide_bar}] {bytes}/{total_bytes} {bytes_per_sec}, {eta} left";

/// Template for a message instead of progress, cut at the terminal's width.
const MESSAGE: &str = "{wide_msg}";

/// Progress in bytes.
pub(super) struct Bar {
    bar: ProgressBar,
    template: &'static str,
    /// What the progress is about; a change of it restarts the measurement of the speed.
    label: String,
    /// Set when lines are printed instead of a bar.
    plain: Option<Plain>,
    /// The lines of [`Self::warn`], for JSON output.
    pub(super) warnings: Vec<String>,
    percent: watch::Sender<u8>,
}

/// State of the output without a terminal.
struct Plain {
    last: Instant,
    is_waiting: bool,
}

impl Bar {
    /// Starts with a message such as `connecting`. `quiet` disables all output.
    pub(super) fn new(message: &str, quiet: bool) -> Self {
        let target =
            if quiet { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
        let bar = ProgressBar::with_draw_target(Some(0), target);
        let plain =
            (!quiet && bar.is_hidden()).then(|| Plain { last: Instant::now(), is_waiting: false });
        let mut bar = Self {
            bar,
            template: "",
            label: String::new(),
            plain,
            warnings: Vec::new(),
            percent: watch::Sender::new(0),
        };
        bar.show(MESSAGE, message);
        bar
    }

    /// Prints a line above the bar, unless the output is disabled.
    pub(super) fn print_line(&self, line: &str) {
        let line = escape(line);
        if self.plain.is_some() {
            print_remark(line);
        } else {
            // Prints nothing if the bar is hidden.
            self.bar.println(line);
        }
    }

    /// Prints a line that matters even if the output is disabled, and keeps it for that case.
    pub(super) fn warn(&mut self, line: String) {
        self.print_line(&line);
        self.warnings.push(line);
    }

    /// The progress in percent, also if the output is disabled.
    pub(super) fn percent(&self) -> watch::Receiver<u8> {
        self.percent.subscribe()
    }

    /// Shows progress.
    pub(super) fn set(&mut self, label: &str, done: u64, total: u64) {
        let percent = done.min(total).saturating_mul(100).checked_div(total);
        self.percent.send_replace(percent.and_then(|it| it.try_into().ok()).unwrap_or(0));

        self.bar.set_position(done);
        // Unlike the position alone, this is always counted at once.
        self.bar.set_length(total);
        let is_new = self.label != label;
        if is_new {
            label.clone_into(&mut self.label);
            // Bytes that were there before do not count as speed.
            self.bar.reset_eta();
        }
        self.show(if total == 0 { MESSAGE } else { PROGRESS }, label);
        if let Some(plain) = &mut self.plain {
            plain.is_waiting = false;
            if is_new || plain.last.elapsed() >= LINE_EVERY {
                plain.last = Instant::now();
                print_remark(format_args!("{label}: {} of {}", size(done), size(total)));
            }
        }
    }

    /// Shows progress whose total is unknown.
    pub(super) fn count(&mut self, text: &str) {
        self.show(MESSAGE, text);
        if let Some(plain) = &mut self.plain
            && plain.last.elapsed() >= LINE_EVERY
        {
            plain.last = Instant::now();
            print_remark(text);
        }
    }

    /// Shows a reason for not making progress, until the next call of [`Self::set`].
    pub(super) fn wait(&mut self, reason: &str) {
        self.show(MESSAGE, reason);
        if let Some(plain) = &mut self.plain
            && !std::mem::replace(&mut plain.is_waiting, true)
        {
            print_remark(reason);
        }
    }

    /// Removes the bar.
    pub(super) fn finish(self) {
        self.bar.finish_and_clear();
    }

    fn show(&mut self, template: &'static str, message: &str) {
        if self.template != template
            && let Ok(style) = ProgressStyle::with_template(template)
        {
            self.template = template;
            self.bar.set_style(style.progress_chars("=> "));
        }
        // Also draws the bar.
        self.bar.set_message(message.to_owned());
    }
}

/// Waits for `work`, and meanwhile calls `refresh` at the interval [`REFRESH`].
pub(super) async fn refreshing<T>(
    mut work: impl Future<Output = T> + Unpin,
    mut refresh: impl FnMut(),
) -> T {
    loop {
        match tokio::time::timeout(REFRESH, &mut work).await {
            Ok(done) => return done,
            Err(_) => refresh(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumed_bytes_do_not_count_as_speed() {
        let mut bar = Bar::new("connecting", true);
        bar.set("checking", 0, 1 << 40);
        std::thread::sleep(Duration::from_millis(2));
        bar.set("checking", 1 << 39, 1 << 40);
        assert!(bar.bar.per_sec() > 1e6);
        bar.set("fetching", 1 << 39, 1 << 40);
        std::thread::sleep(Duration::from_millis(2));
        bar.set("fetching", (1 << 39) + 1, 1 << 40);
        assert!(bar.bar.per_sec() < 1e4, "{}", bar.bar.per_sec());
    }
}
