//! Writes the marks of the data directory on a thread of its own, so that a slow disk blocks no
//! core. The thread also notices when the operator removes data that was set aside.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use crate::log;
use crate::node::{Mark, ToOrderer};
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Mailboxes;
use crate::runtime::process::metrics::ProcessMetrics;
use crate::runtime::storage::datadir::{save_mark, set_aside_folders};

/// Time between two counts of the folders that are set aside, while there are any. Only a start
/// adds one.
const COUNT_EVERY: Duration = Duration::from_secs(2);

/// The way to the thread, which ends when this is dropped.
pub(in crate::runtime) struct MarkWriter(Sender<Mark>);

impl MarkWriter {
    /// Starts the thread for the member's data directory.
    pub(in crate::runtime) fn start(
        root: PathBuf,
        metrics: Arc<ProcessMetrics>,
        mailboxes: Arc<Mailboxes>,
    ) -> io::Result<MarkWriter> {
        let (sender, marks) = channel();
        let work = move || {
            let mut has_aside = true;
            loop {
                if has_aside {
                    let count = set_aside_folders(&root).len();
                    metrics.set_aside_folders.set(count as i64);
                    has_aside = count > 0;
                }
                let mark =
                    match marks.recv_timeout(if has_aside { COUNT_EVERY } else { Duration::MAX }) {
                        Ok(mark) => mark,
                        Err(RecvTimeoutError::Timeout) => continue,
                        Err(RecvTimeoutError::Disconnected) => return,
                    };
                let saved = save_mark(&root, metrics.member, &mark, Clock::unix_ms() / 1_000);
                if let Err(why) = &saved {
                    log!(Warn, "cannot update the data directory", "error" => why);
                }
                mailboxes.report(ToOrderer::Marked(Box::new(mark), saved));
            }
        };
        thread::Builder::new().name("ringbolt-marks".to_owned()).spawn(work)?;
        Ok(MarkWriter(sender))
    }

    /// Writes a mark after all earlier ones.
    pub(in crate::runtime) fn begin(&self, mark: Mark) {
        // The thread ends after this sender alone, or the process with it.
        let _ = self.0.send(mark);
    }
}
