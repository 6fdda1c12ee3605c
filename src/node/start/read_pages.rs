//! Pages of a file that no shard runs on. Each is read when it is asked for.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::node::Refused;
use crate::shard::pages::{Codec, FileId, FileIdentity, PageMedium, PageOwner, PageRef, Pages};
use crate::shard::tree;

/// Bytes of the pages that stay in memory. With more, all of them are dropped.
const READ_PAGES_BYTES_MAX: usize = 64 << 20;

pub(crate) struct ReadPages<'a> {
    files: &'a dyn PageMedium,
    file: FileId,
    codec: RefCell<Codec>,
    read: RefCell<BTreeMap<PageRef, Bytes>>,
    read_bytes: Cell<usize>,
    refused: RefCell<Option<Refused>>,
}

impl<'a> ReadPages<'a> {
    pub(crate) fn new(files: &'a dyn PageMedium, identity: &FileIdentity) -> ReadPages<'a> {
        let owner = PageOwner { data_dir: identity.data_dir, shard: identity.shard };
        ReadPages {
            files,
            file: FileId(identity.shard),
            codec: RefCell::new(Codec::new(owner, tree::FORM)),
            read: RefCell::default(),
            read_bytes: Cell::new(0),
            refused: RefCell::default(),
        }
    }

    /// Why the first page that was not given could not be read.
    pub(in crate::node) fn into_refusal(self) -> Option<Refused> {
        self.refused.into_inner()
    }

    fn load(&self, at: PageRef) -> Result<Bytes, Refused> {
        let file = self.file;
        let stored = self.files.read(file, at.extent());
        let stored = stored.map_err(|cause| Refused::Unreadable { file, cause })?;
        let page = self.codec.borrow_mut().open(at, &stored.into());
        page.map_err(|damage| Refused::Damaged { file, what: damage.to_string() })
    }
}

impl Pages for ReadPages<'_> {
    fn page(&self, at: PageRef) -> Option<Bytes> {
        let mut read = self.read.borrow_mut();
        if let Some(page) = read.get(&at) {
            return Some(page.clone());
        }
        match self.load(at) {
            Ok(page) => {
                if self.read_bytes.get() > READ_PAGES_BYTES_MAX {
                    read.clear();
                    self.read_bytes.set(0);
                }
                self.read_bytes.update(|bytes| bytes + page.len());
                read.insert(at, page.clone());
                Some(page)
            }
            Err(refused) => {
                self.refused.borrow_mut().get_or_insert(refused);
                None
            }
        }
    }

    fn holds(&self, at: PageRef) -> bool {
        self.read.borrow().contains_key(&at)
    }
}
