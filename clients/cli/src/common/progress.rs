//! Shows the progress of long work on stderr.

use std::{
    io::{self, IsTerminal as _},
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use super::output;

const REDRAW_EVERY: Duration = Duration::from_millis(250);
const LOG_EVERY: Duration = Duration::from_secs(2);

/// Reports progress until it is dropped, even while the work blocks. A terminal gets one line that
/// is redrawn and finally erased; a file gets a line every two seconds. Quick work shows nothing.
pub(crate) struct Progress(Option<(Sender<()>, JoinHandle<()>)>);

impl Progress {
    pub(crate) fn show(describe: impl Fn() -> String + Send + 'static) -> Self {
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let waits = |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
            if !io::stderr().is_terminal() {
                while waits(LOG_EVERY) {
                    output::report_line(&describe());
                }
                return;
            }
            let began = Instant::now();
            let mut width = 0;
            while waits(REDRAW_EVERY) {
                let line = format!("{} ({} s)", describe(), began.elapsed().as_secs());
                width = line.len().max(width);
                output::report_verbatim(&format!("\r{line:width$}"));
            }
            if width > 0 {
                output::report_verbatim(&format!("\r{:width$}\r", ""));
            }
        };
        // The work can do without a progress report.
        let thread = thread::Builder::new().spawn(run).ok();
        Self(thread.map(|thread| (stop, thread)))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            thread.join().ok();
        }
    }
}
