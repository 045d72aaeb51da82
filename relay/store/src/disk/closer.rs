//! Closes files on a thread of their store. With FUSE and NFS, closing waits for the server.

use std::{
    fs,
    ops::Deref,
    sync::{
        Arc, OnceLock,
        mpsc::{Sender, channel},
    },
    thread,
};

/// A thread that drops values. It starts at its first use and ends with the last clone. Its queue has at most the
/// files that the store has opened.
#[derive(Clone, Default)]
pub(crate) struct Closer(Arc<OnceLock<Sender<Box<dyn Send>>>>);

impl Closer {
    /// Drops `file` on the thread, or here if the system refuses one.
    pub(crate) fn close(&self, file: impl Send + 'static) {
        let queue = self.0.get_or_init(|| {
            let (queue, files) = channel();
            let thread = thread::Builder::new().name("nsn-closer".into());
            let _ = thread.spawn(move || files.into_iter().for_each(drop));
            queue
        });
        let _ = queue.send(Box::new(file));
    }

    pub(crate) fn guard(&self, file: fs::File) -> FileGuard {
        let file = Arc::new(file);
        let last = LastReference { file: Some(Arc::clone(&file)), closer: self.clone() };
        FileGuard { file, _last: last }
    }
}

/// A file that a [`Closer`] closes.
pub(crate) struct FileGuard {
    file: Arc<fs::File>,
    /// Dropped after `file`.
    _last: LastReference,
}

struct LastReference {
    file: Option<Arc<fs::File>>,
    closer: Closer,
}

impl Deref for FileGuard {
    type Target = fs::File;

    fn deref(&self) -> &fs::File {
        &self.file
    }
}

impl Drop for LastReference {
    fn drop(&mut self) {
        self.closer.close(self.file.take());
    }
}
