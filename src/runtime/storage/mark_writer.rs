//! Writes the marks of the data directory on a thread of its own, so that a slow disk blocks no
//! core.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use crate::base::MemberId;
use crate::log;
use crate::node::{Mark, ToOrderer};
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Mailboxes;
use crate::runtime::storage::datadir::save_mark;

/// The way to the thread, which ends when this is dropped.
pub(in crate::runtime) struct MarkWriter(Sender<Mark>);

impl MarkWriter {
    /// Starts the thread for the directory of the member `own`.
    pub(in crate::runtime) fn start(
        root: PathBuf,
        own: MemberId,
        mailboxes: Arc<Mailboxes>,
    ) -> io::Result<MarkWriter> {
        let (sender, marks) = channel();
        let work = move || {
            for mark in marks {
                let saved = save_mark(&root, own, &mark, Clock::unix_ms() / 1_000);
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
